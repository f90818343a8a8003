//! A state store that gives disk space back after many records were removed.
//!
//! sled uses free pages again, but its file hardly ever shrinks. When most of it may be free, the
//! remaining records are copied to a new store beside it. Both directories then swap their names in
//! one atomic step, so that a complete store has the usual name at any moment. The other directory
//! is removed, at the next start if a crash comes first.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{Kv, SledKv, Visit, Write, verify};
use crate::files::Mount;
use crate::{DiskSpace, StorageError, files};

/// Limits that decide whether a store is copied, and when a copy is abandoned.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// A store below this size is not copied.
    store_bytes_min: u64,
    /// A copy above this size is abandoned, because readers have to wait while it is opened.
    copy_bytes_max: u64,
    /// Space that has to remain free on the disk during a copy.
    free_bytes_min: u64,
    /// Checkpoints wait for the copy, but no longer than this.
    copy_time_max: Duration,
}

const LIMITS: Limits = Limits {
    store_bytes_min: 16 << 20,
    copy_bytes_max: 64 << 20,
    free_bytes_min: 32 << 20,
    copy_time_max: Duration::from_secs(5),
};

/// A copy replaces its store only if it is smaller than this part of it.
const COPY_PART: u64 = 2;
/// The store is copied after this many records were removed since the last copy.
const REMOVED_RECORDS_MIN: u64 = 1_000;
/// The pause after the first copy that was given up. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Records and bytes of a batch of the copy.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;
const COPY_CACHE_BYTES: u64 = 8 << 20;
/// A larger store is not copied to verify it. Its cache hides only a small part of it.
const VERIFIED_BYTES_MAX: u64 = 512 << 20;
/// A copy for a verification leaves a tenth of the disk free, or this much if that is less. That is
/// twice the space at which a node calls its disk nearly full.
const VERIFY_MARGIN_BYTES_MAX: u64 = 512 << 20;
/// The longest wait for sled's threads to let go of a closed store.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for a moment without readers. Checkpoints wait meanwhile.
const READERS_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSED_POLL: Duration = Duration::from_millis(1);

/// The state store of a node on a real disk.
pub(crate) struct ShrinkingKv {
    path: PathBuf,
    cache_bytes: u64,
    limits: Limits,
    /// Absent only while the copy takes its place, or after that failed.
    store: RwLock<Option<SledKv>>,
    /// Shared by writers, and held exclusively by the copy.
    writes: RwLock<()>,
    /// Held while the directory of the copy is in use.
    copying: Mutex<()>,
    schedule: Mutex<Schedule>,
}

/// When the next copy is due.
struct Schedule {
    /// Records removed since the last copy.
    removed: u64,
    not_before: Instant,
    pause: Duration,
}

impl Schedule {
    /// The free part of a store is unknown when it is opened, so the first copy is due soon.
    fn new() -> Self {
        Self {
            removed: REMOVED_RECORDS_MIN,
            not_before: Instant::now() + PAUSE_MIN,
            pause: PAUSE_MIN,
        }
    }

    fn is_due(&self) -> bool {
        self.removed >= REMOVED_RECORDS_MIN && Instant::now() >= self.not_before
    }

    fn done(&mut self) {
        self.removed = 0;
        self.pause = PAUSE_MIN;
    }

    fn postpone(&mut self) {
        self.not_before = Instant::now() + self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

/// Why a copy was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GivenUp {
    /// Too much of the store is in use, or it is being read all the time.
    InUse,
    /// The disk has no room for a copy.
    NoRoom,
}

impl ShrinkingKv {
    /// Opens or creates the store in a directory of its own.
    pub(crate) fn open(path: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        remove_copy(&copy_path(path))?;
        Ok(Self {
            path: path.to_path_buf(),
            cache_bytes,
            limits: LIMITS,
            store: RwLock::new(Some(SledKv::open(path, cache_bytes)?)),
            writes: RwLock::default(),
            copying: Mutex::default(),
            schedule: Mutex::new(Schedule::new()),
        })
    }

    /// Calls the store. A visitor of a scan reads from it again, so its lock must be recursive.
    fn with<T>(&self, call: impl FnOnce(&SledKv) -> Result<T, StorageError>) -> Result<T, StorageError> {
        match self.store.read_recursive().as_ref() {
            Some(store) => call(store),
            None => Err(files::failed(&self.path)(io::Error::other(
                "the state store could not be opened again: restart the node",
            ))),
        }
    }

