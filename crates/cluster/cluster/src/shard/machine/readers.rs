//! Finds an entry's *readers*: the nodes that wait for its effects in their own replicas, such as
//! the node of a client whose queue grows. A busy leader tells only these of the commit at once.
//! The other followers learn of it with the next entry, or after a short delay.

use cluster_proto::{Audience, NodeId, ShardEntry, Totals};
use cluster_state::Effect;

use crate::raft::Readers;

/// The unit in which retained bytes are compared. Nearly every new value changes the exact count.
const RETAINED_BYTES_STEP: u64 = 4096;

/// The readers that follow from an entry's commands.
pub(super) fn of_commands(entry: &ShardEntry) -> Readers {
    let mut readers = Readers::Only(Vec::new());
    for command in &entry.commands {
        match command.audience() {
            Audience::Owners | Audience::Leader => {}
            Audience::Proposer(node) => readers.add(node),
            Audience::ProposerAndAll | Audience::All => return Readers::All,
        }
    }
    readers
}

/// Adds the nodes of the connections that the effects concern.
pub(super) fn add_owners(readers: &mut Readers, effects: &[Effect]) {
    for effect in effects {
        if let Effect::QueueGrew { node, .. } | Effect::OwnerLost { node, .. } = effect {
            readers.add(NodeId(*node));
        }
    }
}

/// The counts that quotas limit. If an entry changes them, all nodes are its readers.
pub(super) fn quota_counts(totals: &Totals) -> [u64; 4] {
    [
        totals.sessions,
        totals.retained_messages,
        totals.retained_bytes / RETAINED_BYTES_STEP,
        totals.timers,
    ]
}
