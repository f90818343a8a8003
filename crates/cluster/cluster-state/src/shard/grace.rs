//! The grace of a will: a time in which its client can return without being reported.
//!
//! The will stays in its session. If the session ends first, an empty one takes its place and keeps
//! the will. So checkpoints, quotas and operators need to know no other place for wills.

use std::sync::Arc;

use cluster_proto::Will;

use super::connect::after;
use super::deadlines::Due;
use super::session::{SessionId, StoredSession};
use super::{ApplyContext, ShardState};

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
