//! Dormant sessions: those restored into a cluster that admits no client yet. Their clients cannot
//! return, so neither their expiry nor the wait of their wills has begun.
//!
//! A dormant deadline is stored as `DORMANT_MS` plus the time that it has left. So it is never due,
//! and needs no field of its own in a checkpoint.

use cluster_proto::{ShardResponse, WakeDormant};

use super::connect::after;
use super::deadlines::Due;
use super::session::StoredSession;
use super::{ApplyContext, ShardState, answer};

/// A time that no clock reaches.
pub(super) const DORMANT_MS: u64 = 1 << 62;
/// The deadlines that one command starts.
const WOKEN_MAX: usize = 4096;

/// The time of a deadline if its session woke now.
pub(super) fn if_woken(at_ms: u64, now_ms: u64) -> u64 {
    at_ms
        .checked_sub(DORMANT_MS)
        .map_or(at_ms, |left_ms| now_ms + left_ms)
}

impl StoredSession {
    /// The time at which a disconnected session is removed. A dormant one has none yet.
    pub(super) fn ends_at_ms(&self) -> Option<u64> {
        let at_ms = if self.is_only_will() {
            self.will_due_ms
        } else {
            self.expires_at_ms
        };
        at_ms.filter(|at_ms| *at_ms < DORMANT_MS)
    }
}

impl ShardState {
    /// Whether any session waits for `WakeDormant`.
    pub fn has_dormant_sessions(&self) -> bool {
        self.deadlines.of_sessions_from(DORMANT_MS).next().is_some()
    }

    pub(super) fn wake_dormant(&mut self, context: &ApplyContext, command: WakeDormant) -> ShardResponse {
        let dormant = self.deadlines.of_sessions_from(DORMANT_MS).take(WOKEN_MAX);
        let dormant: Vec<_> = dormant.cloned().collect();
        for (at_ms, due, client) in dormant {
            self.deadlines.cancel(Some(at_ms), due, &client);
            let Some(id) = self.sessions.find(&client) else {
                continue;
            };
            self.sessions.session_changed(id);
            let Some((_, session)) = self.sessions.get_mut(id) else {
                continue;
            };
            if due == Due::Expiry {
                session.expires_at_ms = Some(if_woken(at_ms, context.now_ms));
                self.deadlines.set(session.expires_at_ms, due, &client);
            } else if let Some(wait_s) = command.will_wait_s {
                let due_ms = if_woken(at_ms, context.now_ms).max(after(context.now_ms, wait_s));
                session.will_due_ms = Some(due_ms);
                self.deadlines.set(session.will_due_ms, due, &client);
                // It replaces the restored value, but not that of a device which is back.
                self.date_will(context, id, context.now_ms);
            } else {
                self.take_will(id);
            }
        }
        answer::done()
    }
}
