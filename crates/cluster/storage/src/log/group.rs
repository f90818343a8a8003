//! The log of one group, as its Raft instance sees it: changes are visible before they are written.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cluster_proto::raft::{Entry, LogId, Vote};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;

use super::writer::{END, Kind, Operation, PURGED, Queued, SyncTime, VOTE, Writer};
use super::{Flushed, GroupId, LogEngine, payload};
use crate::StorageError;

/// Attempts to read entries. During garbage collection, the engine moves entries to other files and
/// removes the old ones, possibly between looking up an entry and reading it. The next attempt
/// finds the new location; real damage stays.
const READ_TRIES: usize = 8;

/// The first and last position of a group's log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged one if none follows it.
    pub last: Option<LogId>,
}

/// A small record that is kept with a group's log. Versions that do not know it ignore it.
#[derive(Clone, Copy, Debug)]
pub enum Note {
    /// The index up to which a returning replica needs the log before it may vote.
    RefillIndex,
    /// The marks by which older copies of volumes are recognized.
    VolumeMarks,
}

impl Note {
    fn key(self) -> &'static [u8] {
        match self {
            Self::RefillIndex => b"r",
            Self::VolumeMarks => b"m",
        }
    }
}

/// A handle of one group's log. Changes are visible at once, and durable when their callback runs.
#[derive(Clone)]
pub struct GroupLog {
    group: Arc<OpenLog>,
    engine: Arc<LogEngine>,
    writer: Arc<Writer>,
}

/// The part of a group's log that its handles and the writer share.
pub(super) struct OpenLog {
    id: GroupId,
    /// The current limit for each group.
    cache_bytes_max: Arc<AtomicUsize>,
    memory: Mutex<GroupState>,
}

#[derive(Default)]
struct GroupState {
    vote: Option<Vote>,
    state: LogState,
    /// The index of the first entry ever appended. Once entries were purged, the log starts after
    /// those instead.
    begins_at: u64,
    /// The newest entries up to `state.last`, without gaps.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    /// Total size of the entries appended since the log was opened.
    appended_bytes: u64,
    /// The engine has all valid entries below this index.
    flushed_next: u64,
    /// The entries from this index on were reported before their write.
    reported_from: u64,
    /// Counts truncations. The completed write of an entry from before a truncation does not apply
    /// to later entries.
    generation: u64,
    /// The group was removed from this node, so nothing may be written for it.
    removed: bool,
    /// Other nodes may copy the entries, so none is transient any more.
    is_copied: bool,
}

impl GroupLog {
    pub(super) fn new(group: Arc<OpenLog>, engine: Arc<LogEngine>, writer: Arc<Writer>) -> Self {
        Self {
            group,
            engine,
            writer,
        }
    }

    /// The first and last position of the log.
    pub fn state(&self) -> LogState {
        self.group.memory.lock().state.clone()
    }

    /// The saved vote.
    pub fn vote(&self) -> Option<Vote> {
        self.group.memory.lock().vote
    }

