//! With the default settings, a receiver without room loses nothing that only it was to get, and
//! learns of all that it has missed. Other files take half of each disk, so that a queue stops at
//! its 64 MiB until they are removed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::{Publish, ReasonCode};
use test_cluster::*;
use tokio::task::block_in_place;

use crate::small_disk::SmallDisk;

const DISK_MIB: u64 = 400;
const OTHER_FILES_BYTES: usize = 200 << 20;
/// Further files keep a full queue from getting room after a checkpoint.
const MORE_FILES_BYTES: u64 = 24 << 20;
const READING_BYTES: usize = 512 << 10;
/// The readings that fill a queue's default size.
const DEFAULT_READINGS: u64 = 128;
const WITHIN: Duration = Duration::from_secs(60);
const LEFT: &str = "flotilla_room_left_bytes{resource=\"disk\"}";
const MISSED: &str = "flotilla_messages_dropped_total{reason=\"no_room\"}";
const TOPIC: &str = "meters/7";
const GROUP: &str = "$share/archive/meters/#";

/// The cluster is declared first, so it ends before its disks are unmounted.
struct Plant {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    /// The number of the next reading. All earlier ones were acknowledged.
    next: u64,
}

fn reading(number: u64, bytes: usize) -> Message {
    let mut payload = number.to_be_bytes().to_vec();
    payload.resize(bytes, 0);
    Message::new(TOPIC, payload).qos(1)
}

fn number_of(publish: &Publish) -> Result<u64> {
    let number = publish.publication.payload_slice().first_chunk().copied();
    Ok(u64::from_be_bytes(number.context("the reading is too short")?))
}

fn missed_before(publish: &Publish) -> Result<u64> {
    let properties = publish.publication.properties().user_properties;
    let notice = properties.iter().find(|(name, _)| name == "missed-messages");
    notice.map_or(Ok(0), |(_, count)| Ok(count.parse()?))
}

impl Plant {
    fn start() -> Result<Self> {
        let mut cluster = Cluster::prepare(ClusterOptions::of(3, ""))?;
        let mount = |node| SmallDisk::mount(&cluster.data_dir(node), DISK_MIB);
        let disks: Vec<_> = (0..3).map(mount).collect::<Result<_>>()?;
        block_in_place(|| cluster.launch_all(WITHIN))?;
        for disk in &disks {
            std::fs::write(disk.ballast(), vec![1; OTHER_FILES_BYTES])?;
        }
        Ok(Self {
            cluster,
            disks,
            next: 0,
        })
    }

    /// A plant whose back end is away, with a queue that has no more room.
    async fn with_full_queue() -> Result<Self> {
        let mut plant = Self::start()?;
        let mut back_end = persistent(&plant.cluster, 0, "back-end").await?;
        subscribe(&mut back_end, "meters/#", 2).await?;
        back_end.disconnect().await?;
        plant.fill().await?;
        ensure!(plant.next >= DEFAULT_READINGS, "{} readings", plant.next);
        for disk in &plant.disks {
            disk.leave_free(disk.free_bytes()? - MORE_FILES_BYTES)?;
        }
        plant
            .wait_for_alarm("Messages for session back-end fill the disk")
            .await?;
        let left = |node| plant.cluster.metric(node, LEFT);
        wait_for(
            async || (0..3).all(|node| left(node).is_ok_and(|bytes| bytes == 0.0)),
            WITHIN,
        )
        .await?;
        Ok(plant)
    }

    /// Sends readings until one is refused.
    async fn fill(&mut self) -> Result<()> {
        let mut meter = client(&self.cluster, 0, "meter").await?;
        while self.next * (READING_BYTES as u64) < DISK_MIB << 20 {
            match meter.publish(reading(self.next, READING_BYTES)).await? {
                ReasonCode::Success => self.next += 1,
                ReasonCode::QuotaExceeded => return Ok(()),
                other => bail!("{other:?}"),
            }
        }
        bail!("more readings were acknowledged than the disks hold")
    }

    /// Sends a small reading, and returns whether it was acknowledged.
    async fn send(&mut self, meter: &mut Client, qos: u8) -> Result<bool> {
        let code = meter.publish(reading(self.next, 8).qos(qos)).await?;
        ensure!(
            matches!(code, ReasonCode::Success | ReasonCode::QuotaExceeded),
            "{code:?}"
        );
        self.next += u64::from(code == ReasonCode::Success);
        Ok(code == ReasonCode::Success)
    }

    async fn wait_for_alarm(&self, title: &str) -> Result<()> {
        let overview = || self.cluster.admin_get(0, "/api/v1/overview").unwrap_or_default();
        let is_raised = wait_for(async || overview().contains(title), WITHIN).await;
        is_raised.with_context(overview)
    }

    /// Removes the other files, and waits until all nodes know of the room.
    async fn make_room(&self) -> Result<()> {
        for disk in &self.disks {
            std::fs::remove_file(disk.ballast())?;
        }
        let left = |node| self.cluster.metric(node, LEFT);
        let has_room = |node| left(node).is_ok_and(|bytes| bytes > (20 << 20) as f64);
        wait_for(async || (0..3).all(has_room), WITHIN).await
    }

    /// Reads all readings. Each that is missing must be announced by the next. Returns their number.
    async fn read(&self, mut reader: Client) -> Result<u64> {
        let (mut expected, mut all_missed) = (0, 0);
        while expected < self.next {
            let publish = reader
                .receive()
                .await
                .with_context(|| format!("reading {expected}"))?;
            let (number, missed) = (number_of(&publish)?, missed_before(&publish)?);
            ensure!(
                number == expected + missed,
                "{number} came for {expected}, with {missed} missed"
            );
            expected = number + 1;
            all_missed += missed;
        }
        Ok(all_missed)
    }

