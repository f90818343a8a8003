//! Short records, packed into sorted runs. sled writes kilobytes for each changed record, and one
//! message to a fleet changes the records of all its sessions.
//!
//! A checkpoint adds one run with its changes, in which a removal is a record without a value. Of
//! several runs with a key, the newest counts. The new run absorbs the runs that are not much
//! larger, so a record is rewritten a logarithmic number of times. The blocks of the runs and their
//! list are ordinary records of the store.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use cluster_proto::raft::{Run, RunList};
use prost::Message;

use super::{Change, journal};
use crate::StorageError;

/// The key of the list of runs, and the first byte of the blocks' keys. Records have lower keys.
pub(super) const PREFIX: u8 = 0xFC;
/// A value that exceeds its key by more than this is not packed, so that its space comes back
/// without a merge. The key counts because sled stores unpacked keys, and hardly returns space.
pub(super) const PACKED_BYTES_MAX: usize = 2 << 10;
/// A block ends with the record that reaches this size.
const BLOCK_BYTES: usize = 256 << 10;
/// A run is absorbed if it has at most this many times the records of all newer ones.
const GROWTH: u64 = 2;

/// Reads a record that is not packed.
pub(super) type Read<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Vec<u8>>, StorageError>;
/// Records and removals in the order of their keys.
pub(super) type Sorted<'a> = Box<dyn Iterator<Item = Result<Change, StorageError>> + 'a>;

/// The runs of a store, the oldest first.
pub(super) struct Runs<'a> {
    list: Vec<Run>,
    read: Read<'a>,
}

impl<'a> Runs<'a> {
    pub(super) fn open(read: Read<'a>) -> Result<Self, StorageError> {
        let list = read(&[PREFIX])?.unwrap_or_default();
        let list = RunList::decode(&list[..]).map_err(|error| damaged(&error.to_string()))?;
        Ok(Self {
            list: list.runs,
            read,
        })
    }

    /// Finds a value by reading the runs, so use it for few keys.
    pub(super) fn get(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        for position in (0..self.list.len()).rev() {
            for record in self.run(position) {
                let (key, value) = record?;
                match key[..].cmp(wanted) {
                    Ordering::Less => {}
                    Ordering::Equal => return Ok(value),
                    Ordering::Greater => break,
                }
            }
        }
        Ok(None)
    }

    /// The latest change of each key.
    pub(super) fn all(&self) -> Sorted<'a> {
        self.merge_from(0, Box::new(std::iter::empty()))
    }

    /// Returns the changes of blocks and list that add a run with these sorted changes. It absorbs
    /// older runs only as far as the result fits into `room` bytes.
    pub(super) fn add(&self, changes: &[Change], room: u64) -> Result<Vec<Change>, StorageError> {
        let mut first = self.first_absorbed(changes.len() as u64);
        loop {
            let new = Box::new(changes.iter().cloned().map(Ok));
            match self.replace_from(first, self.merge_from(first, new), room) {
                Ok(Some(added)) => return Ok(added),
                Err(error) if !error.is_damage() => return Err(error),
                // Damage stays where the verification reports it, and checkpoints go on.
                _ => first += 1,
            }
        }
    }

    fn first_absorbed(&self, mut newer_records: u64) -> usize {
        let mut first = self.list.len();
        for (position, run) in self.list.iter().enumerate().rev() {
            if run.records <= GROWTH * newer_records {
                first = position;
            }
            newer_records += run.records;
        }
        first
    }

    /// The changes that replace the runs from a position on by one run. `None`: it is too large.
    pub(super) fn replace_from(
        &self,
        first: usize,
        records: Sorted<'_>,
        room: u64,
    ) -> Result<Option<Vec<Change>>, StorageError> {
        let mut changes = Vec::new();
        for (position, run) in self.list.iter().enumerate().skip(first) {
            changes.extend((0..run.blocks).map(|block| (block_key(position, block), None)));
        }
        let mut run = Run::default();
        let mut bytes = 0;
        // The oldest run has nothing below it to remove.
        let mut records = records
            .filter(|record| first > 0 || !matches!(record, Ok((_, None))))
            .peekable();
        while records.peek().is_some() {
            let mut block = Vec::new();
            while block.len() < BLOCK_BYTES
                && let Some((key, value)) = records.next().transpose()?
            {
                journal::encode(&key, value.as_deref(), &mut block);
                run.records += 1;
            }
            block.shrink_to_fit();
            bytes += block.len() as u64;
            if bytes > room && first < self.list.len() {
                return Ok(None);
            }
            changes.push((block_key(first, run.blocks), Some(block)));
            run.blocks += 1;
        }
        let runs = [&self.list[..first], &[run]].concat();
        changes.push((vec![PREFIX], Some(RunList { runs }.encode_to_vec())));
        Ok(Some(changes))
    }

    /// Merges the runs from a position on with still newer changes.
    fn merge_from<'b>(&self, first: usize, newest: Sorted<'b>) -> Sorted<'b>
    where
        'a: 'b,
    {
        let positions = (first..self.list.len()).rev();
        positions.fold(newest, |newer, position| merge(self.run(position), newer))
    }

    /// Reads a run, with one block in memory at a time.
    fn run(&self, position: usize) -> Sorted<'a> {
        let read = self.read;
        let blocks = (0..self.list[position].blocks).map(move |block| read_block(read, position, block));
        Box::new(blocks.flat_map(|block| match block {
            Ok(records) => records.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        }))
    }
}

