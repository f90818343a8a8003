//! Entries that are reported before they are written, on a disk that writes only when asked to.

use std::sync::Arc;

use cluster_proto::raft::{Entry, LeaderId, LogId};
use parking_lot::Mutex;
use storage::{GroupLog, LogOptions, RaftLog, SyncTime, Turn, Writing};

struct HeldLog {
    log: RaftLog,
    group: GroupLog,
    turn: Arc<Mutex<Option<Turn>>>,
    /// The indexes of the reported entries, in the order of the reports.
    reported: Arc<Mutex<Vec<u64>>>,
    _folder: tempfile::TempDir,
}

impl HeldLog {
    fn open() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let turn: Arc<Mutex<Option<Turn>>> = Arc::default();
        let given = Arc::clone(&turn);
        let options = LogOptions {
            writing: Writing::Turns(Arc::new(move |turn| *given.lock() = Some(turn))),
            ..LogOptions::default()
        };
        let log = RaftLog::open(folder.path(), options).unwrap();
        Self {
            group: log.group(1).unwrap(),
            log,
            turn,
            reported: Arc::default(),
            _folder: folder,
        }
    }

    fn append(&self, index: u64, sync_time: SyncTime) {
        let reported = Arc::clone(&self.reported);
        let flushed = move |result: std::io::Result<()>| {
            result.unwrap();
            reported.lock().push(index);
        };
        self.group
            .append_as(vec![entry(index)], sync_time, Box::new(flushed));
    }

    fn write(&self) {
        let turn = self.turn.lock().take();
        turn.expect("operations are waiting").write();
    }

    fn reported(&self) -> Vec<u64> {
        self.reported.lock().clone()
    }
}

fn entry(index: u64) -> Entry {
    let leader = Some(LeaderId { term: 1, node: 1 });
    Entry {
        log_id: Some(LogId { leader, index }),
        payload: None,
    }
}

#[test]
fn a_volatile_entry_is_reported_at_once_and_written_without_a_sync() {
    let held = HeldLog::open();
    held.append(0, SyncTime::Volatile);
    assert_eq!(held.reported(), [0]);
    held.write();
    assert_eq!(held.reported(), [0]);
    assert!(held.log.has_unsynced());
}

#[test]
fn a_volatile_entry_is_not_reported_before_an_earlier_one() {
    for earlier in [SyncTime::Transient, SyncTime::WithRound, SyncTime::AtOnce] {
        let held = HeldLog::open();
        held.append(0, earlier);
        held.append(1, SyncTime::Volatile);
        held.append(2, SyncTime::Volatile);
        assert!(held.reported().is_empty(), "{earlier:?}");
        held.write();
        held.append(3, SyncTime::Volatile);
        assert_eq!(held.reported(), [0, 1, 2, 3], "{earlier:?}");
    }
}

#[test]
fn a_stalled_disk_ends_the_early_reports() {
    let held = HeldLog::open();
    for index in 0..1000 {
        held.append(index, SyncTime::Volatile);
    }
    assert!((1..500).contains(&held.reported().len()));
    held.write();
    assert!(held.reported().into_iter().eq(0..1000));
}

#[test]
fn a_log_that_other_nodes_copy_reports_nothing_early() {
    let held = HeldLog::open();
    held.group.end_transient(Box::new(drop));
    held.append(0, SyncTime::Volatile);
    assert!(held.reported().is_empty());
    held.write();
    assert!(held.reported() == [0] && !held.log.has_unsynced());
}

#[test]
fn the_writing_thread_stores_volatile_entries_without_a_further_operation() {
    let folder = tempfile::tempdir().unwrap();
    let log = RaftLog::open(folder.path(), LogOptions::default()).unwrap();
    let group = log.group(1).unwrap();
    group.append_as(vec![entry(0)], SyncTime::Volatile, Box::new(drop));
    let began = std::time::Instant::now();
    while log.operations() != (1, 1) {
        assert!(began.elapsed().as_secs() < 30, "the entry is not written");
        std::thread::yield_now();
    }
}
