//! PUBLISH: every destination has stored or received the message before it is acknowledged.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use cluster::ProposeError;
use cluster::proto::{self, ShardResponse, shard_command::Command};
use mqtt_codec::{PacketId, ProtocolVersion, Publication, QoS, ReasonCode};
use mqtt_session::ProtocolError;
use mqtt_topic::TopicName;
use smallvec::SmallVec;
use tokio::time::Instant;
use tracing::debug;

use crate::auth::client_access::Denied;
use crate::limits::refusal::{Limited, SHORT_OF_DISK};
use crate::limits::retained_quota::Owner;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::distribute::{self, PublishedMessage, RoutingResult};
use crate::routing::lookup::{LookedUp, look_up};
use crate::routing::mailbox::{Event, LiveMessage, Mailbox};
use crate::routing::message::{expires_at, login_of, to_owned, to_stored};
use crate::routing::proposal::AckTracker;
use crate::routing::publisher::{Outgoing, Routed};
use crate::routing::retained_order::{self, RetainedPublish};
use crate::routing::router::Route;

use super::refused_messages::Failure;
use super::{Answer, Connection, End, Stream};

/// A PUBLISH that waits for earlier messages of the same client, or for its route.
pub(super) struct HeldPublish {
    message: LiveMessage,
    packet_id: Option<PacketId>,
    /// Present for a retained message: the account for its quota.
    owner: Option<Owner>,
}

/// The packet id, QoS, size and topic of a message.
type Summary = (Option<PacketId>, QoS, usize, TopicName);

impl HeldPublish {
    fn summary(&self) -> Summary {
        let LiveMessage { publication, qos, .. } = &self.message;
        (
            self.packet_id,
            *qos,
            publication.size(),
            publication.topic().clone(),
        )
    }
}

/// Retained messages that are being published. Without messages, it only waits for the outbox.
pub(super) struct RetainedRun {
    messages: Vec<Summary>,
    published: Pin<Box<dyn Future<Output = Vec<RoutingResult>> + Send>>,
}

/// A look-up of routes on other nodes, for the first held messages.
pub(super) struct RouteLookup {
    messages: usize,
    routes: Pin<Box<dyn Future<Output = LookedUp> + Send>>,
}

/// A publish that waits for several destinations.
pub(super) struct PartialAck {
    packet_id: PacketId,
    missing: usize,
    worst: ReasonCode,
    /// At least one destination had room for the message.
    has_room: bool,
}

impl<S: Stream> Connection<S> {
    /// Handles every PUBLISH. QoS 2 messages of a durable session are kept in its shard until
    /// PUBREL. Retained messages are stored before they are routed. All others are routed at once.
    pub(super) fn publish(
        &mut self,
        publication: Publication,
        qos: QoS,
        retain: bool,
        packet_id: Option<PacketId>,
        now: u64,
    ) -> Result<(), End> {
        if publication.topic().is_reserved() {
            self.record_message(Failure::ReservedTopic, publication.topic().as_str());
            self.acknowledge_publish(packet_id, ReasonCode::NotAuthorized);
            return Ok(());
        }
        if !self.access.may_publish_as(publication.topic(), qos, retain) {
            let topic = publication.topic().as_str();
            self.node.audit.denied(&self.access, Denied::Publish, topic);
            // MQTT 3.1.1 has no reason code for this. [MQTT-3.3.5-2]
            self.acknowledge_publish(packet_id, ReasonCode::NotAuthorized);
            return Ok(());
        }
        let publication = self.enter(publication)?;
        let message = LiveMessage {
            expires_at: expires_at(&publication, now),
            publication,
            qos,
            retain,
        };
        let owner = retain.then(|| self.access.owner(&self.node.live().limits));
        let unknown = owner
            .as_ref()
            .map(|owner| self.node.unknown_retained(&[&message.publication], owner));
        let publish = HeldPublish {
            message,
            packet_id,
            owner,
        };
        let Some(unknown) = unknown.filter(|unknown| !unknown.is_empty()) else {
            return self.admit_publish(publish);
        };
        let node = Arc::clone(&self.node);
        self.operation = Some(Box::pin(async move {
            node.quotas.retained.count(&node.cluster, &unknown).await;
            Answer::Counted(Box::new(publish))
        }));
        Ok(())
    }

