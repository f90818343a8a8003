//! Publishes the messages of the remote broker here. Each is acknowledged once all its destinations
//! have it, or once it is stored as a dead letter.
//!
//! The bridge subscribes with QoS 1 at most. A session that it has taken over may still have messages
//! with QoS 2. They get their PUBREC in place of the PUBACK, and so arrive at least once too.

use std::fmt::Display;
use std::sync::Arc;

use broker::operator::{Feed, NewMessage, Outcome};
use cluster::proto::Stream;
use flotilla_client::net::Undecoded;
use futures_util::future::BoxFuture;
use hash_maps::HashSet;
use mqtt_codec::{Acknowledgement, Packet, PacketId, Publish, QoS, ReasonCode};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::letters::letter_of;
use super::mirror::Mirror;
use super::replays::without_known;
use super::settings::Settings;
use crate::failure::{Failure, Kind};
use crate::health::{Health, Source};
use crate::lane::wait_for;
use crate::pace::Backoff;
use crate::target::Context;

/// Messages and bytes that wait behind those being published. Beyond them, reads are paused.
pub(super) const MESSAGES_MAX: usize = 1000;
const BYTES_MAX: usize = 512 << 10;
const DROPPED: &str = "dropped a message of the remote broker";

pub(super) struct Inbound<'a> {
    settings: &'a Settings,
    context: &'a Context,
    mirror: &'a Mutex<Mirror>,
    waiting: Vec<NewMessage>,
    /// The places of the waiting messages that a subscription has replayed.
    replays: Vec<usize>,
    acks: Vec<Packet>,
    bytes: usize,
    storing: Option<BoxFuture<'a, Vec<Packet>>>,
    /// A message has found no room. It and all later ones stay unacknowledged.
    has_skipped: bool,
}

/// Whether the received messages wait for room: on the disk, or at their receivers.
pub(super) fn waits_for_disk(context: &Context) -> bool {
    let verdict = context.operator.cluster().room().verdict();
    let lacks_room = verdict.refuses_messages.is_some() || verdict.fair_share.is_some();
    let failure = context.health.failure_of(Source::Inbound);
    failure.is_some_and(|failure| lacks_room || failure.kind == Kind::Busy)
}

