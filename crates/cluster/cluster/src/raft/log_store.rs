//! A group's log as openraft's log storage. Appends complete when they are synced. Groups do not
//! wait for each other.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::stream::{Stream, TryStreamExt, iter, try_unfold};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use storage::{Flushed, GroupLog, SyncTime};

use super::commit_notices::CommitNotices;
use super::convert;
use super::types::{Entry, LogId, Payload, TypeConfig, VoteOf};
use crate::base::simulation_env;

/// Maximum number of entries sent to a replica at once.
const SENT_ENTRIES_MAX: u64 = 64;
/// Maximum size of the entries sent at once, unless the first entry alone is larger.
const SENT_BYTES_MAX: usize = 4 << 20;
/// Maximum number of entries in memory while a range is applied. At a start, all groups apply their
/// logs at the same time.
const APPLIED_ENTRIES_MAX: u64 = 1024;
/// Maximum size of the entries in memory while a range is applied, unless the first entry alone is
/// larger.
const APPLIED_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the payloads that a range carries to the state machine. openraft keeps a whole
/// range in memory, and up to 1,024 further ones. `Payloads` reads the other payloads in pieces.
const CARRIED_BYTES_MAX: usize = 16 << 10;

/// The log of one group.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: GroupLog,
    pub(super) notices: Arc<CommitNotices>,
    /// The index of the last entry that followers must sync without waiting for a group commit.
    pub(super) last_outside_round: Arc<AtomicU64>,
}

impl LogStore {
    pub(crate) fn new(log: GroupLog) -> Self {
        Self {
            log,
            notices: Arc::default(),
            last_outside_round: Arc::default(),
        }
    }

    /// Returns when all earlier appends are on disk.
    pub(crate) async fn synced(&self) -> io::Result<()> {
        self.flushed(|log, flushed| log.sync(flushed)).await
    }

    /// Runs an operation on the log, and returns when it is on disk.
    pub(crate) async fn flushed(&self, operation: impl FnOnce(&GroupLog, Flushed)) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        operation(&self.log, Box::new(move |result| drop(sender.send(result))));
        receiver
            .await
            .unwrap_or_else(|_| Err(io::Error::other("the log is closed")))
    }

    /// The first entries of a range, up to this size but at least one. Cached entries are returned
    /// at once; others are read on a blocking thread.
    async fn first_entries(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let entries = match self.log.first_cached_entries(range.clone(), bytes_max) {
            Some(entries) => entries,
            None => {
                let log = self.log.clone();
                let read = simulation_env::blocking(move || log.first_entries(range, bytes_max));
                read.await.map_err(io::Error::other)??
            }
        };
        entries.into_iter().map(convert::entry).collect()
    }

    /// The index of the first entry that is not purged.
    fn first_index(&self) -> u64 {
        self.log.state().purged.map_or(0, |purged| purged.index + 1)
    }

    /// The first entries of a range that is applied. Fails if they have been purged.
    async fn first_piece(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let end = range.end.min(range.start.saturating_add(APPLIED_ENTRIES_MAX));
        let piece = self.first_entries(range.start..end, APPLIED_BYTES_MAX).await?;
        if self.first_index() > range.start {
            return Err(io::Error::other(format!(
                "entry {} of the log was purged before it was read",
                range.start
            )));
        }
        Ok(piece)
    }

    /// The entries of a range, in pieces of limited size. A piece is read when the previous one has
    /// been consumed.
    fn pieces(&self, range: Range<u64>) -> impl Stream<Item = io::Result<Vec<Entry>>> + use<> {
        // The range may begin before the log does. Entries that are purged from now on would leave
        // a gap.
        let start = range.start.max(self.first_index());
        try_unfold((self.clone(), start..range.end), |(log, range)| async move {
            let piece = log.first_piece(range.clone()).await?;
            let next = piece.last().map(|last| last.log_id.index + 1);
            Ok(next.map(|next| (piece, (log, next..range.end))))
        })
    }
}

/// Reads the payloads that `entries_stream` has left in the log, one piece at a time.
pub(super) struct Payloads<'a> {
    log: &'a GroupLog,
    piece: std::vec::IntoIter<Entry>,
}

impl<'a> Payloads<'a> {
    pub(super) fn new(log: &'a GroupLog) -> Self {
        Self {
            log,
            piece: Vec::new().into_iter(),
        }
    }

