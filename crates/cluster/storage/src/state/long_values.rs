//! The long values of a state store, in segment files. Each gets a new number as its key there. The
//! store has a mark for each number in use, and the list of the segments.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cluster_proto::raft::SegmentList;
use prost::Message;

use super::{IN_SEGMENT, cut, read_record};
use crate::types::Write;
use crate::{GroupId, Kv, SegmentDir, SegmentKey, Segments, StorageError};

/// The key of the list of segments, and the first byte of the marks. Records have lower keys.
pub(super) const PREFIX: u8 = 0xFD;

pub(super) struct LongValues {
    segments: Segments,
    used: BTreeSet<SegmentKey>,
    /// Earlier sets, which the last durable checkpoint may name.
    replaced: Vec<Segments>,
    /// The list of segments as it is stored.
    stored: SegmentList,
    /// No long value is left in the store itself.
    pub(super) are_all_moved: bool,
    /// The key from which on freed values are still to be wiped from the segments.
    pub(super) unwiped: Option<SegmentKey>,
}

impl LongValues {
    pub(super) fn open(kv: &dyn Kv, group: GroupId, directory: &SegmentDir) -> Result<Self, StorageError> {
        let list = read_record(kv, group, &[PREFIX])?.unwrap_or_default();
        let stored = SegmentList::decode(&list[..]).map_err(|error| damaged(error.to_string()))?;
        let mut used = BTreeSet::new();
        kv.range(group, &[PREFIX], &mut |key, _| {
            used.extend(SegmentKey::try_from(&key[1..]));
            ControlFlow::Continue(())
        })?;
        Ok(Self {
            segments: directory.restore(kv, group, "values", &stored.segments)?,
            used,
            replaced: Vec::new(),
            stored,
            are_all_moved: false,
            unwiped: None,
        })
    }

    pub(super) fn directory(&self) -> &SegmentDir {
        self.segments.directory()
    }

    pub(super) fn read(&self, place: &[u8]) -> Result<Vec<u8>, StorageError> {
        let value = match place.try_into() {
            Ok(key) => self.segments.read(key)?,
            Err(_) => None,
        };
        let missing = || damaged(format!("no segment has the value {place:02x?}"));
        value.map(Vec::from).ok_or_else(missing)
    }

    /// The segments, and the keys in use.
    pub(super) fn keys(&self) -> (Segments, Vec<SegmentKey>) {
        (self.segments.clone(), self.used.iter().copied().collect())
    }

    /// Adds the write that frees a value.
    pub(super) fn remove(&mut self, place: &[u8], writes: &mut Vec<Write>) {
        self.used.remove(place);
        writes.push((marked(PREFIX, place), None));
    }

    /// Frees all values. The caller removes all keys of the store.
    pub(super) fn remove_all(&mut self) {
        self.used.clear();
        self.stored = SegmentList::default();
    }

    /// Writes the values of records durably, and adds the writes that make them a part of the
    /// store.
    pub(super) fn write(
        &mut self,
        records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        writes: &mut Vec<Write>,
    ) -> Result<(), StorageError> {
        let used: Vec<SegmentKey> = self.used.iter().copied().collect();
        let mut compacted = self.segments.compacted(&used)?;
        if let Some(from) = self.unwiped {
            self.unwiped = compacted.wipe(&used, from)?;
        }
        let mut writer = compacted.writer();
        let last = self.segments.last_key().unwrap_or_default();
        let last = last.first_chunk().map_or(0, |number| u64::from_be_bytes(*number));
        for (number, (key, value)) in (last + 1..).zip(records) {
            let mut place = SegmentKey::default();
            place[..8].copy_from_slice(&u64::to_be_bytes(number));
            writer.put(place, &value)?;
            self.used.insert(place);
            writes.push((marked(PREFIX, &place), Some(Vec::new())));
            writes.push((key, Some(marked(IN_SEGMENT, &place))));
        }
        let segments = writer.finish()?;
        let list = SegmentList {
            segments: segments.keep(),
        };
        if list != self.stored {
            let pieces = 0..super::continuations(self.stored.encoded_len());
            writes.extend(pieces.map(|number| (super::continuation_key(&[PREFIX], number), None)));
            cut(vec![PREFIX], &list.encode_to_vec(), writes);
            self.stored = list;
        }
        self.replaced
            .push(std::mem::replace(&mut self.segments, segments));
        Ok(())
    }

    /// Gives up the segments that only earlier checkpoints name.
    pub(super) fn release_replaced(&mut self) {
        for replaced in self.replaced.drain(..) {
            replaced.release(&self.segments);
        }
    }
}

fn marked(first: u8, place: &[u8]) -> Vec<u8> {
    [&[first], place].concat()
}

fn damaged(detail: String) -> StorageError {
    StorageError::damaged("a long record", detail)
}
