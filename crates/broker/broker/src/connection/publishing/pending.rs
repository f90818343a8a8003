//! Holds publishes back that would overtake earlier ones, or whose route only other nodes know.
//!
//! A client sends a retained `state` and then a plain `event`. The state is stored before it is
//! routed, so the event is *pending* until that is done. Pending messages leave strictly in their
//! order.
//!
//! Pending retained messages are published in batches. A persistent session's QoS 2
//! message stays *unreleased* in its shard (its Raft group) until PUBREL *releases* it into the
//! shard's *outbox*, which also sends wills. Messages *fill an entry* of the shard's log when they
//! cause `DELIVERIES_MAX` deliveries.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use cluster::{DELIVERIES_MAX, NodeId, Shards};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_codec::{PacketId, QoS};
use mqtt_topic::TopicName;
use tokio::sync::oneshot;

use super::answers::conclude;
use super::order::CONFIRM_TIMEOUT;
use super::{PendingPublish, Publishing};
use crate::connection::{Client, End};
use crate::observe::metrics::Overtaking;
use crate::routing::distribute::{PublishedMessage, RoutingResult};
use crate::routing::lookup::{LookedUp, look_up};
use crate::routing::mailbox::LiveMessage;
use crate::routing::retained_order::{self, RetainedPublish};

/// The facts that are needed to answer a publish.
pub(super) struct Summary {
    packet_id: Option<PacketId>,
    qos: QoS,
    size: usize,
    topic: TopicName,
}

/// The step that all pending messages wait for.
pub(super) enum Wait {
    Retained(RetainedBatch),
    Lookup(RouteLookup),
}

/// Retained messages, or messages with keys, that are being published. Without messages, it only
/// waits for earlier ones.
pub(super) struct RetainedBatch {
    messages: Vec<Summary>,
    /// The wait for the client's messages in the outbox, which comes first. It yields false if the
    /// outbox has stalled.
    outbox: Option<BoxFuture<'static, bool>>,
    published: BoxFuture<'static, Vec<RoutingResult>>,
}

impl RetainedBatch {
    /// A batch without messages, which ends with `earlier`.
    pub(super) fn waiting_for(earlier: impl Future + Send + 'static) -> Self {
        let published = async move {
            earlier.await;
            Vec::new()
        };
        Self {
            messages: Vec::new(),
            outbox: None,
            published: Box::pin(published),
        }
    }

    /// Fails if the outbox has stalled: a late will would replace the client's newer message.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<RoutingResult>, End>> {
        if let Some(outbox) = &mut self.outbox {
            if !ready!(outbox.poll_unpin(cx)) {
                // A connection that is ending may poll again.
                *outbox = std::future::ready(false).boxed();
                return Poll::Ready(Err(End::UNCONFIRMED));
            }
            self.outbox = None;
        }
        self.published.poll_unpin(cx).map(Ok)
    }
}

/// A look-up of routes on other nodes, for the first pending messages.
pub(super) struct RouteLookup {
    messages: usize,
    routes: BoxFuture<'static, LookedUp>,
}

impl PendingPublish {
    /// The node that stores and routes this retained message without a lock, unless it is this
    /// one.
    pub(super) fn leader(&self, shards: &Shards) -> Option<NodeId> {
        shards.leader_elsewhere(self.message.publication.topic().as_str())
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            packet_id: self.packet_id,
            qos: self.message.qos,
            size: self.message.publication.size(),
            topic: self.message.publication.topic().clone(),
        }
    }
}

impl Publishing {
    /// Whether QoS 2 messages may be on their way through the outbox.
    pub(super) fn has_released(&self) -> bool {
        self.work.releases_under_way > 0 || self.released.load(Ordering::Acquire) > 0
    }

    /// Whether a message has to wait for QoS 2 messages in the session's shard. That takes several
    /// syncs, so it waits in three cases only: an earlier connection has left messages such as a
    /// will, or it has QoS 0 and follows released messages, or it may have the same topic.
    pub(super) fn follows_qos_2(&self, message: &LiveMessage) -> bool {
        let has_released = self.has_released();
        if !has_released && !self.order.has_unreleased() {
            return false;
        }
        self.order.follows_outbox
            || has_released && message.qos == QoS::AtMostOnce
            || self.order.may_have_qos_2(message.publication.topic())
    }