    /// Total size of the entries appended since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.group.memory.lock().appended_bytes
    }

    /// Whether entries are synced before they are reported as flushed, and so survive a power
    /// failure.
    pub fn syncs_entries(&self) -> bool {
        self.writer.syncs_entries()
    }

    /// Saves the vote.
    pub fn save_vote(&self, vote: Vote, flushed: Flushed) {
        let mut memory = self.group.memory.lock();
        memory.vote = Some(vote);
        self.put(memory, VOTE, vote.encode_to_vec(), flushed);
    }

    /// The last value of a note that was written completely.
    pub fn note<M: Message + Default>(&self, note: Note) -> Result<Option<M>, StorageError> {
        let bytes = self.engine.get(self.group.id, note.key());
        bytes.map(|bytes| decode("a note of the log", &bytes)).transpose()
    }

    /// Saves a note. It is always synced, and removed with the group.
    pub fn save_note(&self, note: Note, value: &impl Message, flushed: Flushed) {
        self.put(
            self.group.memory.lock(),
            note.key(),
            value.encode_to_vec(),
            flushed,
        );
    }

    /// Saves a note with the next write of any group, which costs no sync of its own. There is room
    /// for one such note in the whole log: another one replaces it, and `flushed` is dropped.
    pub fn save_note_with_next_write(&self, note: Note, value: &impl Message, flushed: Flushed) {
        let kind = Kind::Put {
            group: self.group.id,
            key: note.key(),
            value: value.encode_to_vec(),
        };
        self.writer.push_passenger(Operation { kind, flushed });
    }

    /// The number of the whole log's last write before it was opened.
    pub fn opened_at_write(&self) -> u64 {
        self.writer.opened_at
    }

    /// The number of the whole log's last durable write. It never waits for the disk.
    pub fn synced_write(&self) -> u64 {
        self.writer.synced()
    }

    fn put(&self, memory: MutexGuard<'_, GroupState>, key: &'static [u8], value: Vec<u8>, flushed: Flushed) {
        let group = self.group.id;
        self.push(memory, Kind::Put { group, key, value }, flushed);
    }

    /// Syncs the log, even if it does not sync entries otherwise. All entries appended before are
    /// durable then.
    pub fn sync(&self, flushed: Flushed) {
        let memory = self.group.memory.lock();
        match memory.vote {
            // Writing the vote again syncs the log, after all operations queued before.
            Some(vote) => self.put(memory, VOTE, vote.encode_to_vec(), flushed),
            None => {
                drop(memory);
                flushed(Ok(()));
            }
        }
    }

    /// Appends entries. The first one must directly follow the last entry of the log.
    pub fn append(&self, entries: Vec<Entry>, flushed: Flushed) {
        self.append_as(entries, SyncTime::AtOnce, flushed);
    }

    /// Syncs the log, and treats later transient entries like all others. Call it before another
    /// node copies the log: that node must not have a committed entry that this one can lose.
    pub fn end_transient(&self, flushed: Flushed) {
        self.group.memory.lock().is_copied = true;
        self.sync(flushed);
    }

    /// Like `append`, with a choice of the time of the sync.
    pub fn append_as(&self, entries: Vec<Entry>, sync_time: SyncTime, flushed: Flushed) {
        let mut memory = self.group.memory.lock();
        let Some(last) = entries.last().and_then(|entry| entry.log_id) else {
            drop(memory);
            return flushed(Ok(()));
        };
        let first = payload::index(&entries[0]);
        if memory.state.last.is_none() {
            memory.begins_at = first;
        } else if !memory.removed {
            debug_assert_eq!(first, memory.state.next_index(), "indexes are contiguous");
        }
        memory.state.last = Some(last);
        for entry in &entries {
            let bytes = entry.encoded_len();
            memory.cache_bytes += bytes;
            memory.appended_bytes += bytes as u64;
            memory.cache.push_back(entry.clone());
        }
        let sync_time = self.possible_sync_time(&memory, sync_time);
        let kind = Kind::Append {
            group: self.group.clone(),
            entries,
            generation: memory.generation,
            sync_time,
        };
        if sync_time == SyncTime::Volatile {
            // A failed write ends the log.
            self.push(memory, kind, Box::new(drop));
            return flushed(Ok(()));
        }
        memory.reported_from = last.index + 1;
        self.push(memory, kind, flushed);
    }

    /// The wanted time of a sync, or the next earlier one that the log can keep to.
    fn possible_sync_time(&self, memory: &GroupState, wanted: SyncTime) -> SyncTime {
        if wanted <= SyncTime::Transient && memory.is_copied {
            return SyncTime::AtOnce;
        }
        // The report of an entry covers all earlier ones.
        let may_report = || {
            memory.flushed_next >= memory.reported_from
                && !memory.removed
                && self.writer.has_room_for_reported()
        };
        if wanted == SyncTime::Volatile && !may_report() {
            return SyncTime::Transient;
        }
        wanted
    }

    /// Removes the entries after `last`, or all entries if it is `None`. Has no effect if the log
    /// ends before `last`.
    pub fn truncate_after(&self, last: Option<LogId>, flushed: Flushed) {
        let mut memory = self.group.memory.lock();
        let next_index = last.as_ref().map_or(0, |last| last.index + 1);
        if next_index >= memory.state.next_index() {
            drop(memory);
            return flushed(Ok(()));
        }
        while let Some(entry) = memory.cache.back()
            && payload::index(entry) >= next_index
        {
            let bytes = entry.encoded_len();
            memory.cache_bytes -= bytes;
            memory.cache.pop_back();
        }
        memory.state.last = last;
        memory.flushed_next = memory.flushed_next.min(next_index);
        memory.generation += 1;
        let kind = Kind::Truncate {
            group: self.group.id,
            next_index,
        };
        self.push(memory, kind, flushed);
    }

    /// Removes the entries up to and including `upto`, which may be beyond the end of the log.
    pub fn purge(&self, upto: LogId, flushed: Flushed) {
        let mut memory = self.group.memory.lock();
        while let Some(oldest) = memory.cache.front()
            && payload::index(oldest) <= upto.index
        {
            memory.evict_oldest();
        }
        if memory.state.last.is_none_or(|last| last.index <= upto.index) {
            memory.state.last = Some(upto);
        }
        memory.state.purged = Some(upto);
        let kind = Kind::Purge {
            group: self.group.id,
            upto,
            next_index: memory.state.next_index(),
        };
        self.push(memory, kind, flushed);
    }

    /// Returns the entries of a range, without purged ones. May read from disk. Missing or
    /// unreadable entries are an error.
    pub fn entries(&self, range: Range<u64>) -> Result<Vec<Entry>, StorageError> {
        read_repeatedly(self.group.id, || {
            let (on_disk, cached) = self.split(range.clone(), usize::MAX);
            let mut entries = self.read(on_disk, None)?;
            entries.extend(cached);
            Ok(entries)
        })
        .inspect_err(|error| self.note_damage(error))
    }

    /// Returns the first entries of a range, up to this size, but at least one if there is any. May
    /// read from disk.
    pub fn first_entries(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        read_repeatedly(self.group.id, || match self.split(range.clone(), bytes_max) {
            (on_disk, cached) if on_disk.is_empty() => Ok(cached),
            // The next call returns the entries in memory.
            (on_disk, _) => self.read(on_disk, Some(bytes_max)),
        })
        .inspect_err(|error| self.note_damage(error))
    }

    /// Reads written entries from an index on, up to this size, from the disk even if they are in
    /// memory. That verifies their checksums. Returns the index to continue at, or `None` at the
    /// end.
    pub fn verify(&self, from: u64, bytes_max: usize) -> Result<Option<u64>, StorageError> {
        let read = read_repeatedly(self.group.id, || {
            let memory = self.group.memory.lock();
            let written = from.max(memory.first_index())..memory.flushed_next;
            drop(memory);
            self.read(written, Some(bytes_max))
        });
        let entries = read.inspect_err(|error| self.note_damage(error))?;
        Ok(entries.last().map(|last| payload::index(last) + 1))
    }

    /// Records an error about this group's log or state, if it reveals damage. A group that was
    /// removed lacks its data for a good reason.
    pub fn note_damage(&self, error: &StorageError) {
        if !self.group.memory.lock().removed {
            self.writer.note_damage(error);
        }
    }

    /// Like [`Self::first_entries`], without reading from disk. `None`: the first entry is not in
    /// memory.
    pub fn first_cached_entries(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<Entry>> {
        let (on_disk, cached) = self.split(range, bytes_max);
        on_disk.is_empty().then_some(cached)
    }

    /// Splits a range into the indexes to read from disk and the entries in memory that follow, up
    /// to this size.
    fn split(&self, range: Range<u64>, bytes_max: usize) -> (Range<u64>, Vec<Entry>) {
        let memory = self.group.memory.lock();
        let next = memory.state.next_index();
        let range = range.start.max(memory.first_index())..range.end.min(next);
        let cache_first = memory.cache.front().map_or(next, payload::index);
        let cached = range.start.max(cache_first)..range.end;
        let entries = if cached.is_empty() {
            Vec::new()
        } else {
            let positions = (cached.start - cache_first) as usize..(cached.end - cache_first) as usize;
            let cached = memory.cache.range(positions);
            up_to_size(cached, bytes_max).cloned().collect()
        };
        (range.start..range.end.min(cache_first), entries)
    }

    /// Reads the entries of a range from disk, or the first ones up to a size.
    fn read(&self, range: Range<u64>, bytes_max: Option<usize>) -> Result<Vec<Entry>, StorageError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let group = self.group.id;
        let read = || {
            let mut found = Vec::new();
            self.engine.fetch_entries_to::<payload::Payload>(
                group,
                range.start,
                range.end,
                bytes_max,
                &mut found,
            )?;
            Ok::<_, StorageError>(found)
        };
        let found = self.writer.read(group, read)?;
        let least = match bytes_max {
            Some(_) => 1,
            None => range.end - range.start,
        };
        if (found.len() as u64) < least {
            let detail = format!(
                "group {group} lacks entries between {} and {}",
                range.start, range.end
            );
            return Err(StorageError::damaged("the Raft log", detail));
        }
        found.into_iter().map(payload::decode).collect()
    }

    fn push(&self, memory: MutexGuard<'_, GroupState>, kind: Kind, flushed: Flushed) {
        let queued = if memory.removed {
            Queued::Refused(flushed, "the group was removed from this node")
        } else {
            memory.assert_invariants();
            self.writer.push(Operation { kind, flushed })
        };
        drop(memory);
        self.writer.settle(queued);
    }
}

