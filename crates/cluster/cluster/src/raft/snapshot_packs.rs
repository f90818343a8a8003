//! Keeps the records of a snapshot in memory in *packs*. A queued message has a record of 23 bytes,
//! which would take over 100 as a `Record` of its own.
//!
//! A pack is itself a `Record`. Its key is the number of records before it, and its value is the
//! encoding of its own. A shard's `Machine` gives and takes packs. They are never sent.

use bytes::Bytes;
use cluster_proto::raft::Record;
use prost::Message;

/// A pack ends with the record that reaches this size.
const PACK_BYTES: usize = 64 << 10;

/// Collects records in packs.
#[derive(Default)]
pub(crate) struct Packer {
    packs: Vec<Record>,
    /// The number of records in `packs`.
    packed: u64,
    open: Vec<u8>,
    count: u64,
}

impl Packer {
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn push(&mut self, record: &Record) {
        self.open.extend(record.encode_length_delimited_to_vec());
        self.count += 1;
        if self.open.len() >= PACK_BYTES {
            self.close();
        }
    }

    fn close(&mut self) {
        self.packs.push(Record {
            key: Bytes::copy_from_slice(&self.packed.to_be_bytes()),
            value: std::mem::take(&mut self.open).into_boxed_slice().into(),
        });
        self.packed = self.count;
    }

    pub(crate) fn finish(mut self) -> Vec<Record> {
        self.close();
        self.packs
    }
}

/// The records of a pack.
pub(crate) fn unpack(mut pack: Record) -> impl Iterator<Item = Record> {
    std::iter::from_fn(move || {
        if pack.value.is_empty() {
            return None;
        }
        let record = Record::decode_length_delimited(&mut pack.value);
        Some(record.expect("a pack is encoded by this process, and stays in its memory"))
    })
}

/// The records of packs, without the first `skipped`.
pub(crate) fn unpack_from(packs: &[Record], skipped: u64) -> impl Iterator<Item = Record> {
    let before = |pack: &Record| pack.key.first_chunk().map_or(0, |key| u64::from_be_bytes(*key));
    let rest = &packs[packs
        .partition_point(|pack| before(pack) <= skipped)
        .saturating_sub(1)..];
    let within = skipped - rest.first().map_or(0, before);
    rest.iter().cloned().flat_map(unpack).skip(within as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packs_are_compact_and_can_be_read_from_any_record() {
        let record = |number: u64| Record {
            key: format!("i{number:012}").into(),
            value: vec![8, 100].into(),
        };
        let mut packer = Packer::default();
        (0..10_000).for_each(|number| packer.push(&record(number)));
        let packs = packer.finish();
        let bytes: usize = packs
            .iter()
            .map(|pack| size_of::<Record>() + pack.encoded_len())
            .sum();
        assert!(packs.len() > 2 && bytes < 21 * 10_000, "{bytes}");
        let first = unpack(packs[0].clone()).count() as u64;
        for skipped in [0, 1, first - 1, first, first + 1, 9_999, 10_000, 10_001] {
            assert!(
                unpack_from(&packs, skipped).eq((skipped..10_000).map(record)),
                "{skipped}"
            );
        }
    }
}
