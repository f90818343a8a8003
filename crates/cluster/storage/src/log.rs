//! The Raft log and votes of all groups of a node, in one append stream. One thread writes all
//! queued operations with a single sync, so many busy groups share its cost.

mod files;
mod framing;
mod group;
mod measure;
mod options;
mod payload;
mod removal;
mod size;
mod truncation;
mod watermark;
mod wipe;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use raft_engine::{Config, Engine, ReadableSize, RecoveryMode};

use files::{LogFiles, RewritePostponed};
pub use framing::FileVerification;
use group::OpenLog;
pub use group::{GroupLog, LogState, Note};
pub use options::{LogOptions, OnFatal, Writing};
use removal::Removal;
pub use removal::finish_removals;
use truncation::TruncationRefused;
use watermark::{SyncedFile, Watermark};
use writer::{Kind, Operation, Writer};
pub use writer::{SyncTime, Turn};

use crate::error::is_full;
use crate::files::{failed, open_unlocked};
use crate::{Files, GroupId, StorageError};

/// Called once a write is durable or has failed.
pub type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

type LogEngine = Engine<LogFiles>;

/// The least memory for a group's cached entries, even if memory is short. Entries are read again
/// right after they are written, to be applied.
const CACHE_BYTES_MIN: usize = 512 << 10;

/// The group number for records of the whole node.
const NODE: GroupId = GroupId::MAX;

/// The Raft log of all groups of a node.
pub struct RaftLog {
    engine: Arc<LogEngine>,
    files: Arc<LogFiles>,
    writer: Arc<Writer>,
    synced: SyncedFile,
    thread: Mutex<Option<JoinHandle<()>>>,
    groups: Mutex<Groups>,
    /// The current limit for a group's cached entries, in bytes.
    cache_bytes_max: Arc<AtomicUsize>,
    options: LogOptions,
}

#[derive(Default)]
struct Groups {
    open: BTreeMap<GroupId, Arc<OpenLog>>,
    /// Groups whose log was removed and whose state still exists.
    half_removed: BTreeSet<GroupId>,
    /// All groups that were ever removed from this node, including those that have returned.
    removed: BTreeSet<GroupId>,
}

impl RaftLog {
    /// Opens or creates the log. An incomplete write at the end, which was never reported as
    /// durable, is cut off. Any other damage is an error, now or when the damaged part is read.
    pub fn open(path: &Path, options: LogOptions) -> Result<Self, StorageError> {
        Self::open_on(&Files::Real, path, options)
    }

    /// Opens or creates the log on the given disk.
    pub fn open_on(files: &Files, path: &Path, options: LogOptions) -> Result<Self, StorageError> {
        let mount = files.mount();
        mount.create_directory(path)?;
        let synced = SyncedFile::open(&mount, path);
        let mut watermark = Watermark::open(&mount, path, &synced)?;
        let files = Arc::new(LogFiles::open(mount.clone(), path, options.reserve.clone())?);
        let open = || Engine::open_with_file_system(config(&files, &options), files.clone());
        let opened = open_unlocked(open, is_locked);
        let engine = Arc::new(opened.map_err(|error| damaged_or_failed(path, error))?);
        // The engine does not sync the directory after it created its first files.
        mount.sync_directory(path)?;
        watermark.check(&mount, path, &engine)?;
        let (half_removed, removed) = removal::read(&engine)?;
        let writer = Arc::new(Writer::new(engine.clone(), files.clone(), watermark, &options));
        Ok(Self {
            engine,
            files,
            thread: Mutex::new(start_thread(path, &writer, &options)?),
            writer,
            synced,
            groups: Mutex::new(Groups {
                open: BTreeMap::new(),
                half_removed,
                removed,
            }),
            cache_bytes_max: Arc::new(AtomicUsize::new(options.cache_bytes_per_group)),
            options,
        })
    }

    /// The log of one group. It is empty for a new group.
    pub fn group(&self, id: GroupId) -> Result<GroupLog, StorageError> {
        let mut groups = self.groups.lock();
        if groups.half_removed.contains(&id) {
            return Err(StorageError::HalfRemoved { group: id });
        }
        let group = match groups.open.get(&id) {
            Some(group) => group.clone(),
            None => {
                let open = || OpenLog::open(&self.engine, id, &self.cache_bytes_max, &self.writer);
                let group = self
                    .writer
                    .guard(open)
                    .inspect_err(|error| self.note_damage(error));
                let group = Arc::new(group?);
                groups.open.insert(id, group.clone());
                group
            }
        };
        Ok(GroupLog::new(group, self.engine.clone(), self.writer.clone()))
    }

    /// Removes a group's log and vote, after its replica was removed from this node. Existing
    /// handles of the group fail from now on. The group cannot be opened again before
    /// [`finish_removals`] was called.
    pub fn remove_group(&self, id: GroupId, flushed: Flushed) {
        let mut groups = self.groups.lock();
        if let Some(group) = groups.open.remove(&id) {
            group.remove();
        }
        groups.half_removed.insert(id);
        groups.removed.insert(id);
        let queued = self.writer.push(Operation {
            kind: Kind::Remove(id, Removal::Log),
            flushed,
        });
        drop(groups);
        self.writer.settle(queued);
    }

    /// Whether the group was ever removed from this node. If so, its empty log does not mean that
    /// the group is new.
    pub fn was_removed(&self, id: GroupId) -> bool {
        self.groups.lock().removed.contains(&id)
    }

    /// Whether the log has records of a group that is neither open nor removed. A replica left them
    /// behind.
    pub fn is_left_behind(&self, id: GroupId) -> bool {
        let groups = self.groups.lock();
        let is_known = groups.open.contains_key(&id) || groups.half_removed.contains(&id);
        !is_known && self.engine.first_index(id).is_some()
    }

