//! Held sessions: those restored into a cluster that admits no client yet. Their clients cannot
//! return, so neither their expiry nor the wait of their wills has begun.
//!
//! A held deadline is stored as `HELD_MS` plus the time that it has left. So it is never due, and
//! needs no field of its own in a checkpoint.

use cluster_proto::{ReleaseHeld, ShardResponse};

use super::connect::after;
use super::deadlines::Due;
use super::session::StoredSession;
use super::{ApplyContext, ShardState, answer};

/// A time that no clock reaches.
pub(super) const HELD_MS: u64 = 1 << 62;
/// The deadlines that one command releases.
const RELEASED_MAX: usize = 4096;

/// The time of a deadline if it were released now.
pub(super) fn released(at_ms: u64, now_ms: u64) -> u64 {
    at_ms
        .checked_sub(HELD_MS)
        .map_or(at_ms, |left_ms| now_ms + left_ms)
}

impl StoredSession {
    /// The time at which a disconnected session is removed. A held one has none yet.
    pub(super) fn ends_at_ms(&self) -> Option<u64> {
        let at_ms = if self.is_only_will() {
            self.will_due_ms
        } else {
            self.expires_at_ms
        };
        at_ms.filter(|at_ms| *at_ms < HELD_MS)
    }
}

impl ShardState {
    /// Whether any session waits for `ReleaseHeld`.
    pub fn has_held_sessions(&self) -> bool {
        self.deadlines.of_sessions_from(HELD_MS).next().is_some()
    }

    pub(super) fn release_held(&mut self, context: &ApplyContext, command: ReleaseHeld) -> ShardResponse {
        let held = self.deadlines.of_sessions_from(HELD_MS).take(RELEASED_MAX);
        let held: Vec<_> = held.cloned().collect();
        for (at_ms, due, client) in held {
            self.deadlines.cancel(Some(at_ms), due, &client);
            let Some(id) = self.sessions.find(&client) else {
                continue;
            };
            self.sessions.session_changed(id);
            let Some((_, session)) = self.sessions.get_mut(id) else {
                continue;
            };
            if due == Due::Expiry {
                session.expires_at_ms = Some(released(at_ms, context.now_ms));
                self.deadlines.set(session.expires_at_ms, due, &client);
            } else if let Some(wait_s) = command.will_wait_s {
                let due_ms = released(at_ms, context.now_ms).max(after(context.now_ms, wait_s));
                session.will_due_ms = Some(due_ms);
                self.deadlines.set(session.will_due_ms, due, &client);
            } else {
                self.take_will(id);
            }
        }
        answer::done()
    }
}
