//! Shared parts of the tests: one broker or one cluster for all of them, unique names, and
//! hand-made packets.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, encoded};
use mqtt_codec::{ConnAck, Packet, ProtocolVersion, Publish, ReasonCode};
use serde_json::Value;

/// Time after which a message that must not arrive would have arrived.
pub(crate) const MOMENT: Duration = Duration::from_millis(250);

/// Environment variable with a number of nodes. The shared broker is then a cluster, and each
/// connection goes to the next node: the standard's rules for one server must hold across all of
/// them. With more than three nodes, `connected` skips the nodes with the shard of the session.
const NODES: &str = "FLOTILLA_CONFORMANCE_NODES";
const SHARED_CONFIG: &str = "[mqtt]\nsys_interval = \"1s\"\n";

/// The broker of all tests that need no settings of their own.
enum Shared {
    One(Broker),
    Many(Cluster),
}

fn shared() -> &'static Shared {
    static SHARED: OnceLock<Shared> = OnceLock::new();
    SHARED.get_or_init(|| {
        let nodes = std::env::var(NODES).map_or(1, |nodes| nodes.parse().expect("a number of nodes"));
        start(nodes).expect("the shared broker starts")
    })
}

fn start(nodes: usize) -> Result<Shared> {
    if nodes == 1 {
        return Broker::with_config(SHARED_CONFIG).map(Shared::One);
    }
    Cluster::start(ClusterOptions::of(nodes, SHARED_CONFIG)).map(Shared::Many)
}

/// Chooses the nodes in turn.
fn next_node(cluster: &Cluster) -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed) % cluster.all().len()
}

/// The next node without a replica of a client's shard. Any node if all have one.
fn node_without_shard(cluster: &Cluster, client: &str) -> Result<usize> {
    static OVERVIEW: OnceLock<Value> = OnceLock::new();
    let overview = match OVERVIEW.get() {
        Some(overview) => overview,
        None => {
            let overview = serde_json::from_str(&cluster.admin_get(0, "/api/v1/overview")?)?;
            OVERVIEW.get_or_init(|| overview)
        }
    };
    let list = |value: &'static Value| value.as_array().context("a list in the overview");
    let (shards, members) = (list(&overview["shards"])?, list(&overview["nodes"])?);
    let shard = cluster_state::shard_of(client, u16::try_from(shards.len())?);
    let replicas = list(&shards[usize::from(shard)]["replicas"])?;
    let has_replica = |node: usize| {
        let mut holders = members
            .iter()
            .filter(|member| replicas.contains(&member["node_id"]));
        holders.any(|member| member["name"] == cluster.name(node))
    };
    let (first, nodes) = (next_node(cluster), cluster.all().len());
    let mut in_turn = (first..first + nodes).map(|node| node % nodes);
    Ok(in_turn.find(|node| !has_replica(*node)).unwrap_or(first))
}

/// Starts a separate broker with this configuration.
pub(crate) fn with_config(config: &str) -> Result<Broker> {
    Broker::with_config(config)
}

/// Address of the shared broker's MQTT listener; in a cluster, that of the next node.
pub(crate) fn address() -> SocketAddr {
    match shared() {
        Shared::One(broker) => broker.mqtt_addr(),
        Shared::Many(cluster) => cluster.mqtt_addr(next_node(cluster)),
    }
}

/// Address of the shared broker's WebSocket listener; in a cluster, that of the next node.
pub(crate) fn ws_address() -> SocketAddr {
    match shared() {
        Shared::One(broker) => broker.ws_addr(),
        Shared::Many(cluster) => cluster.ws_addr(next_node(cluster)),
    }
}

/// Body of an HTTP GET on the shared broker; in a cluster, the bodies of all nodes.
pub(crate) fn admin_get(path: &str) -> Result<String> {
    match shared() {
        Shared::One(broker) => broker.admin_get(path),
        Shared::Many(cluster) => {
            let nodes = cluster.all().into_iter();
            nodes.map(|node| cluster.admin_get(node, path)).collect()
        }
    }
}

