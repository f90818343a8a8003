//! Writes the log: all queued operations, in order, with one sync. Usually this runs on a thread of
//! its own.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use cluster_proto::raft::{Entry, LogId};
use parking_lot::{Condvar, Mutex};
use prost::Message;
use raft_engine::{Command, LogBatch};

use super::files::LogFiles;
use super::group::{OpenLog, up_to_size};
use super::measure::Measure;
use super::removal::{self, Removal};
use super::watermark::Watermark;
use super::{Flushed, GroupId, LogEngine, LogOptions, OnFatal, Writing, payload};
use crate::StorageError;
use crate::error::is_full;

/// The key of a group's vote.
pub(super) const VOTE: &[u8] = b"v";
/// The key of the log id of the last purged entry.
pub(super) const PURGED: &[u8] = b"p";
/// The key of the index after the last entry. After a restart, the engine may find entries again
/// that were truncated and then purged, because they are in older files than the records that
/// removed them.
pub(super) const END: &[u8] = b"e";

/// Entries share a batch up to this size. The engine reads and verifies a whole batch to return one
/// entry.
const BATCH_BYTES_MAX: usize = 32 << 10;
/// Number of reads from the disk at the same time.
const READERS: usize = 4;
/// The time for which entries wait to share their sync with those of other groups.
const SHARING_DELAY: Duration = Duration::from_micros(400);
/// The time for which entries wait to share their write, if they are reported already.
const REPORTED_DELAY: Duration = Duration::from_millis(5);
/// No further entry is reported before its write while this many operations wait.
const REPORTED_MAX: usize = 256;

/// The time at which appended entries are synced. The variants are in order, from latest to earliest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncTime {
    /// The entries need not even outlast the process, so they are reported before they are written.
    /// They count as `Transient` while the disk is behind, or an earlier entry awaits its write.
    Volatile,
    /// The entries need no sync of their own, because nobody is promised that they outlast a power
    /// failure.
    Transient,
    /// The sync waits a fraction of a millisecond for the entries of other groups.
    WithRound,
    /// The entries are synced without delay.
    AtOnce,
}

/// A change of a group's log. Operations are queued in the order in which the group's memory was
/// changed.
pub(super) struct Operation {
    pub(super) kind: Kind,
    pub(super) flushed: Flushed,
}

impl Operation {
    /// The time for which the writer may wait for further operations.
    fn delay(&self) -> Duration {
        match self.kind {
            Kind::Append {
                sync_time: SyncTime::Volatile,
                ..
            } => REPORTED_DELAY,
            Kind::Append {
                sync_time: SyncTime::WithRound,
                ..
            } => SHARING_DELAY,
            _ => Duration::ZERO,
        }
    }
}

pub(super) enum Kind {
    Append {
        group: Arc<OpenLog>,
        entries: Vec<Entry>,
        generation: u64,
        sync_time: SyncTime,
    },
    /// Stores a small value of a group, such as its vote.
    Put {
        group: GroupId,
        key: &'static [u8],
        value: Vec<u8>,
    },
    Truncate {
        group: GroupId,
        next_index: u64,
    },
    Purge {
        group: GroupId,
        upto: LogId,
        next_index: u64,
    },
    Remove(GroupId, Removal),
}

#[derive(Default)]
struct Queue {
    /// Bounded by `REPORTED_MAX` and by the callers: a group has only a few entries in flight, and
    /// waits for all other operations.
    waiting: Vec<Operation>,
    /// The shortest delay of the operations in `waiting`.
    delay: Duration,
    /// An operation that waits for the next other one, to share its write.
    passenger: Option<Operation>,
    /// Number of operations that were ever queued.
    queued: u64,
    /// The reason why new operations are refused.
    ended: Option<&'static str>,
    /// A [`Turn`] was given and is not finished.
    turn_given: bool,
    /// The turn is in use.
    writing: bool,
}

