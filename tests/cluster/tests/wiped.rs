//! A node that lost its disk returns empty and gets its data from the other nodes.

use anyhow::{Result, ensure};
use harness::{Cluster, ClusterOptions};
use test_cluster::*;
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_disk_gets_its_replicas_back() -> Result<()> {
    let mut cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| -> Result<()> {
        cluster.kill9(0);
        cluster.wipe(0)
    })?;
    load.move_clients(&cluster, 0, 1);
    load.progress(300, RECOVERY).await?;
    block_in_place(|| cluster.restart(0))?;
    load.move_clients(&cluster, 0, 0);
    load.progress(300, RECOVERY).await?;
    // While another node is down, the majority consists of the new disk and the last old one.
    block_in_place(|| cluster.kill9(1));
    load.move_clients(&cluster, 1, 2);
    load.progress(300, RECOVERY).await?;
    block_in_place(|| cluster.restart(1))?;
    load.judge(&cluster).await
}

/// The exit code and the output of `can-stop`.
fn can_stop(cluster: &Cluster, asked: usize, node: usize) -> Result<(Option<i32>, String)> {
    let output = ctl(cluster, asked, &["cluster", "can-stop", cluster.name(node)])?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_without_seeds_rejoins_with_a_new_disk_and_votes_when_it_is_ready() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        seeds: vec![vec![0], vec![0, 1], vec![0, 2]],
        ..ClusterOptions::default()
    })?;
    block_in_place(|| cluster.restart(0))?;
    let (code, told) = can_stop(&cluster, 0, 0)?;
    ensure!(code == Some(3) && told.contains("needs three voters"), "{told}");
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "a", 1).await?;
    kept.disconnect().await?;
    block_in_place(|| cluster.restart(1).and_then(|()| cluster.restart(2)))?;

    block_in_place(|| cluster.stop(0).and_then(|_| cluster.wipe(0)))?;
    let (code, told) = can_stop(&cluster, 1, 2)?;
    ensure!(code == Some(3) && told.contains("wait for node-1"), "{told}");
    block_in_place(|| cluster.restart(0))?;
    let (code, told) = can_stop(&cluster, 1, 2)?;
    ensure!(code == Some(0), "{told}");

    block_in_place(|| cluster.stop(2))?;
    publish(
        &mut client(&cluster, 0, "publisher").await?,
        "a",
        "one cluster",
        1,
    )
    .await?;
    expect_text(&mut persistent(&cluster, 1, "kept").await?, "one cluster").await
}
