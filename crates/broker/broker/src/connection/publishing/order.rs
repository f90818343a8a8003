//! Keeps a client's messages in order where they take different paths.
//!
//! QoS 0 goes straight to other nodes, while QoS 1 may go through a shard (a Raft group). So a
//! QoS 1 message waits until those nodes have confirmed the QoS 0 messages before it.
//!
//! A persistent session's QoS 2 message stays *unreleased* in its shard until PUBREL *releases* it
//! into the shard's *outbox*. It is released early if a later message on its topic would overtake
//! it, or if the client's PUBRELs lag far behind.
//!
//! A shared subscription (a *group*) may store messages above QoS 0 in a *backlog*. Their topics
//! are remembered here, so that later QoS 0 messages can follow them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cluster::proto::{self, ShardResponse, shard_command::Command, shard_response::Response};
use cluster::{NodeId, ProposeError, name_hash};
use futures_util::future::join_all;
use mqtt_codec::{PacketId, QoS};
use mqtt_topic::TopicName;

use super::pending::{RetainedBatch, Wait};
use super::{PendingPublish, Publishing};
use crate::connection::Client;
use crate::connection::handle::SessionHandle;
use crate::observe::metrics::Overtaking;
use crate::routing::mailbox::Event;
use crate::routing::outbox_dedup::PLACEHOLDER_TOPIC;
use crate::routing::position::Position;
use crate::routing::proposal::is_rejected;

/// Time limit for other nodes to confirm QoS 0 messages. A silent node is declared down earlier.
pub(in crate::connection) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Topics that are remembered one by one. Beyond that, every topic counts as having a backlog.
const BACKLOG_TOPICS_MAX: usize = 64;
/// QoS 2 messages are released early beyond this many bytes without PUBREL. A library sends its
/// PUBRELs behind a burst of files, and these would all reach a clean session's queue at once.
pub(super) const UNRELEASED_BYTES_MAX: usize = 4 << 20;

/// The facts about a client's earlier messages that its next ones depend on.
#[derive(Default)]
pub(super) struct Order {
    /// The position of the last admitted message.
    position: Position,
    /// Whether the last admitted message has QoS 0.
    is_at_qos_0: bool,
    /// Whether the next QoS 0 message has to follow earlier messages in queues, or a will.
    pub(super) has_earlier: bool,
    /// Whether the next message has to wait for what an earlier connection has left in the outbox.
    pub(super) follows_outbox: bool,
    /// Whether QoS 0 messages were routed since the last flush.
    pub(super) has_unsent_qos_0: bool,
    /// The key of the will's topic. An earlier connection's will may be in a backlog.
    will_topic: Option<u32>,
    under_way: Option<Box<UnderWay>>,
}

/// Messages that later ones could overtake. Many clients never have any.
#[derive(Default)]
struct UnderWay {
    /// Nodes that were sent QoS 0 messages, and may not have them yet.
    nodes: Vec<NodeId>,
    /// QoS 2 messages that the shard keeps until their PUBREL, the oldest first.
    unreleased: VecDeque<PacketId>,
    /// Bloom filter of the topics of those messages, and of released ones in the outbox.
    qos_2_topics: u64,
    /// Keys of the topics whose messages may be in the backlog of a group.
    backlog_topics: Vec<u32>,
}

fn topic_key(topic: &TopicName) -> u32 {
    name_hash(topic.as_str()) as u32
}

fn topic_bit(topic: &TopicName) -> u64 {
    1 << (topic_key(topic) % u64::BITS)
}

impl Order {
    /// `has_earlier` is true if an earlier connection may have left a will or messages in queues.
    pub(super) fn new(has_earlier: bool, will_topic: Option<&TopicName>) -> Self {
        Self {
            has_earlier,
            will_topic: will_topic.map(topic_key),
            ..Self::default()
        }
    }

    /// Gives the client's next message its position.
    #[inline]
    pub(super) fn place(&mut self, handle: &SessionHandle, publish: &mut PendingPublish) {
        let is_qos_0 = publish.message.qos == QoS::AtMostOnce;
        publish.follows_qos_0 = self.is_at_qos_0 && !is_qos_0;
        self.is_at_qos_0 = is_qos_0;
        if !self.position.is_known() {
            self.position = Position::first(handle.epoch);
        } else if publish.follows_qos_0 {
            self.position = self.position.next();
        }
        publish.position = self.position;
    }