    /// Checks that there is room for a message, and stores or routes it.
    #[inline]
    pub(super) fn admit_publish(&mut self, publish: HeldPublish) -> Result<(), End> {
        let HeldPublish {
            message,
            packet_id,
            owner,
        } = publish;
        let (qos, retain) = (message.qos, message.retain);
        if let Err(limited) = self.node.may_store(&message, owner.as_ref()) {
            return self.refuse_to_store(&message, packet_id, limited);
        }
        if let (QoS::ExactlyOnce, true, Some(packet_id)) = (qos, self.session.is_durable(), packet_id) {
            self.keep(self.stored(&message, owner.as_ref()), packet_id);
            return Ok(());
        }
        let waits = retain || self.is_publishing() || qos == QoS::AtMostOnce && self.has_released();
        match (!waits)
            .then(|| self.known_route(message.publication.topic()))
            .flatten()
        {
            Some(route) => self.route(message, route, packet_id),
            None => self.held.push_back(HeldPublish {
                message,
                packet_id,
                owner,
            }),
        }
        Ok(())
    }

    /// The route of a topic, unless other nodes have to be asked for it.
    fn known_route(&mut self, topic: &TopicName) -> Option<Arc<Route>> {
        Some(self.publisher.route(&self.node.dispatcher, topic)).filter(|route| !route.is_partial)
    }

    /// Whether QoS 2 messages of the client may still be in the outbox.
    fn has_released(&self) -> bool {
        self.releases_under_way > 0 || self.released.load(Ordering::Acquire) > 0
    }

    /// Whether a new message has to wait for earlier ones.
    pub(super) fn is_publishing(&self) -> bool {
        self.run.is_some() || !self.held.is_empty()
    }

    /// Whether a SUBSCRIBE has to wait for messages before it.
    pub(super) fn has_unpublished(&self) -> bool {
        let run = self.run.as_ref();
        !self.held.is_empty() || run.is_some_and(|run| !run.messages.is_empty())
    }

    /// Holds new messages back until the shard's outbox has sent the client's earlier ones, up to
    /// this number.
    pub(super) fn follow_outbox(&mut self, number: u64) {
        if number > 0 {
            self.publish_run(Vec::new(), number);
        }
    }

    /// Publishes held messages in their order, as far as possible now.
    pub(super) fn poll_held(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut any = false;
        loop {
            if let Some(run) = &mut self.run {
                let Poll::Ready(results) = run.published.as_mut().poll(cx) else {
                    return Ok(any);
                };
                any = true;
                let run = self.run.take().map(|run| run.messages).unwrap_or_default();
                for (message, result) in run.into_iter().zip(results) {
                    self.published(message, result)?;
                }
            }
            if let Some(lookup) = &mut self.lookup {
                let Poll::Ready(routes) = lookup.routes.as_mut().poll(cx) else {
                    return Ok(any);
                };
                any = true;
                let messages = self.lookup.take().map_or(0, |lookup| lookup.messages);
                self.route_looked_up(messages, &routes)?;
            }
            let Some(first) = self.held.front() else {
                // Wakes a SUBSCRIBE that waits.
                self.caught_up = None;
                return Ok(any);
            };
            let is_retained = first.owner.is_some();
            // Another node may route the retained message, so earlier messages have to arrive
            // first. Released QoS 2 messages travel through an outbox, so their numbers have to be
            // known.
            let follows = self.batches_under_way > 0 && !self.node.cluster.is_alone();
            if is_retained && (follows || self.releases_under_way > 0) {
                return Ok(any);
            }
            if !is_retained && first.message.qos == QoS::AtMostOnce && self.has_released() {
                if self.releases_under_way > 0 {
                    return Ok(any);
                }
                self.follow_outbox(self.released.swap(0, Ordering::AcqRel));
                continue;
            }
            any = true;
            if is_retained {
                let next_plain = self.held.iter().position(|held| held.owner.is_none());
                let run = self.held.drain(..next_plain.unwrap_or(self.held.len())).collect();
                // Send earlier messages first.
                self.flush_publishes();
                let released = self.released.swap(0, Ordering::AcqRel);
                self.publish_run(run, released);
            } else {
                self.route_first();
            }
        }
    }

