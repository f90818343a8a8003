//! The `waiting` receipt: a client is away, or leaves a tracked delivery unacknowledged.
//!
//! Time matters only for a session with a `WaitingRecord`, which entries before protocol 6 never
//! create. All replicas must use the same times, so they are part of the protocol.

use std::ops::Range;

use cluster_proto::{ReceiptKind, Tracking};

use super::deadlines::Due;
use super::session::SessionId;
use super::{ApplyContext, Effect, ShardState};

/// Time for a connected client to acknowledge. A session has one deadline at a time, so a delivery
/// may get up to twice as long.
const UNACKNOWLEDGED_MS: u64 = 5_000;
/// Time after a receipt in which further deliveries cause none.
const QUIET_MS: u64 = 180_000;

impl ShardState {
    /// Makes a session's receipts depend on time, after a tracked delivery was queued.
    pub(super) fn time_waiting(&mut self, context: &ApplyContext, id: SessionId, sequence: u64) {
        if let Some((_, session)) = self.sessions.get_mut(id) {
            session.waiting.get_or_insert_default();
        }
        self.await_acknowledgements(context, id, sequence);
    }

    /// Sets a connected client's deadline for the deliveries from `first` on, unless it has one.
    /// The caller records the change of the queue.
    pub(super) fn await_acknowledgements(&mut self, context: &ApplyContext, id: SessionId, first: u64) {
        if let Some((client, session)) = self.sessions.get_mut(id)
            && session.connected
            && let Some(waiting) = &mut session.waiting
            && waiting.due_ms.is_none()
        {
            waiting.due_ms = Some(context.now_ms.saturating_add(UNACKNOWLEDGED_MS));
            waiting.first = first;
            waiting.before = session.queue.next_sequence();
            self.deadlines.set(waiting.due_ms, Due::Waiting, client);
        }
    }

    /// Ends the deadline and the quiet period if no tracked delivery is left.
    pub(super) fn settle_waiting(&mut self, id: SessionId) {
        if let Some((client, session)) = self.sessions.get_mut(id)
            && !session.queue.has_tracked()
            && let Some(waiting) = session.waiting.take()
        {
            self.deadlines.cancel(waiting.due_ms, Due::Waiting, client);
        }
    }

    /// Reports the deliveries that have missed their deadline, and sets one for those behind them.
    pub(super) fn waiting_due(&mut self, context: &ApplyContext, id: SessionId, effects: &mut Vec<Effect>) {
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return;
        };
        let Some(waiting) = &mut session.waiting else {
            return;
        };
        waiting.due_ms = None;
        let overdue = waiting.first..waiting.before;
        let next = session.queue.tracked_in(overdue.end..u64::MAX).next();
        self.report_waiting_in(context, id, overdue, effects);
        if let Some((sequence, _)) = next {
            self.await_acknowledgements(context, id, sequence);
        }
        self.sessions.queue_changed(id);
    }

    /// Reports the tracked deliveries from a sequence number on, if their client is away.
    pub(super) fn report_waiting(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        from: u64,
        effects: &mut Vec<Effect>,
    ) {
        if self.sessions.get(id).is_some_and(|session| !session.connected) {
            self.report_waiting_in(context, id, from..u64::MAX, effects);
        }
    }

    /// Reports the tracked deliveries in a range. Also schedules their expiry, so that it is
    /// reported in time.
    fn report_waiting_in(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        sequences: Range<u64>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.sessions.get(id) else {
            return;
        };
        let tracked: Vec<_> = session.queue.tracked_in(sequences).collect();
        for (sequence, delivery) in tracked {
            let Some(stored) = self.messages.get(delivery.message()).copied() else {
                continue;
            };
            self.schedule_sweep(id, stored.expires_at_ms);
            let Some((_, session)) = self.sessions.get_mut(id) else {
                return;
            };
            let waiting = session.waiting.as_ref();
            let is_quiet = session.is_absence_reported
                && waiting.is_none_or(|waiting| context.now_ms < waiting.quiet_until_ms);
            let is_news = !is_quiet || delivery.tracking() == Tracking::OutcomeAndWaiting;
            if !is_news || stored.is_expired(context.now_ms) {
                continue;
            }
            session.is_absence_reported = true;
            if let Some(waiting) = &mut session.waiting {
                waiting.quiet_until_ms = quiet_until(context.now_ms, stored.expires_at_ms);
            }
            // A client that comes and goes must not repeat an event for each of its messages.
            session.queue.set_tracking(sequence, Tracking::Outcome);
            self.sessions.session_changed(id);
            self.report(context, id, delivery.message(), ReceiptKind::Waiting, effects);
        }
    }
}

/// The end of the quiet period after a receipt. An expired message that was sent stays in the
/// queue, and must not silence the next one.
fn quiet_until(now_ms: u64, expires_at_ms: u64) -> u64 {
    let until_ms = now_ms.saturating_add(QUIET_MS);
    if expires_at_ms == 0 {
        until_ms
    } else {
        until_ms.min(expires_at_ms)
    }
}