impl OpenLog {
    /// Reads the state of the group's log from the engine.
    pub(super) fn open(
        engine: &LogEngine,
        id: GroupId,
        cache_bytes_max: &Arc<AtomicUsize>,
        writer: &Writer,
    ) -> Result<Self, StorageError> {
        let vote = engine
            .get(id, VOTE)
            .map(|bytes| decode::<Vote>("a vote", &bytes))
            .transpose()?;
        let purged = engine
            .get(id, PURGED)
            .map(|bytes| decode::<LogId>("a log id", &bytes))
            .transpose()?;
        let first = purged.as_ref().map_or(0, |purged| purged.index + 1);
        // The engine's recovery may miss compactions.
        engine.compact_to(id, first);
        let next = read_end(engine, id, first)?;
        let last = if next > first {
            let read = || writer.read(id, || last_log_id(engine, id, next - 1));
            Some(read_repeatedly(id, read)?)
        } else {
            purged
        };
        let state = LogState { purged, last };
        let memory = GroupState {
            vote,
            flushed_next: state.next_index(),
            begins_at: engine.first_index(id).unwrap_or(0),
            state,
            ..GroupState::default()
        };
        Ok(Self {
            id,
            cache_bytes_max: Arc::clone(cache_bytes_max),
            memory: Mutex::new(memory),
        })
    }

