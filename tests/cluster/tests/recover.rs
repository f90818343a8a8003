//! The disks of a majority are lost for good, and a new cluster is created from the remaining ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use storage::{GroupId, LogOptions, RaftLog};
use test_cluster::*;
use tokio::task::block_in_place;

pub(crate) fn recover(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Output> {
    let mut command = harness::flotilla(cluster.admin_addr(node))?;
    command
        .arg("recover")
        .arg("--data-dir")
        .arg(cluster.data_dir(node));
    block_in_place(|| command.args(arguments).output()).context("flotilla recover")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_recovered_from_one_disk_has_its_acknowledged_messages() -> Result<()> {
    let mut cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await.context("at first")?;
    // The majority is now nodes 0 and 2, so the remaining disk has every acknowledged message.
    block_in_place(|| cluster.stop(1))?;
    load.move_clients(&cluster, 1, 0);
    load.move_clients(&cluster, 2, 0);
    load.progress(300, RECOVERY).await.context("without node 1")?;

    let running = recover(&cluster, 0, &["--others-are-gone"])?;
    ensure!(
        !running.status.success(),
        "the disk of a running node was accepted: {running:?}"
    );
    cluster.kill9(2);
    cluster.kill9(0);
    cluster.wipe(2)?;
    let asked = recover(&cluster, 0, &[])?;
    let said = String::from_utf8_lossy(&asked.stdout).into_owned();
    ensure!(
        asked.status.code() == Some(3) && said.contains("Nothing was changed"),
        "{asked:?}"
    );
    ensure!(
        [0, 1, 2].iter().all(|node| said.contains(cluster.name(*node))),
        "{said}"
    );
    let done = recover(&cluster, 0, &["--others-are-gone"])?;
    ensure!(done.status.success(), "{done:?}");
    let none = recover(&cluster, 2, &["--others-are-gone"])?;
    ensure!(
        none.status.code() == Some(1),
        "an empty disk was accepted: {none:?}"
    );

    block_in_place(|| cluster.restart(0))?;
    load.progress(300, RECOVERY).await.context("on the one disk")?;
    // The disk of the old cluster does not fit the new one.
    block_in_place(|| cluster.launch(1))?;
    let refused = async || block_in_place(|| cluster.log(1)).contains("not of this cluster");
    wait_for(refused, RECOVERY).await?;
    ensure!(!block_in_place(|| cluster.is_ready(1)));
    ensure!(members(&cluster, 0)?.len() == 1, "{:?}", members(&cluster, 0));
    cluster.kill9(1);
    cluster.wipe(1)?;

    block_in_place(|| -> Result<()> {
        cluster.restart(1)?;
        cluster.restart(2)
    })?;
    for node in [1, 2] {
        wait_member(&cluster, 0, node, RECOVERY, |member| member.voter).await?;
    }
    wait_complete(&cluster, 0, 3, RECOVERY).await?;
    // Any two of the three nodes are a majority.
    block_in_place(|| cluster.kill9(0));
    load.move_clients(&cluster, 0, 1);
    load.progress(300, RECOVERY).await.context("with two others")?;
    block_in_place(|| cluster.restart(0))?;
    load.judge(&cluster).await
}

fn export(cluster: &Cluster, node: usize) -> Result<Vec<u8>> {
    let output = recover(cluster, node, &["--export"])?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

fn expect_refusal(output: &Output, reason: &str) -> Result<()> {
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && said.matches(reason).count() == 1,
        "{said}"
    );
    Ok(())
}

async fn five() -> Result<Cluster> {
    let cluster = block_in_place(|| Cluster::start(ClusterOptions::of(5, "")))?;
    for node in cluster.all() {
        wait_member(&cluster, 0, node, RECOVERY, |member| member.shards_held >= 9).await?;
    }
    for node in cluster.all() {
        wait_complete(&cluster, node, 3, RECOVERY).await?;
    }
    Ok(cluster)
}

/// Sends a QoS 2 message and a will from each of many clients, and returns their texts.
async fn send_through_outboxes(cluster: &Cluster, node: usize, round: &str) -> Result<BTreeSet<Vec<u8>>> {
    let mut texts = BTreeSet::new();
    for number in 0..32 {
        let name = format!("device-{number}");
        let will = format!("{round} will {number}");
        let message = format!("{round} message {number}");
        let options = ConnectOptions::v5(name.as_str())
            .persistent()
            .will(Message::new("news", will.as_str()).qos(2));
        let mut device = Client::connect(cluster.mqtt_addr(node), options).await?;
        publish(&mut device, "news", &message, 2).await?;
        texts.extend([will.into_bytes(), message.into_bytes()]);
    }
    Ok(texts)
}

const READERS: [&str; 4] = ["reader-0", "reader-1", "reader-2", "reader-3"];

/// `NAME` in the filter stands for the client id.
async fn subscribe_readers(cluster: &Cluster, filter: &str) -> Result<()> {
    for name in READERS {
        let mut reader = persistent(cluster, 0, name).await?;
        subscribe(&mut reader, &filter.replace("NAME", name), 1).await?;
        reader.disconnect().await?;
    }
    Ok(())
}

async fn expect_delivered(cluster: &Cluster, node: usize, texts: &BTreeSet<Vec<u8>>) -> Result<()> {
    for name in READERS {
        let mut reader = persistent(cluster, node, name).await?;
        let mut missing = texts.clone();
        while !missing.is_empty() {
            let received = reader
                .receive()
                .await
                .with_context(|| format!("{name} lacks {} messages", missing.len()))?;
            let text = received.publication.payload().to_vec();
            missing.remove(&text);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_disks_of_five_have_all_acknowledged_messages() -> Result<()> {
    let mut cluster = five().await?;
    subscribe_readers(&cluster, "news").await?;
    let disks = [0, 1, 2].map(|node| cluster.data_dir(node).display().to_string());
    let arguments = ["--from", &disks[0], &disks[1], &disks[2], "--others-are-gone"];
    // Every majority now has a surviving disk.
    block_in_place(|| cluster.stop(4))?;
    cluster.wipe(4)?;
    let acknowledged = send_through_outboxes(&cluster, 0, "before").await?;
    expect_refusal(&recover(&cluster, 4, &arguments)?, "used by another process")?;
    for node in 0..4 {
        cluster.kill9(node);
    }
    cluster.wipe(3)?;
    let untouched = export(&cluster, 0)?;

    expect_refusal(&recover(&cluster, 4, &arguments[..2])?, "no complete copy")?;
    let preview = recover(&cluster, 4, &arguments[..4])?;
    let said = String::from_utf8_lossy(&preview.stdout);
    ensure!(
        preview.status.code() == Some(3)
            && said.contains("of 3 copies left")
            && !said.contains("not counted"),
        "{preview:?}"
    );
    let done = recover(&cluster, 4, &arguments)?;
    ensure!(done.status.success(), "{done:?}");
    expect_refusal(&recover(&cluster, 4, &arguments)?, "has the data of a node")?;
    // A crash before the last step leaves this directory.
    std::fs::create_dir(cluster.data_dir(4).join(".unfinished-recovery"))?;
    let recovered = cluster.data_dir(4).display().to_string();
    for flag in ["--others-are-gone", "--export"] {
        expect_refusal(&recover(&cluster, 4, &[flag])?, "recover --from")?;
    }
    expect_refusal(&recover(&cluster, 3, &["--from", &recovered])?, "recover --from")?;
    let repeated = recover(&cluster, 4, &arguments)?;
    ensure!(repeated.status.success(), "{repeated:?}");
    ensure!(export(&cluster, 0)? == untouched, "a source was changed");
    expect_refusal(
        &recover(&cluster, 3, &["--from", &disks[0], &recovered])?,
        "one cluster only",
    )?;

    block_in_place(|| cluster.restart(4))?;
    for node in [0, 1] {
        cluster.wipe(node)?;
        block_in_place(|| cluster.restart(node))?;
    }
    wait_complete(&cluster, 4, 3, RECOVERY).await?;
    expect_delivered(&cluster, 0, &acknowledged).await?;
    expect_delivered(&cluster, 0, &send_through_outboxes(&cluster, 1, "after").await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn wills_and_qos_2_arrive_after_a_recovery_from_older_copies() -> Result<()> {
    let mut cluster = five().await?;
    subscribe_readers(&cluster, "news").await?;
    let mut exports = Vec::new();
    for node in 1..5 {
        block_in_place(|| cluster.stop(node))?;
        exports.extend(export(&cluster, node)?);
        block_in_place(|| cluster.restart(node))?;
    }
    // Only the shards of node 0 will remember these numbers of all outboxes.
    expect_delivered(&cluster, 0, &send_through_outboxes(&cluster, 0, "before").await?).await?;
    for node in cluster.all() {
        cluster.kill9(node);
    }
    exports.extend(export(&cluster, 0)?);
    let file = cluster.files().join("disks").display().to_string();
    std::fs::write(&file, exports)?;
    cluster.wipe(1)?;
    let done = recover(&cluster, 1, &["--from", &file, "--others-are-gone"])?;
    ensure!(done.status.success(), "{done:?}");
    let said = String::from_utf8_lossy(&done.stdout);
    ensure!(said.matches("last written at 2").count() == 5, "{said}");

    block_in_place(|| cluster.restart(1))?;
    expect_delivered(&cluster, 1, &send_through_outboxes(&cluster, 1, "after").await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_names_the_chosen_disk_and_a_damaged_one() -> Result<()> {
    let mut cluster = single()?;
    let older = copy_disk(&mut cluster)?;
    block_in_place(|| cluster.stop(0))?;
    let newer = cluster.files().join("newer");
    std::fs::rename(cluster.data_dir(0), &newer)?;
    std::fs::create_dir(cluster.data_dir(0))?;
    let disks = [&newer, &older].map(|disk| disk.display().to_string());
    let arguments = ["--from", &disks[0], &disks[1]];
    let said = String::from_utf8(recover(&cluster, 0, &arguments)?.stdout)?;
    ensure!(said.contains(&format!("disk 2 ({})", disks[1])), "{said}");
    ensure!(said.contains("(disk 1), 1 of 1 copies left: complete"), "{said}");

    std::fs::write(older.join("IDENTITY"), "damaged")?;
    let refused = recover(&cluster, 0, &arguments)?;
    expect_refusal(&refused, "disk 2: the file IDENTITY is damaged")?;
    expect_refusal(&refused, "leave it out")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_finishes_although_nobody_reads_its_output() -> Result<()> {
    let mut cluster = single()?;
    block_in_place(|| cluster.stop(0))?;
    let identity = cluster.data_dir(0).join("IDENTITY");
    let before = std::fs::read(&identity)?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut command = harness::flotilla(cluster.admin_addr(0))?;
    command.args(["recover", "--others-are-gone", "--data-dir"]);
    command.arg(cluster.data_dir(0)).stdout(writer);
    let done = block_in_place(|| command.output())?;
    ensure!(done.status.success(), "{done:?}");
    ensure!(std::fs::read(&identity)? != before, "the cluster has its old id");
    Ok(())
}

const META_GROUP: GroupId = 0;
const DECLARE: &str = "streams declare history news --partitions 16";

fn single() -> Result<Cluster> {
    block_in_place(|| Cluster::start(ClusterOptions::of(1, "")))
}

fn operate(cluster: &Cluster, line: &str) -> Result<String> {
    block_in_place(|| harness::ctl(cluster.admin_addr(0), line, ""))
}

/// Copies the disk of the only node during a restart.
fn copy_disk(cluster: &mut Cluster) -> Result<PathBuf> {
    let copy = cluster.files().join("older");
    block_in_place(|| cluster.stop(0))?;
    let copied = Command::new("cp")
        .arg("-a")
        .arg(cluster.data_dir(0))
        .arg(&copy)
        .status()?;
    ensure!(copied.success());
    block_in_place(|| cluster.restart(0))?;
    Ok(copy)
}

/// Recovers the only node, with these Raft groups from the older disk and the rest from its own.
fn set_back(cluster: &mut Cluster, older: &Path, groups: impl IntoIterator<Item = GroupId>) -> Result<()> {
    block_in_place(|| cluster.stop(0))?;
    let newer = cluster.files().join("newer");
    std::fs::rename(cluster.data_dir(0), &newer)?;
    let log = RaftLog::open(&newer.join("log"), LogOptions::default())?;
    for group in groups {
        let (sender, removed) = std::sync::mpsc::sync_channel(1);
        log.remove_group(group, Box::new(move |result| drop(sender.send(result))));
        removed.recv_timeout(RECOVERY)??;
    }
    log.close();
    drop(log);
    let disks = [older, newer.as_path()].map(|disk| disk.display().to_string());
    std::fs::create_dir(cluster.data_dir(0))?;
    let done = recover(cluster, 0, &["--from", &disks[0], &disks[1], "--others-are-gone"])?;
    ensure!(done.status.success(), "{done:?}");
    block_in_place(|| cluster.restart(0))
}

async fn expect_round(cluster: &Cluster, round: &str) -> Result<()> {
    expect_delivered(cluster, 0, &send_through_outboxes(cluster, 0, round).await?).await
}

async fn expect_no_skip_with_older_shards(filter: &str) -> Result<()> {
    let mut cluster = single()?;
    operate(&cluster, DECLARE)?;
    subscribe_readers(&cluster, filter).await?;
    let older = copy_disk(&mut cluster)?;
    expect_round(&cluster, "before").await?;
    set_back(&mut cluster, &older, (1..=16).step_by(2))?;
    expect_round(&cluster, "after").await
}

#[tokio::test(flavor = "multi_thread")]
async fn new_partitions_do_not_wait_for_messages_that_a_recovery_has_lost() -> Result<()> {
    let mut cluster = single()?;
    operate(&cluster, "streams declare history news --partitions 1")?;
    subscribe_readers(&cluster, "$stream/history").await?;
    let older = copy_disk(&mut cluster)?;
    expect_round(&cluster, "before").await?;
    operate(&cluster, "streams declare history news --partitions 4")?;
    expect_round(&cluster, "grown").await?;
    set_back(&mut cluster, &older, 1..=16)?;
    expect_round(&cluster, "recovered").await?;
    operate(&cluster, DECLARE)?;
    expect_round(&cluster, "regrown").await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_beyond_an_older_partition_skip_no_new_message() -> Result<()> {
    expect_no_skip_with_older_shards("$stream/history").await
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_of_an_older_partition_skip_no_new_message() -> Result<()> {
    expect_no_skip_with_older_shards("$share/NAME/news").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_whose_deletion_was_lost_delivers_new_messages() -> Result<()> {
    let mut cluster = single()?;
    operate(&cluster, DECLARE)?;
    subscribe_readers(&cluster, "$stream/history").await?;
    let older = copy_disk(&mut cluster)?;
    expect_round(&cluster, "before").await?;
    operate(&cluster, "streams delete history")?;
    set_back(&mut cluster, &older, [META_GROUP])?;
    expect_round(&cluster, "after").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stream_inherits_nothing_from_a_lost_first_one() -> Result<()> {
    let mut cluster = single()?;
    let older = copy_disk(&mut cluster)?;
    operate(&cluster, DECLARE)?;
    publish(&mut client(&cluster, 0, "device").await?, "news", "before", 1).await?;
    set_back(&mut cluster, &older, [META_GROUP])?;
    operate(&cluster, DECLARE)?;
    let mut device = client(&cluster, 0, "device").await?;
    publish(&mut device, "news", "after", 1).await?;
    subscribe(&mut device, "$stream@earliest/history/#", 1).await?;
    expect_text(&mut device, "after").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_continues_after_a_checkpoint_that_is_ahead_of_the_log() -> Result<()> {
    let mut cluster = single()?;
    let older = copy_disk(&mut cluster)?;
    subscribe_readers(&cluster, "news").await?;
    block_in_place(|| cluster.stop(0))?;
    let log = cluster.data_dir(0).join("log");
    std::fs::remove_dir_all(&log)?;
    std::fs::rename(older.join("log"), &log)?;
    let done = recover(&cluster, 0, &["--others-are-gone"])?;
    ensure!(done.status.success(), "{done:?}");
    block_in_place(|| cluster.restart(0))?;
    expect_round(&cluster, "after").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_names_timers_and_a_flag_drops_the_overdue_ones() -> Result<()> {
    let options = harness::ClusterOptions::of(3, "[mqtt]\ndelayed_messages = true\n");
    let mut cluster = block_in_place(|| Cluster::start(options))?;
    block_in_place(|| cluster.stop(1))?;
    let mut valve = persistent(&cluster, 0, "valve").await?;
    subscribe(&mut valve, "valve/#", 1).await?;
    publish(&mut valve, "$delayed/3600/valve/close", "later", 1).await?;
    publish(&mut valve, "$delayed/5/valve/open", "overdue", 1).await?;
    cluster.kill9(0);
    cluster.kill9(2);
    let names_both = async || {
        let said = recover(&cluster, 0, &[]).map(|asked| String::from_utf8_lossy(&asked.stdout).into_owned());
        said.is_ok_and(|said| {
            ["may fire again", "valve/open", "valve/close"]
                .iter()
                .all(|text| said.contains(text))
        })
    };
    wait_for(names_both, RECOVERY).await?;
    let done = recover(&cluster, 0, &["--others-are-gone", "--drop-overdue-timers"])?;
    ensure!(done.status.success(), "{done:?}");

    block_in_place(|| cluster.restart(0))?;
    let mut valve = persistent(&cluster, 0, "valve").await?;
    publish(&mut valve, "$delayed/1/valve/open", "new", 1).await?;
    expect_text(&mut valve, "new").await?;
    ensure!(cluster.admin_get(0, "/api/v1/timers")?.contains("valve/close"));
    Ok(())
}
