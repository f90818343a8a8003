//! Checkpoints of state machines in a `Kv`. No value there is large: long records go to segment
//! files, or are split if the store has none. A store with segments packs its short records.

mod journal;
mod layout_2;
mod long_values;
mod runs;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use long_values::LongValues;
use runs::{PACKED_BYTES_MAX, Runs};

use crate::types::Write;
use crate::{GroupId, Kv, SegmentDir, SegmentKey, Segments, SharedKv, StorageError};

/// A record's key and its new value, or `None` to remove it.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// Receives a record's key and value. An error ends the scan.
pub type VisitRecord<'a> = &'a mut dyn FnMut(&[u8], Vec<u8>) -> Result<(), StorageError>;

/// The longest value. A page of sled has up to 17 keys and values. Pages above 128 KiB get files of
/// their own, which do not survive a power failure reliably.
const VALUE_BYTES_MAX: usize = 6 << 10;
/// The first byte of the keys that hold the further pieces of long records. Scans of a prefix do
/// not see them.
const CONTINUATION: u8 = 0xFF;
const WHOLE: u8 = 0;
const CUT: u8 = 1;
/// The value is in a segment, under the key that follows.
const IN_SEGMENT: u8 = 2;

/// The most writes in one batch. The store keeps all replaced pages in memory until a batch is
/// written.
const WRITES_PER_BATCH: usize = 1024;
/// Merging runs may take this part of the free disk space.
const FREE_PART_TO_MERGE: u64 = 4;
/// One step of a sweep takes this part, and at most these bytes.
const FREE_PART_TO_SWEEP: u64 = 8;
const SWEPT_BYTES_MAX: u64 = 16 << 20;

/// The records of one group, as of its last checkpoint. They are read on demand.
pub struct StateStore {
    kv: SharedKv,
    tree: u64,
    long: Option<LongValues>,
}

impl StateStore {
    /// Opens the state of one group. A checkpoint that was interrupted by a crash is completed,
    /// unless it had hardly begun: then it is discarded.
    pub fn open(kv: SharedKv, group: GroupId) -> Result<Self, StorageError> {
        Self::of_tree(kv, group)
    }

    /// Like `open`. Long records are written to segment files.
    pub fn open_with_segments(
        kv: SharedKv,
        group: GroupId,
        segments: &SegmentDir,
    ) -> Result<Self, StorageError> {
        let mut store = Self::of_tree(kv, group)?;
        store.long = Some(LongValues::open(store.kv.as_ref(), group, segments)?);
        Ok(store)
    }

    fn of_tree(kv: SharedKv, tree: u64) -> Result<Self, StorageError> {
        let store = Self { kv, tree, long: None };
        for part in journal::read(store.kv.as_ref(), tree)?.chunks(WRITES_PER_BATCH) {
            store.kv.apply_batch(tree, part.to_vec())?;
        }
        journal::remove(store.kv.as_ref(), tree)?;
        Ok(store)
    }