    pub(super) fn id(&self) -> GroupId {
        self.id
    }

    /// Clears the group. Later operations on it fail.
    pub(super) fn remove(&self) {
        *self.memory.lock() = GroupState {
            removed: true,
            ..GroupState::default()
        };
    }

    /// Records that the engine has the entries up to `index`.
    pub(super) fn flushed_to(&self, index: u64, generation: u64) {
        let mut memory = self.memory.lock();
        if memory.generation == generation {
            debug_assert!(index >= memory.flushed_next, "appends are flushed in order");
            memory.flushed_next = memory.flushed_next.max(index + 1);
        }
        memory.evict_to(self.cache_bytes_max.load(Ordering::Relaxed));
    }

    /// Total size of the entries in memory.
    pub(super) fn cached_bytes(&self) -> usize {
        self.memory.lock().cache_bytes
    }

    /// Applies a changed limit for entries in memory.
    pub(super) fn evict(&self) {
        let bytes_max = self.cache_bytes_max.load(Ordering::Relaxed);
        self.memory.lock().evict_to(bytes_max);
    }
}

impl LogState {
    fn next_index(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.index + 1)
    }
}

impl GroupState {
    fn assert_invariants(&self) {
        let next = self.state.next_index();
        debug_assert!(
            self.state.purged.is_none_or(|purged| purged.index < next),
            "the log never ends before its purge point"
        );
        debug_assert!(self.flushed_next <= next, "only appended entries are flushed");
        match self.cache.back() {
            Some(last) => debug_assert_eq!(payload::index(last) + 1, next, "the cache ends with the log"),
            None => debug_assert_eq!(self.cache_bytes, 0, "an empty cache has no bytes"),
        }
    }

