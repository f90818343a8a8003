//! Removal of a group from a node. The log is removed first, and then the state. A mark in the log
//! engine shows that the state is still there. Without it, a crash in between would leave a state
//! that is newer than its log. A group with the mark cannot be opened until its state is removed,
//! too.

use std::collections::BTreeSet;

use raft_engine::{Command, LogBatch};

use super::{GroupId, LogEngine, NODE, RaftLog};
use crate::types::bodies_tree;
use crate::{Kv, SegmentDir, StorageError};

/// Values of the marks. Marks are overwritten instead of deleted, because the engine may restore
/// deleted values.
const LEFT: &[u8] = &[1];
const DONE: &[u8] = &[0];

#[derive(Clone, Copy)]
pub(super) enum Removal {
    /// The log is removed, and the state remains.
    Log,
    /// The state is removed, too.
    Done,
}

pub(super) fn write(batch: &mut LogBatch, group: GroupId, removal: Removal) -> raft_engine::Result<()> {
    let mark = match removal {
        Removal::Log => {
            batch.add_command(group, Command::Clean);
            LEFT
        }
        Removal::Done => DONE,
    };
    batch.put(NODE, group.to_be_bytes().to_vec(), mark.to_vec())
}

/// Returns the groups whose state is still to be removed, and all groups that were ever removed
/// from this node.
pub(super) fn read(engine: &LogEngine) -> Result<(BTreeSet<GroupId>, BTreeSet<GroupId>), StorageError> {
    let mut left = BTreeSet::new();
    let mut removed = BTreeSet::new();
    engine.scan_raw_messages(NODE, None, None, false, |key, mark| {
        if let Some(group) = key.first_chunk()
            && (mark == LEFT || mark == DONE)
        {
            let group = GroupId::from_be_bytes(*group);
            removed.insert(group);
            if mark == LEFT {
                left.insert(group);
            }
        }
        true
    })?;
    Ok((left, removed))
}

/// Removes the state of groups whose log was removed. Afterwards they can be opened again as new
/// groups. To be called once the removal of a log is flushed, and at each start before any group is
/// opened. Returns these groups.
pub fn finish_removals(
    log: &RaftLog,
    kv: &dyn Kv,
    segments: &SegmentDir,
) -> Result<Vec<GroupId>, StorageError> {
    let groups = log.half_removed();
    if groups.is_empty() {
        return Ok(groups);
    }
    for group in &groups {
        kv.remove_tree(*group)?;
        kv.remove_tree(bodies_tree(*group))?;
    }
    kv.checkpoint()?;
    for group in &groups {
        segments.remove_group(*group)?;
        log.state_removed(*group);
    }
    Ok(groups)
}