/// A client id or topic that no other test uses.
pub(crate) fn unique(word: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    format!("{word}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Connects a version 5 client with a clean session and a unique client id.
pub(crate) async fn client(word: &str) -> Result<Client> {
    connected(ConnectOptions::v5(unique(word))).await
}

/// Connects a client to the shared broker.
pub(crate) async fn connected(options: ConnectOptions) -> Result<Client> {
    let address = match shared() {
        Shared::One(broker) => broker.mqtt_addr(),
        Shared::Many(cluster) => cluster.mqtt_addr(node_without_shard(cluster, &options.connect.client_id)?),
    };
    Client::connect(address, options).await
}

/// Opens a connection to the shared broker and sends nothing.
pub(crate) async fn opened() -> Result<Client> {
    Client::open(address()).await
}

/// Connects a version 5 client and subscribes it to one filter.
pub(crate) async fn subscriber(filter: &str, qos: u8) -> Result<Client> {
    let mut client = client("subscriber").await?;
    let granted = client.subscribe(filter, qos).await?;
    ensure!(granted as u8 == qos, "subscription to {filter}: {granted:?}");
    Ok(client)
}

/// Publishes from a separate client, and returns when the broker has acknowledged the message.
pub(crate) async fn publish(message: Message) -> Result<()> {
    let mut publisher = client("publisher").await?;
    let reason = publisher.publish(message).await?;
    ensure!((reason as u8) < 0x80, "PUBLISH was answered with {reason:?}");
    publisher.ping().await?;
    publisher.disconnect().await
}

/// Payload of a message as text.
pub(crate) fn text(publish: &Publish) -> String {
    String::from_utf8_lossy(publish.publication.payload_slice()).into_owned()
}

/// Expects a message with this text and acknowledges it.
pub(crate) async fn expect_text(client: &mut Client, expected: &str) -> Result<Publish> {
    let publish = client.receive().await?;
    ensure!(
        text(&publish) == expected,
        "expected {expected:?}, got {publish:?}"
    );
    Ok(publish)
}

/// Encodes an MQTT string: two bytes of length, then the bytes.
pub(crate) fn string(value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    let length = u16::try_from(value.len()).expect("a short string");
    [&length.to_be_bytes(), value].concat()
}

/// Encodes a packet from its first byte and its body, with the shortest remaining length.
pub(crate) fn frame(first: u8, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let mut packet = vec![first];
    let mut left = body.len();
    loop {
        let more = if left > 0x7f { 0x80 } else { 0 };
        packet.push((left & 0x7f) as u8 | more);
        left >>= 7;
        if left == 0 {
            break;
        }
    }
    packet.extend_from_slice(body);
    packet
}

/// Encodes a well-formed version 5 packet with the codec.
pub(crate) fn encode_v5(packet: &Packet) -> Vec<u8> {
    let bytes = encoded(packet, ProtocolVersion::V5);
    bytes.expect("a well-formed packet").to_vec()
}

/// Encodes a version 5 CONNECT from its flags, its property bytes, and the payload after the client
/// id.
pub(crate) fn connect_frame(client_id: &[u8], flags: u8, properties: &[u8], rest: &[u8]) -> Vec<u8> {
    connect_frame_of(b"MQTT", 5, client_id, flags, properties, rest)
}

/// Like `connect_frame`, for any protocol name and version. Before version 5 there are no
/// properties.
pub(crate) fn connect_frame_of(
    name: &[u8],
    version: u8,
    client_id: &[u8],
    flags: u8,
    properties: &[u8],
    rest: &[u8],
) -> Vec<u8> {
    let mut body = string(name);
    body.extend_from_slice(&[version, flags, 0, 0]);
    if version >= 5 {
        body.push(u8::try_from(properties.len()).expect("few properties"));
        body.extend_from_slice(properties);
    }
    body.extend(string(client_id));
    body.extend_from_slice(rest);
    frame(0x10, body)
}

/// Encodes a version 5 PUBLISH, with a packet id if one is given.
pub(crate) fn publish_frame(
    flags: u8,
    topic: &[u8],
    packet_id: Option<u16>,
    properties: &[u8],
    payload: &[u8],
) -> Vec<u8> {
    let mut body = string(topic);
    body.extend(packet_id.iter().flat_map(|id| id.to_be_bytes()));
    body.push(u8::try_from(properties.len()).expect("few properties"));
    body.extend_from_slice(properties);
    body.extend_from_slice(payload);
    frame(0x30 | flags, body)
}

/// Encodes a version 5 SUBSCRIBE with one filter.
pub(crate) fn subscribe_frame(packet_id: u16, properties: &[u8], filter: &[u8], options: u8) -> Vec<u8> {
    let mut body = packet_id.to_be_bytes().to_vec();
    body.push(u8::try_from(properties.len()).expect("few properties"));
    body.extend_from_slice(properties);
    body.extend(string(filter));
    body.push(options);
    frame(0x82, body)
}

/// Sends these bytes first on a new connection, and expects a CONNACK with this reason code and the
/// end of the connection.
pub(crate) async fn expect_refused(bytes: &[u8], reason: ReasonCode) -> Result<ConnAck> {
    let mut client = opened().await?;
    client.send_raw(bytes).await?;
    let connack = client.expect_connack().await?;
    ensure!(
        connack.reason_code == reason,
        "expected CONNACK {reason:?}, got {connack:?}"
    );
    ensure!(
        !connack.session_present,
        "a refusing CONNACK has session present: {connack:?}"
    );
    client.expect_closed().await?;
    ensure_serving().await?;
    Ok(connack)
}

/// Sends these bytes first on a new connection, and expects its end without any packet.
pub(crate) async fn expect_hung_up(bytes: &[u8]) -> Result<()> {
    let mut client = opened().await?;
    client.send_raw(bytes).await?;
    client.expect_closed().await?;
    ensure_serving().await
}

/// Sends these bytes on a working version 5 connection. It must end with this reason code, and
/// other clients must stay connected.
pub(crate) async fn expect_fatal(bytes: &[u8], reason: ReasonCode) -> Result<()> {
    let mut witness = subscriber(&unique("witness"), 0).await?;
    let mut client = client("offender").await?;
    client.send_raw(bytes).await?;
    client
        .expect_disconnect(reason)
        .await
        .with_context(|| format!("after {bytes:02x?}"))?;
    witness.ping().await?;
    ensure_serving().await
}

/// Expects that each of these filters makes a SUBSCRIBE and an UNSUBSCRIBE malformed, even behind a
/// valid filter.
pub(crate) async fn expect_malformed_filters(filters: &[&str]) -> Result<()> {
    for filter in filters {
        let (right, wrong) = (string("a"), string(filter));
        let subscribe = [&[0, 1, 0][..], &right, &[0], &wrong, &[0]].concat();
        expect_fatal(&frame(0x82, subscribe), ReasonCode::MalformedPacket).await?;
        let unsubscribe = [&[0, 1, 0][..], &right, &wrong].concat();
        expect_fatal(&frame(0xa2, unsubscribe), ReasonCode::MalformedPacket).await?;
    }
    Ok(())
}

/// Checks that another client can connect, subscribe, publish and receive.
pub(crate) async fn ensure_serving() -> Result<()> {
    let topic = unique("serving");
    let mut client = client("serving").await?;
    client.subscribe(&topic, 1).await?;
    client.publish(Message::new(&topic, "on").qos(1)).await?;
    expect_text(&mut client, "on").await?;
    client.disconnect().await
}

/// A valid topic or filter with more levels than the broker supports.
pub(crate) fn too_deep() -> String {
    ["a"; 129].join("/")
}

/// Sends a packet and returns the next frame.
pub(crate) async fn answer(client: &mut Client, packet: &Packet) -> Result<bytes::Bytes> {
    client.send(packet).await?;
    client
        .receive_frame()
        .await?
        .context("the broker closed instead of answering")
}
