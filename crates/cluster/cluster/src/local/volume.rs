//! Detection of a data directory that was restored from an older copy, such as a volume snapshot.
//! It lacks entries that its node has acknowledged, so its vote could elect a leader without them.
//!
//! Each node keeps a counter, its mark, which grows while its log does. The marks travel with the
//! leases, and each node stores those of all others. A node whose own mark is lower than another
//! node remembers runs on an older copy. For example, B starts with mark 70, but A remembers 95 for
//! it. B then neither votes nor campaigns until it has caught up.
//!
//! One such node catches up from the others. If all volumes are restored from snapshots of
//! different moments, only the newest may vote, and no group gets a leader. Otherwise the groups
//! would continue from different moments, and lose later messages between them.
//!
//! The marks cost a busy node no sync. Its own mark is the number of the log's last write plus a
//! stored offset. The marks of other nodes are saved with the next log entries, and get a write of
//! their own only if no entry comes in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{NodeId, VolumeMark, VolumeRecord};
use parking_lot::Mutex;
use storage::{GroupLog, Note, StorageError};
use tokio::time::Instant;

use crate::base::times::RENEW_INTERVAL;

/// The reason why a node on an older copy does not serve, for operators.
pub(crate) const OLDER_COPY: &str = "the data directory is an older copy, so this node does not vote until \
    it has caught up from a majority of other nodes. If all volumes were restored from snapshots, there is \
    none: stop all nodes, and run `flotilla recover` on the one that does not report this";
/// The reason for an older copy on which the node is the meta group's only voter.
pub(crate) const CANNOT_CATCH_UP: &str = "the data directory is an older copy from a time with one or two \
    nodes, and cannot catch up: start this node with an empty data directory. If there are still only two \
    nodes, run `flotilla recover` on the other one first";

/// Other nodes' marks are saved at every second renewal of the lease.
const SAVE_INTERVAL: Duration = RENEW_INTERVAL.saturating_add(SHARING_TIMEOUT);
/// Time for which those marks wait to share a write with log entries. It is over by the next
/// renewal, which may come a little early.
const SHARING_TIMEOUT: Duration = RENEW_INTERVAL.saturating_sub(Duration::from_millis(100));

/// The marks of all volumes, as this node knows them.
pub(crate) struct Volume {
    pub(crate) node: NodeId,
    /// The meta group's log, which keeps the record.
    log: GroupLog,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    marks: BTreeMap<NodeId, u64>,
    is_older_copy: bool,
    /// This node's mark on its disk. Only this one is told to others.
    durable_mark: u64,
    /// This node's mark minus the number of the log's last write. While the offset is `None`,
    /// writes do not raise the mark.
    offset: Option<i64>,
    /// The offset on the disk.
    durable_offset: Option<i64>,
    /// The progress of the log when the mark was last raised.
    progress: Option<u64>,
    is_dirty: bool,
    is_saving: bool,
    /// Whether a save has to be repeated, because another one was under way.
    is_save_postponed: bool,
    /// Whether the record waits to be saved with the log's next write.
    is_waiting: bool,
    /// The last time at which the record began to wait.
    waiting_since: Option<Instant>,
    /// The nodes whose marks were compared with this volume since the start. The value is `None` if
    /// no comparison is needed any more.
    compared: Option<BTreeSet<NodeId>>,
}

impl Volume {
    /// Reads the record from the meta group's log. The mark stops growing until it was compared,
    /// also across restarts: it could hide that the volume is older.
    pub(crate) fn open(node: NodeId, log: GroupLog) -> Result<Arc<Self>, StorageError> {
        let record: VolumeRecord = log.note(Note::VolumeMarks)?.unwrap_or_default();
        let mut marks: BTreeMap<NodeId, u64> = record
            .marks
            .iter()
            .map(|mark| (mark.node_id(), mark.count))
            .collect();
        let durable_mark = marks.get(&node).copied().unwrap_or(0);
        if let Some(offset) = record.own_offset {
            marks.insert(
                node,
                durable_mark.max(log.opened_at_write().saturating_add_signed(offset)),
            );
        }
        let state = State {
            durable_mark,
            marks,
            is_older_copy: record.is_older_copy,
            is_dirty: record.own_offset.is_some(),
            compared: log.state().last.map(|_| BTreeSet::new()),
            ..State::default()
        };
        let volume = Arc::new(Self {
            node,
            log,
            state: Mutex::new(state),
        });
        volume.save();
        Ok(volume)
    }

    /// Whether this volume is an older copy that has not caught up yet.
    pub(crate) fn is_older_copy(&self) -> bool {
        self.state.lock().is_older_copy
    }

