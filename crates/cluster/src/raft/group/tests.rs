//! Tests of a replica whose machine lags behind its log.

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
