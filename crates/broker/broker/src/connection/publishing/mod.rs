//! PUBLISH: every destination has stored or received the message before it is acknowledged.
//!
//! Most messages are routed at once. A message is *pending* if it could overtake an earlier one,
//! such as a retained message that is still being stored. So a client's messages stay in order.
//!
//! A *destination* is a shard (a Raft group) or another node. Pending retained messages are
//! published in batches, possibly under a *lock* on their topics. A shard's *outbox* sends wills
//! and released QoS 2 messages. A *round* is a periodic batch of proposals.

mod answers;
mod authorization;
mod keyed;
mod order;
mod patience;
mod pending;
mod pipeline;
mod withheld;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cluster::proto;
use mqtt_codec::{PacketId, Publication, Publish, QoS};
use mqtt_topic::TopicName;
use tokio::sync::oneshot;

use crate::limits::decision::{Decision, NotStored};
use crate::limits::overload::Level;
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;
use crate::node::Node;
use crate::node::entrance::{Attempt, Candidate, Source};
use crate::node::idempotency::KeyUse;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::{login_of, to_owned, to_stored};
use crate::routing::position::Position;
use crate::routing::publisher::Publisher;
use crate::routing::router::Route;
use crate::routing::sender_properties::Sender;

use super::throttle::Throttle;
use super::{Answer, Client, End, Operation};
use answers::{PartialAck, refuse_text, refuse_to_store};
pub(super) use answers::{fail, refuse_alias, refuse_beyond_limit};
pub(super) use authorization::AskedPublish;
use order::Order;
use patience::Patience;
use pending::Wait;
use pipeline::Pipeline;
use withheld::Withheld;

/// The messages that a client publishes.
pub(super) struct Publishing {
    /// The rate limiters, allocated when the first limit applies.
    throttle: Option<Box<Throttle>>,
    patience: Patience,
    order: Order,
    /// Number of the client's last will or released QoS 2 message in the shard's outbox, or 0 if
    /// there is none.
    released: Arc<AtomicU64>,
    work: Work,
}

/// Messages in progress, and caches.
#[derive(Default)]
struct Work {
    /// The cached routes and unsent batches. They are dropped when the client is idle.
    publisher: Option<Box<Publisher<PacketId>>>,
    /// The topic that was translated last into the tenant's topic space. Only tenants have the box.
    entered: Option<Box<Option<TopicName>>>,
    /// Publishes that wait for earlier messages, in order.
    pending: VecDeque<PendingPublish>,
    wait: Option<Box<Wait>>,
    /// The locked batches that are under way. Pending messages join them, or wait for their end.
    pipeline: Option<Box<Pipeline>>,
    /// A signal that is dropped when no publish waits any more, which wakes a waiting SUBSCRIBE.
    caught_up: Option<oneshot::Sender<()>>,
    /// The messages of a client before MQTT 5.0 that wait for room, and those that may have to.
    withheld: Option<Box<Withheld>>,
    /// Publishes that more than one destination has to answer for.
    parts: Vec<PartialAck>,
    /// Batches of publishes that shards and other nodes have not answered.
    batches_under_way: u32,
    /// The deliveries that those batches cause in one shard. Only messages for all shards count.
    deliveries: u32,
    /// PUBRELs that are being stored.
    releases_under_way: u32,
    /// Whether a destination of the last batches is behind, or may make a message wait for room.
    congested: bool,
    /// Whether the last lock was refused, so that the next retained messages go to their leader.
    is_contested: bool,
    is_ending: bool,
}

impl Work {
    #[inline]
    fn publisher(&mut self, client: &Client) -> &mut Publisher<PacketId> {
        self.publisher.get_or_insert_with(|| new_publisher(client))
    }
}

#[cold]
fn new_publisher(client: &Client) -> Box<Publisher<PacketId>> {
    Box::new(Publisher::new((&**client.id()).into()))
}