    /// Whether this node may ask another one for its vote, or send it entries. That node may know
    /// that this volume is an older copy, so it has to be heard first.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        !state.is_older_copy && state.compared.as_ref().is_none_or(|nodes| nodes.contains(&node))
    }

    /// This volume's mark.
    pub(crate) fn count(&self) -> u64 {
        self.state.lock().durable_mark
    }

    /// All marks, for other nodes.
    pub(crate) fn marks(&self) -> Vec<VolumeMark> {
        let state = self.state.lock();
        let mut marks = encode(&state.marks);
        let own = marks.iter_mut().filter(|mark| mark.node_id() == self.node);
        own.for_each(|mark| mark.count = state.durable_mark);
        marks
    }

    /// Takes in the marks that another node knows.
    pub(crate) fn compare(self: &Arc<Self>, from: NodeId, marks: &[VolumeMark]) {
        let mut state = self.state.lock();
        let mut is_found_older = false;
        for mark in marks {
            if mark.count > state.marks.get(&mark.node_id()).copied().unwrap_or(0) {
                state.marks.insert(mark.node_id(), mark.count);
                state.is_dirty = true;
                is_found_older |= mark.node_id() == self.node;
            }
        }
        state.is_older_copy |= is_found_older;
        if let Some(nodes) = &mut state.compared {
            nodes.insert(from);
        }
        if is_found_older {
            state.offset = None;
            state.durable_offset = None;
            drop(state);
            return self.save();
        }
        let is_due = state.waiting_since.is_none_or(|at| at.elapsed() >= SAVE_INTERVAL);
        if state.is_dirty && is_due && !state.is_waiting && !state.is_saving {
            state.is_dirty = false;
            state.is_waiting = true;
            state.waiting_since = Some(Instant::now());
            let volume = Arc::downgrade(self);
            let saved = move |_| {
                volume
                    .upgrade()
                    .into_iter()
                    .for_each(|volume| volume.state.lock().is_waiting = false)
            };
            // Under the lock, so that no newer record can be written before it.
            self.log
                .save_note_with_next_write(Note::VolumeMarks, &state.record(), Box::new(saved));
        }
    }

    /// Lets the mark grow from now on, and this node lead without hearing the others first.
    pub(crate) fn end_comparison(&self) {
        self.state.lock().compared = None;
    }

    /// Records that every replica here has caught up with its leader.
    pub(crate) fn caught_up(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.compared = None;
        state.is_dirty |= std::mem::take(&mut state.is_older_copy);
        drop(state);
        self.save();
    }

    /// Raises this volume's mark if `progress`, a number that changes with the log, has changed.
    /// Forgets retired nodes, and saves what cannot wait. An idle cluster writes nothing.
    pub(crate) fn advance(self: &Arc<Self>, progress: u64, is_retired: impl Fn(NodeId) -> bool) {
        let nodes: Vec<NodeId> = self.state.lock().marks.keys().copied().collect();
        let retired: Vec<NodeId> = nodes.into_iter().filter(|node| is_retired(*node)).collect();
        let mut state = self.state.lock();
        state.marks.retain(|node, _| !retired.contains(node));
        let mut must_save = state.is_save_postponed
            || state.is_waiting
                && state
                    .waiting_since
                    .is_some_and(|at| at.elapsed() >= SHARING_TIMEOUT);
        if state.compared.is_none() && state.progress.replace(progress) != Some(progress) {
            let own = state.marks.get(&self.node).copied().unwrap_or(0);
            let write = self.log.synced_write();
            let raised = match state.durable_offset {
                Some(offset) => {
                    state.durable_mark = own.max(write.saturating_add_signed(offset));
                    state.durable_mark
                }
                None => {
                    // Entries that are not synced do not count as writes. Then each mark is saved.
                    state.offset = self.log.syncs_entries().then(|| (own + 1) as i64 - write as i64);
                    must_save = true;
                    own + 1
                }
            };
            state.marks.insert(self.node, raised);
        }
        state.is_dirty |= must_save;
        drop(state);
        if must_save {
            self.save();
        }
    }

    /// Writes the record, unless it is unchanged or being written.
    fn save(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_save_postponed = state.is_dirty && state.is_saving;
        if !state.is_dirty || state.is_saving {
            return;
        }
        state.is_dirty = false;
        state.is_saving = true;
        let count = state.marks.get(&self.node).copied().unwrap_or(0);
        let record = state.record();
        drop(state);
        let volume = Arc::downgrade(self);
        let offset = record.own_offset;
        let saved = move |result: std::io::Result<()>| {
            // A failed write ends the log, and the node with it.
            if let (Ok(()), Some(volume)) = (result, volume.upgrade()) {
                let mut state = volume.state.lock();
                state.durable_mark = state.durable_mark.max(count);
                state.is_saving = false;
                state.durable_offset = offset.filter(|_| offset == state.offset);
            }
        };
        self.log.save_note(Note::VolumeMarks, &record, Box::new(saved));
    }
}

