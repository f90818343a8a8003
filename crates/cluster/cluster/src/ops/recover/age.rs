//! The age of a surviving disk: when it was last written, and whether its node ran on afterwards.
//!
//! Each node has a *mark*: a counter that grows with its log, and that the other nodes store too.
//! If B's disk has mark 70 and A's disk remembers 95 for B, then B's disk is an older copy.

use std::collections::BTreeMap;

use cluster_proto::raft::entry::Payload;
use cluster_proto::{ShardEntry, ShardId, VolumeRecord};
use prost::Message;
use storage::Note;

use super::{RecoverError, SurvivingDisk};
use crate::raft::{META_GROUP, group_of};

/// The entries at the end of a log that are searched for a time. Entries from elections have no
/// time.
const LAST_ENTRIES: u64 = 16;

/// The origin and age of a disk.
pub struct DiskAge {
    /// The name of the disk's node.
    pub node: String,
    /// The date of the last write to the disk, in Unix milliseconds.
    pub written_ms: Option<u64>,
    /// The disk is known to lack later writes of its node, as a snapshot does.
    pub is_older_copy: bool,
    node_id: u64,
    /// The marks of all volumes, as this disk knows them.
    marks: BTreeMap<u64, u64>,
}

impl DiskAge {
    pub(super) fn read(disk: &SurvivingDisk) -> Result<Self, RecoverError> {
        let node_id = disk.identity.node_id;
        let log = disk.log.group(META_GROUP)?;
        let volume: VolumeRecord = log.note(Note::VolumeMarks)?.unwrap_or_default();
        let mut marks: BTreeMap<u64, u64> = volume.marks.iter().map(|mark| (mark.node, mark.count)).collect();
        if let Some(offset) = volume.own_offset {
            let own = marks.entry(node_id).or_default();
            *own = log.opened_at_write().saturating_add_signed(offset).max(*own);
        }
        let member = disk.state.member(node_id);
        Ok(Self {
            node: member
                .map_or("a former member", |member| member.name.as_str())
                .to_owned(),
            written_ms: last_written_ms(disk)?,
            is_older_copy: volume.is_older_copy,
            node_id,
            marks,
        })
    }

    /// Notes whether another disk has seen later writes of this disk's node.
    pub(super) fn compare(&mut self, other: &Self) {
        let mark = |age: &Self| age.marks.get(&self.node_id).copied().unwrap_or(0);
        let is_behind = mark(self) < mark(other);
        self.is_older_copy |= is_behind;
    }
}

fn last_written_ms(disk: &SurvivingDisk) -> Result<Option<u64>, RecoverError> {
    let clock = disk.clock_record()?;
    let mut latest = clock.as_ref().map(|clock| clock.time_ms);
    for shard in 0..disk.identity.shards {
        let log = disk.log.group(group_of(ShardId(shard)))?;
        let first = log.state().purged.map_or(0, |id| id.index + 1);
        let end = log.state().last.map_or(0, |id| id.index + 1);
        for entry in log.entries(first.max(end.saturating_sub(LAST_ENTRIES))..u64::MAX)? {
            if let Some(Payload::Normal(bytes)) = entry.payload {
                latest = latest.max(ShardEntry::decode(bytes).ok().map(|entry| entry.now_ms));
            }
        }
    }
    let wall_ahead_ms = clock.map_or(0, |clock| clock.wall_ahead_ms());
    Ok(latest.map(|time_ms| time_ms.saturating_add_signed(wall_ahead_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_older_only_if_another_has_seen_more_of_its_node() {
        let disk = |node_id, marks: [(u64, u64); 2]| DiskAge {
            node: String::new(),
            written_ms: None,
            is_older_copy: false,
            node_id,
            marks: marks.into(),
        };
        let mut first = disk(1, [(1, 10), (2, 10)]);
        for (seen, is_older) in [(9, false), (10, false), (11, true), (9, true)] {
            first.compare(&disk(2, [(1, seen), (2, 99)]));
            assert_eq!(first.is_older_copy, is_older, "{seen}");
        }
    }
}
