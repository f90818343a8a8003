//! Access to a simulated disk between two crashes of its machine. After a crash, all operations
//! fail and syncs have no effect.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::RngExt;
use storage::{DiskSpace, Listing, Lock, MountedDisk, SharedKv, TestFile, Visit};
use tempfile::TempDir;

use super::SimulatedDisk;
use super::disk::Disk;
use super::kv::MemoryKv;
use super::names::FileNumber;
use super::trees::Batch;

/// A mounted disk, usable until its machine crashes.
#[derive(Clone, Debug)]
pub(crate) struct Mounted {
    disk: SimulatedDisk,
    power: u64,
}

impl Mounted {
    pub(super) fn new(disk: SimulatedDisk, power: u64) -> Self {
        Self { disk, power }
    }

    fn with<T>(&self, operation: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.disk.0.lock();
        disk.require_power(self.power)?;
        operation(&mut disk)
    }

    /// Performs a sync. Without power it succeeds without any effect, because an error would make
    /// the log engine panic, even while it is dropped. Callers that report data as synced check
    /// [`Self::has_power`] afterwards.
    fn synced(&self, operation: impl FnOnce(&mut Disk) -> io::Result<()>) -> io::Result<()> {
        let hook = self.disk.0.lock().before_sync.clone();
        if let Some(hook) = hook {
            hook();
        }
        let mut disk = self.disk.0.lock();
        if disk.has_power(self.power) {
            operation(&mut disk)
        } else {
            Ok(())
        }
    }

    fn file(&self, file: FileNumber) -> Box<dyn TestFile> {
        Box::new(SimulatedFile {
            mounted: self.clone(),
            file,
        })
    }

    pub(crate) fn get(&self, store: &Path, tree: u64, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.with(|disk| {
            let tree = disk.stores.get(store).and_then(|trees| trees.tree(tree));
            Ok(tree.and_then(|tree| tree.get(key)).cloned())
        })
    }

    pub(crate) fn range(&self, store: &Path, tree: u64, prefix: &[u8], visit: Visit<'_>) -> io::Result<()> {
        // The visitor may read from the store, so the disk must not be locked.
        let pairs: Vec<_> = self.with(|disk| {
            let tree = disk.stores.get(store).and_then(|trees| trees.tree(tree));
            let pairs = tree.into_iter().flat_map(|tree| tree.range(prefix.to_vec()..));
            let pairs = pairs.take_while(|(key, _)| key.starts_with(prefix));
            Ok(pairs.map(|(key, value)| (key.clone(), value.clone())).collect())
        })?;
        for (key, value) in pairs {
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn apply(&self, store: &Path, batch: Batch) -> io::Result<()> {
        self.with(|disk| disk.apply(store, batch))
    }

    pub(crate) fn checkpoint(&self, store: &Path) -> io::Result<()> {
        self.synced(|disk| disk.checkpoint(store))?;
        self.with(|_| Ok(()))
    }

    pub(crate) fn store_bytes(&self, store: &Path) -> io::Result<u64> {
        self.with(|disk| Ok(disk.stores.get(store).map_or(0, |trees| trees.bytes())))
    }
}

impl MountedDisk for Mounted {
    fn has_power(&self) -> bool {
        self.disk.0.lock().has_power(self.power)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn TestFile>> {
        self.with(|disk| disk.create(path)).map(|file| self.file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn TestFile>> {
        self.with(|disk| disk.open(path)).map(|file| self.file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.with(|disk| disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.with(|disk| disk.remove(path))
    }

    fn move_directory(&self, from: &Path, to: Option<&Path>) -> io::Result<()> {
        self.with(|disk| disk.move_directory(from, to))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.with(|disk| disk.read(path))
    }

    fn write_whole(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let file = self.create(path)?;
        file.write_all_at(contents, 0)?;
        file.sync()?;
        self.with(|_| Ok(()))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.synced(|disk| {
            disk.sync_directory(path);
            Ok(())
        })?;
        self.with(|_| Ok(()))
    }

    fn list(&self, directory: &Path) -> Vec<PathBuf> {
        self.disk.files(directory)
    }

    fn space(&self) -> DiskSpace {
        self.disk.0.lock().space()
    }

    fn allocated_bytes(&self, path: &Path) -> u64 {
        self.disk.0.lock().allocated_bytes(path)
    }

    fn random(&self) -> u128 {
        self.disk.0.lock().random.random()
    }

    fn lock(&self, path: &Path) -> Option<Lock> {
        let locked = self.with(|disk| Ok(disk.locks.insert(path.to_path_buf())));
        if !locked.ok()? {
            return None;
        }
        Some(Box::new(SimulatedLock {
            mounted: self.clone(),
            path: path.to_path_buf(),
        }))
    }

    fn open_kv(&self, path: &Path) -> SharedKv {
        Arc::new(MemoryKv::new(self.clone(), path))
    }

    fn listing(&self, directory: &Path) -> io::Result<Listing> {
        // The name is random: the names that a killed test left behind must not join the list.
        let listing = TempDir::with_prefix("flotilla-simulated-log-")?;
        for path in self.disk.files(directory) {
            if let Some(name) = path.file_name() {
                std::fs::write(listing.path().join(name), [])?;
            }
        }
        Ok(Box::new(listing))
    }
}

/// A lock that is released when it is dropped or the machine crashes.
#[derive(Debug)]
struct SimulatedLock {
    mounted: Mounted,
    path: PathBuf,
}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        // A crash has released the lock already.
        let _ = self.mounted.with(|disk| Ok(disk.locks.remove(&self.path)));
    }
}

/// An open file.
struct SimulatedFile {
    mounted: Mounted,
    file: FileNumber,
}

impl TestFile for SimulatedFile {
    fn length(&self) -> io::Result<usize> {
        self.mounted.with(|disk| Ok(disk.content(self.file)?.length()))
    }

    fn set_length(&self, length: usize) -> io::Result<()> {
        self.mounted.with(|disk| disk.set_length(self.file, length))
    }

    fn sync(&self) -> io::Result<()> {
        self.mounted.synced(|disk| disk.sync(self.file))
    }

    fn allocate(&self, offset: usize, size: usize) -> io::Result<()> {
        let more = (offset + size).saturating_sub(self.length()?);
        // The engine ignores a failure, so a disk that is too small allocates nothing.
        if more > 0 && self.mounted.disk.0.lock().can_hold(more) {
            self.set_length(offset + size)
        } else {
            Ok(())
        }
    }
}

impl FileExt for SimulatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let hook = self.mounted.disk.0.lock().in_next_read.take();
        if let Some(hook) = hook {
            hook();
        }
        self.mounted
            .with(|disk| Ok(disk.content(self.file)?.read(offset as usize, buffer)))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.mounted
            .with(|disk| disk.write(self.file, offset as usize, bytes))?;
        Ok(bytes.len())
    }
}