pub(super) struct Writer {
    engine: Arc<LogEngine>,
    files: Arc<LogFiles>,
    sync: bool,
    /// Entries are synced although `sync` is off.
    forced_sync: AtomicBool,
    /// The last write was not synced.
    has_unsynced: AtomicBool,
    on_fatal: OnFatal,
    writing: Writing,
    watermark: Mutex<Watermark>,
    /// A small batch that the engine has emptied. The next write uses its buffers.
    spare_batch: Mutex<Option<LogBatch>>,
    /// The number of the last write before the log was opened.
    pub(super) opened_at: u64,
    /// The watermark's last durable write. Its lock is held during a sync.
    synced: AtomicU64,
    queue: Mutex<Queue>,
    /// Number of operations that were ever written.
    written: AtomicU64,
    /// The first damage that was found in the node's files.
    pub(super) damage: OnceLock<String>,
    wake: Condvar,
    readers: [Mutex<()>; READERS],
    pub(super) measure: Measure,
}

/// The rest of queueing an operation, to be done once the caller has released its locks.
#[must_use]
pub(super) enum Queued {
    Waits,
    GiveTurn,
    Refused(Flushed, &'static str),
}

/// The right and duty to write all queued operations.
pub struct Turn(Weak<Writer>);

impl Turn {
    /// Writes queued operations until none is left.
    pub fn write(self) {
        if let Some(writer) = self.0.upgrade() {
            writer.write_waiting();
        }
    }
}

impl Writer {
    pub(super) fn new(
        engine: Arc<LogEngine>,
        files: Arc<LogFiles>,
        watermark: Watermark,
        options: &LogOptions,
    ) -> Self {
        Self {
            engine,
            files,
            sync: options.sync,
            forced_sync: AtomicBool::new(false),
            has_unsynced: AtomicBool::new(false),
            on_fatal: options.on_fatal.clone(),
            writing: options.writing.clone(),
            opened_at: watermark.written(),
            synced: AtomicU64::new(watermark.synced()),
            watermark: Mutex::new(watermark),
            spare_batch: Mutex::default(),
            queue: Mutex::default(),
            written: AtomicU64::new(0),
            damage: OnceLock::new(),
            wake: Condvar::new(),
            readers: Default::default(),
            measure: Measure::new(),
        }
    }

    /// Queues an operation. The caller holds the lock of its group, so the group's operations keep
    /// their order.
    pub(super) fn push(&self, operation: Operation) -> Queued {
        let mut queue = self.queue.lock();
        if let Some(reason) = queue.ended {
            return Queued::Refused(operation.flushed, reason);
        }
        let mut wakes = false;
        for operation in queue.passenger.take().into_iter().chain([operation]) {
            if queue.waiting.is_empty() || operation.delay() < queue.delay {
                queue.delay = operation.delay();
                wakes = true;
            }
            queue.waiting.push(operation);
            queue.queued += 1;
        }
        match self.writing {
            Writing::Thread => {
                // Release the lock before waking the thread. Otherwise the thread may be given the
                // lock before it runs, and all groups would wait until then.
                drop(queue);
                if wakes {
                    self.wake.notify_one();
                }
                Queued::Waits
            }
            Writing::Turns(_) if queue.turn_given => Queued::Waits,
            Writing::Turns(_) => {
                queue.turn_given = true;
                Queued::GiveTurn
            }
        }
    }

    /// Whether a further entry may be reported before it is written.
    pub(super) fn has_room_for_reported(&self) -> bool {
        let queue = self.queue.lock();
        queue.ended.is_none() && queue.waiting.len() < REPORTED_MAX
    }

    /// Lets an operation wait for the next other one. It replaces one that waits already.
    pub(super) fn push_passenger(&self, operation: Operation) {
        self.queue.lock().passenger = Some(operation);
    }

    /// Completes the queueing of an operation. To be called without locks.
    pub(super) fn settle(self: &Arc<Self>, queued: Queued) {
        match (queued, &self.writing) {
            (Queued::Refused(flushed, reason), _) => flushed(Err(io::Error::other(reason))),
            (Queued::GiveTurn, Writing::Turns(give)) => give(Turn(Arc::downgrade(self))),
            _ => {}
        }
    }

    /// Stops waiting for space. Writes without space fail from now on, without ending the process.
    pub(super) fn stop_waiting(&self) {
        self.files.stop_waiting();
    }

    /// Refuses new operations, and writes the queued ones unless a thread does so.
    pub(super) fn stop(&self) {
        self.stop_waiting();
        if matches!(self.writing, Writing::Turns(_)) {
            self.write_waiting();
        }
        self.queue.lock().ended.get_or_insert("the log is closed");
        self.wake.notify_one();
    }

