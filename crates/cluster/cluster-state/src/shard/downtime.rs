//! Postpones the expiry of sessions by the time in which the whole cluster was off, since no client
//! could reconnect. A session with one hour left at the shutdown has one hour left at the restart.
//!
//! This applies only to sessions whose expiry interval is the server's limit. A client that has
//! chosen a shorter one wants its session to end by then. No downtime is credited twice.

use std::sync::Arc;

use cluster_proto::Downtime;

use super::ShardState;
use super::deadlines::Due;

impl ShardState {
    /// The end of the last downtime that was credited to sessions.
    pub fn downtime_until_ms(&self) -> u64 {
        self.downtime_until_ms
    }

    /// Postpones the expiry of sessions by the part of a downtime that is new. Call it before the
    /// commands of the entry.
    pub fn credit_downtime(&mut self, downtime: Downtime) {
        let from_ms = downtime.from_ms.max(self.downtime_until_ms);
        if downtime.until_ms <= from_ms {
            return;
        }
        self.downtime_until_ms = downtime.until_ms;
        if self.keeps_messages() {
            self.downtime_ms += downtime.until_ms - from_ms;
        }
        self.dirty = true;
        let running = self
            .deadlines
            .iter()
            .filter(|(at_ms, due, _)| *due == Due::Expiry && *at_ms > from_ms);
        let running: Vec<_> = running
            .map(|(at_ms, _, client)| (*at_ms, Arc::clone(client)))
            .collect();
        for (at_ms, client) in running {
            if let Some(id) = self.sessions.find(&client)
                && let Some((_, session)) = self.sessions.get_mut(id)
                && (session.is_expiry_capped || session.expiry_s >= downtime.session_expiry_min_s)
            {
                let left_at_ms = at_ms.saturating_sub(u64::from(session.expiry_s) * 1000);
                let lost_ms = downtime.until_ms.saturating_sub(from_ms.max(left_at_ms));
                session.expires_at_ms = Some(at_ms.saturating_add(lost_ms));
                self.deadlines.cancel(Some(at_ms), Due::Expiry, &client);
                self.deadlines.set(session.expires_at_ms, Due::Expiry, &client);
                self.sessions.session_changed(id);
            }
        }
    }
}
