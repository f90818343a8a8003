//! The grace of a will: a time in which its client can return without being reported.
//!
//! The will stays in its session. If the session ends first, an empty one takes its place and keeps
//! the will. So checkpoints, quotas and operators need to know no other place for wills.

use std::sync::Arc;

use cluster_proto::{Publication, Will};

use super::connect::after;
use super::deadlines::Due;
use super::session::{SessionId, StoredSession};
use super::{ApplyContext, ShardState};
use crate::protocol;

/// The clients of a failed node may have been elsewhere for this long when it is declared down.
const NODE_SILENCE_MS: u64 = 10_000;

/// Whether a will has waited while another client has stored a newer message. A device with a
/// random client id is such a client when it returns.
pub(super) fn is_outdated(will: &Publication, retained: &Publication) -> bool {
    will.as_of_ms != 0 && retained.as_of_ms > will.as_of_ms && retained.publisher != will.publisher
}

impl StoredSession {
    /// Whether the session has ended, and is kept only for the grace of its will.
    pub(crate) fn is_only_will(&self) -> bool {
        self.expiry_s == 0 && self.will_due_ms.is_some()
    }
}

impl ShardState {
    /// Starts or continues the grace of a disconnected session's will. Returns false if the will
    /// has no grace, or is due.
    pub(super) fn start_grace(&mut self, context: &ApplyContext, id: SessionId) -> bool {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return false;
        };
        let Some(will) = session.will.as_ref().filter(|will| will.grace_s > 0) else {
            return false;
        };
        // The client's own delay ends with its session. [MQTT-3.1.2-8]
        let wait_s = will.grace_s.max(will.delay_s.min(session.expiry_s));
        let due_ms = *session.will_due_ms.get_or_insert(after(context.now_ms, wait_s));
        if due_ms <= context.now_ms {
            return false;
        }
        self.deadlines.set(Some(due_ms), Due::Will, client);
        true
    }

    /// Stores an empty session in place of one that has ended during the grace of its will.
    pub(super) fn keep_only_will(&mut self, client: Arc<str>, ended: StoredSession) {
        let session = StoredSession {
            owner: ended.owner,
            user: ended.user,
            last_disconnect: ended.last_disconnect,
            will: ended.will,
            will_due_ms: ended.will_due_ms,
            ..StoredSession::default()
        };
        let id = self.sessions.insert(client, session);
        self.totals.sessions += 1;
        self.sessions.session_changed(id);
    }

    /// Records in a retained will with a grace when its connection was lost. The time is 0 if
    /// its node could not tell.
    pub(super) fn date_will(&mut self, context: &ApplyContext, id: SessionId, lost_at_ms: u64) {
        let will = self.sessions.get(id).and_then(|session| session.will.as_ref());
        if context.protocol >= protocol::DATED_VALUES
            && let Some(mut will) = will.filter(|will| will.grace_s > 0).map(|will| will.decode())
            && let Some(publication) = &mut will.publication
            && publication.retain
        {
            publication.as_of_ms = if lost_at_ms == 0 {
                context.now_ms.saturating_sub(NODE_SILENCE_MS)
            } else {
                lost_at_ms
            };
            self.sessions.replace_will(id, Some(will));
        }
    }

    /// Changes the grace of a connected session's will.
    pub(super) fn set_grace(&mut self, id: SessionId, grace_s: u32) {
        let will = self.sessions.get(id).and_then(|session| session.will.as_ref());
        if let Some(will) = will.filter(|will| will.grace_s != grace_s) {
            let changed = Will {
                grace_s,
                ..will.decode()
            };
            self.sessions.replace_will(id, Some(changed));
        }
    }

    /// Ends the wait of a will with a grace. The caller then resumes or ends the session, which
    /// publishes the will.
    pub(super) fn cut_grace_short(&mut self, id: SessionId) {
        let will = self.sessions.get(id).and_then(|session| session.will.as_ref());
        if let Some(will) = will.filter(|will| will.grace_s > 0) {
            let changed = Will {
                grace_s: 0,
                delay_s: 0,
                ..will.decode()
            };
            self.sessions.replace_will(id, Some(changed));
        }
    }
}
