//! Reads a shard from the disk of a node that is not running, so that an operator who recovers a
//! cluster from that disk can list and drop its delayed messages. As at a start, the files of
//! message bodies are cut back to the checkpoint.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use cluster_proto::raft::{self as proto, entry::Payload};
use cluster_proto::shard_command::Command;
use cluster_proto::{Publication, ShardEntry, ShardId};
use cluster_state::{MessageId, ShardState};
use prost::Message;
use storage::{GroupLog, SegmentDir, Segments, SharedKv, StateStore};

use super::bodies::segment_key;
use super::checkpoint::restore_state;
use super::spilled::Spilled;
use crate::meta::read_applied;
use crate::raft::group_of;

/// Size of the entries that are read at once.
const BATCH_BYTES: usize = 4 << 20;

/// The state of a shard after its whole log, committed or not.
pub(crate) struct StoppedShard {
    pub(crate) state: ShardState,
    bodies: Segments,
    /// The topics of the timers (delayed messages) whose bodies are in the log.
    logged_topics: BTreeMap<MessageId, String>,
}

impl StoppedShard {
    pub(crate) fn read(
        id: ShardId,
        log: &GroupLog,
        kv: &SharedKv,
        segments: &SegmentDir,
    ) -> io::Result<Self> {
        let store = StateStore::open_with_segments(kv.clone(), group_of(id), segments)?;
        let spilled = proto::Spilled::decode(&store.get(Spilled::KEY)?.unwrap_or_default()[..])?;
        let checkpoint = read_applied(&store)?
            .and_then(|applied| applied.log_id)
            .map_or(0, |id| id.index);
        let mut shard = Self {
            state: restore_state(&store)?,
            bodies: segments.restore(kv.as_ref(), group_of(id), "bodies", &spilled.segments)?,
            logged_topics: BTreeMap::new(),
        };
        let mut next = log.state().purged.map_or(0, |id| id.index + 1);
        loop {
            let entries = log.first_entries(next..u64::MAX, BATCH_BYTES)?;
            if entries.is_empty() {
                return Ok(shard);
            }
            for entry in entries {
                let index = entry.log_id.map_or(next, |id| id.index);
                next = index + 1;
                if let Some(Payload::Normal(bytes)) = entry.payload {
                    shard.replay(id, index, bytes, index > checkpoint)?;
                }
            }
        }
    }

    fn replay(&mut self, id: ShardId, index: u64, entry: Bytes, is_after_checkpoint: bool) -> io::Result<()> {
        let entry = ShardEntry::decode(entry)?;
        for (command, logged) in (0..).zip(&entry.commands) {
            if let Some(Command::SetTimer(set)) = &logged.command
                && let Some(message) = &set.publication
            {
                self.logged_topics
                    .insert(MessageId { index, command }, message.topic.clone());
            }
        }
        if is_after_checkpoint {
            self.state.apply_entry(id.0, index, entry, &mut Vec::new());
        }
        Ok(())
    }

    /// The topic of a timer's message.
    pub(crate) fn topic_of(&self, message: MessageId) -> io::Result<String> {
        if let Some(topic) = self.logged_topics.get(&message) {
            return Ok(topic.clone());
        }
        let body = self
            .bodies
            .read(&segment_key(message))?
            .ok_or_else(|| super::bodies::missing(message))?;
        Ok(Publication::decode(body)?.topic)
    }
}
