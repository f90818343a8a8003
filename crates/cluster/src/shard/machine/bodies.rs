//! Message bodies on disk. They are in the log at first, and in the state store once a checkpoint
//! has spilled them there.

use cluster_proto::{Publication, ShardEntry, raft::entry::Payload, shard_command::Command};
use cluster_state::MessageId;
use prost::Message;
use storage::{GroupLog, StorageError};

use super::Shard;

/// Prefix of spilled bodies. The rest of the key is the message id.
pub(super) const BODY: u8 = b'm';

/// A read costs at least as much as this many bytes.
const READ_BYTES_MIN: usize = 512;

type ReadRecord = Box<dyn Fn(&[u8]) -> Result<Option<Vec<u8>>, StorageError> + Send + Sync>;

impl Shard {
    /// Reads a body from disk, and records damage. None: nothing refers to the message any more.
    /// Blocks.
    pub(super) fn read_body(
        &self,
        id: MessageId,
        entry: &mut DecodedEntry,
    ) -> Result<Option<Publication>, StorageError> {
        let is_live = || self.read(|state| state.is_live(id));
        let body = match self.bodies.read(id, entry) {
            Ok(None) if is_live() && !self.node.faults.skips_missing_bodies() => Err(missing(id)),
            // A large body has several records, and may have been removed between their reads.
            Err(error) if error.is_damage() && !is_live() => Ok(None),
            body => body,
        };
        body.inspect_err(|error| self.log.note_damage(error))
    }

    /// Reads the first bodies from disk, up to about this size. Returns their number. Blocks.
    pub(crate) fn verify_bodies(&self, ids: &[MessageId], bytes_max: usize) -> Result<usize, StorageError> {
        let (mut entry, mut bytes, mut count) = (DecodedEntry::default(), 0, 0);
        while count < ids.len() && bytes < bytes_max {
            let body = self.read_body(ids[count], &mut entry)?;
            bytes += body.map_or(0, |body| body.encoded_len()).max(READ_BYTES_MIN);
            count += 1;
        }
        Ok(count)
    }
}

/// The error for a message whose body is neither in the log nor in the state store.
pub(super) fn missing(id: MessageId) -> StorageError {
    StorageError::Damaged {
        what: "a queued message",
        detail: format!("the body from log entry {} is missing", id.index),
    }
}

/// Reads message bodies from disk. Blocks.
pub(super) struct BodyReader {
    record: ReadRecord,
    log: GroupLog,
}

impl BodyReader {
    pub(super) fn new(
        record: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, StorageError> + Send + Sync + 'static,
        log: GroupLog,
    ) -> Self {
        Self {
            record: Box::new(record),
            log,
        }
    }

    /// Reads a body from the state store or the log. None: it is in neither.
    fn read(&self, id: MessageId, entry: &mut DecodedEntry) -> Result<Option<Publication>, StorageError> {
        if let Some(body) = self.spilled(id)? {
            return Ok(Some(body));
        }
        if let Some(body) = self.logged(id, entry)? {
            return Ok(Some(body));
        }
        // The body may have been spilled and its log purged between the two reads.
        self.spilled(id)
    }

    fn spilled(&self, id: MessageId) -> Result<Option<Publication>, StorageError> {
        let Some(bytes) = (self.record)(&body_key(id))? else {
            return Ok(None);
        };
        Publication::decode(bytes::Bytes::from(bytes))
            .map(Some)
            .map_err(damaged)
    }

    fn logged(&self, id: MessageId, entry: &mut DecodedEntry) -> Result<Option<Publication>, StorageError> {
        if entry.index != Some(id.index) {
            let found = self
                .log
                .entries(id.index..id.index + 1)?
                .pop()
                .and_then(|entry| entry.payload);
            let Some(Payload::Normal(bytes)) = found else {
                return Ok(None);
            };
            *entry = DecodedEntry {
                index: Some(id.index),
                entry: ShardEntry::decode(bytes).map_err(damaged)?,
            };
        }
        let command = entry
            .entry
            .commands
            .get(id.command as usize)
            .and_then(|command| command.command.as_ref());
        Ok(match command {
            Some(Command::Append(append)) => append.publication.clone(),
            Some(Command::Inbound(inbound)) => inbound.publication.clone(),
            Some(Command::Retain(retain)) => retain.publication.clone(),
            Some(Command::RestoreMessage(restore)) => restore.publication.clone(),
            _ => None,
        })
    }
}

/// The entry that was decoded last. Neighbours in a queue are often from the same entry.
#[derive(Default)]
pub(super) struct DecodedEntry {
    index: Option<u64>,
    entry: ShardEntry,
}

pub(super) fn body_key(id: MessageId) -> Vec<u8> {
    let mut key = vec![BODY];
    key.extend_from_slice(&id.index.to_be_bytes());
    key.extend_from_slice(&id.command.to_be_bytes());
    key
}

pub(super) fn split_key(key: &[u8]) -> Option<MessageId> {
    let (index, command) = key.get(1..)?.split_first_chunk::<8>()?;
    let command = command.try_into().ok()?;
    Some(MessageId {
        index: u64::from_be_bytes(*index),
        command: u32::from_be_bytes(command),
    })
}

fn damaged(error: prost::DecodeError) -> StorageError {
    StorageError::Damaged {
        what: "a message",
        detail: error.to_string(),
    }
}
