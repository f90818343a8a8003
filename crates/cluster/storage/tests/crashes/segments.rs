//! Long records in segment files: power failures in every operation, damage, and free space.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use simulated_disk::SimulatedDisk;
use storage::{Change, DataDir, Files, SegmentDir, SharedKv, StateStore, StorageError};

const FILE_BYTES: u64 = 64 << 10;
const CHECKPOINTS: u64 = 14;
/// The checkpoints of layout 2 with which a history begins.
const OLD_CHECKPOINTS: u64 = 3;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) fn segment_dir(disk: &SimulatedDisk) -> SegmentDir {
    let data_dir = DataDir::open_on(&Files::from(disk), Path::new("data")).unwrap();
    data_dir.start_identity(1).unwrap();
    SegmentDir::open(Arc::new(data_dir), FILE_BYTES).unwrap()
}

fn open(disk: &SimulatedDisk) -> Result<StateStore, StorageError> {
    let segments = segment_dir(disk);
    StateStore::open_with_segments(kv(disk)?, 1, &segments)
}

/// A store without segments writes its records as layout 2 did.
fn open_as_layout_2(disk: &SimulatedDisk) -> StateStore {
    StateStore::open(kv(disk).unwrap(), 1).unwrap()
}

fn kv(disk: &SimulatedDisk) -> Result<SharedKv, StorageError> {
    Files::from(disk).open_kv(Path::new("data/state"), 0)
}

fn read(store: &StateStore) -> Result<Records, StorageError> {
    let mut records = Records::new();
    store.scan(&[], &mut |key, value| {
        records.insert(key.to_vec(), value);
        Ok(())
    })?;
    Ok(records)
}

fn files(disk: &SimulatedDisk) -> Vec<PathBuf> {
    disk.files(Path::new("data/segments"))
}

/// A checkpoint adds a record that stays, and replaces or removes others. So segments become
/// sparse.
fn changes(number: u64) -> Vec<Change> {
    let value = |bytes: usize| Some(vec![number as u8; bytes + number as usize]);
    let mut changes = vec![(vec![b'k', number as u8], value(7_000))];
    changes.extend((0..3).map(|key| {
        (
            vec![b'r', key],
            value([10, 9_000, 30_000][(number as usize + usize::from(key)) % 3]),
        )
    }));
    changes.push((b"s".to_vec(), value(20_000).filter(|_| number.is_multiple_of(2))));
    changes
}