    /// Records a node that was sent QoS 0 messages.
    pub(super) fn note_forwarded(&mut self, node: NodeId) {
        let nodes = &mut self.under_way.get_or_insert_default().nodes;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    /// `has_released` is true if earlier QoS 2 messages may be in the outbox.
    pub(super) fn note_unreleased(&mut self, packet_id: PacketId, topic: &TopicName, has_released: bool) {
        let under_way = self.under_way.get_or_insert_default();
        if !has_released && under_way.unreleased.is_empty() {
            under_way.qos_2_topics = 0;
        }
        under_way.qos_2_topics |= topic_bit(topic);
        under_way.unreleased.push_back(packet_id);
    }

    pub(super) fn note_released(&mut self, packet_id: PacketId) {
        let under_way = self.under_way.get_or_insert_default();
        if let Some(place) = under_way.unreleased.iter().position(|id| *id == packet_id) {
            under_way.unreleased.remove(place);
        } else {
            // It may be from an earlier connection, with any topic.
            under_way.qos_2_topics = u64::MAX;
        }
    }

    /// Whether a QoS 2 message in the shard, released or not, may have this topic.
    pub(super) fn may_have_qos_2(&self, topic: &TopicName) -> bool {
        let under_way = self.under_way.as_ref();
        under_way.is_some_and(|under_way| under_way.qos_2_topics & topic_bit(topic) != 0)
    }

    pub(super) fn has_unreleased(&self) -> bool {
        let under_way = self.under_way.as_ref();
        under_way.is_some_and(|under_way| !under_way.unreleased.is_empty())
    }

    /// Records a message that may go to a group. Returns true if it has QoS 0, and earlier messages
    /// of its topic may be in the group's backlog.
    pub(super) fn note_for_group(&mut self, topic: &TopicName, qos: QoS) -> bool {
        let key = topic_key(topic);
        let is_known = self.will_topic == Some(key)
            || self.under_way.as_ref().is_some_and(|under_way| {
                let topics = &under_way.backlog_topics;
                topics.len() > BACKLOG_TOPICS_MAX || topics.contains(&key)
            });
        if qos == QoS::AtMostOnce {
            return is_known;
        }
        if !is_known {
            self.under_way.get_or_insert_default().backlog_topics.push(key);
        }
        false
    }
}

impl Publishing {
    /// Holds further messages back until other nodes have put the client's QoS 0 messages into
    /// their mailboxes. Returns false if there is nothing to wait for.
    pub(in crate::connection) fn await_qos_0(&mut self, handle: &SessionHandle, within: Duration) -> bool {
        self.flush(handle);
        let Some(under_way) = &mut self.order.under_way else {
            return false;
        };
        if under_way.nodes.is_empty() {
            return false;
        }
        let routes = handle.node.cluster.routes();
        let lane = handle.client();
        let confirmations = under_way.nodes.drain(..).map(|node| routes.forwarded(node, lane));
        let confirmed = tokio::time::timeout(within, join_all(confirmations));
        let metrics = Arc::clone(&handle.node.metrics);
        let confirmed = async move {
            if confirmed.await.is_err() {
                metrics.overtaking(Overtaking::Qos0Unconfirmed);
            }
        };
        self.work.wait = Some(Box::new(Wait::Retained(RetainedBatch::waiting_for(confirmed))));
        true
    }

    /// Publishes the QoS 2 messages that wait for their PUBREL. A placeholder keeps each packet id in
    /// use until its PUBREL, so a repeated PUBLISH is still recognized. [MQTT-4.3.3-10]
    ///
    /// A message without a PUBREC may not be stored. It gets no placeholder, which would make its
    /// repeat look like a duplicate.
    pub(in crate::connection) fn release_early(&mut self, client: &Client) {
        let Some(under_way) = &mut self.order.under_way else {
            return;
        };
        let handle = &client.handle;
        let has_pubrec = |id: &mut PacketId| !client.session.awaits_pubrec(*id);
        while let Some(packet_id) = under_way.unreleased.pop_front_if(has_pubrec) {
            let placeholder = proto::Publication {
                topic: PLACEHOLDER_TOPIC.to_owned(),
                publisher: handle.client().to_string(),
                ..proto::Publication::default()
            };
            let commands = [
                release_command(handle, packet_id),
                inbound_command(handle, placeholder, packet_id),
            ];
            self.work.releases_under_way += 1;
            let released = Arc::clone(&self.released);
            let mailbox = Arc::clone(&handle.mailbox);
            let done = move |result: Result<Vec<ShardResponse>, ProposeError>| match result {
                Ok(responses) if !responses.iter().any(is_rejected) => {
                    released.fetch_max(responses.first().map_or(0, outbox_number), Relaxed);
                    mailbox.answer(Event::ReleasedEarly);
                }
                _ => mailbox.answer(Event::Failed),
            };
            let commands = commands.map(cluster::command).into();
            handle
                .shards()
                .propose_batch(handle.shard, commands, Box::new(done));
        }
    }

    /// Takes the shard's answer to `release_early`.
    pub(crate) fn released_early(&mut self) {
        self.work.releases_under_way -= 1;
    }
}

/// The command that keeps a QoS 2 message under its packet id.
pub(super) fn inbound_command(
    handle: &SessionHandle,
    publication: proto::Publication,
    packet_id: PacketId,
) -> Command {
    Command::Inbound(proto::Inbound {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        packet_id: u32::from(packet_id.get()),
        publication: Some(publication),
    })
}

/// The command that moves an unreleased message to the outbox.
pub(super) fn release_command(handle: &SessionHandle, packet_id: PacketId) -> Command {
    Command::Release(proto::Release {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        packet_id: u32::from(packet_id.get()),
    })
}

/// The number of the client's last message in the outbox, from the answer to a release, or 0 if
/// there is none.
pub(super) fn outbox_number(response: &ShardResponse) -> u64 {
    match &response.response {
        Some(Response::Done(done)) => done.outbox_number,
        _ => 0,
    }
}
