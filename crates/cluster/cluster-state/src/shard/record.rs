//! Keys of a shard's checkpoint records: a letter, the client id with its length, and a big-endian
//! number, as far as the kind needs them.

use cluster_proto::{Publication, words};

use super::MessageId;
use crate::encoding::{RestoreError, fault};

words! {
    /// The kinds of records that a shard stores, with the first letter of their keys. A new kind
    /// does not compile until checkpoints, `footprint` and `check` handle it.
    pub(crate) enum Kind {
        Session = "s",
        /// The numbers of a session's queue.
        Queue = "k",
        Subscription = "u",
        /// A part of a session's queue.
        Chunk = "q",
        Message = "i",
        Digest = "d",
        Outbox = "o",
        /// A receipt that waits for the outbox.
        Deferred = "e",
        Timer = "w",
        /// An idempotency key.
        Key = "y",
        Retained = "r",
        /// An announced filter.
        Announced = "n",
        Partition = "p",
        /// A block of a partition.
        Block = "t",
        DeadLetter = "x",
        /// The single record with the shard's counters and small tables.
        Shard = "c",
    }
}

impl Kind {
    pub(crate) const fn letter(self) -> u8 {
        self.as_str().as_bytes()[0]
    }

    /// The key of a record of this kind.
    pub(crate) fn key(self, rest: &[u8]) -> Vec<u8> {
        [&[self.letter()][..], rest].concat()
    }

    pub(crate) fn of_key(key: &[u8]) -> Option<Self> {
        Self::from_word(std::str::from_utf8(key.get(..1)?).ok()?)
    }
}

/// Client ids, topics and filters have a two-byte length, as on the wire. [MQTT-1.5.4]
pub(crate) const NAME_BYTES_MAX: usize = u16::MAX as usize;

/// Whether a message may be queued.
pub(crate) fn is_storable(publication: &Publication) -> bool {
    (1..=NAME_BYTES_MAX).contains(&publication.topic.len()) && publication.qos <= 2
}

pub(crate) fn client_key(kind: Kind, client: &str, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(3 + client.len() + rest.len());
    key.push(kind.letter());
    key.extend_from_slice(&(client.len() as u16).to_be_bytes());
    key.extend_from_slice(client.as_bytes());
    key.extend_from_slice(rest);
    key
}

/// Splits a key after the client id, and returns both parts.
pub(crate) fn split_client(key: &[u8]) -> Result<(&str, &[u8]), RestoreError> {
    let short = || fault(key, "the key is too short");
    let (length, rest) = key
        .get(1..)
        .and_then(|rest| rest.split_first_chunk())
        .ok_or_else(short)?;
    let (client, rest) = rest
        .split_at_checked(u16::from_be_bytes(*length).into())
        .ok_or_else(short)?;
    let client = std::str::from_utf8(client).map_err(|_| fault(key, "the client id is not UTF-8"))?;
    Ok((client, rest))
}

pub(crate) fn chunk_key(client: &str, chunk: u64) -> Vec<u8> {
    client_key(Kind::Chunk, client, &chunk.to_be_bytes())
}

pub(crate) fn message_key(id: MessageId) -> Vec<u8> {
    let mut key = vec![Kind::Message.letter()];
    key.extend_from_slice(&id.index.to_be_bytes());
    key.extend_from_slice(&id.command.to_be_bytes());
    key
}

pub(crate) fn split_message(key: &[u8]) -> Result<MessageId, RestoreError> {
    let rest = key.get(1..).unwrap_or_default();
    let Some((index, command)) = rest.split_first_chunk() else {
        return Err(fault(key, "the key is too short"));
    };
    let command = <[u8; 4]>::try_from(command).map_err(|_| fault(key, "no valid position in the key"))?;
    Ok(MessageId::new(
        u64::from_be_bytes(*index),
        u32::from_be_bytes(command),
    ))
}

/// Decodes the number at the end of a key.
pub(crate) fn number(key: &[u8], bytes: &[u8]) -> Result<u64, RestoreError> {
    bytes
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| fault(key, "no valid number in the key"))
}
