//! Encoding of Raft entries for the log engine, which needs to find the index of an encoded entry.

use cluster_proto::raft::Entry;
use prost::Message;
use protobuf::well_known_types::BytesValue;
use raft_engine::MessageExt;

use crate::StorageError;

/// An encoded entry, preceded by its index.
pub(super) struct Payload;

impl MessageExt for Payload {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        entry
            .value
            .first_chunk()
            .map_or(0, |index| u64::from_be_bytes(*index))
    }
}

/// The index of an entry. Entries always have a log id when they are written.
pub(super) fn index(entry: &Entry) -> u64 {
    entry.log_id.as_ref().map_or(0, |id| id.index)
}

pub(super) fn encode(entry: &Entry) -> BytesValue {
    let mut value = Vec::with_capacity(8 + entry.encoded_len());
    value.extend_from_slice(&index(entry).to_be_bytes());
    entry.encode_raw(&mut value);
    BytesValue {
        value,
        ..BytesValue::default()
    }
}

pub(super) fn decode(entry: BytesValue) -> Result<Entry, StorageError> {
    let mut bytes = bytes::Bytes::from(entry.value);
    if bytes.len() < 8 {
        return Err(StorageError::damaged("an entry", "it is too short"));
    }
    let bytes = bytes.split_off(8);
    Entry::decode(bytes).map_err(|error| StorageError::damaged("an entry", error))
}

#[cfg(test)]
mod tests {
    use cluster_proto::raft::{LeaderId, LogId, entry};

    use super::*;

    #[test]
    fn entries_are_read_and_written_as_in_layout_2() {
        let entry = Entry {
            log_id: Some(LogId {
                leader: Some(LeaderId { term: 2, node: 0 }),
                index: 5,
            }),
            payload: Some(entry::Payload::Normal("x".into())),
        };
        let stored = b"\0\0\0\0\0\0\0\x05\x0a\x06\x0a\x02\x08\x02\x10\x05\x1a\x01x";
        assert_eq!(encode(&entry).value, stored);
        assert_eq!(decode(encode(&entry)).unwrap(), entry);
        assert_eq!(Payload::index(&encode(&entry)), 5);
    }
}