    /// Ends the log and everything that depends on it, because another part of the node's disk has
    /// failed.
    pub fn fail(&self, reason: &str) {
        self.writer.fail(reason);
    }

    /// The numbers of operations that were queued, and written, since the log was opened. Does not
    /// wait for the disk.
    pub fn operations(&self) -> (u64, u64) {
        self.writer.operations()
    }

    /// The first damage that was found in the node's files since the log was opened.
    pub fn damage(&self) -> Option<&str> {
        self.writer.damage.get().map(String::as_str)
    }

    /// Records an error about any of the node's files, if it reveals damage.
    pub fn note_damage(&self, error: &StorageError) {
        self.writer.note_damage(error);
    }

    /// Whether a power failure could lose written entries.
    pub fn has_unsynced(&self) -> bool {
        self.writer.has_unsynced()
    }

    /// Syncs entries even if [`LogOptions::sync`] is off, or stops doing so.
    pub fn force_sync(&self, forced: bool) {
        self.writer.force_sync(forced);
    }

    /// Stops waiting for space on a full disk. From now on, writes fail if there is none.
    pub fn stop_waiting(&self) {
        self.writer.stop_waiting();
    }

    /// Total size of the entries cached in memory.
    pub fn cached_bytes(&self) -> usize {
        let groups = self.groups.lock();
        groups.open.values().map(|group| group.cached_bytes()).sum()
    }

    /// Limits the memory for cached entries. Each group gets an equal share, within the bounds from
    /// the options. Entries that are not yet written are not counted.
    pub fn limit_cache(&self, bytes: usize) {
        let groups = self.groups.lock();
        let part = bytes / groups.open.len().max(1);
        let part = part.max(CACHE_BYTES_MIN).min(self.options.cache_bytes_per_group);
        self.cache_bytes_max.store(part, Ordering::Relaxed);
        groups.open.values().for_each(|group| group.evict());
    }

    fn half_removed(&self) -> Vec<GroupId> {
        self.groups.lock().half_removed.iter().copied().collect()
    }

    /// If a crash loses this operation, the group's state, which is empty, is removed again.
    fn state_removed(&self, id: GroupId) {
        let mut groups = self.groups.lock();
        let queued = self.writer.push(Operation {
            kind: Kind::Remove(id, Removal::Done),
            flushed: Box::new(|_| ()),
        });
        groups.half_removed.remove(&id);
        drop(groups);
        self.writer.settle(queued);
    }

    /// Removes files without live entries. Returns the groups that keep old files in use: after a
    /// checkpoint and a purge of these, the files can go. Also records how much of the log is
    /// durable. Files stay while the disk has no room to move their entries. May block for long.
    pub fn collect_garbage(&self) -> Result<Vec<GroupId>, StorageError> {
        let in_the_way = self.writer.guard(|| match self.engine.purge_expired_files() {
            Err(raft_engine::Error::Io(error)) if is_caused_by::<RewritePostponed>(&error) => Ok(Vec::new()),
            purged => Ok(purged?),
        });
        let in_the_way = in_the_way.inspect_err(|error| self.note_damage(error))?;
        self.synced.record(self.writer.synced());
        Ok(in_the_way)
    }

    /// Writes all queued operations and stops the writer. Later operations fail.
    pub fn close(&self) {
        self.writer.stop();
        if let Some(thread) = self.thread.lock().take() {
            // The thread catches all panics itself.
            let _ = thread.join();
        }
        self.synced.record(self.writer.synced());
    }

    /// The number of entries written since the log was opened, and the usual duration of a sync.
    pub fn pace(&self) -> (u64, Duration) {
        let measure = &self.writer.measure;
        (measure.entry_count.load(Ordering::Relaxed), measure.usual_sync())
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.close();
    }
}

fn config(files: &LogFiles, options: &LogOptions) -> Config {
    let defaults = Config::default();
    Config {
        dir: files.engine_directory().to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: if files.is_simulated() {
            1
        } else {
            defaults.recovery_threads
        },
        // Entries consist mostly of clients' payloads, which are not worth compressing.
        batch_compression_threshold: ReadableSize(0),
        target_file_size: ReadableSize(options.file_bytes),
        purge_threshold: ReadableSize(options.collect_bytes.max(options.file_bytes)),
        ..defaults
    }
}

fn start_thread(
    path: &Path,
    writer: &Arc<Writer>,
    options: &LogOptions,
) -> Result<Option<JoinHandle<()>>, StorageError> {
    let Writing::Thread = options.writing else {
        return Ok(None);
    };
    let writer = writer.clone();
    let thread = std::thread::Builder::new().name("raft-log".into());
    let thread = thread.spawn(move || writer.run());
    thread.map(Some).map_err(failed(path))
}

/// Whether the engine's lock is taken. A task of a node that was closed in this process may hold it
/// a little longer.
fn is_locked(error: &raft_engine::Error) -> bool {
    matches!(error, raft_engine::Error::Other(error) if error.to_string().contains("Failed to lock file"))
}

fn is_caused_by<E: std::error::Error + 'static>(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<E>())
}

fn damaged_or_failed(path: &Path, error: raft_engine::Error) -> StorageError {
    let detail = match error {
        raft_engine::Error::Corruption(detail) => detail,
        raft_engine::Error::Io(error) if is_full(&error) => return failed(path)(error),
        raft_engine::Error::Io(error) if is_caused_by::<TruncationRefused>(&error) => error.to_string(),
        error => return StorageError::Log(error),
    };
    StorageError::damaged_log(path, detail)
}
