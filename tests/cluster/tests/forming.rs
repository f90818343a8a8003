//! Nodes with the same seeds form one cluster, whatever the order in which they start.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, Message, wait_for};
use test_cluster::*;
use tokio::task::block_in_place;

const FORMED: Duration = Duration::from_secs(10);

fn prepared() -> Result<Cluster> {
    Cluster::prepare(ClusterOptions::default())
}

/// Id of a node's cluster, as its admin listener reports it.
fn cluster_id(cluster: &Cluster, node: usize) -> Result<String> {
    let status = cluster.admin_get(node, "/api/v1/cluster")?;
    let id = status.split("\"cluster_id\":\"").nth(1).unwrap_or_default();
    Ok(id.split('"').next().unwrap_or_default().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_are_ready_within_ten_seconds_in_any_order() -> Result<()> {
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        block_in_place(|| {
            let mut cluster = prepared()?;
            for node in order {
                cluster.launch(node)?;
            }
            cluster.wait_ready(&cluster.all(), FORMED)?;
            let ids: Vec<String> = order
                .iter()
                .map(|node| cluster_id(&cluster, *node))
                .collect::<Result<_>>()?;
            ensure!(
                !ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]),
                "{order:?}: {ids:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_only_when_all_expected_nodes_are_there() -> Result<()> {
    block_in_place(|| {
        let mut cluster = prepared()?;
        cluster.launch(0)?;
        cluster.launch(1)?;
        ensure!(
            cluster.wait_ready(&[0, 1], Duration::from_secs(5)).is_err(),
            "two of three nodes are ready"
        );
        cluster.launch(2)?;
        cluster.wait_ready(&cluster.all(), FORMED)
    })
}

/// Node 0 founds the cluster because of its address. With an empty disk it no longer knows that it
/// did.
#[tokio::test(flavor = "multi_thread")]
async fn a_founder_without_its_disk_rejoins_and_founds_no_new_cluster() -> Result<()> {
    let mut cluster = three()?;
    let founded = block_in_place(|| cluster_id(&cluster, 0))?;
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "a", 1).await?;
    kept.disconnect().await?;
    let mut writer = client(&cluster, 0, "writer").await?;
    for number in 0..20 {
        publish(&mut writer, "a", &number.to_string(), 1).await?;
        let state = Message::new(&format!("state/{number}"), "is").qos(1).retain();
        writer.publish(state).await?;
    }
    drop(writer);
    let before = block_in_place(|| -> Result<usize> {
        for node in cluster.all() {
            let status = cluster.stop(node)?;
            ensure!(status.success(), "node {node}: {status}");
        }
        cluster.wipe(0)?;
        let before = cluster.log(0).len();
        cluster.launch(0)?;
        Ok(before)
    })?;
    let silent = format!(
        "no answer from {}, {}",
        cluster.peer_addr(1),
        cluster.peer_addr(2)
    );
    wait_for(async || cluster.log(0)[before..].contains(&silent), RECOVERY)
        .await
        .with_context(|| cluster.log(0)[before..].to_owned())?;
    ensure!(
        !block_in_place(|| cluster.is_ready(0)),
        "node 0 is ready without the other nodes"
    );

    block_in_place(|| -> Result<()> {
        cluster.launch(1)?;
        cluster.launch(2)?;
        cluster.wait_ready(&[0, 1, 2], RECOVERY)?;
        for node in cluster.all() {
            ensure!(
                cluster_id(&cluster, node)? == founded,
                "node {node} belongs to another cluster"
            );
        }
        Ok(())
    })?;
    let log = &cluster.log(0)[before..];
    ensure!(!log.contains("founding a cluster"), "{log}");
    let mut kept = persistent(&cluster, 0, "kept").await?;
    for number in 0..20 {
        expect_text(&mut kept, &number.to_string()).await?;
    }
    let mut reader = client(&cluster, 0, "reader").await?;
    subscribe(&mut reader, "state/#", 1).await?;
    for _ in 0..20 {
        expect_text(&mut reader, "is").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_becomes_a_cluster_without_disconnecting_clients() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        seeds: vec![vec![0], vec![0, 1], vec![0, 2]],
        config: "[storage]\nshards = 5\n".to_owned(),
        ..ClusterOptions::default()
    })?;
    block_in_place(|| cluster.restart(0))?;
    let mut clean = client(&cluster, 0, "clean").await?;
    subscribe(&mut clean, "a", 1).await?;
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "a", 1).await?;
    let mut publisher = client(&cluster, 0, "publisher").await?;
    let (end, over) = tokio::sync::watch::channel(false);
    // A lost connection, a missing message or a duplicate fails the test.
    let talking = tokio::spawn(async move {
        for number in 0.. {
            let text = format!("message {number}");
            publish(&mut publisher, "a", &text, 1).await?;
            expect_text(&mut clean, &text).await?;
            expect_text(&mut kept, &text).await?;
            if *over.borrow() {
                break;
            }
        }
        anyhow::Ok((publisher, clean, kept))
    });
    block_in_place(|| -> Result<()> {
        cluster.launch(1)?;
        cluster.launch(2)?;
        cluster.wait_ready(&[0, 1, 2], RECOVERY)
    })?;
    for node in cluster.all() {
        let full = |member: &Member| member.state == "up" && member.shards_held == 5;
        wait_member(&cluster, 0, node, RECOVERY * 2, full).await?;
    }
    end.send_replace(true);
    let (mut publisher, mut clean, mut kept) = talking.await??;
    // The same connections now belong to a cluster.
    let mut elsewhere = client(&cluster, 2, "elsewhere").await?;
    subscribe(&mut elsewhere, "b", 1).await?;
    publish(&mut publisher, "b", "from the first", 1).await?;
    expect_text(&mut elsewhere, "from the first").await?;
    publish(&mut elsewhere, "a", "to the first", 1).await?;
    expect_text(&mut clean, "to the first").await?;
    expect_text(&mut kept, "to the first").await
}
