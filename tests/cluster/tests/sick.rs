//! Sick nodes as real processes: broken links and damaged files. `tests/simulation` has more kinds.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, Cut, wait_for};
use test_cluster::*;
use tokio::task::block_in_place;

const SESSIONS: usize = 8;
/// Part of every queued payload, by which the tests find them in files.
const MARK: &str = "this payload is stored for an absent session";
/// The first verification begins a minute after the start.
const VERIFIED: Duration = Duration::from_secs(120);

async fn queue_messages(cluster: &Cluster) -> Result<()> {
    let mut publisher = client(cluster, 0, "publisher").await?;
    for session in 0..SESSIONS {
        let name = format!("absent-{session}");
        let mut absent = persistent(cluster, 0, &name).await?;
        subscribe(&mut absent, &name, 1).await?;
        absent.disconnect().await?;
        publish(&mut publisher, &name, MARK, 1).await?;
    }
    Ok(())
}

async fn expect_messages(cluster: &Cluster, node: usize) -> Result<()> {
    for session in 0..SESSIONS {
        let mut returned = persistent(cluster, node, &format!("absent-{session}")).await?;
        expect_text(&mut returned, MARK).await?;
    }
    Ok(())
}

/// The files of a directory with the offsets of the payloads in them.
fn payloads_in(directory: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let bytes = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8(bytes.into_iter().map(|byte| byte & 0x7f).collect())?;
        found.extend(
            text.match_indices(MARK)
                .map(|(offset, _)| (path.clone(), offset as u64)),
        );
    }
    Ok(found)
}

fn cut_log(data_dir: &Path) -> Result<()> {
    let payloads = payloads_in(&data_dir.join("log"))?;
    let (path, offset) = payloads.first().context("the log has no payload")?;
    Ok(fs::OpenOptions::new().write(true).open(path)?.set_len(*offset)?)
}

async fn wait_metric(cluster: &Cluster, node: usize, line: &str, within: Duration) -> Result<()> {
    let has_line = async || {
        let metrics = block_in_place(|| cluster.admin_get(node, "/metrics"));
        metrics.is_ok_and(|metrics| metrics.lines().any(|known| known.ends_with(line)))
    };
    wait_for(has_line, within)
        .await
        .with_context(|| format!("no metric `{line}`: {}", cluster.log(node)))
}

