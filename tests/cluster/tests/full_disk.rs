//! A node with a full disk acknowledges only what it can store, does not affect other nodes, and
//! recovers when there is room. A single node still serves what needs no storage. `full_disk` in
//! `tests/simulation` tests the same on a simulated disk.

use std::fs::File;
use std::io::Write as _;

use anyhow::{Context, Result, ensure};
use harness::{
    Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Cut, LIMIT, Link, Message,
    wait_for,
};
use mqtt_codec::ReasonCode;
use tempfile::TempDir;
use test_cluster::*;
use tokio::task::block_in_place;

use crate::small_disk::SmallDisk;

const DISK_MIB: u64 = 200;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_node_with_a_full_disk_loses_nothing_and_affects_no_other_node() -> Result<()> {
    // Declared first, dropped last: the disk is unmounted after the cluster has ended.
    let disk;
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    disk = SmallDisk::mount(&cluster.data_dir(0), DISK_MIB)?;
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| disk.fill())?;
    // A node whose disk is full is not ready, and its clients connect to another node.
    wait_ready(&cluster, 0, false, RECOVERY).await?;
    load.move_clients(&cluster, 0, 1);
    load.progress(300, RECOVERY).await?;
    block_in_place(|| -> Result<()> {
        std::fs::remove_file(disk.ballast())?;
        cluster.restart(0)
    })?;
    load.move_clients(&cluster, 0, 0);
    load.progress(300, RECOVERY).await?;
    load.judge(&cluster).await
}

/// Publishes a message with MQTT 5.0. Returns the reason code.
async fn publish(broker: &Broker, message: Message) -> Result<ReasonCode> {
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("publisher")).await?;
    client.publish(message).await
}

