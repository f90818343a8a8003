//! Test helpers of this crate: a node without listeners, and clients that consist of a mailbox.

use std::sync::Arc;
use std::task::Waker;

use cluster::{Cluster, SystemClock, proto};
use config::Config;
use mqtt_codec::QoS;
use mqtt_topic::SubscriptionFilter;
use smallvec::SmallVec;
use tempfile::TempDir;

use crate::auth::Anonymous;
use crate::node::Node;
use crate::ops::observer::OutboxSignal;
use crate::routing::mailbox::{DeliveryOptions, Event, Mailbox};
use crate::routing::router::Subscriber;
use crate::routing::share::LocalMember;

/// Starts a single node. Keep the directory until the node is dropped.
pub(crate) async fn node() -> (TempDir, Arc<Node>) {
    node_with(Config::default()).await
}

/// Like [`node`], with other settings.
pub(crate) async fn node_with(mut config: Config) -> (TempDir, Arc<Node>) {
    let files = TempDir::with_prefix("flotilla-test-").unwrap();
    config.node.data_dir = files.path().to_owned();
    config.storage.shards = Some(2);
    let outboxes = Arc::new(OutboxSignal::new(2));
    let clock = Arc::new(SystemClock::default());
    let opened = crate::open_node(
        config,
        Arc::new(Anonymous),
        clock,
        &outboxes,
        Box::new(Cluster::start),
    );
    let node = opened.await.unwrap();
    (files, node)
}

/// Options of a subscription with the given QoS.
pub(crate) fn grant(qos: QoS) -> DeliveryOptions {
    DeliveryOptions {
        qos,
        no_local: false,
        retain_as_published: false,
        subscription_ids: SmallVec::new(),
    }
}

/// A connected client's plain or shared subscription.
pub(crate) fn subscribe(
    node: &Node,
    client: &str,
    filter: &str,
    grant: DeliveryOptions,
    persistent: bool,
) -> Arc<Mailbox> {
    let mailbox = Mailbox::new(
        node.next_connection(),
        client.into(),
        10_000,
        100_000,
        &node.quotas.memory.holder(""),
    );
    let parsed = SubscriptionFilter::parse(filter.into()).unwrap();
    let filter_part = parsed.filter();
    let grant = Arc::new(grant);
    if parsed.share().is_some() {
        let here = LocalMember {
            mailbox: Arc::clone(&mailbox),
            grant,
            shard: None,
        };
        node.dispatcher.router.join(filter, filter_part, here);
    } else {
        let subscriber = Subscriber {
            mailbox: Arc::clone(&mailbox),
            grant,
            own_grant: None,
            persistent,
        };
        node.dispatcher.router.subscribe(filter_part, subscriber);
        node.cluster.routes().add_subscriber(filter, false);
    }
    mailbox
}

/// Payloads that were left in a mailbox since the last look, with the QoS they came with.
pub(crate) fn received(mailbox: &Mailbox) -> Vec<(String, QoS)> {
    let mut events = Vec::new();
    mailbox.take(&mut events, Waker::noop());
    let text = |payload: &[u8]| String::from_utf8(payload.to_vec()).unwrap();
    let mut found = Vec::new();
    for event in events {
        match event {
            Event::Deliver { batch, .. } => found.extend(
                batch
                    .messages
                    .iter()
                    .map(|message| (text(&message.publication.payload()), message.qos)),
            ),
            Event::DeliverOne(delivery) => found.push((text(&delivery.publication.payload()), delivery.qos)),
            _ => {}
        }
    }
    found
}

/// A message on its way to another node.
pub(crate) fn message(publisher: &str, topic: &str, payload: &str, qos: u32) -> proto::ForwardMessage {
    proto::ForwardMessage {
        publication: Some(proto::Publication {
            topic: topic.into(),
            payload: payload.to_owned().into(),
            qos,
            publisher: publisher.into(),
            ..proto::Publication::default()
        }),
        ..proto::ForwardMessage::default()
    }
}