    async fn back_end(&self) -> Result<Client> {
        persistent(&self.cluster, 1, "back-end").await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_queue_grows_with_the_room_and_stops_halfway() -> Result<()> {
    let mut plant = Plant::with_full_queue().await?;
    plant.make_room().await?;
    plant.fill().await?;
    let stored_mib = (plant.next * READING_BYTES as u64) >> 20;
    ensure!((80..DISK_MIB / 2).contains(&stored_mib), "{stored_mib} MiB");
    ensure!(plant.cluster.metric(0, "flotilla_room_refusing")? == 0.0);
    ensure!(plant.read(plant.back_end().await?).await? == 0);
    Ok(())
}

/// Starts a watch, which lasts as long as the connection.
fn watch(cluster: &Cluster, node: usize) -> Result<TcpStream> {
    let address = cluster.admin_addr(node);
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WITHIN))?;
    write!(
        stream,
        "GET /api/v1/watch?filter=meters/%23 HTTP/1.1\r\nhost: {address}\r\n\r\n"
    )?;
    let mut status = String::new();
    BufReader::new(&stream).read_line(&mut status)?;
    ensure!(status.contains("200"), "{status}");
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn only_messages_that_another_receiver_takes_are_missed_and_their_number_is_told() -> Result<()> {
    let mut plant = Plant::with_full_queue().await?;
    let mut meter = persistent(&plant.cluster, 0, "meter").await?;
    let watches = [watch(&plant.cluster, 0)?, watch(&plant.cluster, 2)?];
    for qos in [1, 2] {
        ensure!(!plant.send(&mut meter, qos).await?, "QoS {qos} was acknowledged");
    }
    // Of several sessions, at least one is in another shard than the back end.
    let takers = [
        ("here", 0, false),
        ("there", 2, false),
        ("a", 1, true),
        ("b", 1, true),
        ("c", 1, true),
    ];
    for (name, node, is_persistent) in takers {
        let options = ConnectOptions::v5(name).persistent_if(is_persistent);
        let mut taker = Client::connect(plant.cluster.mqtt_addr(node), options).await?;
        subscribe(&mut taker, TOPIC, 1).await?;
        ensure!(plant.send(&mut meter, 1).await?, "refused beside {name}");
        taker.receive().await?;
        taker.unsubscribe(&[TOPIC]).await?;
        ensure!(!plant.send(&mut meter, 1).await?, "acknowledged after {name}");
    }
    drop(watches);
    for node in plant.cluster.all() {
        plant.cluster.kill9(node);
    }
    block_in_place(|| plant.cluster.launch_all(WITHIN))?;
    plant.make_room().await?;
    let mut meter = client(&plant.cluster, 0, "meter").await?;
    ensure!(plant.send(&mut meter, 1).await?);
    ensure!(plant.read(plant.back_end().await?).await? == takers.len() as u64);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_publisher_with_mqtt_3_waits_for_room_and_still_gets_its_commands() -> Result<()> {
    let mut plant = Plant::with_full_queue().await?;
    let options = ConnectOptions::v311("old-meter").persistent();
    let mut meter = Client::connect(plant.cluster.mqtt_addr(2), options).await?;
    let mut unanswered = Vec::new();
    // Together they exceed a connection's share of the memory.
    for _ in 0..10 {
        unanswered.extend(meter.send_publish(reading(plant.next, 100 << 10)).await?);
        plant.next += 1;
        meter.ping().await?;
    }
    subscribe(&mut meter, "commands/7", 1).await?;
    let mut office = client(&plant.cluster, 1, "office").await?;
    // These are more than its first window.
    for _ in 0..30 {
        publish(&mut office, "commands/7", "reset", 1).await?;
        expect_text(&mut meter, "reset").await?;
    }
    meter.expect_silence(Duration::from_millis(300)).await?;
    plant.make_room().await?;
    for packet_id in unanswered {
        meter.expect_puback(packet_id).await?;
    }
    ensure!(plant.read(plant.back_end().await?).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_full_backlog_refuses_jobs_and_keeps_those_that_it_has() -> Result<()> {
    let mut plant = Plant::start()?;
    for disk in &plant.disks {
        std::fs::remove_file(disk.ballast())?;
    }
    let declare = format!("shares declare {GROUP} --partitions 1");
    block_in_place(|| harness::ctl(plant.cluster.admin_addr(0), &declare, ""))?;
    plant.fill().await?;
    plant
        .wait_for_alarm(&format!("Messages for {GROUP} fill the disk"))
        .await?;
    // Such a message is acknowledged before it is routed.
    let mut meter = persistent(&plant.cluster, 1, "meter").await?;
    let is_refused = wait_for(
        async || plant.send(&mut meter, 2).await.is_ok_and(|is_taken| !is_taken),
        WITHIN,
    );
    is_refused.await?;
    let missed = |plant: &Plant| plant.cluster.metric(0, MISSED);
    ensure!(missed(&plant)? == 0.0, "a refused job counts as missed");
    for node in plant.cluster.all() {
        ensure!(
            plant
                .cluster
                .metric(node, &MISSED.replace("no_room", "queue_full"))?
                == 0.0
        );
    }
    let mut monitor = client(&plant.cluster, 0, "monitor").await?;
    subscribe(&mut monitor, TOPIC, 1).await?;
    ensure!(monitor.publish(reading(plant.next, 8)).await? == ReasonCode::Success);
    ensure!(
        missed(&plant)? == 1.0,
        "a job that only the monitor took is not counted"
    );
    let mut worker = client(&plant.cluster, 2, "worker").await?;
    subscribe(&mut worker, GROUP, 1).await?;
    ensure!(plant.read(worker).await? == 0);
    Ok(())
}