    /// Routes the first held message. If its route is not known here, begins a look-up for all
    /// messages that wait for nothing else.
    fn route_first(&mut self) {
        let Some(first) = self.held.pop_front() else {
            return;
        };
        if let Some(route) = self.known_route(first.message.publication.topic()) {
            return self.route(first.message, route, first.packet_id);
        }
        let is_free = |held: &&HeldPublish| {
            held.owner.is_none() && !(held.message.qos == QoS::AtMostOnce && self.has_released())
        };
        let run = [&first].into_iter().chain(self.held.iter().take_while(is_free));
        let topics: Vec<_> = run.map(|held| held.message.publication.topic().clone()).collect();
        self.held.push_front(first);
        let dispatcher = Arc::clone(&self.node.dispatcher);
        self.lookup = Some(Box::new(RouteLookup {
            messages: topics.len(),
            routes: Box::pin(async move { look_up(&dispatcher, topics).await }),
        }));
    }

    /// Routes the first held messages. One without a route is refused.
    fn route_looked_up(&mut self, messages: usize, routes: &LookedUp) -> Result<(), End> {
        for _ in 0..messages {
            let Some(held) = self.held.pop_front() else { break };
            match routes.get(held.message.publication.topic()) {
                Some(route) => self.route(held.message, route, held.packet_id),
                None => self.published(
                    held.summary(),
                    RoutingResult::failed(ReasonCode::UnspecifiedError),
                )?,
            }
        }
        Ok(())
    }

    /// Publishes retained messages once the outbox has sent the client's messages up to `behind`.
    fn publish_run(&mut self, run: Vec<HeldPublish>, behind: u64) {
        let client: Arc<str> = (&*self.attachment.client).into();
        let messages = run.iter().map(HeldPublish::summary).collect();
        self.has_earlier |= behind > 0 || run.iter().any(|held| held.message.qos > QoS::AtMostOnce);
        let follows = self.has_earlier || self.publisher.follows_earlier();
        self.note_login();
        let retained = run.into_iter().map(|held| RetainedPublish {
            stored: self.stored(&held.message, held.owner.as_ref()),
            published: PublishedMessage {
                publisher: Arc::clone(&client),
                login: self.publisher.login.clone(),
                message: held.message,
                source: None,
                share: None,
                follows,
            },
        });
        let retained: Vec<_> = retained.collect();
        let (dispatcher, shard) = (Arc::clone(&self.node.dispatcher), self.attachment.shard);
        let published = async move {
            if behind > 0 && !dispatcher.cluster.shards().outbox_passed(shard, behind).await {
                debug!(
                    client_id = &*client,
                    "publishing a retained message although earlier messages of the client are not routed yet"
                );
            }
            retained_order::publish(&dispatcher, retained).await
        };
        self.run = Some(RetainedRun {
            messages,
            published: Box::pin(published),
        });
    }

    /// Acknowledges or refuses a message whose result is known.
    fn published(
        &mut self,
        (packet_id, qos, size, topic): Summary,
        result: RoutingResult,
    ) -> Result<(), End> {
        let is_v5 = self.session.version() == ProtocolVersion::V5;
        if result.is_failed() {
            if packet_id.is_none() {
                self.node.metrics.dropped(qos, 1);
            } else if !is_v5 {
                return Err(End::Unavailable);
            }
        }
        if result.destinations > 0 {
            self.charge_stored(size * result.destinations);
        }
        let is_full = result.is_full();
        let reason_code = match is_full && is_v5 {
            true => ReasonCode::QuotaExceeded,
            false => result.reason_code,
        };
        if let Some(failure) = Failure::of_answer(reason_code, !is_full) {
            self.record_message(failure, topic.as_str());
        }
        self.acknowledge_publish(packet_id, reason_code);
        Ok(())
    }

