//! Tests of a replica that lags: its machine behind its log, or its log behind the leader's.

use std::io;

use bytes::Bytes;
use cluster_proto::raft as proto;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use storage::{LogOptions, RaftLog, Segments, StorageError};

use super::*;
use crate::raft::{Applied, LongTurn, Responses, SnapshotBodies};

/// A machine that applies entries only after it is opened, and then slowly.
#[derive(Default)]
struct Lagging {
    is_open: watch::Sender<bool>,
    applied: Mutex<proto::Applied>,
}

impl Machine for Lagging {
    fn apply(&self, entry: Applied, _: Option<Bytes>) -> io::Result<Responses> {
        entry.note(&mut self.applied.lock());
        Ok(Responses::default())
    }

    fn apply_in_turn(
        &self,
        entry: Applied,
        payload: Option<Bytes>,
    ) -> BoxFuture<'_, io::Result<(Responses, Option<LongTurn>)>> {
        Box::pin(async move {
            self.is_open
                .subscribe()
                .wait_for(|is_open| *is_open)
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok((self.apply(entry, payload)?, None))
        })
    }

    fn applied(&self) -> proto::Applied {
        self.applied.lock().clone()
    }

    fn checkpoint(&self) -> Result<proto::Applied, StorageError> {
        unreachable!("the test takes no checkpoint")
    }

    fn checkpointed(&self) -> Option<proto::Applied> {
        None
    }

    fn open_chunks(&self) -> Result<(proto::Snapshot, Option<SnapshotBodies>), StorageError> {
        unreachable!("the group has no other replica")
    }

    fn install(&self, _: proto::Snapshot, _: Option<Segments>) -> Result<(), StorageError> {
        unreachable!("the group has no other replica")
    }
}

#[tokio::test]
async fn a_removal_waits_for_the_entries_that_are_being_applied() {
    let limit = Duration::from_secs(60);
    let files = tempfile::tempdir().unwrap();
    let logs = RaftLog::open(files.path(), LogOptions::default()).unwrap();
    let log = logs.group(META_GROUP).unwrap();
    let volume = Volume::open(NodeId(1), log.clone()).unwrap();
    let machine = Arc::new(Lagging::default());
    let faults = FaultInjection::default();
    let starting = RaftGroup::start(META_GROUP, log, machine.clone(), None, volume, faults);
    let group = starting.await.unwrap();
    let voters = BTreeMap::from([(NodeId(1), String::new())]);
    group.initialize(voters).await.unwrap();
    let applying = async {
        while machine.is_open.receiver_count() == 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(limit, applying).await.unwrap();

    tokio::time::pause();
    machine.is_open.send_replace(true);
    group.stop().await;
    assert_eq!(machine.applied().log_id, None, "a stop alone does not wait");

    timeout(limit, group.stop_for_removal()).await.unwrap();
    assert_eq!(machine.applied_index(), LogIndex(1));
}

/// Sends an empty replica only the first entry of its group, which names it as the only voter.
/// Returns whether it elects itself while its leader stays silent.
async fn elects_itself(refill_index: u64) -> bool {
    let files = tempfile::tempdir().unwrap();
    // The paused clock would not wait for a thread that writes the log.
    let options = LogOptions {
        writing: storage::Writing::at_once(),
        ..LogOptions::default()
    };
    let logs = RaftLog::open(files.path(), options).unwrap();
    let log = logs.group(META_GROUP).unwrap();
    let volume = Volume::open(NodeId(1), log.clone()).unwrap();
    let store = LogStore::new(log.clone());
    let noting = store.flushed(|log, flushed| log.save_note(Note::RefillIndex, &refill_index, flushed));
    noting.await.unwrap();
    let faults = FaultInjection::default();
    let starting = RaftGroup::start(
        META_GROUP,
        log,
        Arc::new(Lagging::default()),
        None,
        volume,
        faults,
    );
    let group = starting.await.unwrap();
    let founding = proto::Membership {
        configs: vec![proto::Voters { ids: vec![1] }],
        nodes: vec![proto::Node {
            id: 1,
            address: String::new(),
        }],
    };
    let leader = LeaderId { term: 5, node: 2 };
    let request = AppendEntries {
        vote: Some(Vote {
            leader: Some(leader),
            committed: true,
        }),
        entries: vec![proto::Entry {
            log_id: Some(proto::LogId::default()),
            payload: Some(proto::entry::Payload::Membership(founding)),
        }],
        ..AppendEntries::default()
    };
    let answer = group.append(request).await.unwrap().answer;
    assert!(matches!(answer, Some(Answer::Success(_))), "{answer:?}");

    tokio::time::pause();
    let wait = group.raft.wait(Some(10 * times::ELECTION_MAX));
    let campaign = wait.metrics(|metrics| metrics.current_term > leader.term, "a later term");
    let has_campaigned = campaign.await.is_ok();
    tokio::time::resume();
    group.stop().await;
    has_campaigned
}

#[tokio::test]
async fn a_replica_does_not_campaign_while_it_is_filled() {
    assert!(!elects_itself(100).await);
    assert!(elects_itself(0).await, "a complete replica does");
}