/// The node has replaced its files within its process, and has all messages.
async fn expect_repaired(cluster: &Cluster, node: usize, pid: Option<u32>, within: Duration) -> Result<()> {
    wait_metric(
        cluster,
        node,
        "flotilla_storage_damage{state=\"set_aside\"} 1",
        within,
    )
    .await?;
    wait_ready(cluster, node, true, RECOVERY).await?;
    ensure!(cluster.pid(node) == pid);
    let reason = fs::read_to_string(cluster.data_dir(node).join("damaged/REASON"))?;
    ensure!(reason.contains("the Raft log"), "{reason}");
    expect_messages(cluster, node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_without_seeds_replaces_a_log_that_was_cut_short() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        seeds: vec![vec![0], vec![0, 1], vec![0, 2]],
        ..ClusterOptions::default()
    })?;
    block_in_place(|| (0..3).try_for_each(|node| cluster.restart(node)))?;
    queue_messages(&cluster).await?;
    let peers = cluster.data_dir(0).join("PEERS");
    let knows_both = async || fs::read_to_string(&peers).is_ok_and(|text| text.lines().count() == 2);
    wait_for(knows_both, RECOVERY).await?;
    block_in_place(|| cluster.stop(0))?;
    cut_log(&cluster.data_dir(0))?;
    cluster.launch(0)?;
    expect_repaired(&cluster, 0, cluster.pid(0), RECOVERY).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_bytes_in_the_log_of_a_running_node_are_found_and_repaired() -> Result<()> {
    let cluster = three()?;
    queue_messages(&cluster).await?;
    let log = cluster.data_dir(1).join("log");
    wait_for(
        async || payloads_in(&log).is_ok_and(|found| !found.is_empty()),
        RECOVERY,
    )
    .await?;
    for (path, offset) in payloads_in(&log)? {
        fs::OpenOptions::new()
            .write(true)
            .open(path)?
            .write_all_at(b"T", offset)?;
    }
    expect_repaired(&cluster, 1, cluster.pid(1), VERIFIED).await
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_files_stay_while_the_others_are_no_majority() -> Result<()> {
    let mut cluster = three()?;
    queue_messages(&cluster).await?;
    block_in_place(|| cluster.stop(2).and_then(|_| cluster.stop(1)))?;
    cut_log(&cluster.data_dir(1))?;
    cluster.launch(1)?;
    wait_for(async || !cluster.is_running(1), RECOVERY).await?;
    ensure!(cluster.log(1).contains("not possible now"), "{}", cluster.log(1));
    ensure!(!cluster.data_dir(1).join("damaged").exists());
    // The first and the third node are a majority again.
    block_in_place(|| cluster.restart(2))?;
    wait_ready(&cluster, 0, true, RECOVERY).await?;
    cluster.launch(1)?;
    expect_repaired(&cluster, 1, cluster.pid(1), 2 * RECOVERY).await
}

async fn meta_leader(cluster: &Cluster) -> Result<usize> {
    let leads = |node: &usize| {
        let metrics = block_in_place(|| cluster.admin_get(*node, "/metrics"));
        metrics.is_ok_and(|metrics| metrics.contains("flotilla_cluster_is_leader 1"))
    };
    wait_for(async || cluster.all().iter().any(leads), RECOVERY).await?;
    cluster.all().into_iter().find(leads).context("no leader")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_nobody_can_call_is_taken_out() -> Result<()> {
    let cluster = three_with_links()?;
    queue_messages(&cluster).await?;
    let leader = meta_leader(&cluster).await?;
    let others = cluster.others(leader);
    for other in &others {
        cluster.link(*other, leader).cut(Cut::Silent);
    }
    wait_ready(&cluster, leader, false, RECOVERY).await?;
    wait_ready(&cluster, others[0], true, RECOVERY).await?;
    expect_messages(&cluster, others[0]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_end_of_a_broken_link_is_taken_out_and_returns() -> Result<()> {
    let cluster = three_with_links()?;
    let leader = meta_leader(&cluster).await?;
    let ends = cluster.others(leader);
    cluster.cut(ends[0], ends[1], Cut::Silent);
    wait_metric(&cluster, leader, "symptom=\"unreachable\"} 1", RECOVERY).await?;
    let is_out = |node: &usize| !block_in_place(|| cluster.is_ready(*node));
    wait_for(async || ends.iter().any(is_out), RECOVERY).await?;
    let stays = ends
        .iter()
        .find(|node| !is_out(node))
        .context("both ends are out")?;
    let mut subscriber = client(&cluster, *stays, "subscriber").await?;
    subscribe(&mut subscriber, "news", 1).await?;
    publish(
        &mut client(&cluster, leader, "publisher").await?,
        "news",
        "served",
        1,
    )
    .await?;
    expect_text(&mut subscriber, "served").await?;
    let status = String::from_utf8(ctl(&cluster, leader, &["cluster", "status"])?.stdout)?;
    ensure!(status.contains("is sick: unreachable"), "{status}");

    cluster.heal_all();
    wait_for(async || !ends.iter().any(is_out), RECOVERY).await
}

/// Each stall is too short for an election, and for the others' probes.
#[tokio::test(flavor = "multi_thread")]
async fn a_starved_leader_is_taken_out_and_the_others_keep_their_clients() -> Result<()> {
    let cluster = three()?;
    let leads =
        |node: &usize| metric(&cluster, *node, "flotilla_cluster_is_leader").is_ok_and(|leads| leads > 0.0);
    let mut leader = None;
    let is_known = async || {
        leader = cluster.all().into_iter().find(leads);
        leader.is_some()
    };
    wait_for(is_known, RECOVERY).await?;
    let leader = leader.context("no node leads")?;
    let others = cluster.others(leader);
    let mut subscriber = client(&cluster, others[0], "subscriber").await?;
    subscribe(&mut subscriber, "t", 1).await?;
    let mut publisher = client(&cluster, others[1], "publisher").await?;

    let down = || metric(&cluster, others[0], "flotilla_cluster_members{state=\"down\"}");
    let begun = std::time::Instant::now();
    cluster.pause(leader)?;
    while down()? == 0.0 {
        ensure!(begun.elapsed() < RECOVERY, "the starved node stays in service");
        tokio::time::sleep(Duration::from_millis(900)).await;
        cluster.resume(leader)?;
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.pause(leader)?;
    }
    cluster.resume(leader)?;
    publish(&mut publisher, "t", "still here", 1).await?;
    expect_text(&mut subscriber, "still here").await
}
