//! `Publisher` brings messages from one publisher to all destinations: mailboxes of this node,
//! shards and other nodes. Connections, outboxes and `$SYS` use it.
//!
//! For example, a connection calls `publish` for each packet of a read, with its packet id as the
//! ticket (`T`). Then `flush` returns one proposal for each shard and one batch for each node,
//! which the connection sends. A message is acknowledged when all its destinations have answered
//! its ticket.
//!
//! A message with a `source` comes from an outbox: a shard's numbered list of messages to publish.
//! It may be sent again, so destinations skip numbers that they know. A group is a shared
//! subscription, and its backlog is a stream from which the members take their messages.

use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto::{self, ShardCommand, Size, Tracking, shard_command::Command};
use cluster::{Clock, NodeId, ShardId, fault};
use mqtt_codec::QoS;
use mqtt_topic::TopicName;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::observe::drops::Loss;
use crate::routing::backlog::{Appending, GroupRoute};
use crate::routing::dispatcher::Dispatcher;
use crate::routing::forward::NodeBatch;
use crate::routing::handover::{self, Handover, delivery_for};
use crate::routing::incoming::outgoing;
use crate::routing::local_batch::LocalBatch;
use crate::routing::mailbox::{Follows, LiveMessage};
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::proposal::Proposal;
use crate::routing::receipts::{id_of, only_destination, reports_unmatched};
use crate::routing::route_cache::RouteCache;
use crate::routing::router::Route;
use crate::routing::share::{MemberRoute, ShareGroup};
use crate::routing::untaken::{Forwarded, Keeper};

/// The maximum number of routes that one publisher caches.
const ROUTES_MAX: u32 = 1024;

/// The size of a command in the log, without its message and the publisher's client id.
const ENVELOPE_BYTES: usize = 100;

/// Messages for shards and other nodes that are ready to be sent.
#[derive(Debug)]
pub(crate) struct Outgoing<T> {
    pub(crate) proposals: Vec<Proposal<T>>,
    pub(crate) forwards: Vec<NodeBatch<T>>,
}

impl<T> Outgoing<T> {
    pub(crate) fn new() -> Self {
        Self {
            proposals: Vec::new(),
            forwards: Vec::new(),
        }
    }

    #[cold]
    fn set_fence(&mut self, fence: proto::Fence) {
        for command in self
            .proposals
            .iter_mut()
            .flat_map(|proposal| &mut proposal.commands)
        {
            command.fence = Some(Box::new(fence));
        }
        for message in self.forwards.iter_mut().flat_map(|batch| &mut batch.messages) {
            message.fence = Some(Box::new(fence));
        }
    }

