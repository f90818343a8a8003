//! The first SUBSCRIBEs of a connection count as a part of its CONNECT: while they wait for the
//! cluster, fewer new clients are admitted.

use super::{Connection, Stream};

/// Time after the CONNACK in which requests count.
const FIRST_MS: u64 = 10_000;

impl<S: Stream> Connection<S> {
    /// Takes or returns room in the window of the session's shard. Call it at the end of a turn.
    #[inline]
    pub(super) fn count_first_subscribes(&mut self, now: u64) {
        if self.operation.is_none() {
            self.subscribe_room = None;
        } else if self.subscribe_room.is_none() && now.saturating_sub(self.facts.since_ms) < FIRST_MS {
            let sessions = self.node.cluster.sessions();
            self.subscribe_room = Some(sessions.subscribe_room(&self.attachment.client));
        }
    }
}
