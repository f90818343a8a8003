//! The time for which a session's client has been away. The cluster's downtimes do not count, since
//! no client could return.

use super::ShardState;
use super::session::StoredSession;

/// A session whose client has been away for longer is *forgotten*. It makes no publisher wait.
pub const FORGOTTEN_AFTER_MS: u64 = 7 * 24 * 3600 * 1000;

impl ShardState {
    /// The value of `StoredSession::left_at_ms` for a client that leaves now.
    pub(super) fn leaving_time_ms(&self, now_ms: u64) -> u64 {
        if self.keeps_messages() {
            now_ms.saturating_sub(self.downtime_ms)
        } else {
            0
        }
    }

    /// The length of a client's absence. It is 0 while the client is connected, or if it is not
    /// known.
    pub(super) fn away_ms(&self, session: &StoredSession, now_ms: u64) -> u64 {
        let left_at_ms = match (session.left_at_ms, session.last_disconnect) {
            _ if session.connected => return 0,
            (0, None) => return 0,
            (0, Some(last)) => last.at_ms,
            (left_at_ms, _) => left_at_ms,
        };
        now_ms.saturating_sub(self.downtime_ms).saturating_sub(left_at_ms)
    }

    pub(super) fn is_forgotten(&self, session: &StoredSession, now_ms: u64) -> bool {
        self.away_ms(session, now_ms) > FORGOTTEN_AFTER_MS
    }
}