impl State {
    fn record(&self) -> VolumeRecord {
        VolumeRecord {
            marks: encode(&self.marks),
            is_older_copy: self.is_older_copy,
            own_offset: self.offset,
        }
    }
}

fn encode(marks: &BTreeMap<NodeId, u64>) -> Vec<VolumeMark> {
    let mark = |(node, count): (&NodeId, &u64)| VolumeMark {
        node: node.0,
        count: *count,
    };
    marks.iter().map(mark).collect()
}

#[cfg(test)]
mod tests {
    use storage::{LogOptions, RaftLog, Writing};

    use super::*;

    fn open(files: &tempfile::TempDir) -> (RaftLog, Arc<Volume>) {
        let options = LogOptions {
            writing: Writing::at_once(),
            ..LogOptions::default()
        };
        let log = RaftLog::open(files.path(), options).unwrap();
        let volume = Volume::open(NodeId(1), log.group(0).unwrap()).unwrap();
        (log, volume)
    }

    fn mark(node: NodeId, count: u64) -> VolumeMark {
        VolumeMark { node: node.0, count }
    }

    /// A write of the log, as for an entry.
    fn write(log: &RaftLog) {
        log.group(1)
            .unwrap()
            .save_note(Note::RefillIndex, &1, Box::new(drop));
    }

    #[test]
    fn the_mark_grows_with_the_log_and_needs_no_write_of_its_own() {
        let files = tempfile::tempdir().unwrap();
        let (log, volume) = open(&files);
        volume.advance(10, |_| false);
        let (first, writes) = (volume.count(), volume.log.synced_write());
        write(&log);
        volume.advance(10, |_| false);
        assert_eq!(volume.count(), first, "no entry was applied");
        volume.advance(11, |_| false);
        let told = volume.count();
        assert!(told > first);
        assert_eq!(volume.log.synced_write(), writes + 1);
        drop((volume, log));

        // Writes before the comparison hide nothing, even across restarts.
        for _ in 0..2 {
            let (log, volume) = open(&files);
            assert_eq!(volume.count(), told);
            write(&log);
        }
        let (_log, volume) = open(&files);
        volume.compare(NodeId(2), &[mark(NodeId(1), told)]);
        assert!(!volume.is_older_copy());
        volume.compare(NodeId(2), &[mark(NodeId(1), told + 1)]);
        assert!(volume.is_older_copy());
    }

    #[tokio::test(start_paused = true)]
    async fn marks_of_others_share_a_write_or_are_saved_at_the_next_renewal() {
        let files = tempfile::tempdir().unwrap();
        let (log, volume) = open(&files);
        volume.advance(10, |_| false);
        let saved = || {
            volume
                .log
                .note::<VolumeRecord>(Note::VolumeMarks)
                .unwrap()
                .unwrap()
                .marks
        };
        for (count, is_busy) in [(5, true), (6, false)] {
            let writes = volume.log.synced_write();
            volume.compare(NodeId(2), &[mark(NodeId(2), count)]);
            if is_busy {
                write(&log);
            }
            tokio::time::advance(SAVE_INTERVAL).await;
            volume.advance(10, |_| false);
            assert_eq!(saved()[1], mark(NodeId(2), count));
            assert_eq!(volume.log.synced_write(), writes + 1);
        }
    }

    #[test]
    fn an_older_copy_stays_one_across_restarts_until_it_has_caught_up() {
        let files = tempfile::tempdir().unwrap();
        let (log, volume) = open(&files);
        volume.advance(10, |_| false);
        volume.compare(NodeId(2), &[mark(NodeId(1), 1), mark(NodeId(2), 9)]);
        assert!(volume.may_lead(NodeId(2)));
        volume.compare(NodeId(2), &[mark(NodeId(1), 5)]);
        drop((volume, log));

        let (_log, volume) = open(&files);
        assert!(volume.is_older_copy() && !volume.may_lead(NodeId(2)));
        volume.caught_up();
        volume.compare(NodeId(2), &[mark(NodeId(1), 5)]);
        assert!(volume.may_lead(NodeId(2)), "the same mark counts only once");
        assert_eq!(volume.marks(), [mark(NodeId(1), 5), mark(NodeId(2), 9)]);
    }
}