/// A PUBLISH until it is routed. It may wait for earlier messages of its client, or for its route.
/// The functions that pass it on are inlined, since copying it takes longer than most of them.
pub(super) struct PendingPublish {
    message: LiveMessage,
    packet_id: Option<PacketId>,
    /// The account whose quota is charged, for a retained message or a timer.
    owner: Option<Owner>,
    key: Option<Box<KeyUse>>,
    position: Position,
    /// Whether this message has QoS 1 or 2, and the message before it has QoS 0.
    follows_qos_0: bool,
    /// Whether this message has QoS 2, and the session's shard keeps it until its PUBREL.
    awaits_pubrel: bool,
    /// Whether this message arrived behind a retained batch, or behind a pending message that takes
    /// another path.
    has_queued: bool,
}

/// Messages and bytes that a client may publish in a second; 0 means no limit.
fn publish_rates(client: &Client) -> (f64, f64) {
    let limits = client.limits();
    (
        limits.publish_messages_per_second_max.0,
        limits.publish_bytes_per_second_max.get() as f64,
    )
}

fn rate_limited_tenant(client: &Client) -> Option<Arc<Tenant>> {
    let tenant = client.access.tenant.as_ref();
    tenant.filter(|tenant| tenant.is_rate_limited()).cloned()
}

impl Publishing {
    /// `debt` is the part of its rate limits that the client's previous connection has used up.
    pub(super) fn new(
        client: &Client,
        debt: [u64; 2],
        has_earlier: bool,
        will_topic: Option<&TopicName>,
    ) -> Self {
        let (messages, bytes) = publish_rates(client);
        let tenant = rate_limited_tenant(client);
        let is_limited = messages > 0.0 || bytes > 0.0 || tenant.is_some();
        let throttle = is_limited.then(|| {
            let mut throttle = Throttle::new(messages, bytes, tenant);
            throttle.rates.restore_debt(debt);
            Box::new(throttle)
        });
        Self {
            throttle,
            order: Order::new(has_earlier, will_topic),
            patience: Patience::new(client.node.steady_ms()),
            released: Arc::default(),
            work: Work::default(),
        }
    }

    pub(super) fn debt(&self) -> [u64; 2] {
        let throttle = self.throttle.as_deref();
        throttle.map_or([0; 2], |throttle| throttle.rates.debt())
    }

    pub(super) fn reload_limits(&mut self, client: &Client) {
        let (messages, bytes) = publish_rates(client);
        let tenant = rate_limited_tenant(client);
        if let Some(throttle) = self.throttle(messages > 0.0 || bytes > 0.0 || tenant.is_some()) {
            throttle.rates.change(messages, bytes, client.steady);
            throttle.set_tenant(tenant);
        }
    }

    /// The throttle, if there is one or a limit needs one now.
    fn throttle(&mut self, is_needed: bool) -> Option<&mut Throttle> {
        if is_needed {
            self.throttle.get_or_insert_default();
        }
        self.throttle.as_deref_mut()
    }

    /// The time until which rate limits pause reading.
    pub(super) fn throttled_until(&self, steady: u64) -> Option<u64> {
        self.throttle.as_ref()?.waits_until(steady)
    }

    /// Whether reading pauses because messages are pending, or their destinations are behind.
    pub(super) fn pauses_reads(&self) -> bool {
        !self.work.pending.is_empty() && !self.gathers_batch()
            || self.awaits_congested()
            || self.fills_entries()
            || self.withholds_too_much()
    }

    fn awaits_congested(&self) -> bool {
        self.work.congested && self.work.batches_under_way > 0
    }

    /// Whether the unanswered messages fill an entry of each shard. Further ones wait in the
    /// socket: in the shards' queues, a burst for a fleet would hold up all other clients of this
    /// node.
    pub(super) fn fills_entries(&self) -> bool {
        self.work.deliveries as usize >= cluster::DELIVERIES_MAX && !self.work.is_ending
    }

