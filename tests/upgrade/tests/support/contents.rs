//! The contents of the archived data directories: an example of everything that 0.1.0 stores.
//! An old version writes them with `write`, and `check` reads them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Message, subscription_options, wait_for};
use mqtt_codec::{PacketId, ProtocolVersion, Publish, QoS, ReasonCode, RetainHandling, SubscriptionOptions};
use tokio::task::block_in_place;
use tokio::time::timeout;

pub(crate) const MOMENT: Duration = Duration::from_millis(500);
pub(crate) const WITHIN: Duration = Duration::from_secs(20);
const FOR_EVER: u32 = u32::MAX;
const AN_HOUR: u32 = 3600;
/// Expiry and will delay of half an hour, in seconds.
pub(crate) const SOON: u32 = 1800;
const LARGE: usize = 200_000;
const JOBS: usize = 10;
/// Packet id of a QoS 2 PUBLISH without PUBREL.
const HALF_SENT: u16 = 9;

/// Time for which the nodes were stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Away {
    /// Nothing has expired.
    AMinute,
    /// Everything with a limit of an hour or less has expired.
    TwoHours,
    /// Neither the time nor what has expired is known.
    Unknown,
}

impl Away {
    /// The time itself, if it is known.
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Away::AMinute => Some(Duration::from_secs(60)),
            Away::TwoHours => Some(Duration::from_secs(7200)),
            Away::Unknown => None,
        }
    }
}

/// Sessions that get all messages, and their expiry in seconds.
fn readers() -> Vec<(ConnectOptions, u32)> {
    vec![
        (ConnectOptions::v5("for ever").session_expiry(FOR_EVER), FOR_EVER),
        (ConnectOptions::v5("an hour").session_expiry(AN_HOUR), AN_HOUR),
        (ConnectOptions::v311("three"), FOR_EVER),
        (ConnectOptions::v31("older"), FOR_EVER),
    ]
    .into_iter()
    .map(|(options, expiry)| (options.resume(), expiry))
    .collect()
}

pub(crate) fn kept(name: &str) -> ConnectOptions {
    ConnectOptions::v5(name).resume().session_expiry(FOR_EVER)
}

/// The messages that every reader gets, in this order.
fn messages() -> Vec<Message> {
    vec![
        Message::new("all/one", "one").qos(1),
        Message::new("all/two", "two").qos(2),
        Message::new("all/properties", "{}")
            .qos(1)
            .content_type("application/json")
            .response_topic("answers")
            .correlation_data(b"7")
            .user_property("a", "1"),
        Message::new("all/large", vec![b'x'; LARGE]).qos(1),
        Message::new("all/soon", "soon").qos(1).expiry(SOON),
    ]
}

/// Topic, payload and QoS of each retained message.
const RETAINED: [(&str, &str, u8); 3] = [("kept/zero", "0", 0), ("kept/one", "1", 1), ("kept/two", "2", 2)];

/// Subscription options that all differ from their defaults.
fn picky() -> SubscriptionOptions {
    SubscriptionOptions {
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::DoNotSend,
        ..subscription_options(1)
    }
}

/// Stores an example of everything in the cluster, partly in checkpoints and partly in logs.
/// Returns clients that must stay connected until the nodes stop.
pub(crate) async fn write(cluster: &mut Cluster) -> Result<Vec<Client>> {
    write_sessions(cluster).await?;
    write_retained(cluster.mqtt_addr(0)).await?;
    restart_all(cluster)?;
    let last = cluster.mqtt_addr(cluster.all().len() - 1);
    let mut writer = Client::connect(last, ConnectOptions::v5("writer")).await?;
    for message in messages() {
        publish(&mut writer, message).await?;
    }
    for number in 0..JOBS {
        publish(&mut writer, Message::new("jobs", number.to_string()).qos(1)).await?;
    }
    write_half_done(cluster, &mut writer).await?;
    write_wills(cluster).await
}