fn expected(checkpoints: u64) -> Records {
    let last: BTreeMap<_, _> = (0..checkpoints).flat_map(changes).collect();
    last.into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

/// Writes checkpoints until one fails, and moves the records of layout 2. Returns the number of
/// checkpoints that are durable.
fn write(store: &mut StateStore, first: u64) -> u64 {
    let mut checkpoint = |number| {
        store.move_to_segments(10_000)?;
        store.apply(changes(number))?;
        if number % 4 == 3 {
            store.wipe()?;
        }
        store.sync()
    };
    (first..CHECKPOINTS)
        .find(|number| checkpoint(*number).is_err())
        .unwrap_or(CHECKPOINTS)
}

/// Cuts the power in one operation. Returns whether the history ended before that.
fn survives_a_cut(disk: &SimulatedDisk, operation: u64) -> Result<bool, String> {
    let mut old = open_as_layout_2(disk);
    old.apply((0..OLD_CHECKPOINTS).flat_map(changes)).unwrap();
    old.sync().unwrap();
    drop(old);
    let mut store = open(disk).unwrap();
    disk.fail_power_at(disk.operations() + operation);
    let durable = write(&mut store, OLD_CHECKPOINTS);
    let has_ended = !disk.is_dead();
    disk.crash();
    drop(store);
    disk.fail_power_at(u64::MAX);

    let mut store = open(disk).map_err(|error| error.to_string())?;
    let found = read(&store).map_err(|error| error.to_string())?;
    let next = (durable..=durable + 1).find(|checkpoints| expected(*checkpoints) == found);
    write(
        &mut store,
        next.ok_or("neither the last checkpoint nor the next")?,
    );
    assert!(
        read(&store).unwrap() == expected(CHECKPOINTS),
        "the store goes on"
    );
    Ok(has_ended)
}

#[test]
fn a_checkpoint_is_whole_after_a_power_failure_at_any_place() {
    for seed in 0..4 {
        let has_ended = |operation: &u64| {
            let cut = survives_a_cut(&SimulatedDisk::new(seed), *operation);
            cut.unwrap_or_else(|error| panic!("seed {seed}, operation {operation}: {error}"))
        };
        let operations = (1..10_000).find(has_ended).unwrap();
        assert!(operations > 50, "only {operations} operations");
    }
}

/// Keys change between packed, plain and long values and removal, across a change of the layout.
#[test]
fn packed_records_read_like_a_map_also_after_a_power_failure() {
    let disk = SimulatedDisk::new(1);
    let mut model = BTreeMap::new();
    for number in 0..60u32 {
        let mut store = if number < 5 {
            open_as_layout_2(&disk)
        } else {
            open(&disk).unwrap()
        };
        let mut found = Vec::new();
        let visit = &mut |key: &[u8], value| {
            found.push((key.to_vec(), Some(value)));
            Ok(())
        };
        store.scan(&[], visit).unwrap();
        assert!(found == Vec::from_iter(model.clone()), "checkpoint {number}");
        let change = |index: u32| {
            let random = (index * 61 + number).wrapping_mul(2_654_435_761) >> 8;
            let bytes = [None, Some(0), Some(30), Some(2000), Some(3000), Some(7000)][random as usize % 6];
            let key = (random % 1201).to_be_bytes().to_vec();
            (key, bytes.map(|bytes| vec![number as u8; bytes]))
        };
        let count = if number % 20 == 0 { 1500 } else { number };
        store.apply((0..count).map(change)).unwrap();
        model.extend((0..count).map(change));
        let (key, _) = change(0);
        assert!(store.get(&key).unwrap() == model[&key]);
        model.retain(|_, value| value.is_some());
        if number == 50 {
            model.pop_first();
            store.replace(read(&store).unwrap().into_iter().skip(1)).unwrap();
        }
        store.sync().unwrap();
        disk.crash();
    }
}

#[test]
fn a_disk_that_does_not_sync_is_caught() {
    let is_caught = (0..8).any(|seed| {
        let disk = SimulatedDisk::new(seed);
        drop(open(&disk));
        disk.set_forgetful(true);
        survives_a_cut(&disk, 10_000).is_err()
    });
    assert!(is_caught);
}

#[test]
fn replaced_records_give_their_space_back() {
    let disk = SimulatedDisk::new(1);
    let mut store = open(&disk).unwrap();
    for number in 0..100 {
        store.apply(changes(number)).unwrap();
        store.sync().unwrap();
    }
    let needed: usize = expected(100).values().map(Vec::len).sum();
    let stored: usize = files(&disk)
        .iter()
        .map(|file| disk.read(file).unwrap().len())
        .sum();
    assert!(stored < 3 * needed, "{stored} bytes for {needed}");

    store.replace([]).unwrap();
    store.sync().unwrap();
    assert_eq!(files(&disk), [] as [PathBuf; 0]);
}

#[test]
fn the_size_on_a_real_disk_follows_the_records() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(folder.path()).unwrap();
    data_dir.start_identity(1).unwrap();
    let segments = SegmentDir::open(Arc::new(data_dir), FILE_BYTES).unwrap();
    let kv = Files::Real
        .open_kv(&folder.path().join("state"), 1 << 20)
        .unwrap();
    let mut store = StateStore::open_with_segments(kv, 1, &segments).unwrap();
    store.apply([(b"a".to_vec(), Some(vec![7; 100_000]))]).unwrap();
    assert!((100_000..100_100).contains(&segments.size_on_disk().unwrap()));
}

