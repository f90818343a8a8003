//! Disk in memory for simulations and crash tests. In a crash, unsynced data is lost, kept or
//! partly kept, depending on the seed. Files opened before a crash cannot be used after it.

mod content;
mod disk;
mod kv;
mod mounted;
mod names;
mod trees;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use storage::{Files, MountedDisk, TestDisk, bodies_tree, record_offsets};

use disk::Disk;
use mounted::Mounted;

/// A handle of a simulated disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimulatedDisk(Arc<Mutex<Disk>>);

impl SimulatedDisk {
    /// Creates an empty disk. The seed decides which unsynced data survives a crash, so tests can
    /// be repeated exactly.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Disk::new(seed))))
    }

    /// Crashes and restarts the machine. Each file, directory entry and store keeps all, none or a
    /// part of its unsynced changes. Everything that was opened before fails from now on. Call this
    /// before dropping the node that uses the disk: a dropped node still writes its queued
    /// operations, as in a shutdown.
    pub fn crash(&self) {
        self.0.lock().crash();
    }

    /// Returns a separate disk with the content that this one would have after a power failure now.
    pub fn copy(&self) -> Self {
        let mut copy = self.0.lock().clone();
        copy.crash();
        Self(Arc::new(Mutex::new(copy)))
    }

    /// The number of writes, syncs, creations, renames and removals so far.
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Simulates a power failure in the operation with this number, as counted by
    /// [`Self::operations`]. If it is a write, its data still reaches the cache; if it is a sync,
    /// it has no effect. The disk is dead from then on until [`Self::crash`].
    pub fn fail_power_at(&self, operation: u64) {
        self.0.lock().power_fails_at = Some(operation);
    }

    /// Whether the power has failed since the last [`Self::crash`].
    pub fn is_dead(&self) -> bool {
        self.0.lock().dead
    }

    /// Makes the next sync fail. Its data is lost, even if a later sync succeeds.
    pub fn fail_next_sync(&self) {
        self.0.lock().fail_next_sync = true;
    }

    /// Sets whether the disk is full.
    pub fn set_full(&self, full: bool) {
        self.0.lock().full = full;
    }

    /// Gives the disk a size. Writes beyond it fail.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.lock().capacity = Some(bytes);
    }

    /// Lets another program's file take all of the capacity but `left_bytes` of free space. `None`
    /// removes that file.
    pub fn leave_free(&self, left_bytes: Option<u64>) {
        let mut disk = self.0.lock();
        disk.foreign_bytes = match left_bytes {
            Some(left_bytes) => disk.foreign_bytes + disk.space().free_bytes.saturating_sub(left_bytes),
            None => 0,
        };
    }

    /// The number of writes that failed because the disk was full.
    pub fn refused(&self) -> u64 {
        self.0.lock().refused
    }

    /// Sets whether syncs report success without any effect. Tests use it to prove that their
    /// checks detect lost data.
    pub fn set_forgetful(&self, forgetful: bool) {
        self.0.lock().forgetful = forgetful;
    }

    /// Calls `hook` before each sync, to simulate a slow disk.
    pub fn before_sync(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.0.lock().before_sync = Some(Arc::new(hook));
    }

    /// Calls `hook` once, in the next read of an open file.
    pub fn in_next_read(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.0.lock().in_next_read = Some(Arc::new(hook));
    }

    /// Lists the files below a directory, in order.
    pub fn files(&self, directory: &Path) -> Vec<PathBuf> {
        self.0.lock().names.below(directory)
    }

    /// Returns the content of a file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.lock().read(path)
    }

    /// Flips a bit of a file, both on the disk and in the cache.
    pub fn damage(&self, path: &Path, offset: usize) -> io::Result<()> {
        self.0.lock().damage(path, offset)
    }

    /// Cuts a file short, durably.
    pub fn cut(&self, path: &Path, length: usize) -> io::Result<()> {
        self.0.lock().cut(path, length)
    }

    /// Removes all message bodies from the state stores, and damages those in segments, durably.
    pub fn lose_bodies(&self) {
        let mut disk = self.0.lock();
        for trees in disk.stores.values_mut() {
            trees.lose(|tree| tree == bodies_tree(tree));
        }
        for path in disk.names.below(Path::new("")) {
            if path.to_string_lossy().contains("-bodies-") {
                let file = disk.read(&path).expect("the file was just listed");
                for offset in record_offsets(&file) {
                    disk.damage(&path, offset).expect("the file was just read");
                }
            }
        }
    }
}

impl TestDisk for SimulatedDisk {
    fn mount(&self) -> Arc<dyn MountedDisk> {
        Arc::new(Mounted::new(self.clone(), self.0.lock().power))
    }
}

impl From<&SimulatedDisk> for Files {
    fn from(disk: &SimulatedDisk) -> Self {
        Self::Simulated(Arc::new(disk.clone()))
    }
}

impl std::fmt::Debug for SimulatedDisk {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SimulatedDisk")
    }
}
