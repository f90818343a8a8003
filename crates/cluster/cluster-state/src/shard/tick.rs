//! Handles `Tick`: publishes delayed wills and timers, and expires sessions and messages.
//!
//! Replicas never read a clock, so the leader proposes a `Tick` when a deadline is due. The `Tick`
//! handles the deadlines up to its timestamp. If too many are due, the leader uses an earlier
//! timestamp, which spreads the work over several log entries.

use cluster_proto::{ReceiptKind, ShardResponse, Tick};

use super::deadlines::Due;
use super::deliveries::CHUNK;
use super::end::{STEP_MAX, Unfinished};
use super::session::{SessionId, StoredSession};
use super::{ApplyContext, DropReason, Effect, EndReason, ShardState, answer};

/// Shortest interval between two searches for expired messages in a queue.
const SWEEP_INTERVAL_MS: u64 = 1000;
/// Addition to the interval for each queued message, in entries before `protocol::KEPT_MESSAGES`.
const SWEEP_INTERVAL_PER_MESSAGE_MS: u64 = 10;
/// Pause between the steps of a search in a long queue. It is just below the leader's beat.
const SWEEP_PAUSE_MS: u64 = 200;
/// Number of messages whose check costs as much as ending an empty session.
const MESSAGES_PER_SESSION: u64 = 64;

/// Time of the next search for expired messages, if one expires at `expires_at_ms`.
pub(super) fn sweep_after(session: &StoredSession, expires_at_ms: u64, keeps_messages: bool) -> u64 {
    let mut interval_ms = SWEEP_INTERVAL_MS;
    if !keeps_messages {
        interval_ms += SWEEP_INTERVAL_PER_MESSAGE_MS * session.queue.len();
    }
    expires_at_ms.max(session.sweep.last_ms.saturating_add(interval_ms))
}

fn work_of(due: Due, session: Option<&StoredSession>) -> usize {
    match (due, session) {
        (Due::Expiry, Some(session)) => 1 + session.subscriptions.len() + session.queue.len() as usize,
        (Due::Sweep | Due::Waiting, Some(session)) => {
            1 + (session.queue.len().min(STEP_MAX as u64) / MESSAGES_PER_SESSION) as usize
        }
        _ => 1,
    }
}

/// Whether the message of a will would already be expired now if the will was published at `at_ms`.
fn would_expire(session: &StoredSession, due: Due, at_ms: u64, now_ms: u64) -> bool {
    let lifetime_s = session.will.as_ref().map_or(0, |will| will.message_expiry_s);
    matches!(due, Due::Will | Due::Expiry)
        && lifetime_s > 0
        && at_ms.saturating_add(u64::from(lifetime_s) * 1000) <= now_ms
}

impl ShardState {
    /// The timestamp for the next `Tick`, chosen so that its work stays near `work_max`. Each
    /// deadline counts one, and so does each subscription and delivery of a session that ends.
    /// Returns `now_ms` unless more work is due. Deadlines of the same millisecond are never
    /// divided, so every `Tick` makes progress. If a will would already be expired, the answer is
    /// `now_ms` too: its expiry then starts now.
    pub fn tick_until(&self, now_ms: u64, work_max: usize) -> u64 {
        let mut work = 0;
        let mut until = 0;
        for (at_ms, due, name) in self.deadlines.iter() {
            if *at_ms > now_ms {
                break;
            }
            if work >= work_max && *at_ms != until {
                return until;
            }
            let session = self.sessions.named(name);
            if session.is_some_and(|session| would_expire(session, *due, *at_ms, now_ms)) {
                return now_ms;
            }
            until = *at_ms;
            // A very large session ends its `Tick` after one part, and is due again at that timestamp.
            // A later timestamp puts it behind the other deadlines, which would otherwise wait for it.
            let more = work_of(*due, session);
            work += if more > STEP_MAX { 1 } else { more };
        }
        now_ms
    }

