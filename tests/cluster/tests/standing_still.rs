//! A node that pauses too briefly to be declared down slows the publishers to its clients. No
//! promise is broken, and no other node fills its memory with waiting messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, resident, wait_for};
use mqtt_codec::{Packet, QoS};
use test_cluster::*;
use tokio::task::block_in_place;
use tokio::time::Instant;

/// Timeouts so long that no node is declared down or fences itself during the pause.
const PATIENT: &str = "lease_timeout = \"30s\"\ndown_after = \"40s\"\n";
/// A QoS 1 publisher would stop by itself at the default receive maximum.
const WIDE: &str = "[limits]\nreceive_maximum = 65535\n";
/// Number of QoS 1 messages: 64 MiB, more than a node buffers for another one.
const SURE: u64 = 2048;
const SURE_BYTES: usize = 32 << 10;
/// Least number of QoS 0 bytes published during the pause.
const FAST_BYTES_MIN: u64 = 256 << 20;
const FAST_BYTES: usize = 16 << 10;
/// Number of messages for the persistent session.
const KEPT: u64 = 200;
/// Most memory that a node may gain. Lanes, proposal queues and socket buffers are bounded, and
/// together they stay below this.
const GROWS_MAX: u64 = 48 << 20;
const MOMENT: Duration = Duration::from_secs(1);

/// A publisher that writes as fast as the node reads.
struct Writer {
    sent: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Result<Client>>,
}