/// Restarts one node after the other. Each writes a checkpoint when it stops.
pub(crate) fn restart_all(cluster: &mut Cluster) -> Result<()> {
    block_in_place(|| {
        for node in cluster.all() {
            cluster.stop(node)?;
            cluster.restart(node)?;
        }
        Ok(())
    })
}

async fn write_sessions(cluster: &Cluster) -> Result<()> {
    let addresses = cluster.all().into_iter().map(|node| cluster.mqtt_addr(node));
    for ((options, _), address) in readers().into_iter().zip(addresses.cycle()) {
        let mut client = Client::connect(address, options).await?;
        client.subscribe("all/#", 2).await?;
        client.subscribe("wills/+", 1).await?;
        client.disconnect().await?;
    }
    let address = cluster.mqtt_addr(0);
    let mut client = Client::connect(address, kept("picky")).await?;
    client.subscribe_with("options/+", picky(), Some(9)).await?;
    client.disconnect().await?;
    for name in ["worker 1", "worker 2"] {
        let mut client = Client::connect(address, kept(name)).await?;
        client.subscribe("$share/team/jobs", 1).await?;
        client.disconnect().await?;
    }
    Ok(())
}

async fn write_retained(address: SocketAddr) -> Result<()> {
    let mut writer = Client::connect(address, ConnectOptions::v5("writer")).await?;
    for (topic, payload, qos) in RETAINED {
        publish(&mut writer, Message::new(topic, "old").qos(1).retain()).await?;
        publish(&mut writer, Message::new(topic, payload).qos(qos).retain()).await?;
    }
    for payload in ["x", ""] {
        publish(&mut writer, Message::new("kept/removed", payload).qos(1).retain()).await?;
    }
    publish(
        &mut writer,
        Message::new("kept/soon", "soon").qos(1).expiry(SOON).retain(),
    )
    .await?;
    // QoS 0 has no acknowledgement, so a ping confirms that the message was read.
    writer.ping().await?;
    writer.disconnect().await
}

/// Starts QoS 1 and 2 deliveries without completing them, and sends a QoS 2 PUBLISH without its
/// PUBREL.
async fn write_half_done(cluster: &Cluster, writer: &mut Client) -> Result<()> {
    let address = cluster.mqtt_addr(0);
    let mut reader = Client::connect(address, kept("reader")).await?;
    reader.subscribe("half/#", 2).await?;
    for (payload, qos) in [("received", 2), ("sent twice", 2), ("sent", 1)] {
        publish(writer, Message::new("half/done", payload).qos(qos)).await?;
    }
    let received = reader.expect_publish().await?;
    ensure!(received.packet_id == Some(id(1)), "{received:?}");
    for _ in 0..2 {
        reader.expect_publish().await?;
    }
    reader.send_pubrec(id(1)).await?;
    reader.expect_pubrel(id(1)).await?;
    drop(reader);
    let mut sender = Client::connect(address, kept("sender")).await?;
    sender.send_publish(half_sent()).await?;
    sender.expect_pubrec(id(HALF_SENT)).await?;
    drop(sender);
    Ok(())
}

fn half_sent() -> Message {
    Message::new("half/sent", "exactly once")
        .qos(2)
        .packet_id(HALF_SENT)
}

/// Creates wills. One waits for its delay, and those of the returned clients become due when their
/// nodes stop.
async fn write_wills(cluster: &Cluster) -> Result<Vec<Client>> {
    let will = |topic: &str| Message::new(topic, "gone").qos(1);
    let waits = kept("mortal").delayed_will(will("wills/waits"), AN_HOUR);
    drop(Client::connect(cluster.mqtt_addr(0), waits).await?);
    wait_until_away(cluster, "mortal").await?;
    let mut connected = Vec::new();
    for node in cluster.all() {
        let options = kept(&format!("cut off {node}")).will(will(&format!("wills/{node}")));
        connected.push(Client::connect(cluster.mqtt_addr(node), options).await?);
    }
    Ok(connected)
}