    /// Replaces the store by a copy without its free space, if that is much smaller.
    fn shrink_now(&self) -> Result<(), StorageError> {
        let Some(_copying) = self.copying.try_lock() else {
            return Ok(());
        };
        let _writes = self.writes.write();
        let bytes_before = self.with(Kv::size_on_disk)?;
        if bytes_before < self.limits.store_bytes_min {
            self.schedule.lock().done();
            return Ok(());
        }
        let copy = copy_path(&self.path);
        remove_copy(&copy)?;
        let copied = self.with(|store| self.copy(store, &copy, bytes_before / COPY_PART));
        let replaced = match copied {
            Ok(None) => self.replace_by(&copy),
            given_up => given_up,
        };
        remove_copy(&copy)?;
        match replaced? {
            None => {
                self.schedule.lock().done();
                let bytes = self.with(Kv::size_on_disk)?;
                tracing::info!(path = %self.path.display(), bytes_before, bytes, "state store shrunk");
            }
            Some(GivenUp::InUse) => self.schedule.lock().postpone(),
            Some(GivenUp::NoRoom) => {
                self.schedule.lock().postpone();
                tracing::warn!(path = %self.path.display(), bytes = bytes_before,
                    "state store not shrunk: the disk has no room for a copy of the records in use");
            }
        }
        Ok(())
    }

    /// Copies the store's files while nothing is written, and reads the copy.
    fn verify_copy(&self) -> Result<(), StorageError> {
        let _copying = self.copying.lock();
        let copy = copy_path(&self.path);
        let bytes = self.with(Kv::size_on_disk)?;
        let space = Mount::Real.space(&self.path)?;
        if bytes > VERIFIED_BYTES_MAX {
            return Ok(());
        }
        if !has_room_to_verify(space, bytes) {
            tracing::warn!(path = %self.path.display(), bytes, free_bytes = space.free_bytes,
                "state store not verified behind its cache: the disk has no room for a copy");
            return Ok(());
        }
        remove_copy(&copy)?;
        let writes = self.writes.write();
        self.with(Kv::checkpoint)?;
        let copied = verify::copy_files(&self.path, &copy).map_err(files::failed(&copy));
        drop(writes);
        let read = copied.and_then(|()| verify::read_all(&copy, COPY_CACHE_BYTES));
        read.and(remove_copy(&copy))
    }

    /// Copies all records to a new store, which is complete on the disk when this returns `None`.
    fn copy(&self, from: &SledKv, path: &Path, bytes_max: u64) -> Result<Option<GivenUp>, StorageError> {
        let begun = Instant::now();
        let bytes_max = bytes_max.min(self.limits.copy_bytes_max);
        let directory = path.parent().unwrap_or(Path::new("."));
        let has_room = || {
            let space = Mount::Real.space(directory)?;
            Ok::<_, StorageError>(space.free_bytes >= self.limits.free_bytes_min)
        };
        if !has_room()? {
            return Ok(Some(GivenUp::NoRoom));
        }
        require_swap(path)?;
        let to = SledKv::open(path, COPY_CACHE_BYTES)?;
        let check = || {
            if to.size_on_disk()? > bytes_max || begun.elapsed() > self.limits.copy_time_max {
                return Ok(Some(GivenUp::InUse));
            }
            Ok((!has_room()?).then_some(GivenUp::NoRoom))
        };
        for tree in from.trees() {
            if let Some(reason) = copy_tree(from, &to, tree, &check)? {
                return Ok(Some(reason));
            }
        }
        to.checkpoint()?;
        if let Some(reason) = check()? {
            return Ok(Some(reason));
        }
        drop(to);
        wait_until_closed(path)?;
        // The first open writes sled's page table, which makes the next one short: readers wait for
        // that.
        drop(SledKv::open(path, COPY_CACHE_BYTES)?);
        wait_until_closed(path)?;
        Ok(None)
    }

