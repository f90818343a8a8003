//! A node leaves for good. The command refuses if data could be lost, shows its progress, and can
//! be repeated after an interruption.

use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, wait_for};
use serde_json::Value;
use test_cluster::*;
use tokio::task::block_in_place;

/// Time in which all replicas move, one after the other, each with its snapshot.
const MOVED: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_leave_only_while_no_data_is_at_risk() -> Result<()> {
    let mut cluster = three_of(4, "[storage]\nshards = 5\n")?;
    block_in_place(|| cluster.launch_ready(&[3], RECOVERY))?;
    wait_member(&cluster, 0, 3, MOVED, |member| member.shards_held > 0).await?;
    let mut kept = persistent(&cluster, 3, "kept").await?;
    subscribe(&mut kept, "kept/#", 1).await?;

    // No node may leave while another one is down.
    block_in_place(|| cluster.kill9(1));
    wait_member(&cluster, 3, 1, RECOVERY, |member| member.state == "down").await?;
    let refused = leave(&cluster, 3, &["--fewer-copies"])?;
    ensure!(refused.status.code() == Some(1), "{refused:?}");
    ensure!(said(&refused).contains("--beside-down"), "{refused:?}");
    block_in_place(|| cluster.launch_ready(&[1], RECOVERY))?;
    wait_member(&cluster, 3, 1, RECOVERY, |member| member.state == "up").await?;

    // The command ends before the node has left.
    let begun = leave(&cluster, 3, &["--within", "0"])?;
    ensure!(begun.status.code() == Some(3), "{begun:?}");
    ensure!(printed(&begun).starts_with("leaving: node-4 ("), "{begun:?}");
    ensure!(said(&begun).contains("goes on leaving"), "{begun:?}");
    ensure!(ctl(&cluster, 3, &["undrain"])?.status.code() == Some(1));
    let node = node_view(&cluster, 3)?;
    ensure!(
        node["membership"] != "staying" && node["state"] != node["membership"],
        "{node}"
    );
    let rest = leave(&cluster, 3, &["--stalled-after", "90"])?;
    ensure!(rest.status.success(), "{rest:?}");
    ensure!(printed(&rest).ends_with("node-4 has left\n"), "{rest:?}");
    let again: Value = serde_json::from_slice(&leave(&cluster, 3, &["--output", "json"])?.stdout)?;
    ensure!(again["state"] == "left" && again["replicas"] == 0, "{again}");
    check_has_left(&cluster, 3)?;
    check_refusals_after_leaving(&cluster, 3, "node-4").await?;
    let three = wait_for(
        async || members(&cluster, 0).is_ok_and(|members| members.len() == 3),
        RECOVERY,
    );
    three
        .await
        .with_context(|| format!("{:?}", members(&cluster, 0)))?;

    // The client had to connect to another node, where it finds its session.
    drop(kept);
    let kept = persistent(&cluster, 0, "kept").await?;
    ensure!(kept.connack().session_present, "the session is missing");

    // The remaining nodes are as many as the replication factor.
    let refused = leave(&cluster, 0, &[])?;
    ensure!(refused.status.code() == Some(1), "{refused:?}");
    ensure!(said(&refused).contains("--fewer-copies"), "{refused:?}");
    Ok(())
}

fn node_view(cluster: &Cluster, node: usize) -> Result<Value> {
    let output = ctl(cluster, node, &["node", "--output", "json"])?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Every command about the node has to say that it has left, and must not offer a way back.
fn check_has_left(cluster: &Cluster, node: usize) -> Result<()> {
    for (command, code) in [
        ("node", 0),
        ("overview", 3),
        ("cluster", 3),
        ("drain", 0),
        ("undrain", 1),
    ] {
        let output = ctl(cluster, node, &[command])?;
        let text = printed(&output) + &said(&output);
        ensure!(
            text.contains("left the cluster") && !text.contains("undrain"),
            "{command}: {text}"
        );
        ensure!(output.status.code() == Some(code), "{command}: {output:?}");
    }
    // Scripts and older versions of `ctl` wait for the state `drained`.
    ensure!(ctl(cluster, node, &["drain", "--wait"])?.status.success());
    let view = node_view(cluster, node)?;
    ensure!(
        view["state"] == "drained" && view["membership"] == "left",
        "{view}"
    );
    Ok(())
}

/// Refused requests and clients have to name the leave as their cause.
async fn check_refusals_after_leaving(cluster: &Cluster, node: usize, name: &str) -> Result<()> {
    const LEFT: &str = "this node has left the cluster";
    for command in [&["bans"][..], &["publish", "a", "x"]] {
        let says_so = async || ctl(cluster, node, command).is_ok_and(|output| said(&output).contains(LEFT));
        wait_for(says_so, RECOVERY)
            .await
            .with_context(|| format!("{command:?}"))?;
    }
    ensure!(persistent(cluster, node, "late").await.is_err());
    let output = ctl(cluster, node, &["refusals", "--client", "late"])?;
    let table = printed(&output);
    ensure!(
        table.contains(LEFT) && table.contains(name) && !table.contains("0x88"),
        "{table}"
    );
    ensure!(!said(&output).contains("majority"), "{output:?}");
    Ok(())
}

fn leave(cluster: &Cluster, node: usize, flags: &[&str]) -> Result<Output> {
    ctl(cluster, node, &[&["cluster", "leave"], flags].concat())
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