    /// Adds later messages. There is one proposal for each shard, and one batch for each node.
    pub(crate) fn append(&mut self, later: Self) {
        for proposal in later.proposals {
            let mut known = self.proposals.iter_mut();
            match known.find(|known| known.shard == proposal.shard) {
                Some(known) => known.append(proposal),
                None => self.proposals.push(proposal),
            }
        }
        for batch in later.forwards {
            let mut known = self.forwards.iter_mut();
            match known.find(|known| known.node == batch.node) {
                Some(known) => known.append(batch),
                None => self.forwards.push(batch),
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Routed {
    /// Number of shards and nodes that have to answer before the message is acknowledged.
    pub(crate) destinations: usize,
    /// Whether there is a matching subscription.
    pub(crate) matched: bool,
    /// Set if the message went to other nodes, and a shard may give it back.
    pub(crate) forwarded: Option<Forwarded>,
}

impl Routed {
    fn new(destinations: usize, matched: bool) -> Self {
        Self {
            destinations,
            matched,
            forwarded: None,
        }
    }
}

/// A message while it is being routed, and the destinations that have to answer.
struct PendingRoute<T> {
    message: LiveMessage,
    ticket: T,
    source: Option<OutboxId>,
    shards: SmallVec<ShardId, 4>,
    nodes: SmallVec<NodeId, 4>,
    keeper: Keeper,
}

impl<T> PendingRoute<T> {
    fn new(message: LiveMessage, ticket: T, source: Option<OutboxId>) -> Self {
        Self {
            keeper: match source {
                Some(_) => Keeper::Nobody,
                None if message.retain => Keeper::Retained,
                None => Keeper::Publisher,
            },
            message,
            ticket,
            source,
            shards: SmallVec::new(),
            nodes: SmallVec::new(),
        }
    }

    /// Records that the message has a receiver that needs no room in a queue.
    fn note_taken(&mut self) {
        if self.keeper != Keeper::Nobody {
            self.keeper = Keeper::Receiver;
        }
    }
}

/// Routes and unsent messages of one publisher.
#[derive(Debug)]
pub(crate) struct Publisher<T> {
    client: Arc<str>,
    /// The publisher's login. The caller sets it before a message goes to an integration.
    pub(crate) login: Option<Arc<proto::Login>>,
    /// The token of an integration. All messages until the next `flush` have the same.
    pub(crate) fence: Option<Box<proto::Fence>>,
    /// The key that selects one of the lanes (ordered channels) to each node.
    lane: Arc<str>,
    routes: RouteCache<2>,
    local: LocalBatch,
    outgoing: Outgoing<T>,
    /// The bytes in the proposals of `outgoing` that the pace has yet to be charged for.
    stored_bytes: usize,
    /// Other nodes have to confirm QoS 0 messages, too, because the next message may take another
    /// lane.
    awaits_qos_0: bool,
    /// Earlier messages of the next message's topic may be in the backlog of a group.
    pub(crate) follows_backlog: bool,
}

impl<T: Copy + Send + 'static> Publisher<T> {
    pub(crate) fn new(client: Arc<str>) -> Self {
        Self::in_lane(Arc::clone(&client), client)
    }

    /// A publisher whose messages stay in order with others of the same lane.
    pub(crate) fn in_lane(client: Arc<str>, lane: Arc<str>) -> Self {
        Self {
            client,
            login: None,
            fence: None,
            lane,
            routes: RouteCache::new(ROUTES_MAX),
            local: LocalBatch::default(),
            outgoing: Outgoing::new(),
            stored_bytes: 0,
            awaits_qos_0: false,
            follows_backlog: false,
        }
    }

    /// Makes other nodes confirm QoS 0 messages, too.
    pub(crate) fn awaiting_qos_0(self) -> Self {
        Self {
            awaits_qos_0: true,
            ..self
        }
    }

    /// Makes the following QoS 0 messages wait for all that this node has proposed so far.
    pub(crate) fn follow_earlier(&mut self, dispatcher: &Dispatcher) {
        fault!(dispatcher.cluster.faults(), overtakes_queues => return);
        self.local.follows = Some(Follows {
            node: dispatcher.cluster.node_id(),
            at: Instant::now(),
        });
    }

    /// Sets the position of the following messages among those of their client.
    #[inline]
    pub(crate) fn move_to(&mut self, dispatcher: &Dispatcher, position: Position) {
        self.local.move_to(dispatcher, &self.client, position);
    }

    pub(crate) fn follows_earlier(&self) -> bool {
        self.local.follows.is_some()
    }

    /// Whether commands for messages above QoS 0 wait for `flush`.
    pub(crate) fn has_proposals(&self) -> bool {
        self.outgoing
            .proposals
            .iter()
            .any(|proposal| !proposal.acks.tickets.is_empty())
    }

    pub(crate) fn lane(&self) -> &Arc<str> {
        &self.lane
    }

    /// Routes a message by the complete route of its topic. It reaches its receivers only after the
    /// caller has called `flush` and sent the result.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        dispatcher: &Dispatcher,
        (message, route): (LiveMessage, Arc<Route>),
        ticket: T,
        source: Option<OutboxId>,
    ) -> Routed {
        debug_assert!(!route.is_partial, "the route was not looked up");
        let is_plain = message.qos == QoS::AtMostOnce && message.timer.is_none() && source.is_none();
        let stays_here = route.nodes.is_empty() && route.groups.is_empty() && route.streams.is_empty();
        if !(is_plain && stays_here && route.has_subscribers()) {
            return self.publish_anywhere(dispatcher, (message, route), ticket, source);
        }
        self.local.push(dispatcher, &self.client, route, message);
        Routed::new(0, true)
    }

    /// Like `publish`, for a message that may go to shards, other nodes or groups.
    fn publish_anywhere(
        &mut self,
        dispatcher: &Dispatcher,
        (message, route): (LiveMessage, Arc<Route>),
        ticket: T,
        source: Option<OutboxId>,
    ) -> Routed {
        if message.timer.is_some() {
            return self.set_timer(dispatcher, PendingRoute::new(message, ticket, source));
        }
        let tracking = dispatcher.tracked.tracking(&message);
        if tracking != Tracking::None
            && let Some(shard) = reporting_shard(dispatcher, &message, &route, source)
        {
            let mut pending = PendingRoute::new(message, ticket, source);
            self.queue_in(dispatcher, &mut pending, shard, tracking, true);
            return Routed::new(1, !route.is_empty());
        }
        if route.is_empty() {
            return Routed::new(0, false);
        }
        let mut pending = PendingRoute::new(message, ticket, source);
        let above_0 = pending.message.qos > QoS::AtMostOnce;
        if above_0 {
            if route.has_live_taker(&self.client) || route.streams.iter().any(|stream| !stream.is_group()) {
                pending.note_taken();
            }
            // Before protocol 10, only a message's only destination could give it back.
            let is_only_destination = route.shards.len() == 1
                && tracking == Tracking::None
                && pending.keeper == Keeper::Publisher
                && route.has_only_queues();
            for shard in &route.shards {
                self.queue_in(dispatcher, &mut pending, *shard, tracking, is_only_destination);
            }
        }
        for node in route.nodes.iter().filter(|node| !(above_0 && node.qos_0_only)) {
            self.forward(dispatcher, &mut pending, node.node, &route);
        }
        for stream in &route.streams {
            self.store(dispatcher, &mut pending, stream, None);
        }
        for group in &route.groups {
            self.share(dispatcher, &mut pending, group, SmallVec::new());
        }
        let mut routed = Routed::new(pending.shards.len() + pending.nodes.len(), true);
        if pending.keeper != Keeper::Publisher {
            for proposal in &mut self.outgoing.proposals {
                if pending.shards.contains(&proposal.shard) {
                    proposal.set_keeper(pending.keeper);
                }
            }
        } else if !pending.shards.is_empty() && !pending.nodes.is_empty() {
            routed.forwarded = Some((pending.message.publication.topic().clone(), Arc::clone(&route)));
        }
        let is_new = || source.is_none_or(|source| dispatcher.outbox_dedup.is_new(source));
        if route.has_subscribers() && is_new() {
            self.local.push(dispatcher, &self.client, route, pending.message);
        }
        routed
    }

    /// Gives a delayed message to the shard of its topic, which publishes it when it is due.
    #[cold]
    fn set_timer(&mut self, dispatcher: &Dispatcher, mut pending: PendingRoute<T>) -> Routed {
        let stored = to_stored(&pending.message, &self.client);
        let shard = dispatcher.cluster.shards().shard_of_topic(&stored.topic);
        let command = Command::SetTimer(proto::SetTimer {
            line: None,
            publication: Some(stored),
            source_shard: pending.source.map(|source| source.shard.into()),
            source_number: pending
                .source
                .map_or(0, |source| cluster::source_number(source.number)),
            source_gaps: pending.source.and_then(OutboxId::source_gaps),
            is_restored: false,
        });
        self.propose(&mut pending, shard, |_| Some(cluster::command(command)));
        Routed::new(pending.shards.len(), true)
    }

    /// The route of a topic, as far as this node knows it.
    pub(crate) fn route(&mut self, dispatcher: &Dispatcher, topic: &TopicName) -> Arc<Route> {
        let router = &dispatcher.router;
        let cluster = &dispatcher.cluster;
        self.routes
            .get(topic, [&router.changes, cluster.routes().changes()], || {
                router.route(topic.as_str(), cluster)
            })
    }

    /// Adds a message for the queues of all matching sessions in a shard.
    fn queue_in(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        shard: ShardId,
        tracking: Tracking,
        is_only_destination: bool,
    ) {
        let mut repeatable_command = None;
        if self.fence.is_some() && tracking != Tracking::None {
            repeatable_command = id_of(&pending.message.publication).map(|id| cluster::hash_of(&id));
        }
        let append = cluster::command(Command::Append(proto::Append {
            is_returnable: self.fence.as_ref().is_some_and(|fence| fence.keeps_refused),
            repeatable_command,
            tracking: tracking.into(),
            times_waiting: tracking != Tracking::None,
            is_only_destination,
            copy_per_identifier: dispatcher.copy_per_identifier,
            ..self.append(dispatcher, pending)
        }));
        self.propose(pending, shard, |_| Some(append));
    }

    fn append(&self, dispatcher: &Dispatcher, pending: &PendingRoute<T>) -> proto::Append {
        let mut stored = to_stored(&pending.message, &self.client);
        // A value that a subscriber gets later must not open this message.
        if dispatcher.cluster.has_claims() {
            stored.as_of_ms = dispatcher.clock.now_ms();
        }
        proto::Append {
            publication: Some(self.local.position().stamp(stored)),
            source_shard: pending.source.map(|source| u32::from(source.shard)),
            source_number: pending
                .source
                .map_or(0, |source| cluster::source_number(source.number)),
            source_gaps: pending.source.and_then(OutboxId::source_gaps),
            allows_window: true,
            if_untaken: proto::IfUntaken::from(pending.keeper).into(),
            fair_share: match pending.keeper {
                Keeper::Nobody => None,
                _ => dispatcher.cluster.room().fair_share().map(Box::new),
            },
            ..proto::Append::default()
        }
    }

    /// Adds a message to the proposal for a shard, and returns that proposal. The closure gets the
    /// proposal's last command. It returns a new command, or `None` if it has extended the last
    /// one.
    fn propose(
        &mut self,
        pending: &mut PendingRoute<T>,
        shard: ShardId,
        command: impl FnOnce(Option<&mut ShardCommand>) -> Option<ShardCommand>,
    ) -> &mut Proposal<T> {
        let proposals = &mut self.outgoing.proposals;
        let place = proposals
            .iter()
            .position(|proposal| proposal.shard == shard)
            .unwrap_or_else(|| {
                proposals.push(Proposal::new(shard));
                proposals.len() - 1
            });
        self.stored_bytes += pending.message.uncharged_bytes() + ENVELOPE_BYTES + self.client.len();
        let proposal = &mut proposals[place];
        let command = command(proposal.commands.last_mut());
        proposal.commands.extend(command);
        if pending.message.qos == QoS::AtMostOnce {
            proposal.add_unawaited();
        } else if pending.shards.contains(&shard) {
            proposal.extend_last();
        } else {
            pending.shards.push(shard);
            proposal.begin(pending.ticket);
        }
        proposal
    }

    /// Adds a message for a stream, which is a backlog if it has a group.
    fn store(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        stream: &proto::Stream,
        group: Option<&ShareGroup>,
    ) {
        let login = if stream.integration().is_some() {
            self.login.as_ref()
        } else {
            None
        };
        // A bridge never sends a message back.
        if login.is_some_and(|login| login.is_bridge && *self.client == stream.name) {
            return;
        }
        if pending.message.has_zero_expiry()
            && group.is_some_and(|group| !group.has_other("", true, dispatcher.cluster.node_id()))
        {
            return dispatcher.metrics.lost(Loss::Expired, &stream.name, 1);
        }
        let is_qos_0 = pending.message.qos == QoS::AtMostOnce;
        if is_qos_0 && (dispatcher.overload.sheds() || dispatcher.cluster.room().refuses_stream(stream.id)) {
            return dispatcher.metrics.dropped_overload.increment(1);
        }
        let mut appending = Appending::new(stream, &pending.message, &self.client, pending.source);
        if let Some(login) = login {
            appending.set_user(&login.user);
        }
        if !is_qos_0 && pending.keeper != Keeper::Nobody {
            appending.set_unacknowledged();
        }
        let handover = match group {
            Some(group) if !is_qos_0 => Some(self.handover(pending, group, None)),
            _ => None,
        };
        let proposal = self.propose(pending, appending.shard, |last| {
            let is_joined = last.is_some_and(|last| appending.join(dispatcher, last));
            (!is_joined).then(|| appending.command(dispatcher))
        });
        if let Some(handover) = handover {
            proposal.add_handover(handover);
        }
    }

    /// Copies the message for another member, in case the chosen member or backlog no longer
    /// exists.
    fn handover(
        &self,
        pending: &PendingRoute<T>,
        group: &ShareGroup,
        except: Option<ByteString>,
    ) -> Handover {
        Handover {
            group: Arc::clone(&group.name),
            message: pending.message.clone(),
            publisher: Arc::clone(&self.client),
            source: None,
            except: SmallVec::from_iter(except),
            hops: 0,
        }
    }

    /// Routes a message of a shared subscription to another member, because the first one
    /// disconnected without acknowledging it. The routing table may still show that member as
    /// connected.
    pub(crate) fn publish_shared(
        &mut self,
        dispatcher: &Dispatcher,
        message: LiveMessage,
        ticket: T,
        source: OutboxId,
        group: &GroupRoute,
    ) {
        let mut pending = PendingRoute::new(message, ticket, Some(source));
        let gone = handover::gone(dispatcher, &group.members, source.shard);
        self.share(dispatcher, &mut pending, group, gone);
    }

    /// Adds a message for all subscribers on another node.
    fn forward(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        node: NodeId,
        route: &Arc<Route>,
    ) {
        let publisher = Arc::clone(&self.client);
        let position = self.local.position();
        if let Some(batch) = self.batch_for(dispatcher, pending, node) {
            batch.push(&pending.message, &publisher, position, pending.source, route);
        }
    }

    /// Returns the batch for a node, and adds the ticket to it if the node has to answer. Returns
    /// `None` if the message is dropped: it has QoS 0, and the lane is congested.
    fn batch_for(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        node: NodeId,
    ) -> Option<&mut NodeBatch<T>> {
        let forwards = &mut self.outgoing.forwards;
        let batch = match forwards.iter().position(|batch| batch.node == node) {
            Some(place) => &mut forwards[place],
            None => {
                let congested = dispatcher.cluster.routes().is_forward_congested(node, &self.lane);
                forwards.push_mut(NodeBatch::new(node, congested))
            }
        };
        let is_qos_0 = pending.message.qos == QoS::AtMostOnce;
        if is_qos_0 && batch.congested {
            dispatcher.metrics.dropped_peer_congested.increment(1);
            return None;
        }
        if (!is_qos_0 || self.awaits_qos_0) && !pending.nodes.contains(&node) {
            pending.nodes.push(node);
            batch.tickets.push(pending.ticket);
        }
        Some(batch)
    }

    /// Adds a message for the queue of a member's persistent session.
    fn queue_for(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        shard: ShardId,
        client: ByteString,
        route: &GroupRoute,
    ) {
        let group = &route.members;
        let append = proto::Append {
            is_borrowed: route.backlog.is_some(),
            only_client: client.to_string(),
            share_filter: group.name.to_string(),
            source_floor: pending.source.map(OutboxId::source_floor),
            ..self.append(dispatcher, pending)
        };
        let handover = self.handover(pending, group, Some(client));
        self.propose(pending, shard, |_| {
            Some(cluster::command(Command::Append(append)))
        })
        .add_handover(handover);
    }

    /// Gives a message to the backlog or to one member of a shared subscription. Members in `gone`
    /// are chosen only if there is no other.
    fn share(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        route: &GroupRoute,
        mut gone: SmallVec<ByteString, 1>,
    ) {
        let group = &route.members;
        if pending
            .source
            .is_some_and(|source| dispatcher.outbox_dedup.is_share_taken(source, &group.name))
        {
            return;
        }
        if pending.message.qos == QoS::AtMostOnce && dispatcher.overload.sheds() {
            return dispatcher.metrics.dropped_overload.increment(1);
        }
        let mut assigned = pending
            .source
            .and_then(|source| dispatcher.outbox_dedup.assigned(source, &group.name))
            .and_then(|assignment| {
                group.assigned(assignment, pending.message.qos, dispatcher.cluster.node_id())
            });
        if assigned.is_none()
            && let Some(stream) = self.backlog_for(dispatcher, route, pending.message.qos)
        {
            return self.store(dispatcher, pending, stream, Some(group));
        }
        let mut except = gone.clone();
        // Two members are tried. One more pass may be spent on including the members in `gone`.
        for _ in 0..2 + usize::from(!gone.is_empty()) {
            let choose = || handover::choose(dispatcher, group, &self.client, &pending.message, &except);
            let Some(chosen) = assigned.take().or_else(choose) else {
                if gone.is_empty() {
                    break;
                }
                except.retain(|client| !gone.contains(client));
                gone.clear();
                continue;
            };
            match chosen.route {
                MemberRoute::Shard(shard) => {
                    return self.queue_for(dispatcher, pending, shard, chosen.client, route);
                }
                MemberRoute::Local { mailbox, grant } => {
                    let delivery = Box::new(delivery_for(&pending.message, &grant, &group.name));
                    if mailbox.deliver_one(delivery, &mut self.local.wakers).is_ok() {
                        if let Some(source) = pending.source {
                            dispatcher.outbox_dedup.share_taken(source, &group.name);
                        }
                        return pending.note_taken();
                    }
                    except.push(chosen.client);
                }
                MemberRoute::Node(node) => {
                    return self.forward_to(dispatcher, pending, node, chosen.client, group);
                }
            }
        }
        if except.is_empty() {
            dispatcher.metrics.no_subscribers.increment(1);
        } else {
            dispatcher.metrics.dropped(pending.message.qos, 1);
        }
    }

    /// The stream that stores a group's message. A QoS 0 message that would overtake the backlog is
    /// stored, too, if a member is connected.
    fn backlog_for<'a>(
        &self,
        dispatcher: &Dispatcher,
        route: &'a GroupRoute,
        qos: QoS,
    ) -> Option<&'a Arc<proto::Stream>> {
        if self.follows_backlog && route.members.has_other("", true, dispatcher.cluster.node_id()) {
            return route.backlog.as_ref();
        }
        route.backlog_for(qos)
    }

