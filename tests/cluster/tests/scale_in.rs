//! A cluster grows under load and shrinks again. Each client is disconnected at most once per node
//! that leaves.

use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, wait_for};
use serde_json::Value;
use test_cluster::*;
use tokio::task::block_in_place;

/// Time in which all replicas move, one after the other, each with its snapshot.
const MOVED: Duration = Duration::from_secs(90);
/// Fewer shards than the default, because each one is moved twice.
const SHARDS: u64 = 5;
/// Clients on the nodes that leave.
const MOVING: [(&str, usize); 2] = [("publisher of one/new", 3), ("steady", 4)];

/// Scales the cluster in from five nodes to three, with an interruption.
async fn scale_in_to_three(cluster: &Cluster, load: &Load) -> Result<()> {
    let foretold = succeeded(&scale_in(cluster, &["3", "--dry-run"])?)?;
    let named: Vec<_> = foretold
        .lines()
        .filter_map(|line| line.strip_prefix("would leave: ")?.split(' ').next())
        .collect();
    ensure!(named == ["node-5", "node-4"], "{foretold}");
    // The first command ends before the nodes have left, and a second one continues.
    let interrupted = wait_for(
        async || {
            let output = scale_in(cluster, &["3", "--within", "0"]);
            output.is_ok_and(|output| printed(&output).contains("leaving: node-5"))
        },
        MOVED,
    );
    interrupted.await.context("node-5 was not told to leave")?;
    load.progress(300, RECOVERY).await?;
    let said = succeeded(&scale_in(cluster, &["3", "--within", "240"])?)?;
    ensure!(
        said.contains("node-4 has left\n") && said.ends_with("done: 3 nodes\n"),
        "{said}"
    );
    let again = succeeded(&scale_in(cluster, &["3"])?)?;
    ensure!(again == "done: 3 nodes\n", "{again}");
    for node in 0..3 {
        let full = wait_for(async || are_three_with_all(cluster, node), RECOVERY);
        full.await
            .with_context(|| format!("{:?}", members(cluster, node)))?;
    }
    // The remaining nodes are as many as the replication factor.
    let refused = scale_in(cluster, &["2"])?;
    ensure!(refused.status.code() == Some(1), "{refused:?}");
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("--fewer-copies"),
        "{refused:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_and_shrinks_under_load() -> Result<()> {
    let mut cluster = three_of(5, &format!("[storage]\nshards = {SHARDS}\n"))?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| cluster.launch_ready(&[3, 4], RECOVERY))?;
    for node in [3, 4] {
        wait_member(&cluster, 0, node, MOVED, |member| member.shards_held > 0).await?;
    }
    load.move_clients(&cluster, 0, 3);
    load.move_clients(&cluster, 1, 4);
    for (client, node) in MOVING {
        send_elsewhere(&cluster, client, node).await?;
    }
    load.progress(300, RECOVERY).await?;
    load.move_clients(&cluster, 0, 0);
    load.move_clients(&cluster, 1, 1);

    scale_in_to_three(&cluster, &load).await?;
    for gone in [3, 4] {
        expect_no_trace(&cluster, gone).await?;
        let status = block_in_place(|| cluster.stop(gone))?;
        ensure!(status.success(), "node {gone}: {status}");
    }
    load.progress(300, RECOVERY).await?;
    load.at_most_once_per_node()?;

    // The cluster grows again, with a new disk, because the old node id is retired.
    cluster.wipe(3)?;
    block_in_place(|| cluster.restart(3))?;
    wait_member(&cluster, 0, 3, MOVED, |member| member.shards_held > 0).await?;
    let mut here = client(&cluster, 3, "here").await?;
    subscribe(&mut here, "up/again", 1).await?;
    let mut there = client(&cluster, 1, "there").await?;
    publish(&mut there, "up/again", "welcome", 1).await?;
    expect_text(&mut here, "welcome").await?;
    load.judge(&cluster).await
}

/// A node that has left is in no metric of the others, and says farewell at most once.
async fn expect_no_trace(cluster: &Cluster, gone: usize) -> Result<()> {
    let names = |node: usize| {
        let label = format!("=\"{}\"", cluster.name(node));
        cluster
            .admin_get(0, "/metrics")
            .is_ok_and(|metrics| metrics.contains(&label))
    };
    let is_gone = wait_for(async || names(1) && !names(gone), RECOVERY).await;
    is_gone.context("a former member stays in the metrics")?;
    let farewells = cluster.log(gone).matches("holds no more data").count();
    ensure!(farewells <= 1, "{farewells} farewells");
    Ok(())
}

/// Disconnects the client through the API, so that it reconnects to its new node.
async fn send_elsewhere(cluster: &Cluster, client: &str, node: usize) -> Result<()> {
    let told = wait_for(
        async || asked(cluster, &["clients", "disconnect", client]).is_some(),
        RECOVERY,
    );
    told.await
        .with_context(|| format!("{client} was not disconnected"))?;
    let there = async || {
        let shown = asked(cluster, &["clients", "show", client, "--output", "json"]);
        let shown: Value = shown
            .and_then(|output| serde_json::from_slice(&output.stdout).ok())
            .unwrap_or_default();
        shown["session"]["connected"] == true && shown["session"]["node"] == cluster.name(node)
    };
    wait_for(there, RECOVERY)
        .await
        .with_context(|| format!("{client} is not connected to {}", cluster.name(node)))
}

/// Output of a command on a node that may have no replica of the client's shard.
fn asked(cluster: &Cluster, arguments: &[&str]) -> Option<Output> {
    let output = ctl(cluster, 0, arguments).ok();
    output.filter(|output| output.status.success())
}

fn scale_in(cluster: &Cluster, to: &[&str]) -> Result<Output> {
    ctl(cluster, 1, &[&["cluster", "scale-in", "--to"], to].concat())
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn succeeded(output: &Output) -> Result<String> {
    ensure!(output.status.success(), "{output:?}");
    Ok(printed(output))
}

fn are_three_with_all(cluster: &Cluster, asked: usize) -> bool {
    let known = members(cluster, asked).unwrap_or_default();
    let full = |member: &Member| member.state == "up" && member.shards_held == SHARDS;
    known.len() == 3 && known.iter().all(full)
}