#[test]
fn a_damaged_record_does_not_stop_later_checkpoints() {
    let disk = SimulatedDisk::new(1);
    let mut store = open(&disk).unwrap();
    store.apply(changes(0)).unwrap();
    store.sync().unwrap();
    disk.damage(&files(&disk)[0], 0).unwrap();
    assert_eq!(write(&mut store, 1), CHECKPOINTS);
    assert!(read(&store).unwrap_err().is_damage());
}

#[test]
fn damage_anywhere_in_a_segment_is_an_error_that_names_the_file() {
    let disk = SimulatedDisk::new(1);
    let mut store = open(&disk).unwrap();
    store
        .apply([b"a", b"b"].map(|key| (key.to_vec(), Some(vec![7; 8_000]))))
        .unwrap();
    store.sync().unwrap();
    let file = &files(&disk)[0];
    let length = disk.read(file).unwrap().len();
    for offset in (0..length).step_by(997).chain(length - 48..length) {
        let (flipped, short) = (disk.copy(), disk.copy());
        flipped.damage(file, offset).unwrap();
        short.cut(file, offset).unwrap();
        for damaged in [flipped, short] {
            let error = open(&damaged).and_then(|store| read(&store)).unwrap_err();
            assert!(
                error.is_damage() && error.to_string().contains(".seg"),
                "{offset}: {error}"
            );
        }
    }
}

/// A slow stream writes each message alone, and again in a block. So half of the bytes stay needed.
#[test]
fn many_dead_small_records_are_given_up_beside_few_large_ones() {
    let disk = SimulatedDisk::new(1);
    let kv = Files::from(&disk).open_kv(Path::new("state"), 0).unwrap();
    let mut writer = segment_dir(&disk)
        .restore(&*kv, 1, "bodies", &[])
        .unwrap()
        .writer();
    let keys = Vec::from_iter((0..20_000_u128).map(|number| *number.to_be_bytes().last_chunk().unwrap()));
    let mut blocks = Vec::new();
    let block = [7; 3000];
    for keys in keys.chunks(100) {
        blocks.push(keys[0]);
        writer.put(keys[0], &block).unwrap();
        keys[1..].iter().for_each(|key| writer.put(*key, &[7]).unwrap());
    }
    let mut segments = writer.finish().unwrap();
    for _ in files(&disk) {
        segments = segments.compacted(&blocks).unwrap();
    }
    let indexed = keys.iter().filter(|key| segments.contains(key)).count();
    assert!(indexed < keys.len() / 8, "{indexed}");
    assert!(
        blocks
            .iter()
            .all(|key| segments.read(key).unwrap().unwrap() == block[..])
    );
    assert_eq!(segments.compacted(&blocks).unwrap().keep(), segments.keep());
}

#[test]
fn half_dead_segments_are_copied_only_as_far_as_a_limit_demands() {
    let disk = SimulatedDisk::new(1);
    let kv = Files::from(&disk).open_kv(Path::new("state"), 0).unwrap();
    let mut writer = segment_dir(&disk)
        .restore(&*kv, 1, "bodies", &[])
        .unwrap()
        .writer();
    let keys = Vec::from_iter((0..200).map(|number| [number; 12]));
    for key in &keys {
        writer.put(*key, &[key[0]; 5000]).unwrap();
    }
    let needed = Vec::from_iter(keys.into_iter().step_by(2));
    let mut segments = writer.finish().unwrap().compacted(&needed).unwrap();
    assert!(segments.shrink(&needed, u64::MAX).unwrap() > 500_000);
    assert!((50_000..=100_000).contains(&segments.shrink(&needed, 100_000).unwrap()));
    let length: u32 = segments.keep().iter().map(|file| file.length).sum();
    assert!(length < 610_000, "{length}");
    for key in &needed {
        assert_eq!(segments.read(key).unwrap().unwrap(), [key[0]; 5000][..]);
    }
}