    /// Returns an error if the log has ended. A failed engine would block for ever.
    pub(super) fn require_open(&self) -> Result<(), StorageError> {
        match self.queue.lock().ended {
            None => Ok(()),
            Some(reason) => Err(StorageError::LogEnded(reason)),
        }
    }

    /// Runs a read of a group's entries on a thread of its own, a few at a time. The engine keeps
    /// the last batch that a thread has read until the thread ends, and makes two copies of it.
    /// Simulated nodes would even find each other's batches there.
    pub(super) fn read<T: Send>(&self, group: GroupId, read: impl FnOnce() -> T + Send) -> T {
        let _turn = self.readers[group as usize % READERS].lock();
        let read = thread::scope(|scope| scope.spawn(read).join());
        read.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// See [`LogOptions::sync`].
    pub(super) fn syncs_entries(&self) -> bool {
        self.sync
    }

    /// The number of the last write that is certainly durable.
    pub(super) fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Records an error if it reveals damage.
    pub(super) fn note_damage(&self, error: &StorageError) {
        if error.is_damage() {
            self.damage.get_or_init(|| error.to_string());
        }
    }

    pub(super) fn operations(&self) -> (u64, u64) {
        (self.queue.lock().queued, self.written.load(Ordering::Relaxed))
    }

    pub(super) fn has_unsynced(&self) -> bool {
        self.has_unsynced.load(Ordering::Relaxed)
    }

    pub(super) fn force_sync(&self, forced: bool) {
        self.forced_sync.store(forced, Ordering::Release);
    }

    /// Does short work while no batch is being written.
    pub(super) fn between_writes<T>(&self, work: impl FnOnce() -> T) -> T {
        let _no_write = self.watermark.lock();
        work()
    }

    /// Calls the engine. It panics when a sync fails, which ends the log.
    pub(super) fn guard<T>(
        &self,
        operation: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.require_open()?;
        panics::catch(operation).unwrap_or_else(|panic| {
            self.fail(&describe(panic.as_ref()));
            Err(StorageError::LogEnded(FAILED))
        })
    }

    /// Writes queued operations until the log is stopped. Runs on the writer's thread.
    pub(super) fn run(&self) {
        while let Some(operations) = self.next() {
            // After a panic in a callback, a group would wait for ever.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.write_round(operations))) {
                self.fail(&describe(panic.as_ref()));
            }
        }
    }

    fn next(&self) -> Option<Vec<Operation>> {
        let mut queue = self.queue.lock();
        while queue.waiting.is_empty() {
            if queue.ended.is_some() {
                return None;
            }
            self.wake.wait(&mut queue);
        }
        // An operation with a shorter delay ends the wait, and so does the end of the log.
        while !queue.delay.is_zero() && queue.ended.is_none() {
            let delay = queue.delay;
            if self.wake.wait_for(&mut queue, delay).timed_out() {
                break;
            }
        }
        // A failure has taken the operations, if it came meanwhile.
        Some(std::mem::take(&mut queue.waiting)).filter(|operations| !operations.is_empty())
    }

    /// Writes queued operations. A callback may queue more, but does not write them itself: that
    /// would report operations out of order.
    fn write_waiting(&self) {
        if std::mem::replace(&mut self.queue.lock().writing, true) {
            return;
        }
        loop {
            let operations = {
                let mut queue = self.queue.lock();
                if queue.waiting.is_empty() {
                    queue.turn_given = false;
                    queue.writing = false;
                    return;
                }
                std::mem::take(&mut queue.waiting)
            };
            self.write_round(operations);
        }
    }

    fn write_round(&self, operations: Vec<Operation>) {
        let written = panics::catch(|| self.write(&operations));
        let failure = match written {
            Ok(Ok(())) => None,
            Ok(Err(raft_engine::Error::Io(error))) if is_full(&error) => Some(FULL.to_owned()),
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(describe(panic.as_ref())),
        };
        if failure.is_some() || !self.files.has_power() {
            self.fail(failure.as_deref().unwrap_or(FAILED));
            return answer_failed(operations);
        }
        self.written.fetch_add(operations.len() as u64, Ordering::Relaxed);
        for Operation { kind, flushed } in operations {
            if let Kind::Append {
                group,
                entries,
                generation,
                ..
            } = kind
                && let Some(last) = entries.last()
            {
                group.flushed_to(payload::index(last), generation);
            }
            flushed(Ok(()));
        }
    }

