//! openraft's conformance suite for storage, run with this crate's log and state machine.

use std::io;
use std::sync::Arc;

use cluster_proto::{Epoch, ForwardMessage, NodeId, ShardId, ShareMember};
use futures_util::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{OptionalSend, StorageError};
use storage::{LogOptions, RaftLog, SledKv};

use super::machine::StateMachine;
use super::types::{LogId, Snapshot, SnapshotMeta, StoredMembership};
use super::{LogStore, SnapshotData, TypeConfig};
use crate::base::Observer;
use crate::meta::Meta;

struct Builder;

/// An observer that ignores everything.
pub(crate) struct Nobody;

impl Observer for Nobody {
    fn outbox_ready(&self, _: ShardId) {}
    fn share_member(&self, _: &str, _: &ShareMember, _: bool) {}
    fn owner_lost(&self, _: &str, _: Epoch) {}
    fn session_ended(&self, _: &str, _: cluster_state::EndReason) {}
    fn dropped(&self, _: cluster_state::DropReason, _: &cluster_state::DropReceiver, _: u64) {}
    fn forwarded(&self, _: NodeId, _: Vec<ForwardMessage>) {}
    fn kick(&self, _: &str, _: Epoch, _: crate::KickedBy) -> Option<crate::Kicked> {
        None
    }
    fn fenced(&self) {}
}

pub(crate) fn open_meta(kv: Arc<SledKv>) -> Meta {
    Meta::open(kv, 0, NodeId(1), Arc::new(Nobody), Arc::default()).unwrap()
}

/// A state machine that installs another one's checkpoint. The suite passes it on without the
/// transport, which would read its records.
struct WithoutTransport(StateMachine);

impl RaftStateMachine<TypeConfig> for WithoutTransport {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let SnapshotData::Stored(stored) = snapshot else {
            panic!("the suite has only stored checkpoints");
        };
        let (records, _) = stored.machine.open_chunks()?;
        self.0
            .install_snapshot(meta, SnapshotData::Received(records, None))
            .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.0.get_current_snapshot().await
    }
}

impl StoreBuilder<TypeConfig, LogStore, WithoutTransport, (tempfile::TempDir, RaftLog)> for Builder {
    async fn build(
        &self,
    ) -> Result<((tempfile::TempDir, RaftLog), LogStore, WithoutTransport), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let log = RaftLog::open(&dir.path().join("log"), LogOptions::default()).unwrap();
        let kv = Arc::new(SledKv::open(&dir.path().join("state"), 1 << 20).unwrap());
        let machine = StateMachine {
            machine: Arc::new(open_meta(kv)),
            log: log.group(0).unwrap(),
            _in_use: tokio::sync::watch::channel(()).1,
        };
        let store = LogStore::new(log.group(0).unwrap());
        Ok(((dir, log), store, WithoutTransport(machine)))
    }
}

#[test]
fn log_and_state_machine_pass_the_conformance_suite() {
    TypeConfig::run(Suite::test_all(Builder)).unwrap();
}
