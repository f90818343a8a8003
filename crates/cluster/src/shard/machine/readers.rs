//! Finds an entry's *readers*: the nodes that wait for its effects in their own replicas, such as
//! the node of a client whose queue grows. A busy leader tells only these of the commit at once.
//! The other followers learn of it with the next entry, or after a short delay.

use cluster_proto::{NodeId, ShardEntry, Totals, shard_command::Command};
use cluster_state::Effect;

use crate::raft::{Readers, is_for_leader, is_read_back};

/// The unit in which retained bytes are compared. Nearly every new value changes the exact count.
const RETAINED_BYTES_STEP: u64 = 4096;

/// The readers that follow from an entry's commands. Rare commands are for all nodes.
pub(super) fn of_commands(entry: &ShardEntry) -> Readers {
    let mut readers = Readers::Only(Vec::new());
    for command in &entry.commands {
        let Some(kind) = &command.command else { continue };
        match kind {
            Command::Connect(connect) => readers.add(NodeId(connect.node)),
            Command::Append(_) if !is_read_back(command) => {}
            Command::Partition(_) if is_for_leader(command) => {}
            Command::Disconnect(_)
            | Command::Acknowledge(_)
            | Command::Receive(_)
            | Command::Inbound(_)
            | Command::Release(_)
            | Command::Assign(_)
            | Command::OutboxDone(_)
            | Command::Retain(_) => {}
            _ => return Readers::All,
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