    /// Resolves when no publish waits any more.
    pub(crate) fn caught_up(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.work.caught_up = Some(sender);
        receiver
    }

    /// Whether a new message has to wait for earlier ones.
    pub(super) fn is_publishing(&self) -> bool {
        self.work.wait.is_some() || self.work.pipeline.is_some() || !self.work.pending.is_empty()
    }

    /// Whether retained messages are being stored or routed.
    pub(super) fn has_retained_batch(&self) -> bool {
        self.work.pipeline.is_some()
            || matches!(self.work.wait.as_deref(), Some(Wait::Retained(batch)) if !batch.messages.is_empty())
    }

    pub(super) fn add_pending(&mut self, mut publish: PendingPublish) {
        let last = self.work.pending.back();
        publish.has_queued = self.has_retained_batch()
            || last.is_some_and(|last| !last.message.retain || publish.follows_qos_0);
        self.work.pending.push_back(publish);
    }

    pub(crate) fn pending_messages(&self) -> usize {
        self.work.pending.len()
    }

    /// Whether messages are pending or being stored. A SUBSCRIBE and a takeover wait for them.
    pub(crate) fn has_unpublished(&self) -> bool {
        !self.work.pending.is_empty() || self.has_retained_batch()
    }

    /// Counts the QoS 0 messages that are still pending when the connection ends. For the others,
    /// the client misses an acknowledgement. Messages that are on their way may be overtaken.
    pub(crate) fn count_abandoned(&self, client: &Client) {
        let abandoned = self.work.pending.iter().filter(|one| one.packet_id.is_none());
        let metrics = &client.node.metrics;
        metrics.dropped(QoS::AtMostOnce, abandoned.count());
        let mut is_under_way = self.work.batches_under_way > 0 || self.work.pipeline.is_some();
        match self.work.wait.as_deref() {
            Some(Wait::Retained(batch)) if batch.outbox.is_some() => {
                let abandoned = batch.messages.iter().filter(|one| one.packet_id.is_none());
                metrics.dropped(QoS::AtMostOnce, abandoned.count());
            }
            Some(Wait::Retained(_)) => is_under_way = true,
            _ => {}
        }
        if is_under_way {
            metrics.overtaking(Overtaking::ConnectionEnded);
        }
    }

    /// Holds new messages back until the shard's outbox has sent the client's earlier ones, up to
    /// this number. The wait begins with the first message, so a stalled outbox ends only the
    /// connections that publish.
    pub(crate) fn follow_outbox(&mut self, number: u64) {
        self.released.fetch_max(number, Ordering::AcqRel);
        self.order.follows_outbox = number > 0;
    }

    /// Publishes pending messages in their order, as far as possible now.
    pub(crate) fn poll_pending(&mut self, client: &mut Client, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut any = false;
        loop {
            if self.work.wait.is_some() {
                if self.poll_wait(client, cx)?.is_pending() {
                    return Ok(any);
                }
                any = true;
            }
            if self.work.pipeline.is_some() {
                any |= self.poll_pipeline(client, cx)?;
                if self.work.pipeline.is_some() {
                    return Ok(any);
                }
            }
            if self.work.pending.is_empty() {
                // Wakes a SUBSCRIBE that waits.
                self.work.caught_up = None;
                self.work.pending.shrink_to_fit();
                return Ok(any);
            }
            if self.fills_entries() || !self.advance_first(client) {
                return Ok(any);
            }
            any = true;
        }
    }