/// Checks that messages to be stored are refused, that others arrive, and that sessions can be
/// read.
async fn expect_reads_only(broker: &Broker) -> Result<()> {
    for qos in [1, 2] {
        let refused = publish(broker, Message::new("kept", "refused").qos(qos)).await?;
        ensure!(refused == ReasonCode::QuotaExceeded, "QoS {qos}: {refused:?}");
    }
    let mut old = Client::connect(broker.mqtt_addr(), ConnectOptions::v311("old")).await?;
    old.send_publish(Message::new("kept", "refused").qos(1)).await?;
    ensure!(
        old.receive_packet().await.is_err(),
        "a message that was not stored got an answer in MQTT 3.1.1"
    );

    let mut listener = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("listener")).await?;
    listener.subscribe("live", 0).await?;
    publish(broker, Message::new("live", "now")).await?;
    ensure!(listener.receive().await?.publication.payload() == "now");

    let mut reader = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("reader").persistent()).await?;
    let waiting = reader.expect_publish().await?;
    ensure!(waiting.publication.payload() == "before", "{waiting:?}");
    ensure!(broker.metric("flotilla_storage_is_short")? == 1.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_single_node_serves_reads_on_a_full_disk_and_recovers_with_free_space() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-test-")?;
    let data_dir = files.path().join("data");
    let disk = SmallDisk::mount(&data_dir, DISK_MIB)?;
    let options = BrokerOptions {
        data_dir: Some(data_dir),
        ..BrokerOptions::default()
    };
    let mut broker = block_in_place(|| Broker::start(options))?;
    let mut reader = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("reader").persistent()).await?;
    reader.subscribe("kept", 1).await?;
    drop(reader);
    ensure!(publish(&broker, Message::new("kept", "before").qos(1)).await? == ReasonCode::Success);

    block_in_place(|| disk.fill())?;
    let is_short = async || broker.log().contains("the disk is nearly full");
    wait_for(is_short, LIMIT).await?;
    expect_reads_only(&broker).await?;
    for restart in 1..=3 {
        block_in_place(|| broker.restart()).with_context(|| format!("restart {restart} on a full disk"))?;
        let is_short = async || broker.metric("flotilla_storage_is_short").ok() == Some(1.0);
        wait_for(is_short, LIMIT).await?;
        expect_reads_only(&broker)
            .await
            .with_context(|| format!("after restart {restart}"))?;
    }

    std::fs::remove_file(disk.ballast())?;
    let stores = async || {
        let stored = publish(&broker, Message::new("kept", "after").qos(1)).await;
        stored.is_ok_and(|reason_code| reason_code == ReasonCode::Success)
    };
    wait_for(stores, LIMIT).await?;
    block_in_place(|| broker.restart())?;
    let mut reader = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("reader").persistent()).await?;
    for expected in ["before", "after"] {
        let received = reader.receive().await?;
        ensure!(received.publication.payload() == expected, "{received:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_stream_that_gets_more_than_the_volume_holds_rotates_and_leaves_room() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-test-")?;
    let disk = SmallDisk::mount(&files.path().join("data"), DISK_MIB)?;
    let options = BrokerOptions {
        data_dir: Some(disk.path().to_owned()),
        config: Some("[[streams]]\nname = 'all'\nfilters = ['kept']".to_owned()),
        ..BrokerOptions::alone()
    };
    let broker = block_in_place(|| Broker::start(options))?;
    wait_for(async || broker.log().contains("declared=1"), LIMIT).await?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    // 300 MB in all, at 10 MB a second at most.
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(20));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in 0..1500 {
        pace.tick().await;
        let code = device
            .publish(Message::new("kept", vec![0; 200_000]).qos(1))
            .await?;
        ensure!(code == ReasonCode::Success, "message {number}: {code:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_bridge_sends_its_backlog_from_a_full_disk_and_loses_no_incoming_message() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-test-")?;
    let disk = SmallDisk::mount(&files.path().join("data"), DISK_MIB)?;
    let remote = block_in_place(|| Broker::start(BrokerOptions::alone()))?;
    let link = Link::to(remote.mqtt_addr())?;
    let keys = "kind = 'mqtt'\nfrom = ['up']\nsubscribe = ['down']\nmessages_per_second_max = 20";
    let options = BrokerOptions {
        data_dir: Some(disk.path().to_owned()),
        config: Some(format!("[integrations.out]\n{keys}\nurl = '{}'", link.address())),
        ..BrokerOptions::alone()
    };
    let edge = block_in_place(|| Broker::start(options))?;
    let mut here = Client::connect(edge.mqtt_addr(), ConnectOptions::v5("here")).await?;
    let mut there = Client::connect(remote.mqtt_addr(), ConnectOptions::v5("there")).await?;
    here.subscribe("down", 1).await?;
    there.subscribe("up", 1).await?;
    publish(&remote, Message::new("down", "hello").qos(1).retain()).await?;
    here.receive().await?;

    link.cut(Cut::Silent);
    for number in 0..30 {
        publish(&edge, Message::new("up", [number]).qos(1)).await?;
        publish(&remote, Message::new("down", vec![number; 100_000]).qos(1)).await?;
    }
    block_in_place(|| disk.fill())?;
    wait_for(async || edge.log().contains("the disk is nearly full"), LIMIT).await?;
    link.heal();
    let expect_all = async |client: &mut Client| {
        for number in 0..30 {
            while client.receive().await?.publication.payload()[0] != number {}
        }
        anyhow::Ok(())
    };
    expect_all(&mut there).await.context("outgoing")?;
    std::fs::remove_file(disk.ballast())?;
    expect_all(&mut here).await.context("incoming")
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn deleting_a_part_of_the_small_retained_messages_frees_a_full_disk() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-test-")?;
    let data_dir = files.path().join("data");
    let disk = SmallDisk::mount(&data_dir, DISK_MIB)?;
    let options = BrokerOptions {
        data_dir: Some(data_dir),
        ..BrokerOptions::default()
    };
    let broker = block_in_place(|| Broker::start(options))?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("filler")).await?;
    let state = |number: usize| {
        Message::new(&format!("sites/{}/{number}", number % 3), [7; 1500])
            .qos(1)
            .retain()
    };
    for first in (0..30_000).step_by(200) {
        client.publish_pipelined((first..first + 200).map(state)).await?;
    }
    // The ballast grows slowly enough for checkpoints to keep up, until the disk is short.
    let mut ballast = File::create(disk.ballast())?;
    let free = || broker.metric("flotilla_storage_free_bytes").unwrap_or_default() as usize;
    while broker.metric("flotilla_storage_is_short")? == 0.0 {
        let before = free();
        ballast.write_all(&vec![1; before / 8])?;
        wait_for(async || free() != before, RECOVERY).await?;
    }
    ensure!(publish(&broker, state(30_001)).await? == ReasonCode::QuotaExceeded);

    block_in_place(|| harness::ctl(broker.admin_addr(), "retained delete --filter 'sites/0/#'", ""))?;
    let accepts = async || {
        publish(&broker, state(30_001))
            .await
            .is_ok_and(|code| !code.is_error())
    };
    wait_for(accepts, RECOVERY).await?;
    // The gauge is sampled at intervals, so it may still show the middle of the deletion.
    let retained = || broker.metric("flotilla_retained_messages").ok();
    wait_for(async || retained() == Some(20_001.0), RECOVERY).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn fetching_a_queue_frees_a_disk_without_a_free_byte() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-test-")?;
    let disk = SmallDisk::mount(&files.path().join("data"), DISK_MIB)?;
    let options = BrokerOptions {
        data_dir: Some(disk.path().to_owned()),
        ..BrokerOptions::alone()
    };
    let mut broker = block_in_place(|| Broker::start(options))?;
    let reader = || ConnectOptions::v5("reader").persistent();
    Client::connect(broker.mqtt_addr(), reader())
        .await?
        .subscribe("kept", 1)
        .await?;
    let file = || Message::new("kept", vec![7; 100_000]).qos(1);
    for _ in 0..600 {
        ensure!(publish(&broker, file()).await? == ReasonCode::Success);
    }
    block_in_place(|| broker.restart())?;
    let reserve = disk.path().join("RESERVE");
    wait_for(async || reserve.exists(), LIMIT).await?;
    block_in_place(|| disk.fill())?;
    let is_refused = async || publish(&broker, file()).await.ok() == Some(ReasonCode::QuotaExceeded);
    wait_for(async || broker.log().contains("the disk is nearly full"), LIMIT).await?;
    wait_for(is_refused, LIMIT).await?;

    let mut reader = Client::connect(broker.mqtt_addr(), reader()).await?;
    for _ in 0..600 {
        reader.receive().await?;
    }
    wait_for(
        async || publish(&broker, file()).await.ok() == Some(ReasonCode::Success),
        RECOVERY,
    )
    .await
}