    pub(super) fn fail(&self, reason: &str) {
        let waiting = {
            let mut queue = self.queue.lock();
            queue.ended = Some(FAILED);
            std::mem::take(&mut queue.waiting)
        };
        self.wake.notify_one();
        if self.files.is_disk_failure() {
            self.on_fatal.run(reason);
        }
        answer_failed(waiting);
    }

    fn write(&self, operations: &[Operation]) -> raft_engine::Result<()> {
        let mut batch = self.spare_batch.lock().take().unwrap_or_default();
        let mut sync = false;
        let mut batch_bytes = 0;
        for operation in operations {
            match &operation.kind {
                Kind::Append {
                    group,
                    entries,
                    sync_time,
                    ..
                } => {
                    self.append(&mut batch, &mut batch_bytes, group.id(), entries)?;
                    sync |= *sync_time > SyncTime::Transient
                        && (self.sync || self.forced_sync.load(Ordering::Acquire));
                }
                Kind::Put { group, key, value } => {
                    batch.put(*group, key.to_vec(), value.clone())?;
                    sync = true;
                }
                Kind::Truncate { group, next_index } => {
                    put_end(&mut batch, *group, *next_index)?;
                    sync = true;
                }
                Kind::Purge {
                    group,
                    upto,
                    next_index,
                } => {
                    batch.put(*group, PURGED.to_vec(), upto.encode_to_vec())?;
                    put_end(&mut batch, *group, *next_index)?;
                    let index = upto.index + 1;
                    batch.add_command(*group, Command::Compact { index });
                    // Garbage collection removes files of purged entries, so the purge must be
                    // durable.
                    sync = true;
                }
                Kind::Remove(group, removal) => {
                    removal::write(&mut batch, *group, *removal)?;
                    sync = true;
                }
            }
        }
        self.write_batch(batch, sync)
    }

    /// Adds entries to a batch, whose entries have `batch_bytes`. A full batch is written first,
    /// without a sync.
    fn append(
        &self,
        batch: &mut LogBatch,
        batch_bytes: &mut usize,
        group: GroupId,
        entries: &[Entry],
    ) -> raft_engine::Result<()> {
        self.measure.appended(entries.len());
        let mut rest = entries;
        while let Some(first) = rest.first() {
            if *batch_bytes > 0 && *batch_bytes + first.encoded_len() > BATCH_BYTES_MAX {
                self.write_batch(std::mem::take(batch), false)?;
                *batch_bytes = 0;
            }
            let count = up_to_size(rest.iter(), BATCH_BYTES_MAX - *batch_bytes).count();
            let encoded: Vec<_> = rest[..count].iter().map(payload::encode).collect();
            *batch_bytes += encoded.iter().map(|entry| entry.value.len()).sum::<usize>();
            batch.add_entries::<payload::Payload>(group, &encoded)?;
            put_end(batch, group, payload::index(&rest[count - 1]) + 1)?;
            rest = &rest[count..];
        }
        Ok(())
    }

    fn write_batch(&self, mut batch: LogBatch, sync: bool) -> raft_engine::Result<()> {
        let mut watermark = self.watermark.lock();
        watermark.sign(&mut batch)?;
        let begun = sync.then(Instant::now);
        let is_small = batch.approximate_size() <= BATCH_BYTES_MAX;
        let bytes = self.engine.write(&mut batch, sync)?;
        *self.spare_batch.lock() = is_small.then_some(batch);
        watermark.wrote(sync);
        self.has_unsynced.store(!sync, Ordering::Relaxed);
        self.synced.store(watermark.synced(), Ordering::Release);
        self.measure.wrote(bytes, begun);
        Ok(())
    }
}

const FAILED: &str = "the log failed";
const FULL: &str = "it is full. Nothing that was acknowledged is lost: free space, and start the node again";

fn put_end(batch: &mut LogBatch, group: GroupId, next_index: u64) -> raft_engine::Result<()> {
    batch.put(group, END.to_vec(), next_index.to_be_bytes().to_vec())
}

fn answer_failed(operations: Vec<Operation>) {
    for operation in operations {
        (operation.flushed)(Err(io::Error::other(FAILED)));
    }
}

fn describe(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("unknown panic").to_owned()
}
