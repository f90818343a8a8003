//! A growing cluster: a new node joins under load and gets its share of replicas.

use std::time::Duration;

use anyhow::Result;
use harness::ClusterOptions;
use test_cluster::*;
use tokio::task::block_in_place;

/// Time in which all replicas move, one after the other, each with its snapshot.
const MOVED: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_joins_under_load_and_gets_its_share() -> Result<()> {
    let mut cluster = three_of(4, "")?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| cluster.restart(3))?;
    wait_member(&cluster, 0, 3, MOVED, |member| {
        member.state == "up" && member.shards_held > 0
    })
    .await?;

    let mut here = client(&cluster, 3, "here").await?;
    subscribe(&mut here, "to/the/new/one", 1).await?;
    let mut there = client(&cluster, 1, "there").await?;
    publish(&mut there, "to/the/new/one", "welcome", 1).await?;
    expect_text(&mut here, "welcome").await?;
    // The clients of another node move to the new one.
    load.move_clients(&cluster, 0, 3);
    block_in_place(|| cluster.kill9(0));
    load.progress(300, RECOVERY).await?;
    block_in_place(|| cluster.restart(0))?;
    load.judge(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_share_the_replicas_of_their_zone() -> Result<()> {
    let mut cluster = first_three(ClusterOptions {
        nodes: 5,
        zones: vec!["a", "b", "c", "a", "b"],
        config: "[storage]\nshards = 6\n".to_owned(),
        ..ClusterOptions::default()
    })?;
    block_in_place(|| cluster.launch_ready(&[3, 4], RECOVERY))?;
    // Zone c has a single node, which keeps a replica of each shard. The others share theirs with
    // the new node.
    for (node, shards) in [3, 3, 6, 3, 3].into_iter().enumerate() {
        wait_member(&cluster, 0, node, MOVED, |member| member.shards_held == shards).await?;
    }
    wait_complete(&cluster, 0, 3, MOVED).await
}