    /// Adds a message for one member of a shared subscription on another node.
    fn forward_to(
        &mut self,
        dispatcher: &Dispatcher,
        pending: &mut PendingRoute<T>,
        node: NodeId,
        client: ByteString,
        group: &ShareGroup,
    ) {
        let publisher = Arc::clone(&self.client);
        let Some(batch) = self.batch_for(dispatcher, pending, node) else {
            return;
        };
        pending.note_taken();
        batch.messages.push(proto::ForwardMessage {
            only_client: client.to_string(),
            share_filter: group.name.to_string(),
            ..outgoing(to_stored(&pending.message, &publisher), pending.source)
        });
        if pending.message.qos > QoS::AtMostOnce {
            batch.handovers.push(Handover {
                group: Arc::clone(&group.name),
                message: pending.message.clone(),
                publisher,
                source: pending.source,
                except: SmallVec::from_iter([client]),
                hops: 0,
            });
        }
    }

    /// Puts the last batch into mailboxes, wakes each receiver once, and returns what has to be
    /// sent.
    pub(crate) fn flush(&mut self, dispatcher: &Dispatcher) -> Outgoing<T> {
        self.local.flush(dispatcher, &self.client);
        if self.stored_bytes > 0 {
            let stored = Size::new(std::mem::take(&mut self.stored_bytes) as u64, 0);
            charge_routed(&dispatcher.cluster, stored);
        }
        if let Some(follows) = self.local.follows {
            for batch in &mut self.outgoing.forwards {
                batch.follow(follows);
            }
        }
        if let Some(fence) = &self.fence {
            self.outgoing.set_fence(**fence);
        }
        std::mem::replace(&mut self.outgoing, Outgoing::new())
    }
}