    /// Translates a message into the tenant's topic space.
    pub(super) fn enter(&mut self, publication: Publication) -> Result<Publication, End> {
        let Some(tenant) = &self.access.tenant else {
            return Ok(publication);
        };
        let entered = tenant.enter(publication, self.node.topic_bounds(), &mut self.entered);
        entered.map_err(End::Protocol)
    }

    fn stored(&self, message: &LiveMessage, owner: Option<&Owner>) -> proto::Publication {
        let client = &self.attachment.client;
        owner.map_or_else(
            || to_stored(message, client),
            |owner| to_owned(message, client, owner),
        )
    }

    fn refuse_to_store(
        &mut self,
        message: &LiveMessage,
        packet_id: Option<PacketId>,
        limited: Limited,
    ) -> Result<(), End> {
        let topic = message.publication.topic().as_str();
        self.record_message(Failure::NotStored(limited), topic);
        if packet_id.is_some() && self.session.version() != ProtocolVersion::V5 {
            // An acknowledgement of this version would mean that it is stored.
            let detail = match limited {
                Limited::Disk => SHORT_OF_DISK,
                _ => "no more retained messages can be stored",
            };
            return Err(End::Protocol(ProtocolError::new(
                ReasonCode::QuotaExceeded,
                detail,
            )));
        }
        self.acknowledge_publish(packet_id, ReasonCode::QuotaExceeded);
        Ok(())
    }

    /// Keeps a QoS 2 message in the publisher's shard until its PUBREL: the same shard then sends
    /// it on, once.
    fn keep(&mut self, publication: proto::Publication, packet_id: PacketId) {
        let command = Command::Inbound(proto::Inbound {
            client: self.attachment.client.to_string(),
            epoch: self.attachment.epoch.0,
            packet_id: u32::from(packet_id.get()),
            publication: Some(publication),
        });
        self.batches_under_way += 1;
        let began = Instant::now();
        self.attachment.propose(command, move |stored| match stored {
            true => Event::Committed {
                packet_ids: SmallVec::from_iter([packet_id]),
                reason_code: ReasonCode::Success,
                without_room: SmallVec::new(),
                began,
            },
            false => Event::Failed,
        });
    }

    /// Gives the publisher the user name, if an integration may want it. Other connections do not
    /// spend the memory.
    fn note_login(&mut self) {
        if let (None, Some(user)) = (&self.publisher.login, self.access.user())
            && self.node.cluster.streams().has_integrations()
        {
            self.publisher.login = Some(login_of(user));
        }
    }

    fn route(&mut self, message: LiveMessage, route: Arc<Route>, packet_id: Option<PacketId>) {
        let ticket = packet_id.unwrap_or_else(|| PacketId::new(1).expect("one is not zero"));
        let size = message.publication.size();
        if std::mem::replace(&mut self.has_earlier, message.qos > QoS::AtMostOnce) && !self.has_earlier {
            if self.publisher.has_proposals() {
                self.flush_publishes();
            }
            self.publisher.follow_earlier(&self.node.dispatcher);
        }
        if !route.streams.is_empty() {
            self.note_login();
        }
        let Routed {
            destinations,
            matched,
        } = self
            .publisher
            .publish(&self.node.dispatcher, (message, route), ticket, None);
        if !matched {
            self.node.metrics.no_subscribers.increment(1);
        }
        if destinations > 0 {
            self.charge_stored(size * destinations);
        }
        let Some(packet_id) = packet_id else { return };
        match destinations {
            0 if matched => self.acknowledge_publish(Some(packet_id), ReasonCode::Success),
            0 => self.acknowledge_publish(Some(packet_id), ReasonCode::NoMatchingSubscribers),
            1 => {}
            _ => self.parts.push(PartialAck {
                packet_id,
                missing: destinations,
                worst: ReasonCode::Success,
                has_room: false,
            }),
        }
    }

