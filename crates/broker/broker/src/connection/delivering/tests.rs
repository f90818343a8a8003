//! Tests the order of retained messages and the values that replace them.

use std::sync::Arc;

use cluster::proto::{self, shard_command::Command};
use mqtt_codec::{DecodeLimits, Decoder, Packet, ProtocolVersion};
use smallvec::SmallVec;
use tokio::io::DuplexStream;

use super::*;
use crate::connection::Connection;
use crate::connection::testing::connect;
use crate::routing::mailbox::{Batch, Event, LiveMessage};
use crate::routing::message::from_stored;
use crate::testing::{grant, message, node};

fn value(topic: &str, payload: &str, retain: bool) -> LiveMessage {
    let stored = message("p", topic, payload, 0).publication.unwrap();
    LiveMessage {
        retain,
        ..from_stored(&stored).unwrap()
    }
}

fn event(batch: Arc<Batch>) -> Event {
    Event::Deliver {
        batch,
        grant: Arc::new(grant(QoS::AtMostOnce)),
        taken: 0,
    }
}

fn copy(topic: &str, payload: &str) -> Delivery {
    Delivery {
        publication: value(topic, payload, true).publication,
        qos: QoS::AtMostOnce,
        retain: true,
        subscription_ids: SmallVec::new(),
        expires_at: None,

        share: None,
    }
}

/// Topics and payloads of what was sent, behind the CONNACK.
fn sent(connection: &mut Connection<DuplexStream>) -> Vec<(String, String)> {
    let mut decoder = Decoder::client(ProtocolVersion::V5, DecodeLimits::default());
    let mut bytes = connection.client.out.copy_behind(0);
    let mut sent = Vec::new();
    while let Some(packet) = decoder.decode(&mut bytes).unwrap() {
        if let Packet::Publish(publish) = packet {
            let payload = String::from_utf8(publish.publication.payload().to_vec()).unwrap();
            sent.push((publish.publication.topic().to_string(), payload));
        }
    }
    sent
}

fn texts<const N: usize>(expected: [(&str, &str); N]) -> Vec<(String, String)> {
    let owned = |(topic, payload): (&str, &str)| (topic.to_owned(), payload.to_owned());
    expected.map(owned).into()
}

#[tokio::test]
async fn a_copy_of_a_retained_message_does_not_come_behind_the_value_that_replaced_it() {
    let (_files, node) = node().await;
    let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
    connection
        .delivering
        .work
        .retained
        .extend([copy("t/1", "old"), copy("t/2", "old"), copy("t/3", "old")]);
    let live = [value("t/1", "new", true), value("t/2", "event", false)];
    let batch = Arc::new(Batch::new(live.into_iter().collect(), None));

    connection
        .delivering
        .deliver_whole(&mut connection.client, event(batch));
    connection.delivering.work.superseded.begin_reading();
    connection.delivering.work.superseded.forget_older("t/3", 1);
    connection.delivering.send_waiting(&mut connection.client);

    let expected = [("t/1", "new"), ("t/2", "event"), ("t/2", "old"), ("t/3", "old")];
    assert_eq!(sent(&mut connection), texts(expected));
}

#[tokio::test]
async fn a_copy_waits_for_the_values_of_its_topic_in_the_mailbox() {
    let (_files, node) = node().await;
    let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
    let copies = [copy("quiet", "1"), copy("busy", "3")];
    connection.delivering.work.retained.extend(copies);
    let live = [value("busy", "2", true), value("busy", "3", true)];
    let batch = Arc::new(Batch::new(live.into_iter().collect(), None));
    connection
        .client
        .handle
        .mailbox
        .put_back([event(batch)].into_iter());

    connection.delivering.send_waiting(&mut connection.client);
    connection
        .delivering
        .catch_up_with_mailbox(&mut connection.client);
    connection.delivering.send_waiting(&mut connection.client);

    let expected = [("quiet", "1"), ("busy", "2"), ("busy", "3"), ("busy", "3")];
    assert_eq!(sent(&mut connection), texts(expected));
}

#[tokio::test]
async fn who_asks_again_for_a_retained_message_gets_it_again() {
    let (_files, node) = node().await;
    let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
    connection
        .delivering
        .work
        .retained
        .extend([copy("t/1", "old"), copy("t/2", "old")]);
    let batch = Arc::new(Batch::new(
        [value("t/2", "new", true)].into_iter().collect(),
        None,
    ));
    connection
        .delivering
        .deliver_whole(&mut connection.client, event(batch));

    connection.delivering.work.superseded.begin_reading();
    connection.delivering.work.superseded.forget_older("t/2", 1);
    connection.delivering.work.superseded.end_reading();
    connection.delivering.work.retained.push_back(copy("t/2", "new"));
    connection.delivering.send_waiting(&mut connection.client);

    let sent = sent(&mut connection);
    assert_eq!(sent.last(), texts([("t/2", "new")]).last(), "{sent:?}");
    assert!(!connection.delivering.work.superseded.replaces("t/2", b"old"));
}

#[tokio::test]
async fn a_copy_in_the_queue_of_a_persistent_session_does_not_come_behind_the_value_that_replaced_it() {
    let (_files, node) = node().await;
    let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, false).await;
    let (client, epoch) = (connection.client.id().to_string(), connection.client.handle.epoch);
    let subscribe = Command::Subscribe(proto::Subscribe {
        client: client.clone(),
        epoch: epoch.0,
        subscriptions: vec![proto::Subscription {
            filter: "t/#".into(),
            qos: 1,
            retain_as_published: true,
            ..proto::Subscription::default()
        }],
    });
    let append = |topic: &str, payload: &str, is_copy: bool| {
        let stored = message("p", topic, payload, 1).publication.unwrap();
        let publication = proto::Publication {
            retain: !is_copy,
            ..stored
        };
        let (only_client, share_filter) = if is_copy {
            (client.clone(), "t/#".to_owned())
        } else {
            Default::default()
        };
        Command::Append(proto::Append {
            publication: Some(publication),
            only_client,
            share_filter,
            retained: is_copy,
            ..proto::Append::default()
        })
    };
    connection.delivering.work.superseded.in_queue = true;
    connection.delivering.work.superseded.note_queued(3);

    // The connection reads after each command, as from a replica that lags behind the leader.
    for command in [
        subscribe,
        append("t/1", "new", false),
        append("t/1", "old", true),
        append("t/2", "old", true),
    ] {
        let shard = connection.client.handle.shard;
        let stored = node.cluster.shards().request(shard, cluster::command(command));
        stored.await.unwrap();
        let Connection {
            client,
            delivering,
            attachment,
            operation,
            ..
        } = &mut *connection;
        delivering.queue_grew();
        while delivering
            .pull(client, &mut attachment.subscriptions, operation)
            .unwrap()
        {}
        delivering.send_waiting(client);
    }

    let expected = [("t/1", "new"), ("t/2", "old")];
    assert_eq!(sent(&mut connection), texts(expected));
    assert!(
        !connection.delivering.work.superseded.in_queue,
        "all copies have come"
    );
    assert_eq!(connection.client.session.in_flight(), 2);
    assert_eq!(
        connection.client.session.take_finished().len(),
        1,
        "the queue may drop it"
    );
}