    /// The bytes of a committed entry. The calls must follow the order of the log.
    pub(super) async fn bytes(&mut self, id: LogId, payload: Payload) -> io::Result<Bytes> {
        let Some(end) = payload.unread_until else {
            return Ok(payload.bytes);
        };
        if let Some(bytes) = self.take(id) {
            return Ok(bytes);
        }
        let store = LogStore::new(self.log.clone());
        self.piece = store.first_piece(id.index..end).await?.into_iter();
        let missing = || io::Error::other(format!("the committed entry {id} is missing from the log"));
        self.take(id).ok_or_else(missing)
    }

    fn take(&mut self, id: LogId) -> Option<Bytes> {
        match self.piece.find(|entry| entry.log_id == id)?.payload {
            EntryPayload::Normal(payload) => Some(payload.bytes),
            _ => None,
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.pieces(bounds(&range)).try_concat().await
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = bounds(&range);
        let pieces = self.pieces(range.clone());
        let entries = pieces.map_ok(|piece| iter(piece.into_iter().map(Ok)));
        let mut range_bytes = 0;
        entries.try_flatten().map_ok(move |mut entry: Entry| {
            if let EntryPayload::Normal(payload) = &mut entry.payload {
                range_bytes += payload.bytes.len();
                if range_bytes > CARRIED_BYTES_MAX {
                    payload.bytes = Bytes::new();
                    payload.unread_until = Some(range.end);
                }
            }
            entry
        })
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = end.min(start.saturating_add(SENT_ENTRIES_MAX));
        self.first_entries(start..end, SENT_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf>> {
        Ok(self.log.vote().as_ref().map(convert::vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.as_ref().map(convert::log_id),
            last_log_id: state.last.as_ref().map(convert::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf) -> io::Result<()> {
        let vote = convert::vote_to_proto(vote);
        self.flushed(|log, flushed| log.save_vote(vote, flushed)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut strictest_sync = SyncTime::Volatile;
        let convert = |entry: Entry| {
            let (sync_time, delays_notices) = match &entry.payload {
                EntryPayload::Normal(payload) => (payload.sync_time, payload.delays_notices),
                _ => (SyncTime::AtOnce, false),
            };
            strictest_sync = strictest_sync.max(sync_time);
            if sync_time != SyncTime::WithRound {
                self.last_outside_round
                    .store(entry.log_id.index, Ordering::Relaxed);
            }
            if !delays_notices {
                self.notices.note_entry(entry.log_id.index);
            }
            convert::entry_to_proto(entry)
        };
        let entries = entries.into_iter().map(convert).collect();
        let flushed = Box::new(move |result| callback.io_completed(result));
        self.log.append_as(entries, strictest_sync, flushed);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.as_ref().map(convert::log_id_to_proto);
        self.flushed(|log, flushed| log.truncate_after(last, flushed))
            .await
    }

    /// Does not wait for the disk, because the group sends no heartbeats meanwhile. Later writes
    /// stay in order, and a failed one ends the log.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(convert::log_id_to_proto(&upto), Box::new(drop));
        Ok(())
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use cluster_proto::raft as proto;
    use futures_util::{FutureExt, StreamExt};
    use storage::{LogOptions, RaftLog};

    use super::*;

    fn entry(index: u64, bytes: usize) -> proto::Entry {
        proto::Entry {
            log_id: Some(proto::LogId {
                leader: Some(proto::LeaderId { term: 1, node: 1 }),
                index,
            }),
            payload: Some(proto::entry::Payload::Normal(vec![index as u8; bytes].into())),
        }
    }

    #[tokio::test]
    async fn entries_are_sent_in_messages_of_limited_size() {
        let files = tempfile::tempdir().unwrap();
        let options = LogOptions {
            cache_bytes_per_group: 64 << 20,
            ..LogOptions::default()
        };
        let log = RaftLog::open(files.path(), options).unwrap();
        let mut store = LogStore::new(log.group(1).unwrap());
        let sizes = [6, 1, 1, 1, 1, 1].map(|mebibytes| mebibytes << 20);
        let entries = (0..).zip(sizes).map(|(index, bytes)| entry(index, bytes));
        let entries: Vec<_> = entries.collect();
        store
            .flushed(|log, flushed| log.append(entries, flushed))
            .await
            .unwrap();
        let mut read = async |start| store.limited_get_log_entries(start, 6).await.unwrap().len();
        assert_eq!(read(0).await, 1, "a larger entry is sent alone");
        assert_eq!(read(1).await, 3);
        assert_eq!(read(4).await, 2);
        store.synced().await.unwrap();
    }

    const ENTRY_BYTES: usize = 64 << 10;

    /// A log of which only the last entries are cached.
    async fn log_on_disk(files: &tempfile::TempDir, entries: u64) -> (RaftLog, LogStore) {
        let options = LogOptions {
            cache_bytes_per_group: 4 * ENTRY_BYTES,
            ..LogOptions::default()
        };
        let log = RaftLog::open(files.path(), options).unwrap();
        let store = LogStore::new(log.group(1).unwrap());
        for index in 0..entries {
            let entries = vec![entry(index, ENTRY_BYTES)];
            let appended = store.flushed(|log, flushed| log.append(entries, flushed));
            appended.await.unwrap();
        }
        (log, store)
    }

    fn payload_bytes(entry: &Entry) -> usize {
        match &entry.payload {
            EntryPayload::Normal(payload) => payload.bytes.len(),
            _ => 0,
        }
    }

    #[tokio::test]
    async fn a_long_log_is_applied_in_pieces_of_limited_size() {
        let files = tempfile::tempdir().unwrap();
        let (_log, store) = log_on_disk(&files, 200).await;
        let pieces: Vec<Vec<Entry>> = store.pieces(0..200).try_collect().await.unwrap();

        let sizes = pieces
            .iter()
            .map(|piece| piece.iter().map(payload_bytes).sum::<usize>());
        assert!(
            sizes.clone().all(|bytes| bytes <= APPLIED_BYTES_MAX),
            "{:?}",
            sizes.collect::<Vec<_>>()
        );
        let indexes = pieces.iter().flatten().map(|entry| entry.log_id.index);
        assert!(indexes.eq(0..200), "every entry comes once and in order");
    }

    #[tokio::test]
    async fn a_collected_range_leaves_its_payloads_in_the_log() {
        let files = tempfile::tempdir().unwrap();
        let (_log, mut store) = log_on_disk(&files, 100).await;
        let entries: Vec<Entry> = store.entries_stream(0..100).await.try_collect().await.unwrap();
        assert_eq!(entries.len(), 100);
        assert!(entries.iter().map(payload_bytes).sum::<usize>() <= CARRIED_BYTES_MAX);

        let mut payloads = Payloads::new(&store.log);
        for entry in entries {
            let EntryPayload::Normal(payload) = entry.payload else {
                panic!("the log has only commands");
            };
            let bytes = payloads.bytes(entry.log_id, payload).await.unwrap();
            assert!(bytes == vec![entry.log_id.index as u8; ENTRY_BYTES]);
            assert!(payloads.piece.len() * ENTRY_BYTES <= APPLIED_BYTES_MAX);
        }
    }

    #[tokio::test]
    async fn pieces_are_read_one_at_a_time() {
        let files = tempfile::tempdir().unwrap();
        let (_log, mut store) = log_on_disk(&files, 100).await;
        let purging = store.clone();
        let mut entries = pin!(store.entries_stream(0..100).await);
        let first = entries.next().await.unwrap().unwrap();
        assert_eq!(first.log_id.index, 0);

        // Purge entries before they are read. The stream has to fail, because a gap must not be
        // applied.
        let upto = entry(60, 0).log_id.unwrap();
        let purged = purging.flushed(|log, flushed| log.purge(upto, flushed));
        purged.await.unwrap();
        let rest: Vec<_> = entries.collect().await;
        let (last, read) = rest.split_last().unwrap();
        assert!(
            read.len() < APPLIED_BYTES_MAX / ENTRY_BYTES,
            "{} were read ahead",
            read.len()
        );
        assert!(
            last.as_ref()
                .unwrap_err()
                .to_string()
                .contains("was purged before it was read")
        );
    }

    #[test]
    fn only_uncached_entries_need_a_blocking_thread() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            let files = tempfile::tempdir().unwrap();
            let (_log, mut store) = log_on_disk(&files, 20).await;
            // The only blocking thread is busy.
            let (release, busy) = std::sync::mpsc::sync_channel::<()>(0);
            tokio::task::spawn_blocking(move || busy.recv());

            let newest = store.limited_get_log_entries(19, 20).now_or_never();
            assert_eq!(newest.unwrap().unwrap().len(), 1);
            let mut oldest = pin!(store.limited_get_log_entries(0, 20));
            assert!(oldest.as_mut().now_or_never().is_none());
            drop(release);
            assert!(!oldest.await.unwrap().is_empty());
        });
    }
}
