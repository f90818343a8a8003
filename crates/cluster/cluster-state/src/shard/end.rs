//! Ending a session releases its subscriptions and messages. A large session is released in parts,
//! so that no log entry takes long to apply.
//!
//! The first part marks the session as expired and publishes its will, so no client can resume half
//! a session. Messages of shared subscriptions are handed over to other members where possible. The
//! rest is dropped, and each tracked delivery reports that in a receipt.

use std::sync::Arc;

use cluster_proto::ReceiptKind;

use super::deadlines::Due;
use super::session::{SessionId, StoredSession};
use super::{ApplyContext, DropReason, Effect, EndReason, ShardState};

/// The most deliveries that one command releases or checks for expiry. That takes 5 to 10 ms.
pub(super) const STEP_MAX: usize = 5_000;

/// The session has ended, but only a part of it was released. The next command releases more.
#[derive(Debug)]
pub(super) struct Unfinished;

impl ShardState {
    /// `STEP_MAX`, or no limit under the rules before `protocol::KEPT_MESSAGES`.
    pub(super) fn step_max(&self) -> usize {
        if self.keeps_messages() {
            STEP_MAX
        } else {
            usize::MAX
        }
    }

    /// Ends a session. Ticks release the rest of a large one.
    pub(super) fn end(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        reason: EndReason,
        effects: &mut Vec<Effect>,
    ) {
        let _ = self.end_in_parts(context, id, reason, 0, effects);
    }

    /// Ends a session. If it has more than `release_max` subscriptions and deliveries, releases
    /// only that many, and marks the session as expired, so that no client can resume the rest. 0:
    /// as many as one command may release.
    pub(super) fn end_in_parts(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        reason: EndReason,
        release_max: u32,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Unfinished> {
        let release_max = match release_max {
            0 => self.step_max(),
            _ => self.step_max().min(release_max as usize),
        };
        let held = self.sessions.get(id).map_or(0, |session| {
            session.subscriptions.len() + session.queue.len() as usize
        });
        if held <= release_max {
            self.end_at_once(context, id, reason, effects);
            return Ok(());
        }
        self.expire_now(context, id, effects);
        let filters = self.release_subscriptions(context, id, release_max, effects);
        self.release_deliveries(context, id, release_max - filters, effects);
        Err(Unfinished)
    }

    /// Ends a session, releases all it holds, and publishes its will unless that has a grace.
    /// [MQTT-3.1.2-8]
    fn end_at_once(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        reason: EndReason,
        effects: &mut Vec<Effect>,
    ) {
        let has_ended_before = self.sessions.get(id).is_some_and(StoredSession::is_only_will);
        self.forget_connection(id, None);
        let is_in_grace = self.start_grace(context, id);
        self.release_subscriptions(context, id, usize::MAX, effects);
        self.hand_over(id, 0..u64::MAX, |_| true, effects);
        let Some(session) = self.sessions.get(id) else {
            return;
        };
        self.count_dropped(id, DropReason::SessionEnded, session.queue.len(), effects);
        let tracked = session.queue.tracked_in(0..u64::MAX);
        for message in Vec::from_iter(tracked.map(|(_, delivery)| delivery.message())) {
            self.report(context, id, message, ReceiptKind::SessionEnded, effects);
        }
        let Some((client, session)) = self.sessions.remove(id) else {
            return;
        };
        self.arrivals
            .add(&client, session.owner.arrived_ms, context.now_ms);
        self.totals.sessions -= 1;
        self.totals.queued_messages -= session.queue.len();
        self.totals.queued_bytes -= session.queue.bytes();
        for message in session.queue.messages().chain(session.inbound.values().copied()) {
            self.messages.release(message, effects);
        }
        // Publish the will after `hand_over`. Both add to the outbox, whose order must be the same
        // on all replicas, including those that run an older version.
        if !is_in_grace && let Some(will) = &session.will {
            self.publish_will(context, &client, will.decode(), effects);
        }
        if !has_ended_before {
            effects.push(Effect::SessionEnded {
                client: Arc::clone(&client),
                reason,
                expiry_s: session.expiry_s,
                is_expiry_capped: session.is_expiry_capped,
            });
        }
        if is_in_grace {
            self.keep_only_will(client, session);
        }
    }

    /// Marks a session as expired, so that the next command or `Tick` releases the rest.
    fn expire_now(&mut self, context: &ApplyContext, id: SessionId, effects: &mut Vec<Effect>) {
        self.forget_connection(id, None);
        let is_in_grace = self.start_grace(context, id);
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        // A disconnected session must not have an expiry of 0.
        session.expiry_s = session.expiry_s.max(1);
        session.expires_at_ms = Some(context.now_ms);
        self.deadlines.set(session.expires_at_ms, Due::Expiry, client);
        if !is_in_grace {
            self.will_due(context, id, effects);
        }
        self.sessions.session_changed(id);
    }

    /// Removes the first `max` subscriptions. Returns how many were removed.
    fn release_subscriptions(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        max: usize,
        effects: &mut Vec<Effect>,
    ) -> usize {
        let Some(session) = self.sessions.get(id) else {
            return 0;
        };
        let filters: Vec<Arc<str>> = session.subscriptions.keys().take(max).cloned().collect();
        for filter in &filters {
            self.remove_subscription(context, id, filter, effects);
        }
        self.sessions.subscriptions_gone(id, &filters);
        filters.len()
    }

    /// Removes the first `max` deliveries. Those of shared subscriptions go to other members.
    fn release_deliveries(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        max: usize,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.sessions.get(id) else {
            return;
        };
        let deliveries: Vec<_> = session.queue.from(0).take(max).collect();
        let Some((last, _)) = deliveries.last() else {
            return;
        };
        self.hand_over(id, 0..last + 1, |_| true, effects);
        let queued = self.totals.queued_messages;
        for (sequence, delivery) in deliveries {
            let message = delivery.message();
            self.finish(context, id, sequence, message, ReceiptKind::SessionEnded, effects);
        }
        let dropped = queued - self.totals.queued_messages;
        self.count_dropped(id, DropReason::SessionEnded, dropped, effects);
    }
}
