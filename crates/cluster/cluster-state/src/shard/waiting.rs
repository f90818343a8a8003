//! Decides when to publish a `waiting` receipt. It reports that a client is away or does not
//! acknowledge, so that an application can wake it. Only *tracked* deliveries cause receipts.
//!
//! One receipt stands for all pending deliveries, and starts a *quiet period*. Example: a message
//! for an offline client is reported at once. Ten more in the next minute cause one receipt when
//! the period ends. Only a delivery with `OutcomeAndWaiting` always gets a receipt of its own.
//!
//! A session's `WaitingRecord` has the timing: the deliveries `first..before` are reported at
//! `due_ms` if they are still queued. Entries before cluster protocol 6 create no such record, so
//! the quiet period lasts until the client reconnects. All replicas must use the same durations, so
//! these are part of the protocol.

use std::cmp::Reverse;

use cluster_proto::{ReceiptKind, Tracking};

use super::deadlines::Due;
use super::end::STEP_MAX;
use super::session::SessionId;
use super::{ApplyContext, Effect, ShardState};

/// Time for a connected client to acknowledge. A session has one deadline at a time, so a delivery
/// may get up to twice as long.
const UNACKNOWLEDGED_MS: u64 = 5_000;
/// The length of the quiet period.
const QUIET_MS: u64 = 180_000;

impl ShardState {
    /// Starts the acknowledgement deadline for a newly queued tracked delivery. If it has displaced
    /// an older one from a full queue, it inherits the running deadline.
    pub(super) fn start_waiting(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        sequence: u64,
        has_displaced: bool,
    ) {
        if let Some((_, session)) = self.sessions.get_mut(id) {
            let waiting = session.waiting.get_or_insert_default();
            if has_displaced {
                waiting.before = sequence + 1;
            }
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
    pub(super) fn stop_waiting_if_done(&mut self, id: SessionId) {
        if let Some((client, session)) = self.sessions.get_mut(id)
            && !session.queue.has_tracked()
            && let Some(waiting) = session.waiting.take()
        {
            self.deadlines.cancel(waiting.due_ms, Due::Waiting, client);
        }
    }

    /// Reports a client that is away or has missed its deadline. Otherwise sets the next deadline.
    pub(super) fn waiting_due(&mut self, context: &ApplyContext, id: SessionId, effects: &mut Vec<Effect>) {
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return;
        };
        let Some(waiting) = &mut session.waiting else {
            return;
        };
        waiting.due_ms = None;
        let oldest = session.queue.tracked_in(waiting.first..u64::MAX).next();
        if let Some((sequence, _)) = oldest {
            if sequence < waiting.before || !session.connected {
                self.report_pending(context, id, sequence, effects);
            } else {
                self.await_acknowledgements(context, id, sequence);
            }
        }
        self.sessions.queue_changed(id);
    }

    /// Reports the tracked deliveries from a sequence number on, if their client is away.
    pub(super) fn report_if_away(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        from: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.sessions.get(id).filter(|session| !session.connected) else {
            return;
        };
        let is_large = session.is_long() || session.queue.len() > STEP_MAX as u64;
        // The rest of an ended session may still wait to be released.
        if self.keeps_messages() && !session.is_alive(context.now_ms) {
            return;
        }
        if self.keeps_messages() && is_large && from == 0 {
            // A queue without room gets no new message, which would schedule the search.
            self.schedule_sweep(id, context.now_ms);
        }
        self.report_pending(context, id, from, effects);
    }

    /// Reports the tracked deliveries from a sequence number on. Also schedules their expiry, so
    /// that it is reported in time.
    fn report_pending(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        from: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.sessions.get(id) else {
            return;
        };
        // A long queue is not read in full. Of its older deliveries, only those count that still
        // need a receipt of their own.
        let older = session.queue.tracked_in(from..u64::MAX).nth_back(self.step_max());
        let newest = older.map_or(from, |(sequence, _)| sequence + 1);
        let mut tracked: Vec<_> = session.queue.unreported_in(from..newest).collect();
        tracked.extend(session.queue.tracked_in(newest..u64::MAX));
        if session.waiting.is_some() {
            // One receipt stands for all of them, so it names the one that expires last.
            tracked.sort_by_key(|(_, delivery)| {
                let stored = self.messages.get(delivery.message());
                let shared = stored.filter(|_| delivery.tracking() == Tracking::Outcome);
                Reverse(shared.map(|stored| (stored.expires_at_ms == 0, stored.expires_at_ms)))
            });
        }
        let mut is_reported = false;
        let mut is_silenced = false;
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
            is_silenced |= !is_news;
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
            is_reported = true;
        }
        if is_reported || is_silenced {
            self.postpone_unreported(id, is_reported);
        }
    }

    /// After a receipt, marks all queued deliveries as reported. If the quiet period has suppressed
    /// the receipt, schedules one for the end of that period.
    fn postpone_unreported(&mut self, id: SessionId, is_reported: bool) {
        if let Some((client, session)) = self.sessions.get_mut(id)
            && let Some(waiting) = &mut session.waiting
            && waiting.due_ms.is_none()
        {
            waiting.before = session.queue.next_sequence();
            if is_reported {
                waiting.first = waiting.before;
            } else if waiting.first < waiting.before {
                waiting.due_ms = Some(waiting.quiet_until_ms);
                self.deadlines.set(waiting.due_ms, Due::Waiting, client);
            }
            self.sessions.queue_changed(id);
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