/// Returns the only destination of a message with delivery receipts, if that is a shard. An outbox
/// repeats its first decision, so that a message cannot be both delivered and dropped.
fn reporting_shard(
    dispatcher: &Dispatcher,
    message: &LiveMessage,
    route: &Route,
    source: Option<OutboxId>,
) -> Option<ShardId> {
    match source {
        Some(source) => ShardId::decode(dispatcher.outbox_dedup.assigned(source, &Arc::default())?.shard?),
        None if reports_unmatched(message) => only_destination(dispatcher, message, route),
        None => None,
    }
}

/// Charges the pace for what the entrance could not know: the copies of messages that have passed
/// it without a wait, and the entries in queues.
#[inline]
#[expect(clippy::disallowed_methods, reason = "it completes the entrance's charge")]
pub(crate) fn charge_routed(cluster: &cluster::Cluster, size: Size) {
    cluster.room().charge(size);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_codec::Publication;

    use super::*;
    use crate::routing::message::from_stored;
    use crate::testing::{grant, message, node, received, subscribe};

    #[tokio::test]
    async fn an_outbox_repeats_its_first_destination_after_the_route_has_changed() {
        let (_files, node) = node().await;
        let dispatcher = &node.dispatcher;
        let command = from_stored(&message("app", "door", "open", 1).publication.unwrap()).unwrap();
        let shard = ShardId(0);
        for (number, first) in [(1, None), (2, Some(ShardId(1)))] {
            let assignment = proto::Assignment {
                number,
                shard: first.map(u32::from),
                ..proto::Assignment::default()
            };
            dispatcher.outbox_dedup.assign(shard, std::iter::once(assignment));
            for shards in [vec![], vec![shard], vec![shard, ShardId(1)]] {
                let mut route = dispatcher.router.route_here("door");
                route.shards = shards;
                let source = Some(OutboxId {
                    shard,
                    number,
                    gaps: None,
                });
                assert_eq!(reporting_shard(dispatcher, &command, &route, source), first);
            }
        }
    }

    /// Otherwise publishers would get half of their pace, just when room is short.
    #[tokio::test]
    async fn a_message_that_has_waited_for_room_is_not_charged_again() {
        let (_files, node) = node().await;
        let mut route = node.dispatcher.router.route_here("door");
        route.shards = vec![ShardId(0)];
        let route = Arc::new(route);
        let charged_bytes = |message| {
            let mut publisher = Publisher::<()>::new("app".into());
            publisher.publish(&node.dispatcher, (message, route.clone()), (), None);
            publisher.stored_bytes - ENVELOPE_BYTES - "app".len()
        };
        let mut command = from_stored(&message("app", "door", "open", 1).publication.unwrap()).unwrap();
        assert_eq!(charged_bytes(command.clone()), command.publication.size());
        node.wait_to_store_unreleased(&mut command).await.unwrap();
        assert_eq!(charged_bytes(command), 0);
    }

    /// Read buffers are shared by many connections. A cached topic would pin a whole one.
    #[tokio::test]
    async fn a_topic_that_is_remembered_does_not_keep_the_buffer_it_was_read_into() {
        let (_files, node) = node().await;
        let mailbox = subscribe(&node, "all", "#", grant(QoS::AtMostOnce), false);
        let buffer = Bytes::from(vec![b'x'; 64 * 1024]);
        let name = ByteString::try_from(buffer.slice(..5)).unwrap();
        let publication = Publication::with_properties(
            TopicName::parse(name).unwrap(),
            Bytes::new(),
            None,
            buffer.slice(5..10),
        );
        let message = LiveMessage {
            publication,
            qos: QoS::AtMostOnce,
            retain: false,
            expires_at: None,
            timer: None,
            is_charged: false,
            has_default_expiry: false,
        };
        let mut publisher = Publisher::<()>::new("p".into());
        for _ in 0..2 {
            let route = publisher.route(&node.dispatcher, message.publication.topic());
            publisher.publish(&node.dispatcher, (message.clone(), route), (), None);
        }
        publisher.flush(&node.dispatcher);
        drop(message);
        assert_eq!(received(&mailbox).len(), 2);
        assert_eq!(publisher.routes.len(), 1);
        assert!(buffer.is_unique());
    }
}
