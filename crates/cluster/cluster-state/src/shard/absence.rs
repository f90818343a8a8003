//! The time for which a session's client has been away. The cluster's downtimes do not count, since
//! no client could return.

use std::sync::Arc;

use cluster_proto::Size;

use super::ShardState;
use super::footprint::{Item, queue_cost};
use super::session::StoredSession;

/// A session whose client has been away for longer is *forgotten*. It makes no publisher wait.
pub const FORGOTTEN_AFTER_MS: u64 = 7 * 24 * 3600 * 1000;
/// The sessions and subscriptions that one call of `forgotten_after` visits.
const VISITS_MAX: usize = 2000;

/// A session whose client has been away for longer than `FORGOTTEN_AFTER_MS`.
#[derive(Clone, Debug)]
pub struct ForgottenSession {
    /// The client id.
    pub client: Arc<str>,
    /// The length of the client's absence.
    pub away_ms: u64,
    /// The room that the session takes. Each body in its queue counts in full.
    pub held: Size,
    /// The bytes of its queued messages.
    pub queued_bytes: u64,
}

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

    /// The length of a client's absence. It is 0 if the client has no session, or one that has ended.
    pub fn absence_ms(&self, client: &str, now_ms: u64) -> u64 {
        let session = self.live_session(client, now_ms);
        session.map_or(0, |session| self.away_ms(session, now_ms))
    }

    /// The forgotten sessions among the next few after a client id, and the id at which to continue.
    pub fn forgotten_after(&self, after: &str, now_ms: u64) -> (Vec<ForgottenSession>, Option<Arc<str>>) {
        let mut found = Vec::new();
        let mut visits = 0;
        for (client, _, session) in self.sessions.after(after) {
            if self.is_forgotten(session, now_ms) && session.is_alive(now_ms) {
                let filters = session.subscriptions.keys();
                found.push(ForgottenSession {
                    client: Arc::clone(client),
                    away_ms: self.away_ms(session, now_ms),
                    held: Item::Session.cost(session.will_bytes() as usize)
                        + filters.map(|filter| Item::subscription_cost(filter)).sum()
                        + queue_cost(session.queue.len(), session.queue.bytes()),
                    queued_bytes: session.queue.bytes(),
                });
                visits += session.subscriptions.len();
            }
            visits += 1;
            if visits >= VISITS_MAX {
                return (found, Some(Arc::clone(client)));
            }
        }
        (found, None)
    }
}