pub(crate) async fn wait_until_away(cluster: &Cluster, client_id: &str) -> Result<()> {
    let is_away = async || {
        let client = block_in_place(|| cluster.admin_get(0, &format!("/api/v1/clients/{client_id}")));
        client.is_ok_and(|client| client.contains("\"connected\":false"))
    };
    wait_for(is_away, WITHIN)
        .await
        .with_context(|| format!("{client_id} is still connected"))
}

/// Checks all contents through all nodes.
pub(crate) async fn check(cluster: &Cluster, away: Away) -> Result<()> {
    let nodes = cluster.all().len();
    let at = |number: usize| cluster.mqtt_addr(number % nodes);
    check_readers(cluster, away).await.context("sessions")?;
    check_retained(at(1), away).await.context("retained messages")?;
    check_options(at(2)).await.context("options of a subscription")?;
    check_jobs(at(0), at(1)).await.context("a shared subscription")?;
    check_half_done(at(1), at(2))
        .await
        .context("QoS 2 that had begun")
}

async fn check_readers(cluster: &Cluster, away: Away) -> Result<()> {
    let addresses = cluster.all().into_iter().map(|node| cluster.mqtt_addr(node));
    for ((options, expiry), address) in readers().into_iter().zip(addresses.cycle()) {
        let name = options.connect.client_id.clone();
        let version = options.connect.version;
        let mut client = Client::connect(address, options).await?;
        let is_there = client.connack().session_present;
        if expiry != FOR_EVER && away != Away::AMinute {
            ensure!(
                !is_there || away == Away::Unknown,
                "the session of {name} still exists after its expiry"
            );
            continue;
        }
        // The CONNACK of MQTT 3.1 has no session present flag, but the queued messages show the
        // session.
        ensure!(
            is_there || version == ProtocolVersion::V3_1,
            "the session of {name} is missing"
        );
        let has_properties = version == ProtocolVersion::V5;
        check_queue(&mut client, cluster.all().len(), away, has_properties)
            .await
            .with_context(|| name.to_string())?;
    }
    Ok(())
}

async fn check_queue(client: &mut Client, nodes: usize, away: Away, has_properties: bool) -> Result<()> {
    let mut expected: Vec<Publish> = messages().into_iter().map(Message::build).collect();
    if away != Away::AMinute {
        expected.pop();
    }
    for expected in &expected {
        let received = client.receive().await?;
        let (publication, wanted) = (&received.publication, &expected.publication);
        ensure!(
            publication.topic() == wanted.topic()
                && publication.payload() == wanted.payload()
                && received.qos == expected.qos
                && !received.dup,
            "expected {}, got {}",
            wanted.topic(),
            publication.topic()
        );
        let properties = publication.properties_wire();
        ensure!(
            !has_properties || properties == wanted.properties_wire(),
            "{properties:?}"
        );
    }
    let due = (0..nodes).map(|node| format!("wills/{node}"));
    let waited = (away == Away::TwoHours).then(|| "wills/waits".to_owned());
    let expected: BTreeSet<String> = due.chain(waited).collect();
    let mut wills = BTreeSet::new();
    while !wills.is_superset(&expected) {
        let topic = client.receive().await?.publication.topic().to_string();
        ensure!(away == Away::Unknown || expected.contains(&topic), "{topic} came");
        ensure!(wills.insert(topic), "a message arrived twice");
    }
    match away {
        Away::Unknown => Ok(()),
        _ => client.expect_no_publish(MOMENT).await,
    }
}