fn write(mut client: Client, topic: &'static str, qos: u8, bytes: usize, count: u64) -> Writer {
    let (sent, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (counter, over) = (sent.clone(), stop.clone());
    let task = tokio::spawn(async move {
        for number in 0..count {
            if over.load(Ordering::Relaxed) {
                break;
            }
            client
                .send_publish(Message::new(topic, payload(number, bytes)).qos(qos))
                .await?;
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Ok(client)
    });
    Writer { sent, stop, task }
}

impl Writer {
    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Waits until the node no longer reads from this publisher.
    async fn held_back(&self) -> Result<()> {
        let (mut seen, mut since) = (self.sent(), Instant::now());
        let stands = async || {
            if self.sent() != seen {
                (seen, since) = (self.sent(), Instant::now());
            }
            since.elapsed() >= MOMENT
        };
        wait_for(stands, RECOVERY).await
    }
}

fn payload(number: u64, bytes: usize) -> Vec<u8> {
    let mut payload = number.to_be_bytes().to_vec();
    payload.resize(bytes, b'x');
    payload
}

/// Receives `count` messages, each once and in order.
async fn receive_all(mut client: Client, count: u64) -> Result<Client> {
    for expected in 0..count {
        let received = client.receive().await?;
        let payload = received.publication.payload();
        let number = u64::from_be_bytes(payload[..8].try_into()?);
        ensure!(
            number == expected && !received.dup,
            "received message {number} instead of {expected}"
        );
    }
    Ok(client)
}

/// Connects a client that subscribes to the topic of its own name.
async fn subscriber(cluster: &Cluster, node: usize, name: &str, qos: u8) -> Result<Client> {
    let mut subscriber = client(cluster, node, name).await?;
    subscribe(&mut subscriber, name, qos).await?;
    Ok(subscriber)
}

/// Publishes the messages for the persistent session.
async fn publish_kept(mut publisher: Client) -> Result<()> {
    for number in 0..KEPT {
        publish(&mut publisher, "kept", &format!("kept {number}"), 1).await?;
    }
    Ok(())
}

async fn expect_pubacks(mut publisher: Client, count: u64) -> Result<()> {
    for _ in 0..count {
        let answer = publisher.receive_packet().await?;
        ensure!(matches!(answer, Packet::PubAck(_)), "{answer:?}");
    }
    Ok(())
}

/// Starts three nodes that tolerate a long pause.
fn patient_cluster() -> Result<Cluster> {
    block_in_place(|| {
        Cluster::start(ClusterOptions {
            config: WIDE.to_owned(),
            cluster_keys: PATIENT.to_owned(),
            ..ClusterOptions::default()
        })
    })
}

/// Receives numbered QoS 0 messages in order, some of which may be missing, up to one with this
/// text.
async fn receive_until(client: &mut Client, last_text: &str) -> Result<()> {
    let mut last = None;
    loop {
        let received = client.receive().await?;
        ensure!(received.qos == QoS::AtMostOnce, "{:?}", received.qos);
        let payload = received.publication.payload();
        if payload == last_text.as_bytes() {
            return Ok(());
        }
        let number = u64::from_be_bytes(payload[..8].try_into()?);
        ensure!(last < Some(number), "{number} after {last:?}");
        last = Some(number);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_slows_its_publishers_and_loses_no_acknowledged_message() -> Result<()> {
    let cluster = patient_cluster()?;
    // The node that will pause gets two connected subscribers and a persistent session.
    let sure = subscriber(&cluster, 0, "sure", 1).await?;
    let mut fast = subscriber(&cluster, 0, "fast", 0).await?;
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "kept", 1).await?;
    // This client is on a node that keeps running.
    let mut elsewhere = subscriber(&cluster, 2, "elsewhere", 1).await?;
    let dropped = "flotilla_messages_dropped_total{reason=\"peer_congested\"}";
    ensure!(
        metric(&cluster, 1, dropped)? == 0.0,
        "messages were dropped before the pause"
    );
    let before = resident(cluster.pid(1))?;

    cluster.pause(0)?;
    // Before MQTT 5.0 there is no receive maximum: only the socket slows this client.
    let old = |name: &str| Client::connect(cluster.mqtt_addr(1), ConnectOptions::v311(name));
    let fast_writer = write(old("writes fast").await?, "fast", 0, FAST_BYTES, u64::MAX);
    let kept_task = tokio::spawn(publish_kept(client(&cluster, 1, "writes kept").await?));
    let enough = async || {
        let fast_bytes = fast_writer.sent() * FAST_BYTES as u64;
        fast_bytes >= FAST_BYTES_MIN && metric(&cluster, 1, dropped).unwrap_or(0.0) > 0.0
    };
    wait_for(enough, RECOVERY)
        .await
        .context("QoS 0 messages were neither accepted nor dropped")?;
    // It starts late: on a busy machine, the flood outlasts the time limit of a blocked write.
    let sure_writer = write(old("writes sure").await?, "sure", 1, SURE_BYTES, SURE);
    sure_writer
        .held_back()
        .await
        .context("the QoS 1 publisher was not slowed")?;
    let sure_sent = sure_writer.sent();
    ensure!(sure_sent < SURE, "the QoS 1 publisher sent everything");
    // Other clients are not delayed.
    let mut other = client(&cluster, 1, "writes elsewhere").await?;
    publish(&mut other, "elsewhere", "goes on", 1).await?;
    expect_text(&mut elsewhere, "goes on").await?;
    let grown = resident(cluster.pid(1))?.saturating_sub(before);
    let fast_sent = fast_writer.sent();
    let sent = format!("after {sure_sent} QoS 1 and {fast_sent} QoS 0 messages");
    ensure!(grown < GROWS_MAX, "memory grew by {} MiB {sent}", grown >> 20);
    ensure!(
        block_in_place(|| cluster.is_ready(1)),
        "the other node is not ready"
    );
    fast_writer.stop.store(true, Ordering::Relaxed);

    cluster.resume(0)?;
    let sure = tokio::spawn(receive_all(sure, SURE));
    expect_pubacks(sure_writer.task.await??, SURE).await?;
    sure.await??;
    kept_task.await??;
    for number in 0..KEPT {
        expect_text(&mut kept, &format!("kept {number}")).await?;
    }
    // The accepted QoS 0 messages arrived in order, and the publisher's connection still works.
    fast_writer.task.await??;
    publish(&mut other, "fast", "the last", 0).await?;
    receive_until(&mut fast, "the last").await?;
    ensure!(
        members(&cluster, 1)?.iter().all(|member| member.state == "up"),
        "a node was declared down: {:?}",
        members(&cluster, 1)?
    );
    Ok(())
}