    /// Whether an expired session has more subscriptions and deliveries than one command may
    /// release.
    pub fn is_large_due(&self, now_ms: u64, release_max: usize) -> bool {
        let due = self.deadlines.iter().take_while(|(at_ms, ..)| *at_ms <= now_ms);
        let mut expired = due.filter(|(_, due, _)| *due == Due::Expiry);
        expired.any(|(_, due, name)| work_of(*due, self.sessions.named(name)) > release_max)
    }

    pub(super) fn tick(
        &mut self,
        context: &ApplyContext,
        tick: &Tick,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        self.unpin(context.now_ms, effects);
        self.fire_timers(context, effects);
        self.keys.expire(context.now_ms);
        while let Some((due, name)) = self.deadlines.take(context.now_ms) {
            if due == Due::Retained {
                self.retained.remove(&name, &mut self.deadlines);
                continue;
            }
            let Some(id) = self.sessions.find(&name) else {
                continue;
            };
            match due {
                Due::Will => self.will_due(context, id, effects),
                Due::Expiry => {
                    let reason = EndReason::Expired;
                    let ended = self.end_in_parts(context, id, reason, tick.release_max, effects);
                    if let Err(Unfinished) = ended {
                        // The rest of the session is due immediately, and is left to the next
                        // `Tick`.
                        break;
                    }
                }
                Due::Sweep => self.sweep(context, id, effects),
                Due::Waiting => self.waiting_due(context, id, effects),
                Due::Retained => {}
            }
        }
        answer::done()
    }

    /// Removes a session's will, and publishes it.
    pub(super) fn will_due(&mut self, context: &ApplyContext, id: SessionId, effects: &mut Vec<Effect>) {
        let Some((client, _)) = self.sessions.entry(id) else {
            return;
        };
        let client = client.clone();
        if let Some(will) = self.take_will(id) {
            self.publish_will(context, &client, will.decode(), effects);
        }
    }

    /// Drops expired messages of a disconnected session. Messages that may have been sent are kept,
    /// because the client may expect them again. [MQTT-4.4.0-1]
    ///
    /// Only chunks with an expired message are read. If there are many, that takes several steps.
    fn sweep(&mut self, context: &ApplyContext, id: SessionId, effects: &mut Vec<Effect>) {
        let chunks_max = self.step_max() / CHUNK as usize;
        let keeps_messages = self.keeps_messages();
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return;
        };
        let start = session.sweep.from;
        let chunks = session.queue.expiries(&self.messages);
        let due = chunks.filter(|(chunk, at_ms)| chunk.end > start && *at_ms <= context.now_ms);
        let due = Vec::from_iter(due.take(chunks_max));
        let from = due.get(chunks_max - 1).map_or(0, |(last, _)| last.end);
        let mut expired = Vec::new();
        for (sequence, delivery) in due.into_iter().flat_map(|(chunk, _)| session.queue.within(chunk)) {
            let stored = self.messages.get(delivery.message());
            if stored.is_some_and(|stored| stored.is_expired(context.now_ms)) {
                expired.push((sequence, delivery.message()));
            }
        }
        for (sequence, message) in &expired {
            self.finish(context, id, *sequence, *message, ReceiptKind::Expired, effects);
        }
        self.count_dropped(id, DropReason::Expired, expired.len() as u64, effects);
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        session.sweep.from = from;
        session.sweep.last_ms = if from == 0 { context.now_ms } else { 0 };
        session.sweep.due_ms = if from != 0 {
            Some(context.now_ms.saturating_add(SWEEP_PAUSE_MS))
        } else {
            let chunks = session.queue.expiries(&self.messages);
            let next_ms = chunks.map(|(_, at_ms)| at_ms).min();
            next_ms.map(|expires_at_ms| sweep_after(session, expires_at_ms, keeps_messages))
        };
        self.deadlines.set(session.sweep.due_ms, Due::Sweep, client);
        self.sessions.queue_changed(id);
    }
}
