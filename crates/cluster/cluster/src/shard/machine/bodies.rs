//! Reads of message bodies from disk. A message's id is the log index and the position of the
//! command that brought it, and at first its body is only in that entry. A checkpoint later
//! *spills* the body: it copies it to a *segment* file. Data of layout 2 has it in a *tree* of the
//! state store instead. A missing body counts as damage only if the state still refers to it.

use std::sync::Arc;

use arc_swap::ArcSwap;
use cluster_proto::{LoggedBody, Publication, ShardEntry, raft::entry::Payload};
use cluster_state::MessageId;
use prost::Message;
use storage::{GroupLog, SegmentKey, Segments, StorageError};

use super::Shard;
use super::joined::{UnspilledBlocks, join};
use super::layout_2::ReadTree;
use super::spilled::Spilled;
use crate::base::fault;

/// A read costs at least as much as this many bytes.
const READ_BYTES_MIN: usize = 512;

impl Shard {
    /// Reads a body from memory or disk. Returns `None` if nothing refers to it any more. Blocks.
    pub(super) fn body(
        &self,
        id: MessageId,
        entry: &mut DecodedEntry,
    ) -> Result<Option<Publication>, StorageError> {
        match self.node.bodies.get(self.id, std::iter::once(id)).pop().flatten() {
            Some(body) => Ok(Some(body.as_ref().clone())),
            None => self.read_body(id, entry),
        }
    }

    /// Like `body`, but bypasses the cache. Records damage. Blocks.
    pub(super) fn read_body(
        &self,
        id: MessageId,
        entry: &mut DecodedEntry,
    ) -> Result<Option<Publication>, StorageError> {
        let is_needed = || {
            fault!(self.node.faults, skips_missing_bodies => return false);
            self.read(|state| state.is_live(id))
        };
        let body = match self.bodies.read(id, entry) {
            Ok(None) if is_needed() => Err(missing(id)),
            // A body in the tree has several records, and may have been removed between their
            // reads.
            Err(error) if error.is_damage() && !is_needed() => Ok(None),
            body => body,
        };
        body.inspect_err(|error| self.log.note_damage(error))
    }

    /// Reads the first bodies from disk, up to about this size. Returns their number. Blocks.
    pub(crate) fn verify_bodies(&self, ids: &[MessageId], bytes_max: usize) -> Result<usize, StorageError> {
        let mut entry = DecodedEntry::default();
        let mut bytes = 0;
        let mut count = 0;
        while count < ids.len() && bytes < bytes_max {
            let body = self.read_body(ids[count], &mut entry)?;
            bytes += body.map_or(0, |body| body.encoded_len()).max(READ_BYTES_MIN);
            count += 1;
        }
        Ok(count)
    }
}

/// The error for a message whose body is nowhere on the disk.
pub(super) fn missing(id: MessageId) -> StorageError {
    StorageError::damaged(
        "a queued message",
        format!("the body from log entry {} is missing", id.index),
    )
}

/// Reads message bodies from disk. Blocks.
pub(super) struct BodyReader {
    segments: ArcSwap<Segments>,
    tree: ReadTree,
    log: GroupLog,
    pub(super) joined: UnspilledBlocks,
}

impl BodyReader {
    pub(super) fn new(spilled: &Spilled, log: GroupLog) -> Self {
        Self {
            segments: ArcSwap::from_pointee(spilled.segments.clone()),
            tree: spilled.tree.reader(),
            joined: UnspilledBlocks::restore(&spilled.blocks),
            log,
        }
    }

    pub(super) fn set_segments(&self, segments: &Segments) {
        self.segments.store(Arc::new(segments.clone()));
    }

    /// Looks for a body in the segments, the tree and the log.
    fn read(&self, id: MessageId, entry: &mut DecodedEntry) -> Result<Option<Publication>, StorageError> {
        if let Ok(Some(body)) = self.spilled(id) {
            return Ok(Some(body));
        }
        let unspilled = match self.joined.parts(id) {
            Some(parts) => self.put_together(&parts, entry)?,
            None => self.logged(id, entry)?,
        };
        if unspilled.is_some() {
            return Ok(unspilled);
        }
        // The body may have moved out of the log or the tree meanwhile.
        self.spilled(id)
    }

    /// Builds the body of a stream's block, which is the concatenation of these messages.
    fn put_together(
        &self,
        parts: &[MessageId],
        entry: &mut DecodedEntry,
    ) -> Result<Option<Publication>, StorageError> {
        let mut payloads = Vec::with_capacity(parts.len());
        for part in parts {
            let body = match self.logged(*part, entry)? {
                Some(body) => Some(body),
                None => self.spilled(*part)?,
            };
            let Some(body) = body else { return Ok(None) };
            payloads.push(body.payload);
        }
        Ok(Some(join(&payloads)))
    }

    fn spilled(&self, id: MessageId) -> Result<Option<Publication>, StorageError> {
        let bytes = match self.segments.load_full().read(&segment_key(id))? {
            Some(bytes) => Some(bytes),
            None => (self.tree)(id)?,
        };
        bytes.map(Publication::decode).transpose().map_err(damaged)
    }

    fn logged(&self, id: MessageId, entry: &mut DecodedEntry) -> Result<Option<Publication>, StorageError> {
        if entry.index != Some(id.index) {
            let found = self.log.entries(id.index..id.index + 1)?.pop();
            let Some(Payload::Normal(bytes)) = found.and_then(|entry| entry.payload) else {
                return Ok(None);
            };
            *entry = DecodedEntry {
                index: Some(id.index),
                bytes: bytes.len(),
                entry: ShardEntry::decode(bytes).map_err(damaged)?,
            };
        }
        Ok(entry.body(id.command).cloned())
    }
}

/// The entry that was decoded last. Neighbours in a queue are often from the same entry.
#[derive(Default)]
pub(super) struct DecodedEntry {
    pub(super) index: Option<u64>,
    /// The size of the entry's buffer, to which its bodies refer.
    pub(super) bytes: usize,
    entry: ShardEntry,
}

impl DecodedEntry {
    /// The bodies of all commands.
    pub(super) fn bodies(&self) -> impl Iterator<Item = (MessageId, &Publication)> {
        (0..self.entry.commands.len() as u32).filter_map(|command| {
            let index = self.index?;
            Some((MessageId { index, command }, self.body(command)?))
        })
    }

    fn body(&self, command: u32) -> Option<&Publication> {
        match self.entry.commands.get(command as usize)?.body() {
            LoggedBody::Offered(body) | LoggedBody::Kept(body) => body.as_ref(),
            LoggedBody::Absent => None,
        }
    }
}

pub(super) fn segment_key(id: MessageId) -> SegmentKey {
    let mut key = SegmentKey::default();
    key[..8].copy_from_slice(&id.index.to_be_bytes());
    key[8..].copy_from_slice(&id.command.to_be_bytes());
    key
}

/// The message of a segment's key, or of a record's key without its first byte.
pub(super) fn message_of(key: &[u8]) -> Option<MessageId> {
    let (index, command) = key.split_first_chunk()?;
    Some(MessageId {
        index: u64::from_be_bytes(*index),
        command: u32::from_be_bytes(command.try_into().ok()?),
    })
}

pub(super) fn damaged(error: prost::DecodeError) -> StorageError {
    StorageError::damaged("a message", error)
}