impl<'a> Inbound<'a> {
    pub(super) fn new(settings: &'a Settings, context: &'a Context, mirror: &'a Mutex<Mirror>) -> Self {
        context.health.pass(Source::Inbound);
        Self {
            settings,
            context,
            mirror,
            waiting: Vec::new(),
            replays: Vec::new(),
            acks: Vec::new(),
            bytes: 0,
            storing: None,
            has_skipped: false,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_count() < MESSAGES_MAX && self.bytes < BYTES_MAX
    }

    /// Whether the skipped messages are next. Only a new connection brings them again.
    pub(super) fn needs_redelivery(&self) -> bool {
        self.has_skipped && !self.is_busy()
    }

    fn is_busy(&self) -> bool {
        self.storing.is_some() || self.waiting_count() > 0
    }

    /// A refused message has only an acknowledgement here, and one with QoS 0 has none.
    fn waiting_count(&self) -> usize {
        self.waiting.len().max(self.acks.len())
    }

    /// Queues the acknowledgement of a message. False: the message has found no room.
    pub(super) fn queue_acknowledgement(&mut self, id: Option<PacketId>, qos: QoS) -> bool {
        self.has_skipped |= !self.has_room() && waits_for_disk(self.context);
        if self.has_skipped {
            let is_lost = id.is_none();
            self.context.health.counters.refused.increment(is_lost.into());
        } else if let Some(id) = id {
            let ack = Acknowledgement::new(id, ReasonCode::Success);
            self.acks.push(match qos {
                QoS::ExactlyOnce => Packet::PubRec(ack),
                _ => Packet::PubAck(ack),
            });
        }
        !self.has_skipped
    }

    /// Drops a message that was not decoded. Without an acknowledgement, it would come first on
    /// every new connection.
    pub(super) fn refuse(&mut self, message: &Undecoded) {
        if self.queue_acknowledgement(message.start.packet_id, message.start.qos) {
            note_refusal(
                &self.context.health,
                DROPPED,
                &message.reason,
                &message.start.topic,
            );
        }
    }

    pub(super) fn add(&mut self, publish: Publish, is_replay: bool) {
        if !self.queue_acknowledgement(publish.packet_id, publish.qos) {
            return;
        }
        if is_replay {
            self.replays.push(self.waiting.len());
        }
        let publication = self.settings.topics.response_to_local(publish.publication);
        self.bytes += publication.size();
        self.waiting.push(NewMessage {
            topic: self.settings.topics.to_local(publication.topic().as_str()),
            payload: publication.payload(),
            qos: publish.qos.min(QoS::AtLeastOnce) as u8,
            retain: publish.retain,
            expiry_s: publication.message_expiry_interval(),
            properties_wire: Some(publication.properties_wire()),
            ..NewMessage::default()
        });
    }

    /// Waits until further messages are published, and returns their acknowledgements. It may be
    /// cancelled.
    pub(super) async fn stored(&mut self) -> Vec<Packet> {
        if self.storing.is_none() && self.waiting_count() > 0 {
            let messages = std::mem::take(&mut self.waiting);
            let acks = std::mem::take(&mut self.acks);
            let replays = std::mem::take(&mut self.replays);
            let context = self.context;
            let mirror = self.mirror;
            let entry = &self.settings.entry;
            let outgoing = if entry.passes_retain() {
                &entry.from[..]
            } else {
                &[]
            };
            self.storing = Some(Box::pin(async move {
                let replayed = replays
                    .iter()
                    .map(|place| messages[*place].topic.clone())
                    .collect();
                let news = without_known(context, mirror, outgoing, messages, &replays).await;
                publish(context, mirror, news, &replayed).await;
                acks
            }));
            self.bytes = 0;
        }
        let acks = wait_for(self.storing.as_mut()).await;
        self.storing = None;
        acks
    }

    /// Publishes all that was received.
    pub(super) async fn drain(&mut self) -> Vec<Packet> {
        let mut acks = Vec::new();
        while self.is_busy() {
            acks.extend(self.stored().await);
        }
        acks
    }
}

fn note_refusal(health: &Health, event: &str, reason: impl Display, topic: &str) {
    health.counters.refused.increment(1);
    let details = Failure::new(Kind::Permanent, format!("{reason}; its topic is {topic}"));
    health.note(event, &details.text);
}

/// Publishes messages in order. A failed one is repeated alone, and then those behind it.
/// `replayed` has the topics whose retained messages a subscription has replayed.
async fn publish(
    context: &Context,
    mirror: &Mutex<Mirror>,
    mut messages: Vec<NewMessage>,
    replayed: &HashSet<String>,
) {
    let Some(stream) = &context.stream else { return };
    let mut backoff = Backoff::default();
    let mut count = messages.len();
    while count > 0 {
        let outcomes = context
            .publish(Feed::Bridge, &stream.name, messages[..count].to_vec())
            .await;
        let must_wait = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_) | Outcome::OnlyAbsent(_));
        let failed = outcomes.iter().position(must_wait);
        let mut refused = Vec::new();
        for (message, outcome) in messages.drain(..failed.unwrap_or(outcomes.len())).zip(&outcomes) {
            if let Outcome::Refused(reason) = outcome {
                refused.push((message, reason.as_str()));
            } else {
                context.health.counters.received.increment(1);
                if message.retain {
                    mirror.lock().import(&message);
                }
            }
        }
        set_aside(context, stream, &refused, replayed).await;
        match failed.map(|place| &outcomes[place]) {
            Some(Outcome::Failed(reason)) => wait(context, &mut backoff, Kind::Unavailable, reason).await,
            Some(Outcome::OnlyAbsent(reason)) => wait(context, &mut backoff, Kind::Busy, reason).await,
            _ => context.health.pass(Source::Inbound),
        }
        count = if failed.is_some() { 1 } else { messages.len() };
    }
}

/// Stores refused messages as dead letters. If those have no room, the messages are dropped: one
/// that can never be published must not stop the bridge.
async fn set_aside(
    context: &Context,
    stream: &Stream,
    refused: &[(NewMessage, &str)],
    replayed: &HashSet<String>,
) {
    let mut letters = Vec::new();
    let mut kept = Vec::new();
    for (message, reason) in refused {
        // The remote broker keeps a retained message, and replays it for each new connection.
        if message.qos > 0
            && !(message.retain && replayed.contains(&message.topic))
            && let Some(letter) = letter_of(context, stream, message, reason)
        {
            letters.push(letter);
            kept.push((reason, &message.topic));
        } else {
            note_refusal(&context.health, DROPPED, reason, &message.topic);
        }
    }
    let (Some(fence), [_, ..]) = (context.fence, &letters[..]) else {
        return;
    };
    let mut backoff = Backoff::default();
    let event = loop {
        match context.operator.set_aside(stream, fence, &letters).await {
            Outcome::Failed(reason) => wait(context, &mut backoff, Kind::Unavailable, &reason).await,
            Outcome::Refused(cause) => break format!("{DROPPED}, since {cause}"),
            _ => break "a message of the remote broker became a dead letter".to_owned(),
        }
    };
    for (reason, topic) in kept {
        note_refusal(&context.health, &event, reason, topic);
    }
}

/// Reports a failure, and waits until the next attempt.
async fn wait(context: &Context, backoff: &mut Backoff, kind: Kind, reason: &str) {
    let text = format!("cannot publish a message of the remote broker yet: {reason}");
    context
        .health
        .fail(Source::Inbound, &Arc::new(Failure::new(kind, text)));
    sleep(backoff.next_delay()).await;
}