fn read_block(read: Read<'_>, position: usize, block: u32) -> Result<Vec<Change>, StorageError> {
    let block = read(&block_key(position, block))?.ok_or_else(|| damaged("a block is missing"))?;
    journal::decode(&block).ok_or_else(|| damaged("the end of a block is missing"))
}

/// A pass that removes dead records from the runs, block by block. Unlike a merge, it needs little
/// free space. It begins with the oldest run, so a removal has nothing left to hide when its turn
/// comes.
pub(super) struct Sweep {
    list: Vec<Run>,
    /// The position of the newest run with each key, except for the oldest run.
    newest: BTreeMap<Vec<u8>, usize>,
    /// The positions and numbers of the blocks that are left.
    blocks: VecDeque<(usize, u32)>,
}

impl Sweep {
    pub(super) fn begin(runs: Runs<'_>) -> Result<Self, StorageError> {
        let mut newest = BTreeMap::new();
        let mut blocks = VecDeque::new();
        for (position, run) in runs.list.iter().enumerate() {
            blocks.extend((0..run.blocks).map(|block| (position, block)));
            if position > 0 {
                for record in runs.run(position) {
                    newest.insert(record?.0, position);
                }
            }
        }
        Ok(Self {
            list: runs.list,
            newest,
            blocks,
        })
    }

    /// The changes of the next blocks, which take about `room` bytes. Empty: the pass is complete.
    pub(super) fn step(&mut self, read: Read<'_>, room: u64) -> Result<Vec<Change>, StorageError> {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes <= room
            && let Some((position, number)) = self.blocks.pop_front()
        {
            let mut block = Vec::new();
            let mut dead = 0;
            for (key, value) in read_block(read, position, number)? {
                if value.is_none() || self.newest.get(&key).is_some_and(|newest| *newest > position) {
                    dead += 1;
                } else {
                    journal::encode(&key, value.as_deref(), &mut block);
                }
            }
            if dead > 0 {
                self.list[position].records -= dead;
                bytes += block.len() as u64;
                changes.push((block_key(position, number), Some(block)));
            }
        }
        if !changes.is_empty() {
            changes.push((
                vec![PREFIX],
                Some(
                    RunList {
                        runs: self.list.clone(),
                    }
                    .encode_to_vec(),
                ),
            ));
        }
        Ok(changes)
    }
}

fn merge<'a>(older: Sorted<'a>, newer: Sorted<'a>) -> Sorted<'a> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    Box::new(std::iter::from_fn(move || {
        let order = match (older.peek(), newer.peek()) {
            (Some(Ok((old, _))), Some(Ok((new, _)))) => old.cmp(new),
            (Some(Err(_)), _) | (_, None) => Ordering::Less,
            (_, Some(_)) => Ordering::Greater,
        };
        match order {
            Ordering::Less => older.next(),
            Ordering::Equal => {
                older.next();
                newer.next()
            }
            Ordering::Greater => newer.next(),
        }
    }))
}

fn block_key(position: usize, block: u32) -> Vec<u8> {
    [
        &[PREFIX][..],
        &(position as u32).to_be_bytes(),
        &block.to_be_bytes(),
    ]
    .concat()
}