    /// Lets the rest of a burst go at once, because the connection's time is limited from now on.
    pub(super) fn begin_ending(&mut self) {
        self.work.is_ending = true;
    }

    /// Whether all messages have reached their destinations.
    pub(super) fn is_routed(&self) -> bool {
        self.work.batches_under_way == 0 && !self.is_publishing()
    }

    /// Frees the routes and buffers of an idle client. The publisher is kept if it records that
    /// QoS 0 messages must not overtake earlier ones: that record cannot be rebuilt.
    pub(super) fn release_buffers(&mut self, client: &Client) {
        self.flush(&client.handle);
        if self.is_routed() {
            self.work
                .publisher
                .take_if(|publisher| !publisher.follows_earlier());
            self.work.parts.shrink_to_fit();
            if !self.is_withholding() {
                self.work.withheld = None;
            }
        }
    }

    /// Records the time since the client's previous connection has ended.
    pub(super) fn note_absence(&mut self, absent_ms: u64) {
        self.patience.note_absence(absent_ms);
    }

    /// Keeps a possible reply out of rounds, if the client got messages in this turn.
    pub(super) fn expect_reply(&mut self, client: &Client) {
        if client.tally.sent.messages.iter().any(|count| *count > 0) {
            self.patience.note_delivery(client.steady);
        }
    }

    /// Counts a PUBLISH that was read, and charges the rate limits for it.
    #[inline]
    pub(super) fn count(&mut self, client: &mut Client, publish: &Publish) {
        self.patience.note_publish(
            client.steady,
            publish.qos,
            publish.publication.is_request_or_response(),
        );
        client.tally.received.messages[publish.qos as usize] += 1;
        client.tally.received.payload_bytes += publish.publication.payload_len() as u64;
        let level = client.node.overload.level();
        if let Some(throttle) = self.throttle(level != Level::Normal)
            && let Some(limited) = throttle.charge(publish.publication.size(), client.steady, level)
        {
            client.record_throttled(limited);
        }
    }

    /// Takes an allowed PUBLISH. QoS 2 messages of a persistent session are kept in its shard until
    /// PUBREL. Retained messages are stored before they are routed. All others are routed at once.
    #[inline(always)]
    fn accept(
        &mut self,
        client: &mut Client,
        operation: &mut Operation,
        mut publish: PendingPublish,
    ) -> Result<(), End> {
        if let Some(tenant) = &client.access.tenant {
            let bounds = client.node.topic_bounds();
            let last = self.work.entered.get_or_insert_default();
            let entered = tenant.enter(publish.message.publication, bounds, last);
            publish.message.publication = match entered {
                Ok(publication) => publication,
                Err(error) => return refuse_beyond_limit(client, publish.packet_id, error),
            };
        }
        let publication = &publish.message.publication;
        let bytes = publication.payload_len() as u64;
        let top = &client.node.metrics.top;
        top.published(client.id(), publication.topic().as_str(), bytes, client.steady);
        if publish.message.has_owner() {
            publish.owner = Some(client.access.owner(&client.node.live().limits));
        }
        let sender = Sender::Client(&client.access.login.principal);
        client
            .node
            .complete(&mut publish.message, sender, publish.owner.as_ref());
        if client.node.check_text(client.id(), &publish.message).is_err() {
            return refuse_text(client, &publish);
        }
        publish.awaits_pubrel =
            publish.message.qos == QoS::ExactlyOnce && client.session.is_durable() && publish.key.is_none();
        if publish.packet_id.is_some() && self.is_withholding() {
            self.withhold_later(client, publish);
            return Ok(());
        }
        self.admit(client, operation, publish)
    }