    fn first_index(&self) -> u64 {
        let purged = self.state.purged.as_ref();
        purged.map_or(self.begins_at, |purged| purged.index + 1)
    }

    /// Evicts the oldest entries. Those that the engine does not have yet stay in memory.
    fn evict_to(&mut self, bytes_max: usize) {
        let flushed_next = self.flushed_next;
        while self.cache_bytes > bytes_max
            && let Some(oldest) = self.cache.front()
            && payload::index(oldest) < flushed_next
        {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= entry.encoded_len();
        }
    }
}

/// The first entry, and the following ones that fit into `bytes_max` together with it.
pub(super) fn up_to_size<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    bytes_max: usize,
) -> impl Iterator<Item = &'a Entry> {
    let mut bytes = 0_usize;
    entries.take_while(move |entry| {
        let is_first = bytes == 0;
        bytes = bytes.saturating_add(entry.encoded_len());
        is_first || bytes <= bytes_max
    })
}

/// The key of the first truncated index, in logs of versions that did not store [`END`]. A log has
/// at most one of the two.
const TRUNCATED: &[u8] = b"t";

/// Returns the index after the last entry. The engine may have more entries than that, but never
/// fewer.
fn read_end(engine: &LogEngine, id: GroupId, first: u64) -> Result<u64, StorageError> {
    let index = |key| {
        let value = engine.get(id, key)?;
        value.first_chunk().map(|index| u64::from_be_bytes(*index))
    };
    let found = engine.last_index(id).map_or(0, |last| last + 1);
    let Some(end) = index(END) else {
        return Ok(found.min(index(TRUNCATED).unwrap_or(u64::MAX)));
    };
    if end > found.max(first) {
        let detail = format!("group {id} ends before index {found}, but should end before index {end}");
        return Err(StorageError::damaged("the Raft log", detail));
    }
    Ok(end)
}

/// Repeats a failed read, because the entries may have moved meanwhile.
fn read_repeatedly<T>(
    group: GroupId,
    mut read: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    for _ in 1..READ_TRIES {
        match read() {
            Err(error) => tracing::debug!(%error, group, "retrying to read the log"),
            found => return found,
        }
    }
    read()
}

fn last_log_id(engine: &LogEngine, id: GroupId, index: u64) -> Result<LogId, StorageError> {
    let entry = engine.get_entry::<payload::Payload>(id, index)?;
    let entry = entry.map(payload::decode).transpose()?;
    entry.and_then(|entry| entry.log_id).ok_or_else(|| {
        StorageError::damaged(
            "the last entry",
            format!("group {id} has no entry at index {index}"),
        )
    })
}

fn decode<M: Message + Default>(what: &'static str, bytes: &[u8]) -> Result<M, StorageError> {
    M::decode(bytes).map_err(|error| StorageError::damaged(what, error))
}