    fn poll_wait(&mut self, client: &mut Client, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        match self.work.wait.as_deref_mut() {
            Some(Wait::Retained(batch)) => {
                let results = ready!(batch.poll(cx))?;
                let messages = std::mem::take(&mut batch.messages);
                self.work.wait = None;
                self.all_published(client, messages.into_iter().zip(results))?;
            }
            Some(Wait::Lookup(lookup)) => {
                let routes = ready!(lookup.routes.poll_unpin(cx));
                let messages = lookup.messages;
                self.work.wait = None;
                self.route_looked_up(client, messages, &routes)?;
            }
            None => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Publishes the first pending message, or begins a wait for it. Returns false if it waits for
    /// answers in the mailbox.
    fn advance_first(&mut self, client: &mut Client) -> bool {
        let Some(first) = self.work.pending.front() else {
            return false;
        };
        let has_key = first.key.is_some();
        let is_retained = first.message.retain && !has_key;
        let leaves_in_batch = is_retained || has_key;
        let awaits_pubrel = first.awaits_pubrel;
        let follows_qos_0 = first.follows_qos_0;
        let follows_qos_2 = leaves_in_batch || self.follows_qos_2(&first.message);
        let shares_topic = leaves_in_batch || self.order.may_have_qos_2(first.message.publication.topic());
        if (leaves_in_batch || follows_qos_0) && self.await_qos_0(&client.handle, CONFIRM_TIMEOUT) {
            return true;
        }
        let has_unanswered = self.work.batches_under_way > 0;
        if awaits_pubrel {
            // A stream may still be storing the QoS 0 messages, which have no PUBACK to wait for.
            if follows_qos_0 && has_unanswered {
                return false;
            }
            if let Some(first) = self.work.pending.pop_front() {
                self.store_unreleased(client, &first);
            }
            return true;
        }
        if !follows_qos_2 {
            self.route_first(client);
            return true;
        }
        if shares_topic && self.order.has_unreleased() {
            self.flush(&client.handle);
            if self.work.batches_under_way > 0 {
                return false;
            }
            self.release_early(client);
        }
        // Released QoS 2 messages travel through an outbox, so their numbers have to be known.
        // Another node may route a retained message, so earlier messages have to arrive first.
        let may_overtake = has_key || is_retained && !client.node.cluster.is_alone();
        if self.work.releases_under_way > 0 || may_overtake && has_unanswered {
            return false;
        }
        if is_retained && self.request_lock(client) {
            return true;
        }
        let released = self.released.swap(0, Ordering::AcqRel);
        self.order.follows_outbox = false;
        if has_key {
            self.publish_keyed(client, released);
        } else if is_retained {
            let batch = self.take_retained_batch(client.handle.shards());
            self.publish_retained(client, batch, released);
        } else if released > 0 {
            self.publish_retained(client, Vec::new(), released);
        } else {
            self.route_first(client);
        }
        true
    }

    /// Takes the leading retained messages that take the same path to each subscriber: they have
    /// one leader, and either all or none of them have QoS 0. The batch ends once it fills an
    /// entry.
    fn take_retained_batch(&mut self, shards: &Shards) -> Vec<PendingPublish> {
        let path = |one: &PendingPublish| (one.leader(shards), one.message.qos == QoS::AtMostOnce);
        let mut retained = self
            .work
            .pending
            .iter()
            .take_while(|one| one.message.retain && !one.takes_outbox())
            .map(path);
        let first = retained.next();
        let mut length = 1 + retained.take_while(|next| Some(*next) == first).count();
        if length > 1 {
            (length, _) = self.fill_entry(shards, length);
        }
        self.work.is_contested = false;
        self.work.pending.drain(..length).collect()
    }

    /// The number of pending messages, up to `length`, that fill an entry, and their deliveries.
    pub(super) fn fill_entry(&self, shards: &Shards, length: usize) -> (usize, usize) {
        let mut deliveries = 0;
        let last = self.work.pending.range(..length).position(|one| {
            if one.message.qos > QoS::AtMostOnce && !self.work.is_ending {
                deliveries += shards.fan_out(one.message.publication.topic().as_str());
            }
            deliveries >= DELIVERIES_MAX
        });
        (last.map_or(length, |last| last + 1), deliveries)
    }

    /// Routes the first pending message. If its route is not known here, begins a look-up for all
    /// messages that wait for nothing else.
    fn route_first(&mut self, client: &mut Client) {
        let Some(first) = self.work.pending.pop_front() else {
            return;
        };
        if let Some(route) = self.known_route(client, first.message.publication.topic()) {
            return self.route(client, first.message, first.packet_id, first.position, route);
        }
        let is_free = |one: &&PendingPublish| one.is_plain() && !self.follows_qos_2(&one.message);
        let free = [&first]
            .into_iter()
            .chain(self.work.pending.iter().take_while(is_free));
        let topics: Vec<_> = free.map(|one| one.message.publication.topic().clone()).collect();
        self.work.pending.push_front(first);
        let dispatcher = Arc::clone(&client.node.dispatcher);
        self.work.wait = Some(Box::new(Wait::Lookup(RouteLookup {
            messages: topics.len(),
            routes: Box::pin(async move { look_up(&dispatcher, topics).await }),
        })));
    }

    /// Routes the first pending messages. One without a route fails.
    fn route_looked_up(
        &mut self,
        client: &mut Client,
        messages: usize,
        routes: &LookedUp,
    ) -> Result<(), End> {
        for _ in 0..messages {
            let Some(one) = self.work.pending.pop_front() else {
                break;
            };
            match routes.get(one.message.publication.topic()) {
                Some(route) => self.route(client, one.message, one.packet_id, one.position, route),
                None => self.published(client, one.summary(), RoutingResult::UNCONFIRMED)?,
            }
        }
        Ok(())
    }

    /// Publishes retained messages once the outbox has sent the client's messages up to `behind`.
    fn publish_retained(&mut self, client: &Client, batch: Vec<PendingPublish>, behind: u64) {
        let client_id: Arc<str> = (&**client.id()).into();
        let messages = batch.iter().map(PendingPublish::summary).collect();
        self.order.has_earlier |= behind > 0;
        let retained = batch.into_iter().map(|one| RetainedPublish {
            may_sync_later: one.message.qos == QoS::AtMostOnce,
            stored: one.stored(&client_id),
            role: self.patience.role(),
            published: self.hand_off(client, &client_id, one),
        });
        let retained: Vec<_> = retained.collect();
        let dispatcher = Arc::clone(&client.node.dispatcher);
        let published = async move { retained_order::publish(&dispatcher, retained).await };
        self.await_batch(client, messages, behind, Box::pin(published));
    }

    /// Makes pending messages wait for a batch, which begins when the outbox has passed `behind`.
    pub(super) fn await_batch(
        &mut self,
        client: &Client,
        messages: Vec<Summary>,
        behind: u64,
        published: BoxFuture<'static, Vec<RoutingResult>>,
    ) {
        let outbox = (behind > 0).then(|| {
            let shards = Arc::clone(client.handle.shards());
            let shard = client.handle.shard;
            async move { shards.outbox_delivered(shard, behind).await }.boxed()
        });
        self.work.wait = Some(Box::new(Wait::Retained(RetainedBatch {
            messages,
            outbox,
            published,
        })));
    }

    /// Prepares a message that is routed outside this connection.
    pub(super) fn hand_off(
        &mut self,
        client: &Client,
        client_id: &Arc<str>,
        publish: PendingPublish,
    ) -> PublishedMessage {
        self.order.has_earlier |= publish.message.qos > QoS::AtMostOnce;
        self.note_login(client);
        PublishedMessage {
            publisher: Arc::clone(client_id),
            login: self.work.publisher(client).login.clone(),
            follows: self.order.has_earlier || self.work.publisher(client).follows_earlier(),
            follows_backlog: self.follows_backlog(&client.node, &publish.message),
            position: publish.position,
            message: publish.message,
            source: None,
            is_unordered: false,
            fence: None,
            share: None,
        }
    }

    /// Takes the results of a batch. Those behind a failure count too: see `abandon_publishes`.
    pub(super) fn all_published(
        &mut self,
        client: &mut Client,
        results: impl IntoIterator<Item = (Summary, RoutingResult)>,
    ) -> Result<(), End> {
        let mut outcome = Ok(());
        for (message, result) in results {
            outcome = outcome.and(self.published(client, message, result));
        }
        outcome
    }

    /// Acknowledges or refuses a message whose result is known.
    fn published(&mut self, client: &mut Client, message: Summary, result: RoutingResult) -> Result<(), End> {
        self.patience
            .note_answer(client.steady, client.session.unacknowledged());
        if result.is_failed() && message.packet_id.is_none() {
            client.node.metrics.dropped(message.qos, 1);
        }
        if result.destinations > 0 {
            self.charge_stored(client, message.size * result.destinations);
        }
        let topic = message.topic.as_str();
        conclude(client, message.packet_id, result.reply, result.is_full(), topic)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn nothing_is_published_behind_a_stalled_outbox() {
        let mut batch = RetainedBatch::waiting_for(async {});
        batch.outbox = Some(async { false }.boxed());
        let cx = &mut Context::from_waker(Waker::noop());
        for _ in 0..3 {
            assert!(matches!(batch.poll(cx), Poll::Ready(Err(End::Fault(_)))));
        }
    }
}