    /// Swaps the store and its copy. Readers wait meanwhile.
    fn replace_by(&self, copy: &Path) -> Result<Option<GivenUp>, StorageError> {
        let Some(mut store) = self.store.try_write_for(READERS_TIMEOUT) else {
            return Ok(Some(GivenUp::InUse));
        };
        let begun = Instant::now();
        *store = None;
        let swapped = wait_until_closed(&self.path).and_then(|()| swap(&self.path, copy));
        let opened = SledKv::open(&self.path, self.cache_bytes);
        *store = Some(match (opened, &swapped) {
            (Ok(opened), _) => opened,
            (Err(error), Err(_)) => return Err(error),
            (Err(error), Ok(())) => {
                tracing::warn!(%error, "smaller copy of the state store not opened: the store is used as it was");
                swap(&self.path, copy)?;
                SledKv::open(&self.path, self.cache_bytes)?
            }
        });
        tracing::debug!(pause = ?begun.elapsed(), "state store replaced by its copy");
        swapped.map(|()| None)
    }
}

fn has_room_to_verify(space: DiskSpace, store_bytes: u64) -> bool {
    space.free_bytes >= 2 * store_bytes + (space.total_bytes / 10).min(VERIFY_MARGIN_BYTES_MAX)
}

/// Copies the records of a tree in batches. `check` is called after each one, and may end the copy.
pub(super) fn copy_tree(
    from: &dyn Kv,
    to: &dyn Kv,
    tree: u64,
    check: &dyn Fn() -> Result<Option<GivenUp>, StorageError>,
) -> Result<Option<GivenUp>, StorageError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut ended = Ok(None);
    from.range(tree, &[], &mut |key, value| {
        bytes += key.len() + value.len();
        batch.push((key.to_vec(), Some(value.to_vec())));
        if batch.len() < BATCH_RECORDS && bytes < BATCH_BYTES {
            return ControlFlow::Continue(());
        }
        bytes = 0;
        ended = to
            .apply_batch(tree, std::mem::take(&mut batch))
            .and_then(|()| check());
        match ended {
            Ok(None) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    })?;
    if let Ok(None) = ended {
        to.apply_batch(tree, batch)?;
    }
    ended
}

/// The directory of the copy, beside that of the store.
fn copy_path(store: &Path) -> PathBuf {
    store.with_extension("copy")
}

/// Removes the directory of a copy, or of the store that a copy has replaced. That must be durable
/// first: after a power failure, the directory could have the store's name again.
fn remove_copy(copy: &Path) -> Result<(), StorageError> {
    if !copy.exists() {
        return Ok(());
    }
    files::sync_directory(copy.parent().unwrap_or(Path::new(".")))?;
    match std::fs::remove_dir_all(copy) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(files::failed(copy)(error)),
        _ => Ok(()),
    }
}

/// Tries on two empty directories in `directory` whether the file system can swap names.
fn require_swap(directory: &Path) -> Result<(), StorageError> {
    let probes = ["one", "other"].map(|name| directory.join(name));
    for probe in &probes {
        files::create_directory(probe)?;
    }
    swap(&probes[0], &probes[1])?;
    for probe in &probes {
        remove_copy(probe)?;
    }
    Ok(())
}

/// Swaps the names of two directories beside each other in one atomic step, which is durable when
/// this returns.
fn swap(one: &Path, other: &Path) -> Result<(), StorageError> {
    let swapped = renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE);
    swapped.map_err(io::Error::from).map_err(files::failed(one))?;
    files::sync_directory(one.parent().unwrap_or(Path::new(".")))
}

/// sled's threads hold the lock of a closed store a moment longer, and may still remove files by
/// their names.
fn wait_until_closed(store: &Path) -> Result<(), StorageError> {
    let begun = Instant::now();
    let file = std::fs::File::open(store.join(super::sled::DB_FILE)).map_err(files::failed(store))?;
    while let Err(error) = file.try_lock() {
        if begun.elapsed() > CLOSED_TIMEOUT {
            return Err(files::failed(store)(io::Error::from(error)));
        }
        std::thread::sleep(CLOSED_POLL);
    }
    Ok(())
}

impl Kv for ShrinkingKv {
    fn get(&self, tree: u64, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.with(|store| store.get(tree, key))
    }

    fn range(&self, tree: u64, prefix: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.with(|store| store.range(tree, prefix, visit))
    }

    fn apply_batch(&self, tree: u64, writes: Vec<Write>) -> Result<(), StorageError> {
        let _writes = self.writes.read();
        let removed = writes.iter().filter(|(_, value)| value.is_none()).count();
        self.schedule.lock().removed += removed as u64;
        self.with(|store| store.apply_batch(tree, writes))
    }

    fn remove_tree(&self, tree: u64) -> Result<(), StorageError> {
        let _writes = self.writes.read();
        self.schedule.lock().removed += REMOVED_RECORDS_MIN;
        self.with(|store| store.remove_tree(tree))
    }