    /// Charges the client's rate limit for stored copies; only applied while memory is short.
    fn charge_stored(&mut self, bytes: usize) {
        let level = self.node.overload.level();
        let limited = self.throttle.charge_stored(bytes, self.steady, level);
        limited
            .into_iter()
            .for_each(|limited| self.node.metrics.limited(limited));
    }

    fn acknowledge_publish(&mut self, packet_id: Option<PacketId>, reason_code: ReasonCode) {
        if let Some(packet_id) = packet_id {
            self.session.publish_done(packet_id, reason_code, &mut self.out);
        }
    }

    /// After a read: sends messages to receivers and other nodes, and commands to shards.
    pub(super) fn flush_publishes(&mut self) {
        let Outgoing { proposals, forwards } = self.publisher.flush(&self.node.dispatcher);
        if proposals.is_empty() && forwards.is_empty() {
            return;
        }
        self.congested = false;
        let began = Instant::now();
        for proposal in proposals {
            self.batches_under_way += 1;
            self.congested |= self.node.cluster.shards().is_congested(proposal.shard);
            let mailbox = Arc::clone(&self.attachment.mailbox);
            let dispatcher = Arc::clone(&self.node.dispatcher);
            let acks = proposal.acks;
            let done = move |result: Result<Vec<ShardResponse>, ProposeError>| {
                answer(&dispatcher, mailbox, acks, result, began);
            };
            self.node
                .cluster
                .shards()
                .propose_batch(proposal.shard, proposal.commands, Box::new(done));
        }
        for batch in forwards {
            self.congested |= batch.congested;
            self.batches_under_way += usize::from(!batch.tickets.is_empty());
            let mailbox = Arc::clone(&self.attachment.mailbox);
            batch.send(
                &self.node.dispatcher,
                self.publisher.lane(),
                move |packet_ids, reason_code| {
                    mailbox.answer(Event::Committed {
                        packet_ids,
                        reason_code,
                        without_room: SmallVec::new(),
                        began,
                    });
                },
            );
        }
    }

    /// Records one destination's answer to a publish, and acknowledges the publish after the last
    /// one. Err: it failed, and this version has no reason code for that.
    pub(super) fn committed(
        &mut self,
        packet_id: PacketId,
        reason_code: ReasonCode,
        mut has_room: bool,
    ) -> Result<(), ()> {
        let failed = reason_code as u8 >= 0x80;
        if failed && self.session.version() != ProtocolVersion::V5 {
            return Err(());
        }
        let mut reason_code = reason_code;
        if let Some(place) = self.parts.iter().position(|part| part.packet_id == packet_id) {
            let part = &mut self.parts[place];
            part.missing -= 1;
            part.has_room |= has_room;
            if failed {
                part.worst = reason_code;
            }
            if part.missing > 0 {
                return Ok(());
            }
            (reason_code, has_room) = (part.worst, part.has_room);
            self.parts.swap_remove(place);
        }
        let is_full = !has_room && reason_code == ReasonCode::Success;
        if is_full && self.session.version() == ProtocolVersion::V5 {
            reason_code = ReasonCode::QuotaExceeded;
        }
        if let Some(failure) = Failure::of_answer(reason_code, !is_full) {
            self.record_message(failure, "");
        }
        self.acknowledge_publish(Some(packet_id), reason_code);
        Ok(())
    }
}

/// Passes a shard's answer on to the connection.
fn answer(
    dispatcher: &Arc<Dispatcher>,
    mailbox: Arc<Mailbox>,
    mut acks: AckTracker<PacketId>,
    result: Result<Vec<ShardResponse>, ProposeError>,
    began: Instant,
) {
    let without_room = match &result {
        Ok(responses) => acks.without_room(responses),
        Err(_) => SmallVec::new(),
    };
    let packet_ids = std::mem::take(&mut acks.tickets);
    acks.settle(dispatcher, result, move |settled| {
        mailbox.answer(Event::Committed {
            packet_ids,
            reason_code: distribute::reason_code(settled),
            without_room,
            began,
        });
    });
}
