//! Record of the spilled message bodies: those that were copied from the log to their store. With
//! it, a start need not look for each of them.

use std::collections::BTreeSet;

use cluster_proto::raft as proto;
use cluster_state::MessageId;
use prost::Message;
use storage::{Change, StorageError};

/// The spilled bodies. Written before bodies are written, and with each checkpoint.
#[derive(Clone, Default, Debug)]
pub(super) struct Spilled {
    /// The store has all bodies that the state refers to, for messages up to this log index.
    pub(super) up_to: u64,
    /// Other bodies in the store. Nothing refers to them, and they are to be removed.
    pub(super) loose: BTreeSet<MessageId>,
}

impl Spilled {
    pub(super) const KEY: &[u8] = b"b";

    pub(super) fn decode(value: &[u8]) -> Result<Self, StorageError> {
        let damaged = |error: prost::DecodeError| StorageError::Damaged {
            what: "the record of the message bodies",
            detail: error.to_string(),
        };
        let record = proto::Spilled::decode(value).map_err(damaged)?;
        let loose = record.loose_indexes.into_iter().zip(record.loose_commands);
        Ok(Self {
            up_to: record.up_to,
            loose: loose
                .map(|(index, command)| MessageId { index, command })
                .collect(),
        })
    }

    /// The record's key and value.
    pub(super) fn record(&self) -> (Vec<u8>, Vec<u8>) {
        let record = proto::Spilled {
            up_to: self.up_to,
            loose_indexes: self.loose.iter().map(|id| id.index).collect(),
            loose_commands: self.loose.iter().map(|id| id.command).collect(),
        };
        (Self::KEY.to_vec(), record.encode_to_vec())
    }

    /// The record as a change of the store.
    pub(super) fn change(&self) -> Change {
        let (key, value) = self.record();
        (key, Some(value))
    }
}
