//! Trims the queues of disconnected clients when a node runs short of memory. Message bodies can
//! move to disk, references to them cannot.
//!
//! The caller collects `queue_lengths`, chooses a length for each tenant, and proposes the commands
//! that `surplus` returns. Both functions only read. Each call continues after the client id
//! `behind`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use cluster_proto::{Acknowledge, ReceiptKind, SequenceRange};

use super::ShardState;
use super::session::{StoredSession, space_of};

/// Memory of one reference to a message in a long queue.
pub const REFERENCE_BYTES: u64 = 17;
/// Memory of one message without its body, including its location on disk.
pub(super) const MESSAGE_BYTES: u64 = 61;
/// Memory of the map entries that find a message by its hash.
const DIGEST_BYTES: u64 = 200;

/// Limits on the work of one call.
#[derive(Clone, Copy, Debug)]
pub struct WorkLimit {
    /// Maximum number of sessions to check.
    pub sessions: usize,
    /// Maximum number of deliveries to drop. One log entry drops them all, and other commands wait
    /// for it.
    pub deliveries: u64,
}

/// The lengths of the queues of disconnected clients.
#[derive(Default, Debug)]
pub struct QueueLengths {
    /// Whether client ids begin with a tenant's name.
    pub has_tenants: bool,
    /// The lengths by tenant. Clients without a tenant have the empty name.
    pub by_tenant: BTreeMap<String, Vec<u64>>,
}

impl QueueLengths {
    /// The name under which a client's queue is listed.
    pub fn tenant_of<'a>(&self, client: &'a str) -> &'a str {
        match space_of(client) {
            Some(tenant) if self.has_tenants => tenant,
            _ => "",
        }
    }

    fn add(&mut self, client: &str, length: u64) {
        let tenant = self.tenant_of(client);
        match self.by_tenant.get_mut(tenant) {
            Some(lengths) => lengths.push(length),
            None => drop(self.by_tenant.insert(tenant.to_owned(), vec![length])),
        }
    }
}

/// Deliveries to drop.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Surplus {
    /// The commands that drop them. A command is rejected if its client has reconnected since.
    pub commands: Vec<Acknowledge>,
    /// Number of deliveries that each command drops.
    pub deliveries: Vec<u64>,
    /// The client after which to continue, once the commands are applied. `None` if no session is
    /// left.
    pub behind: Option<Arc<str>>,
}

impl ShardState {
    /// Memory used by queued messages, without their bodies.
    pub fn index_bytes(&self) -> u64 {
        self.totals.queued_messages * REFERENCE_BYTES
            + (self.messages.len() as u64 - self.timers.all.count) * MESSAGE_BYTES
            + self.messages.digests.len() as u64 * DIGEST_BYTES
    }

    /// Adds the queue lengths of the next disconnected clients. Returns the client after which to
    /// continue, if there are more.
    pub fn queue_lengths(
        &self,
        behind: &str,
        slice: WorkLimit,
        lengths: &mut QueueLengths,
    ) -> Option<Arc<str>> {
        let mut sessions = self.sessions.after(behind);
        let mut last = None;
        for (client, _, session) in sessions.by_ref().take(slice.sessions) {
            if session.is_holder() {
                lengths.add(client, session.queue.len());
            }
            last = Some(client);
        }
        sessions.next().and(last).cloned()
    }

    /// Finds deliveries beyond `length_of` its client in the queues of the next disconnected
    /// clients. The session's limits decide whether the oldest or the newest messages are dropped,
    /// as for a full queue. Messages that may have been sent are kept.
    pub fn surplus(&self, behind: &str, length_of: impl Fn(&str) -> u64, slice: WorkLimit) -> Surplus {
        let mut found = Surplus::default();
        let mut left = slice.deliveries;
        let mut sessions = self.sessions.after(behind);
        let mut last: Arc<str> = behind.into();
        for (client, _, session) in sessions.by_ref().take(slice.sessions) {
            let wanted = excess(session, length_of(client)).min(left);
            let surplus = session.queue.droppable_range(wanted, session.limits.drop_oldest);
            if let Some((range, count)) = surplus {
                found.commands.push(drop_command(client, session, range));
                found.deliveries.push(count);
                left -= count;
            }
            if left == 0 {
                // This queue may have more, so check it again.
                found.behind = Some(last);
                return found;
            }
            last = Arc::clone(client);
        }
        found.behind = sessions.next().map(|_| last);
        found
    }
}

fn excess(session: &StoredSession, length: u64) -> u64 {
    if session.connected {
        0
    } else {
        session.queue.len().saturating_sub(length)
    }
}

fn drop_command(client: &str, session: &StoredSession, range: RangeInclusive<u64>) -> Acknowledge {
    let (first, last) = range.into_inner();
    Acknowledge {
        client: client.to_owned(),
        epoch: session.owner.epoch,
        ranges: vec![SequenceRange { first, last }],
        outcomes: vec![ReceiptKind::QueueFull.into()],
    }
}
