//! Test helpers: a connected client at the other end of a pipe.

use std::sync::Arc;

use config::Protocol;
use tokio::io::{AsyncWriteExt, DuplexStream};

use mqtt_codec::{
    Connect, Packet, ProtocolVersion, QoS, RetainHandling, SubscriptionOptions, WriteQueue, encode,
};
use mqtt_session::Subscription;
use mqtt_topic::SubscriptionFilter;

use super::*;
use crate::net::Origin;
use crate::node::Node;

/// A connection that has its client id, and its CONNACK waiting to be written; `clean`: nothing is
/// kept of its session.
pub(super) async fn connect(
    node: &Arc<Node>,
    client_id: &str,
    version: ProtocolVersion,
    clean: bool,
) -> (Box<Connection<DuplexStream>>, DuplexStream) {
    let (stream, mut client) = tokio::io::duplex(64 * 1024);
    let connection = connect_over(stream, &mut client, node, client_id, version, clean).await;
    (connection, client)
}

/// Like [`connect`], with the two ends of any stream.
pub(super) async fn connect_over<S: Stream>(
    stream: S,
    client: &mut impl Stream,
    node: &Arc<Node>,
    client_id: &str,
    version: ProtocolVersion,
    clean: bool,
) -> Box<Connection<S>> {
    let mut connect = Connect::new(version, client_id.into());
    connect.clean_start = clean;
    if version == ProtocolVersion::V5 && !clean {
        connect.properties.session_expiry_interval = Some(3600);
    }
    let bytes = encoded(&Packet::Connect(Box::new(connect)), version);
    client.write_all(&bytes).await.unwrap();
    let is_ready = async {
        while !node.cluster.is_ready() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_ready)
        .await
        .expect("the node is ready");
    let origin = Origin::new("127.0.0.1:1".parse().unwrap(), "test".into(), Protocol::Tcp, true);
    let accepted = accept(node, stream, origin, Duration::from_secs(30), None).await;
    accepted.expect("the client is let in")
}

/// Reloads the node with this entry in `mqtt.fault_codes_for`.
pub(super) fn ask_for_fault_codes(node: &Node, entry: &str) {
    let mut config = node.config.clone();
    config.mqtt.fault_codes_for = vec![entry.to_owned()];
    node.set_limits(&config);
}

/// Enters a subscription into the router, without a SUBSCRIBE.
pub(super) fn enter(connection: &mut Connection<DuplexStream>, name: &str, qos: QoS) {
    let subscription = Subscription {
        stream: None,
        filter: SubscriptionFilter::parse(name.into()).unwrap(),
        name: name.into(),
        options: SubscriptionOptions {
            qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::DoNotSend,
        },
        subscription_id: 0,
    };
    let Connection {
        attachment, client, ..
    } = connection;
    attachment
        .subscriptions
        .enter(&client.handle, &client.access, &subscription);
}

pub(super) fn encoded(packet: &Packet, version: ProtocolVersion) -> bytes::Bytes {
    let mut out = WriteQueue::new();
    encode(packet, version, &mut out).unwrap();
    out.copy_behind(0)
}

/// The CONNECT of a clean session in MQTT 3.1.1.
pub(super) fn clean_connect(client_id: &str, keep_alive: u16) -> bytes::Bytes {
    let mut connect = Connect::new(ProtocolVersion::V3_1_1, client_id.into());
    connect.clean_start = true;
    connect.keep_alive = keep_alive;
    encoded(&Packet::Connect(Box::new(connect)), ProtocolVersion::V3_1_1)
}