async fn check_retained(address: SocketAddr, away: Away) -> Result<()> {
    let mut client = Client::connect(address, ConnectOptions::v5("looks")).await?;
    client.subscribe("kept/#", 2).await?;
    let text = |publish: Publish| {
        let payload = String::from_utf8_lossy(&publish.publication.payload()).into_owned();
        (
            publish.publication.topic().to_string(),
            payload,
            publish.qos as u8,
        )
    };
    let mut found: BTreeSet<_> = client.receive_all().await?.into_iter().map(text).collect();
    let soon = ("kept/soon".to_owned(), "soon".to_owned(), 1);
    let is_there = found.remove(&soon);
    ensure!(
        away == Away::Unknown || is_there == (away == Away::AMinute),
        "{found:?}"
    );
    let expected = RETAINED.map(|(topic, payload, qos)| (topic.to_owned(), payload.to_owned(), qos));
    ensure!(found == BTreeSet::from(expected), "{found:?}");
    Ok(())
}

async fn check_options(address: SocketAddr) -> Result<()> {
    let mut client = Client::connect(address, kept("picky")).await?;
    ensure!(client.connack().session_present, "the session is missing");
    publish(&mut client, Message::new("options/own", "x").qos(1)).await?;
    let mut writer = Client::connect(address, ConnectOptions::v5("writer")).await?;
    publish(&mut writer, Message::new("options/other", "x").qos(1).retain()).await?;
    let received = client.receive().await?;
    ensure!(
        received.publication.topic().as_str() == "options/other",
        "{received:?}"
    );
    ensure!(
        received.retain && received.subscription_ids[..] == [9],
        "{received:?}"
    );
    Ok(())
}

/// Expects each job at one of the two members.
async fn check_jobs(one: SocketAddr, other: SocketAddr) -> Result<()> {
    let mut workers = Vec::new();
    for (name, address) in [("worker 1", one), ("worker 2", other)] {
        let client = Client::connect(address, kept(name)).await?;
        ensure!(
            client.connack().session_present,
            "the session of {name} is missing"
        );
        workers.push(client);
    }
    let mut jobs = Vec::new();
    // A node that has just started reads them from its disk first.
    let all = async {
        while jobs.len() < JOBS {
            for worker in &mut workers {
                for publish in worker.receive_all().await? {
                    jobs.push(String::from_utf8_lossy(&publish.publication.payload()).parse::<usize>()?);
                }
            }
        }
        anyhow::Ok(())
    };
    let ended = timeout(WITHIN, all).await;
    ended.unwrap_or(Ok(()))?;
    jobs.sort_unstable();
    ensure!(jobs.iter().copied().eq(0..JOBS), "{jobs:?}");
    Ok(())
}

async fn check_half_done(one: SocketAddr, other: SocketAddr) -> Result<()> {
    let mut reader = Client::connect(one, kept("reader")).await?;
    ensure!(
        reader.connack().session_present,
        "the reader's session is missing"
    );
    reader.expect_pubrel(id(1)).await?;
    reader.send_pubcomp(id(1)).await?;
    for (packet_id, payload, qos) in [(2, "sent twice", QoS::ExactlyOnce), (3, "sent", QoS::AtLeastOnce)] {
        let again = reader.receive().await?;
        let text = again.publication.payload();
        ensure!(
            again.dup && again.qos == qos && again.packet_id == Some(id(packet_id)) && text == payload,
            "{again:?}"
        );
    }
    let mut sender = Client::connect(other, kept("sender")).await?;
    ensure!(
        sender.connack().session_present,
        "the sender's session is missing"
    );
    sender.send_publish(half_sent().dup()).await?;
    sender.expect_pubrec(id(HALF_SENT)).await?;
    sender.send_pubrel(id(HALF_SENT)).await?;
    let done = sender.expect_pubcomp(id(HALF_SENT)).await?;
    ensure!(done.reason_code == ReasonCode::Success, "{done:?}");
    let once = reader.receive().await?;
    ensure!(once.publication.payload() == "exactly once", "{once:?}");
    reader.expect_no_publish(MOMENT).await
}

pub(crate) async fn publish(client: &mut Client, message: Message) -> Result<()> {
    let reason = client.publish(message).await?;
    ensure!((reason as u8) < 0x80, "{reason:?}");
    Ok(())
}

fn id(packet_id: u16) -> PacketId {
    PacketId::new(packet_id).expect("packet ids count from 1")
}