    /// Lets a message pass the entrance, at once or after a wait.
    #[inline(always)]
    fn admit(
        &mut self,
        client: &mut Client,
        operation: &mut Operation,
        publish: PendingPublish,
    ) -> Result<(), End> {
        let source = publish.source(client.access.tenant.as_deref(), client.session.is_durable());
        let node = &client.node;
        let topic = publish.message.publication.topic();
        let route = || self.work.publisher(client).route(&node.dispatcher, topic);
        match node.try_admit(source, &publish.message, publish.owner.as_ref(), route) {
            Attempt::Decided(admitted) => self.publish_or_refuse(client, publish, admitted),
            Attempt::Waits { for_room } => {
                let has_own_answer = publish.packet_id.is_some();
                operation.start(prepare(
                    Arc::clone(node),
                    client.access.tenant.clone(),
                    client.session.is_durable(),
                    Box::new(publish),
                ));
                operation.hold_message(for_room && has_own_answer);
                Ok(())
            }
        }
    }

    /// Stores or routes a message if it is `admitted`, and refuses it otherwise.
    #[inline(always)]
    pub(super) fn publish_or_refuse(
        &mut self,
        client: &mut Client,
        mut publish: PendingPublish,
        admitted: Result<(), NotStored>,
    ) -> Result<(), End> {
        if let Some(key) = &mut publish.key {
            key.admitted = admitted;
        } else if let Err(cause) = admitted {
            if cause == NotStored::Refused(Limited::FairShare)
                && publish.packet_id.is_some()
                && !client.is_v5()
            {
                self.withhold_refused(client, publish);
                return Ok(());
            }
            let topic = publish.message.publication.topic().as_str();
            return refuse_to_store(client, publish.packet_id, topic, cause);
        }
        self.order.place(&client.handle, &mut publish);
        if publish.awaits_pubrel && !publish.follows_qos_0 && self.work.pending.is_empty() {
            self.store_unreleased(client, &publish);
            return Ok(());
        }
        let waits = !publish.is_plain() || self.is_publishing() || self.follows_qos_2(&publish.message);
        if !waits && let Some(route) = self.known_route(client, publish.message.publication.topic()) {
            self.route(
                client,
                publish.message,
                publish.packet_id,
                publish.position,
                route,
            );
        } else {
            self.add_pending(publish);
        }
        Ok(())
    }

    /// The route of a topic, unless other nodes have to be asked for it.
    fn known_route(&mut self, client: &Client, topic: &TopicName) -> Option<Arc<Route>> {
        let route = self.work.publisher(client).route(&client.node.dispatcher, topic);
        (!route.is_partial).then_some(route)
    }

    /// Gives the publisher the user name, if an integration may want it. Other connections do not
    /// spend the memory.
    fn note_login(&mut self, client: &Client) {
        if self.work.publisher(client).login.is_none()
            && let Some(user) = client.access.user()
            && client.node.cluster.streams().has_integrations()
        {
            self.work.publisher(client).login = Some(login_of(user));
        }
    }

    /// Records a message whose route is not known here. Returns true if it has QoS 0, and has to
    /// follow earlier ones in the backlogs of groups.
    fn follows_backlog(&mut self, node: &Node, message: &LiveMessage) -> bool {
        let topic = message.publication.topic();
        node.dispatcher.router.groups() > 0 && self.order.note_for_group(topic, message.qos)
    }