fn damaged(detail: &str) -> StorageError {
    StorageError::damaged("a run of short records", detail)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The unpacked records of a store, and the bytes written to it.
    #[derive(Default)]
    struct Store {
        records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
        written: usize,
    }

    impl Store {
        fn with<T>(&self, call: impl FnOnce(Runs<'_>) -> T) -> T {
            call(Runs::open(&|key| Ok(self.records.get(key).cloned().flatten())).unwrap())
        }

        fn add(&mut self, keys: std::ops::Range<u32>, value: Option<&[u8]>, room: u64) {
            let change = |key: u32| (key.to_be_bytes().to_vec(), value.map(Vec::from));
            let changes: Vec<Change> = keys.map(change).collect();
            let added = self.with(|runs| runs.add(&changes, room)).unwrap();
            self.written += added.iter().flat_map(|(_, value)| value).flatten().count();
            self.records.extend(added);
        }

        fn bytes(&self) -> usize {
            self.records.values().flatten().map(Vec::len).sum()
        }
    }

    #[test]
    fn runs_are_written_as_in_layout_4() {
        let mut store = Store::default();
        store.add(7..8, Some(b"v"), u64::MAX);
        let expected = [
            (b"\xfc".to_vec(), Some(b"\x0a\x04\x08\x01\x10\x01".to_vec())),
            (
                b"\xfc\0\0\0\0\0\0\0\0".to_vec(),
                Some(b"\0\0\0\x04\0\0\0\x07\x01\0\0\0\x01v".to_vec()),
            ),
        ];
        assert_eq!(store.records, expected.into());
    }

    #[test]
    fn small_checkpoints_do_not_rewrite_a_large_store() {
        let mut store = Store::default();
        store.add(0..50_000, Some(b"old"), u64::MAX);
        let large = std::mem::take(&mut store.written);
        for key in 0..1000 {
            store.add(key..key + 1, Some(b"new"), u64::MAX);
            assert!(store.with(|runs| runs.list.len()) <= 11);
        }
        assert!(store.written < large / 2, "{} bytes", store.written);
        let value = |key: u32| store.with(|runs| runs.get(&key.to_be_bytes())).unwrap().unwrap();
        assert_eq!([value(0), value(999), value(49_999)], [b"new", b"new", b"old"]);
    }

    #[test]
    fn removed_records_give_their_space_back_once_there_is_room_to_merge() {
        let mut store = Store::default();
        store.add(0..1000, Some(&[0; 100]), u64::MAX);
        store.add(0..600, None, 0);
        assert!(store.bytes() > 100_000);
        store.add(600..601, None, 50_000);
        assert!(store.bytes() < 50_000);
        store.add(601..1000, None, 0);
        assert!(store.bytes() < 10);
    }

    #[test]
    fn a_sweep_frees_space_without_room_and_no_step_changes_a_record() {
        let mut store = Store::default();
        store.add(0..6000, Some(&[0; 100]), u64::MAX);
        store.add(0..4000, None, 0);
        store.add(3990..4010, Some(b"new"), 0);
        let live = |store: &Store| {
            let value = |key: u32| store.with(|runs| runs.get(&key.to_be_bytes())).unwrap();
            [0, 2000, 3989, 3990, 4009, 4010, 5999].map(value)
        };
        let (before, bytes) = (live(&store), store.bytes());
        let mut sweep = store.with(Sweep::begin).unwrap();
        loop {
            let read = |key: &[u8]| Ok(store.records.get(key).cloned().flatten());
            let changes = sweep.step(&read, 0).unwrap();
            if changes.is_empty() {
                break;
            }
            store.records.extend(changes);
            assert_eq!(live(&store), before);
        }
        assert!(store.bytes() < bytes / 3);
    }

    #[test]
    fn a_missing_block_is_an_error_and_stops_no_checkpoint() {
        let mut store = Store::default();
        store.add(0..1, Some(b"old"), u64::MAX);
        store.records.remove(&block_key(0, 0));
        for key in 1..10 {
            store.add(key..key + 1, Some(b"new"), u64::MAX);
        }
        let read: Result<Vec<_>, _> = store.with(|runs| runs.all().collect());
        assert!(read.unwrap_err().is_damage());
    }
}
