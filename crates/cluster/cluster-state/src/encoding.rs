//! Checkpoint records: key encoding, and the error for a record that cannot be read.
//!
//! A checkpoint is a state machine saved on disk as key-value records. Each checkpoint writes only
//! the records that changed since the previous one, which the code calls dirty.

use std::collections::BTreeMap;

use prost::Message;

/// Changed records by key. `None` means that the record was deleted.
pub type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A part of the changes since the last checkpoint. The state may change between two parts. Writing
/// all parts in order, up to the last one, gives the state at the time of the last part.
#[derive(Debug)]
pub struct DirtyPart {
    /// The changed records.
    pub changes: Changes,
    /// Whether this part completes the checkpoint.
    pub is_last: bool,
}

/// A checkpoint that cannot be restored: it is damaged, or holds another kind of state.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("checkpoint record {}: {detail}", .key.escape_ascii())]
pub struct RestoreError {
    /// The key of the invalid record.
    pub key: Vec<u8>,
    /// Description of the problem.
    pub detail: &'static str,
}

/// Decodes a record. The error names its key.
pub(crate) fn decode<M: Message + Default>(key: &[u8], value: &[u8]) -> Result<M, RestoreError> {
    M::decode(value).map_err(|_| fault(key, "invalid encoding"))
}

pub(crate) fn fault(key: &[u8], detail: &'static str) -> RestoreError {
    RestoreError {
        key: key.to_vec(),
        detail,
    }
}

/// Key format: one letter, then a name.
pub(crate) fn named(letter: u8, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(letter);
    key.extend_from_slice(name.as_bytes());
    key
}

/// The name in a key built by `named`.
pub(crate) fn name_of(key: &[u8]) -> Result<&str, RestoreError> {
    let name = key.get(1..).unwrap_or_default();
    std::str::from_utf8(name).map_err(|_| fault(key, "the name is not UTF-8"))
}
