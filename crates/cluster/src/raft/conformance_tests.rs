//! openraft's conformance suite for storage, run with this crate's log and state machine.

use std::sync::Arc;

use cluster_proto::{Epoch, ForwardMessage, NodeId, ShardId, ShareMember};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use storage::{LogOptions, RaftLog, SledKv};

use super::machine::StateMachine;
use super::{LogStore, TypeConfig};
use crate::base::Observer;
use crate::meta::Meta;

struct Builder;

/// An observer that ignores everything.
pub(crate) struct Nobody;

impl Observer for Nobody {
    fn outbox_ready(&self, _: ShardId) {}
    fn share_member(&self, _: &str, _: &ShareMember, _: bool) {}
    fn owner_lost(&self, _: &str, _: Epoch) {}
    fn session_ended(&self, _: &str, _: &'static str) {}
    fn dropped(&self, _: &'static str, _: u64) {}
    fn forwarded(&self, _: NodeId, _: Vec<ForwardMessage>) {}
    fn kick(&self, _: &str, _: Epoch, _: crate::KickedBy) -> Option<crate::Kicked> {
        None
    }
    fn fenced(&self) {}
}

pub(crate) fn open_meta(kv: Arc<SledKv>) -> Meta {
    Meta::open(kv, 0, NodeId(1), Arc::new(Nobody), Arc::default()).unwrap()
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, (tempfile::TempDir, RaftLog)> for Builder {
    async fn build(
        &self,
    ) -> Result<((tempfile::TempDir, RaftLog), LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let log = RaftLog::open(&dir.path().join("log"), LogOptions::default()).unwrap();
        let kv = Arc::new(SledKv::open(&dir.path().join("state"), 1 << 20).unwrap());
        let machine = StateMachine {
            machine: Arc::new(open_meta(kv)),
            log: log.group(0).unwrap(),
        };
        let store = LogStore::new(log.group(0).unwrap());
        Ok(((dir, log), store, machine))
    }
}

#[test]
fn log_and_state_machine_pass_the_conformance_suite() {
    TypeConfig::run(Suite::test_all(Builder)).unwrap();
}