    fn checkpoint(&self) -> Result<(), StorageError> {
        let _writes = self.writes.read();
        self.with(Kv::checkpoint)
    }

    fn may_shrink(&self) -> bool {
        self.schedule.lock().is_due()
    }

    fn shrink(&self) -> Result<(), StorageError> {
        if let Err(error) = self.shrink_now() {
            self.schedule.lock().postpone();
            tracing::warn!(path = %self.path.display(), %error, "state store not shrunk");
        }
        self.with(|_| Ok(()))
    }

    fn verify_cached(&self) -> Result<(), StorageError> {
        // sled may rewrite a page in a read, which would spoil one copy.
        match self.verify_copy().or_else(|_| self.verify_copy()) {
            Err(StorageError::DataDamaged { what, detail, .. }) => Err(StorageError::DataDamaged {
                what,
                path: self.path.clone(),
                detail,
            }),
            verified => verified,
        }
    }

    fn size_on_disk(&self) -> Result<u64, StorageError> {
        self.with(Kv::size_on_disk)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// A store of a few megabytes, almost all of which are free, and the number of its directory.
    fn emptied_store(path: &Path) -> (ShrinkingKv, u64) {
        let mut kv = ShrinkingKv::open(path, 1 << 20).unwrap();
        kv.limits.store_bytes_min = 0;
        for key in 0..100_u8 {
            kv.apply_batch(1, vec![(vec![key], Some(vec![key; 60_000]))])
                .unwrap();
        }
        kv.checkpoint().unwrap();
        kv.apply_batch(1, (1..100).map(|key| (vec![key], None)).collect())
            .unwrap();
        kv.checkpoint().unwrap();
        (kv, directory_number(path))
    }

    fn directory_number(path: &Path) -> u64 {
        std::fs::metadata(path).unwrap().ino()
    }

    #[test]
    fn a_changed_byte_behind_the_cache_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let kv = ShrinkingKv::open(&path, 1 << 20).unwrap();
        kv.apply_batch(1, vec![(vec![1], Some(b"the value".to_vec()))])
            .unwrap();
        kv.verify_cached().unwrap();

        let db = path.join(crate::kv::sled::DB_FILE);
        let bytes = std::fs::read(&db).unwrap();
        let offset = bytes.windows(9).rposition(|bytes| bytes == b"the value").unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(db).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"T", offset as u64).unwrap();

        assert_eq!(kv.get(1, &[1]).unwrap().unwrap(), b"the value");
        assert!(kv.verify_cached().unwrap_err().is_damage());
        assert!(!copy_path(&path).exists());
    }

    #[test]
    fn a_store_is_verified_on_a_large_disk_that_is_mostly_in_use() {
        let has_room = |free_mib: u64, total_mib: u64| {
            let space = DiskSpace::dedicated(free_mib << 20, total_mib << 20);
            has_room_to_verify(space, 10 << 20)
        };
        assert!(has_room(1_000, 1_000_000) && !has_room(500, 1_000_000));
        assert!(has_room(120, 1_000) && !has_room(119, 1_000));
    }

    #[test]
    fn a_store_is_replaced_only_if_the_disk_has_room_and_most_of_it_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let (mut kv, before) = emptied_store(&path);
        let limits = kv.limits;
        let unfit = [
            Limits {
                free_bytes_min: u64::MAX,
                ..limits
            },
            Limits {
                copy_bytes_max: 0,
                ..limits
            },
        ];
        for unfit in unfit {
            kv.limits = unfit;
            kv.shrink().unwrap();
            assert_eq!(directory_number(&path), before, "{unfit:?}");
            assert!(!copy_path(&path).exists());
        }
        kv.limits = limits;
        kv.shrink().unwrap();
        assert_ne!(directory_number(&path), before);
        assert_eq!(kv.get(1, &[0]).unwrap(), Some(vec![0; 60_000]));
    }

    #[test]
    fn a_copy_is_due_after_many_records_were_removed() {
        let mut schedule = Schedule::new();
        schedule.not_before = Instant::now();
        schedule.done();
        schedule.removed += REMOVED_RECORDS_MIN - 1;
        assert!(!schedule.is_due());
        schedule.removed += 1;
        assert!(schedule.is_due());
        schedule.postpone();
        assert!(!schedule.is_due());
    }
}