    fn route(
        &mut self,
        client: &mut Client,
        message: LiveMessage,
        packet_id: Option<PacketId>,
        position: Position,
        route: Arc<Route>,
    ) {
        let dispatcher = &client.node.dispatcher;
        let ticket = packet_id.unwrap_or_else(|| PacketId::new(1).expect("one is not zero"));
        let size = message.publication.size();
        if self.order.has_earlier && message.qos == QoS::AtMostOnce {
            if self.work.publisher(client).has_proposals() {
                self.flush(&client.handle);
            }
            self.work.publisher(client).follow_earlier(dispatcher);
        }
        self.order.has_earlier = message.qos > QoS::AtMostOnce;
        self.order.has_unsent_qos_0 |= message.qos == QoS::AtMostOnce;
        if !route.streams.is_empty() {
            self.note_login(client);
        }
        let shards = client.handle.shards();
        let is_stored = message.qos > QoS::AtMostOnce && message.timer.is_none() && !route.shards.is_empty();
        if is_stored && route.shards.len() == usize::from(shards.count()) {
            let more = shards.fan_out(message.publication.topic().as_str());
            self.work.deliveries = self.work.deliveries.saturating_add(more as u32);
        }
        if let Some(packet_id) = packet_id
            && !client.is_v5()
            && message.timer.is_none()
            && route.may_store(message.qos)
        {
            self.work
                .withheld
                .get_or_insert_default()
                .note_routed(packet_id, &message);
        }
        let publisher = self.work.publisher(client);
        publisher.move_to(dispatcher, position);
        publisher.follows_backlog = route.groups.iter().any(|group| group.backlog.is_some())
            && self
                .order
                .note_for_group(message.publication.topic(), message.qos);
        let routed = publisher.publish(dispatcher, (message, route), ticket, None);
        let decision = if routed.matched {
            Decision::Taken
        } else {
            client.node.metrics.no_subscribers.increment(1);
            Decision::NoSubscribers
        };
        if routed.destinations > 0 {
            self.charge_stored(client, size * routed.destinations);
        }
        match (routed.destinations, packet_id) {
            (_, None) => {}
            (1, _) if routed.matched => {}
            (0, Some(packet_id)) => self.answered_at_once(client, packet_id, decision),
            (missing, Some(packet_id)) => {
                self.work
                    .parts
                    .push(PartialAck::new(packet_id, missing, decision, routed.forwarded))
            }
        }
    }

    /// Charges the client's rate limit for stored copies; only applied while memory is short.
    fn charge_stored(&mut self, client: &Client, bytes: usize) {
        let level = client.node.overload.level();
        if let Some(throttle) = self.throttle(level != Level::Normal)
            && let Some(limited) = throttle.charge_stored(bytes, client.steady, level)
        {
            client.node.metrics.limited(limited);
        }
    }
}

/// Waits for room, and lets other nodes count what the quotas of a message depend on.
async fn prepare(
    node: Arc<Node>,
    tenant: Option<Arc<Tenant>>,
    is_persistent: bool,
    mut publish: Box<PendingPublish>,
) -> Answer {
    let candidate = Candidate {
        source: publish.source(tenant.as_deref(), is_persistent),
        message: &mut publish.message,
        owner: publish.owner.as_ref(),
    };
    let admitted = node.admit_one(candidate).await;
    Answer::Prepared(publish, admitted)
}

impl PendingPublish {
    #[inline]
    pub(super) fn new(publication: Publication, qos: QoS, retain: bool, packet_id: Option<PacketId>) -> Self {
        Self::of(LiveMessage::new(publication, qos, retain), packet_id)
    }

    #[inline]
    fn of(message: LiveMessage, packet_id: Option<PacketId>) -> Self {
        Self {
            message,
            packet_id,
            owner: None,
            key: None,
            position: Position::default(),
            follows_qos_0: false,
            awaits_pubrel: false,
            has_queued: false,
        }
    }

    /// Whether the message is routed from here, on the same path as the message before it.
    fn is_plain(&self) -> bool {
        !self.message.retain && !self.takes_outbox() && !self.follows_qos_0
    }

    fn takes_outbox(&self) -> bool {
        self.awaits_pubrel || self.key.is_some()
    }

    #[inline]
    fn source<'a>(&self, tenant: Option<&'a Tenant>, is_persistent: bool) -> Source<'a> {
        match self.key {
            Some(_) => Source::Keyed(tenant),
            None => Source::Client {
                tenant,
                is_persistent,
            },
        }
    }

    fn stored(&self, client_id: &str) -> proto::Publication {
        match &self.owner {
            Some(owner) => to_owned(&self.message, client_id, owner),
            None => to_stored(&self.message, client_id),
        }
    }
}