    /// A record's value. Finding a packed one may take as long as a scan.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        match self.get_unpacked(key)? {
            Some(value) => Ok(Some(value)),
            None => Runs::open(&|key| self.get_unpacked(key))?.get(key),
        }
    }

    fn get_unpacked(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let head = self.kv.get(self.tree, key)?;
        head.map(|head| self.value(key, &head)).transpose()
    }

    fn value(&self, key: &[u8], head: &[u8]) -> Result<Vec<u8>, StorageError> {
        match (head.split_first(), &self.long) {
            (Some((&IN_SEGMENT, place)), Some(long)) => long.read(place),
            _ => join(self.kv.as_ref(), self.tree, key, head),
        }
    }

    /// Visits the records whose key starts with the prefix, in order.
    pub fn scan(&self, prefix: &[u8], visit: VisitRecord<'_>) -> Result<(), StorageError> {
        let read = |key: &[u8]| self.get_unpacked(key);
        let mut packed = Runs::open(&read)?.all().peekable();
        let mut visit_packed = |before: &[u8], visit: VisitRecord<'_>| {
            while let Some(record) = packed.next_if(|next| !matches!(next, Ok((key, _)) if **key >= *before))
            {
                if let (key, Some(value)) = record?
                    && key.starts_with(prefix)
                {
                    visit(&key, value)?;
                }
            }
            Ok(())
        };
        self.scan_unpacked(prefix, &mut |key, value| {
            visit_packed(key, visit)?;
            visit(key, value)
        })?;
        visit_packed(&[runs::PREFIX], visit)
    }

    fn scan_unpacked(&self, prefix: &[u8], visit: VisitRecord<'_>) -> Result<(), StorageError> {
        let mut failed = None;
        self.kv.range(self.tree, prefix, &mut |key, value| {
            if key.first() >= Some(&runs::PREFIX) {
                return ControlFlow::Break(());
            }
            let visited = self.value(key, value).and_then(|value| visit(key, value));
            match visited {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        failed.map_or(Ok(()), Err)
    }

    /// Writes a checkpoint atomically. Of several changes of a key, the last one counts.
    pub fn apply(&mut self, changes: impl IntoIterator<Item = Change>) -> Result<(), StorageError> {
        let changes = self.pack(BTreeMap::from_iter(changes))?;
        self.apply_unpacked(changes)
    }

    /// Removes replaced and deleted records from the segments, durably. It works in steps that fit
    /// into the free space, and changes no record.
    pub fn wipe(&mut self) -> Result<(), StorageError> {
        let Some(directory) = self.long.as_ref().map(|long| long.directory().clone()) else {
            return Ok(());
        };
        let mut sweep = runs::Sweep::begin(Runs::open(&|key| self.get_unpacked(key))?)?;
        loop {
            let room = (directory.space()?.free_bytes / FREE_PART_TO_SWEEP).min(SWEPT_BYTES_MAX);
            let changes = sweep.step(&|key| self.get_unpacked(key), room)?;
            let is_last = changes.is_empty();
            self.apply_unpacked(changes)?;
            self.sync()?;
            self.wipe_long_values()?;
            if is_last {
                return Ok(());
            }
        }
    }

    fn wipe_long_values(&mut self) -> Result<(), StorageError> {
        if let Some(long) = &mut self.long {
            long.unwiped = Some(SegmentKey::default());
        }
        while self.long.as_ref().is_some_and(|long| long.unwiped.is_some()) {
            self.apply_unpacked(Vec::new())?;
            self.sync()?;
        }
        Ok(())
    }

    fn apply_unpacked(&mut self, changes: Vec<Change>) -> Result<(), StorageError> {
        let mut writes = Vec::new();
        let mut records = Vec::new();
        for (key, value) in changes {
            self.remove_unpacked(&key, &mut writes)?;
            records.extend(value.map(|value| (key, value)));
        }
        self.write_records(writes, records)
    }

    /// Moves short values into a new run, if the store has segments. Returns the changes of unpacked
    /// records, in order. Each changed key loses its value in the place that does not get the new one.
    fn pack(&self, changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Result<Vec<Change>, StorageError> {
        let mut unpacked: Vec<Change> = changes.into_iter().collect();
        let Some(directory) = self.long.as_ref().map(LongValues::directory) else {
            return Ok(unpacked);
        };
        let take_short =
            |(key, value): &mut Change| (key.clone(), value.take_if(|value| is_short(key, value)));
        let packed: Vec<Change> = unpacked.iter_mut().map(take_short).collect();
        let room = directory.space()?.free_bytes / FREE_PART_TO_MERGE;
        unpacked.extend(Runs::open(&|key| self.get_unpacked(key))?.add(&packed, room)?);
        Ok(unpacked)
    }

    /// Makes all checkpoints durable, and gives up the segments that they no longer name.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.kv.checkpoint()?;
        if let Some(long) = &mut self.long {
            long.release_replaced();
        }
        Ok(())
    }

    /// The segments with the long records, and their keys there, for verification.
    pub fn long_values(&self) -> Option<(Segments, Vec<SegmentKey>)> {
        self.long.as_ref().map(LongValues::keys)
    }

    /// Adds the removal of an unpacked record with all its pieces, if it exists.
    fn remove_unpacked(&mut self, key: &[u8], writes: &mut Vec<Write>) -> Result<(), StorageError> {
        let Some(head) = self.kv.get(self.tree, key)? else {
            return Ok(());
        };
        writes.push((key.to_vec(), None));
        match (head.split_first(), &mut self.long) {
            (Some((&CUT, rest)), _) => {
                let count = rest.first_chunk().map_or(0, |count| u32::from_be_bytes(*count));
                writes.extend((0..count).map(|number| (continuation_key(key, number), None)));
            }
            (Some((&IN_SEGMENT, place)), Some(long)) => long.remove(place, writes),
            _ => {}
        }
        Ok(())
    }

    /// Applies removals and new records atomically.
    fn write_records(
        &mut self,
        mut writes: Vec<Write>,
        mut records: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<(), StorageError> {
        if let Some(long) = &mut self.long {
            let is_long = |(_, value): &mut (Vec<u8>, Vec<u8>)| value.len() > VALUE_BYTES_MAX;
            long.write(records.extract_if(.., is_long), &mut writes)?;
        }
        for (key, value) in records {
            cut(key, &value, &mut writes);
        }
        // The map keeps only the last write of each key.
        self.write(BTreeMap::from_iter(writes).into_iter().collect())
    }

    /// Applies writes atomically. If they do not fit into one batch, they are written to a journal
    /// first, and repeated after a crash.
    fn write(&self, writes: Vec<Write>) -> Result<(), StorageError> {
        let kv = self.kv.as_ref();
        if writes.len() <= WRITES_PER_BATCH {
            return kv.apply_batch(self.tree, writes);
        }
        journal::write(kv, self.tree, &writes)?;
        let mut writes = writes.into_iter();
        while writes.len() > 0 {
            let part = writes.by_ref().take(WRITES_PER_BATCH).collect();
            kv.apply_batch(self.tree, part)?;
        }
        journal::remove(kv, self.tree)
    }

    /// Replaces all records, for a snapshot from a peer. No key may occur twice. Short records are
    /// packed as they come, if they come in order.
    pub fn replace(
        &mut self,
        records: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> Result<(), StorageError> {
        let mut writes = Vec::new();
        self.kv.range(self.tree, &[], &mut |key, _| {
            writes.push((key.to_vec(), None));
            ControlFlow::Continue(())
        })?;
        if let Some(long) = &mut self.long {
            long.remove_all();
        }
        let mut records = records.into_iter();
        let mut unpacked = Vec::new();
        if self.long.is_some() {
            let mut last_key = Vec::new();
            let packed = records.by_ref().filter_map(|(key, value)| {
                if key <= last_key || !is_short(&key, &value) {
                    unpacked.push((key, value));
                    return None;
                }
                last_key.clone_from(&key);
                Some(Ok((key, Some(value))))
            });
            let run = Runs::open(&|_| Ok(None))?.replace_from(0, Box::new(packed), u64::MAX)?;
            unpacked.extend(
                run.into_iter()
                    .flatten()
                    .filter_map(|(key, value)| Some((key, value?))),
            );
        }
        unpacked.extend(records);
        self.write_records(writes, unpacked)
    }
}

fn is_short(key: &[u8], value: &[u8]) -> bool {
    value.len() <= key.len() + PACKED_BYTES_MAX
}

fn read_record(kv: &dyn Kv, tree: u64, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
    match kv.get(tree, key)? {
        Some(value) => join(kv, tree, key, &value).map(Some),
        None => Ok(None),
    }
}

fn continuations(length: usize) -> u32 {
    (length.saturating_sub(1) / VALUE_BYTES_MAX) as u32
}

fn continuation_key(key: &[u8], number: u32) -> Vec<u8> {
    let mut continuation = Vec::with_capacity(key.len() + 5);
    continuation.push(CONTINUATION);
    continuation.extend_from_slice(key);
    continuation.extend_from_slice(&number.to_be_bytes());
    continuation
}

/// Splits a record into pieces. The first piece is stored under the record's key, after a marker
/// byte and the number of further pieces, if there are any.
fn cut(key: Vec<u8>, value: &[u8], writes: &mut Vec<(Vec<u8>, Option<Vec<u8>>)>) {
    let mut pieces = value.chunks(VALUE_BYTES_MAX);
    let first = pieces.next().unwrap_or_default();
    let mut head = Vec::with_capacity(first.len() + 5);
    let count = continuations(value.len());
    debug_assert_eq!(count as usize, pieces.len(), "the head counts all pieces");
    if count == 0 {
        head.push(WHOLE);
    } else {
        head.push(CUT);
        head.extend_from_slice(&count.to_be_bytes());
    }
    head.extend_from_slice(first);
    for (number, piece) in pieces.enumerate() {
        writes.push((continuation_key(&key, number as u32), Some(piece.to_vec())));
    }
    writes.push((key, Some(head)));
}

fn join(kv: &dyn Kv, tree: u64, key: &[u8], value: &[u8]) -> Result<Vec<u8>, StorageError> {
    let damaged = |detail: &str| StorageError::damaged("a record", detail);
    match value.split_first() {
        Some((&WHOLE, whole)) => Ok(whole.to_vec()),
        Some((&CUT, rest)) => {
            let (count, first) = rest
                .split_first_chunk::<4>()
                .ok_or_else(|| damaged("it is too short"))?;
            let mut joined = first.to_vec();
            for number in 0..u32::from_be_bytes(*count) {
                let piece = kv.get(tree, &continuation_key(key, number))?;
                joined.extend_from_slice(&piece.ok_or_else(|| damaged("a continuation is missing"))?);
            }
            Ok(joined)
        }
        _ => Err(damaged("its first byte is unknown")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::SledKv;

    fn open(dir: &tempfile::TempDir) -> StateStore {
        StateStore::open(Arc::new(SledKv::open(dir.path(), 16 << 20).unwrap()), 7).unwrap()
    }

    fn records(store: &StateStore) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        store
            .scan(&[], &mut |key, value| {
                records.push((key.to_vec(), value));
                Ok(())
            })
            .unwrap();
        records
    }

    #[test]
    fn a_checkpoint_is_there_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(&dir);
        store
            .apply([
                (b"a".to_vec(), Some(b"1".to_vec())),
                (b"s/x".to_vec(), Some(vec![])),
            ])
            .unwrap();
        store.kv.checkpoint().unwrap();
        drop(store);

        let store = open(&dir);

        assert_eq!(
            records(&store),
            [(b"a".to_vec(), b"1".to_vec()), (b"s/x".to_vec(), vec![])]
        );
    }

    #[test]
    fn records_are_written_as_in_layout_2() {
        let mut writes = Vec::new();
        cut(b"k".to_vec(), b"v", &mut writes);
        cut(b"k".to_vec(), &vec![7; VALUE_BYTES_MAX + 1], &mut writes);
        let head = [&[1, 0, 0, 0, 1][..], &[7; VALUE_BYTES_MAX]].concat();
        let expected = [
            (b"k".to_vec(), Some(b"\0v".to_vec())),
            (b"\xffk\0\0\0\0".to_vec(), Some(vec![7])),
            (b"k".to_vec(), Some(head)),
        ];
        assert!(writes == expected);
    }

    #[test]
    fn a_long_record_is_cut_and_joined_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(&dir);
        for length in [
            VALUE_BYTES_MAX,
            VALUE_BYTES_MAX + 1,
            5 * VALUE_BYTES_MAX,
            3 * VALUE_BYTES_MAX - 1,
        ] {
            let value: Vec<u8> = (0..length).map(|byte| (byte % 251) as u8).collect();
            store.apply([(b"r/long".to_vec(), Some(value.clone()))]).unwrap();

            assert_eq!(store.get(b"r/long").unwrap(), Some(value.clone()));
            assert_eq!(records(&store), [(b"r/long".to_vec(), value)]);
        }
        let mut longest = 0;
        let mut values = 0;
        let visit = &mut |_: &[u8], value: &[u8]| {
            longest = longest.max(value.len());
            values += 1;
            ControlFlow::Continue(())
        };
        store.kv.range(7, &[], visit).unwrap();
        assert!(longest <= VALUE_BYTES_MAX + 5);
        assert_eq!(values, 3, "continuations of the longer value are gone");
    }

    #[test]
    fn removing_a_long_record_after_reopening_removes_its_continuations() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(&dir);
        store.apply([(b"m1".to_vec(), Some(vec![1; 300_000]))]).unwrap();
        store.kv.checkpoint().unwrap();
        drop(store);

        let mut store = open(&dir);
        store.apply([(b"m1".to_vec(), None)]).unwrap();

        let mut left = 0;
        let count = &mut |_: &[u8], _: &[u8]| {
            left += 1;
            ControlFlow::Continue(())
        };
        store.kv.range(7, &[], count).unwrap();
        assert_eq!(left, 0);
    }

    #[test]
    fn replacing_leaves_nothing_of_what_was_there() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(&dir);
        store
            .apply([
                (b"old".to_vec(), Some(vec![1; 200_000])),
                (b"both".to_vec(), Some(vec![2])),
            ])
            .unwrap();

        store.replace([(b"both".to_vec(), vec![3; 100_000])]).unwrap();

        assert_eq!(records(&store), [(b"both".to_vec(), vec![3; 100_000])]);
    }
}
