//! Limits the queues of absent sessions to a fair share while the cluster's room is tight.
//!
//! A command names what all these queues may hold together. That is divided equally among the
//! tenants, and then among each tenant's *holders*: absent sessions that have messages. For example,
//! with 90 MB and three tenants, a tenant's ten holders may have 3 MB each. A session above its share
//! gets no more messages, and keeps what it has.

use std::collections::BTreeMap;

use cluster_proto::FairShare;

use super::ShardState;
use super::session::{SessionId, count_in, count_out, space_of};

/// The number of holders, in all and by tenant.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Holders {
    all: u64,
    /// The holders by the part of their client id before the first slash, or "" without one.
    by_space: BTreeMap<Box<str>, u64>,
}

impl Holders {
    pub(crate) fn add(&mut self, client: &str) {
        self.all += 1;
        count_in(&mut self.by_space, space_of(client).unwrap_or_default());
    }

    pub(crate) fn remove(&mut self, client: &str) {
        self.all -= 1;
        count_out(&mut self.by_space, space_of(client).unwrap_or_default());
    }

    /// The number of equal parts of which this client gets one. `is_new`: it is no holder yet.
    fn parts(&self, client: &str, is_new: bool, has_tenants: bool) -> u64 {
        if !has_tenants {
            return self.all + u64::from(is_new);
        }
        let tenants = self.by_space.len() as u64;
        match self.by_space.get(space_of(client).unwrap_or_default()) {
            Some(holders) => tenants * (holders + u64::from(is_new)),
            None => tenants + 1,
        }
    }
}

impl ShardState {
    /// Whether a session is absent, and would exceed its share with a message of this size.
    pub(super) fn is_above_share(&self, id: SessionId, size: u64, share: &FairShare) -> bool {
        let Some((client, session)) = self.sessions.entry(id) else {
            return false;
        };
        if session.connected {
            return false;
        }
        let holders = self.sessions.holders();
        let parts = holders.parts(client, !session.is_holder(), share.has_tenants);
        session.queue.bytes() + size > share.bytes / parts || session.queue.len() >= share.messages / parts
    }
}
