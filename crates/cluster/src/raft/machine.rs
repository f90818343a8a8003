//! A group's state machine as openraft's state machine storage. The meaning of entries is up to
//! each [`Machine`]. openraft's snapshots are checkpoints in the state store.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use cluster_proto::raft as proto;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use prost::Message;
use storage::{GroupLog, StorageError};
use tokio::time::Instant;

use super::convert;
use super::log_store::LogStore;
use super::types::{LogId, Payload, Responses, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::measure::{self, Snapshotting};
use crate::simulation_env;

/// The replicated state of a group on this node.
pub(crate) trait Machine: Send + Sync + 'static {
    /// Applies one entry. Blank entries and memberships have no payload; a membership is in
    /// `entry`.
    fn apply(&self, entry: Applied, payload: Option<Bytes>) -> io::Result<Responses>;
    /// Called after a batch of entries.
    fn round_applied(&self) {}
    /// The last applied entry and the membership.
    fn applied(&self) -> proto::Applied;
    /// The index of the last entry applied.
    fn applied_index(&self) -> u64 {
        self.applied().log_id.map_or(0, |id| id.index)
    }
    /// Takes the changes since the last checkpoint for the next one. Blocks.
    fn prepare_checkpoint(&self) -> Result<(), StorageError> {
        Ok(())
    }
    /// The log that must be synced before a prepared checkpoint is written, because the state
    /// refers to its entries. An entry can be applied before this node has synced it: openraft
    /// applies what a quorum has.
    fn log(&self) -> Option<&GroupLog> {
        None
    }
    /// Writes the prepared changes to the state store and returns when they are durable. Blocks.
    fn checkpoint(&self) -> Result<proto::Applied, StorageError>;
    /// The last entry that a durable checkpoint covers; none without a checkpoint.
    fn checkpointed(&self) -> Option<proto::Applied>;
    /// All records of the last checkpoint. Blocks.
    fn records(&self) -> Result<proto::Snapshot, StorageError>;
    /// Replaces the state with a peer's, and returns when it is durable. Blocks.
    fn install(&self, snapshot: proto::Snapshot) -> Result<(), StorageError>;
}

/// Position of an entry in the log, and its membership if it has one.
pub(crate) struct Applied {
    pub(crate) log_id: proto::LogId,
    pub(crate) membership: Option<proto::Membership>,
}

impl Applied {
    /// Records this entry as the last applied one.
    pub(crate) fn note(self, applied: &mut proto::Applied) {
        if let Some(membership) = self.membership {
            applied.membership = Some(proto::StoredMembership {
                log_id: Some(self.log_id),
                membership: Some(membership),
            });
        }
        applied.log_id = Some(self.log_id);
    }
}

/// Records of a checkpoint. A stored checkpoint is only read when it is sent, so creating this
/// costs no memory.
pub(crate) enum SnapshotData {
    /// A checkpoint in this node's state store.
    Stored(Arc<dyn Machine>),
    /// An encoded `Snapshot` from a peer.
    Encoded(Bytes),
}

impl SnapshotData {
    /// Reads and encodes the records. Also returns the log position they belong to. Blocks,
    /// possibly for long.
    pub(crate) fn encode(self) -> Result<(Option<proto::Applied>, Bytes), StorageError> {
        let records = self.read()?;
        let encoded = records.encode_to_vec();
        Ok((records.applied, encoded.into()))
    }

    /// Reads the records and the log position they belong to. Blocks.
    pub(crate) fn read(self) -> Result<proto::Snapshot, StorageError> {
        match self {
            Self::Stored(machine) => machine.records(),
            Self::Encoded(bytes) => proto::Snapshot::decode(bytes).map_err(|error| StorageError::Damaged {
                what: "a snapshot",
                detail: error.to_string(),
            }),
        }
    }
}

/// Adapter from a machine to openraft. Not generic, so that openraft is compiled only once.
pub(crate) struct StateMachine(pub(crate) Arc<dyn Machine>);

impl StateMachine {
    fn snapshot(&self, applied: &proto::Applied) -> Snapshot {
        let (last_log_id, last_membership) = state(applied);
        Snapshot {
            meta: SnapshotMeta {
                last_log_id,
                last_membership,
            },
            snapshot: SnapshotData::Stored(self.0.clone()),
        }
    }
}

/// A snapshot received from a peer.
pub(crate) fn received_snapshot(applied: &proto::Applied, data: Bytes) -> Snapshot {
    let (last_log_id, last_membership) = state(applied);
    Snapshot {
        meta: SnapshotMeta {
            last_log_id,
            last_membership,
        },
        snapshot: SnapshotData::Encoded(data),
    }
}

fn state(applied: &proto::Applied) -> (Option<LogId>, StoredMembership) {
    let membership = applied
        .membership
        .as_ref()
        .map(convert::stored_membership)
        .unwrap_or_default();
    (applied.log_id.as_ref().map(convert::log_id), membership)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> io::Result<T> {
    Ok(simulation_env::blocking(work).await.map_err(io::Error::other)??)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(state(&self.0.applied()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let log_id = convert::log_id_to_proto(&entry.log_id);
            let (membership, payload) = match entry.payload {
                EntryPayload::Blank => (None, None),
                EntryPayload::Normal(Payload(bytes)) => (None, Some(bytes)),
                EntryPayload::Membership(members) => (Some(convert::membership_to_proto(&members)), None),
            };
            let responses = self.0.apply(Applied { log_id, membership }, payload)?;
            if let Some(responder) = responder {
                responder.send(responses);
            }
        }
        self.0.round_applied();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self(self.0.clone())
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let machine = self.0.clone();
        let began = Instant::now();
        blocking(move || machine.install(snapshot.read()?)).await?;
        measure::snapshot(Snapshotting::Install, began.elapsed());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.checkpointed().map(|applied| self.snapshot(&applied)))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let machine = self.0.clone();
        blocking(move || machine.prepare_checkpoint()).await?;
        if let Some(log) = self.0.log() {
            LogStore::new(log.clone()).synced().await?;
        }
        let machine = self.0.clone();
        let began = Instant::now();
        let applied = blocking(move || machine.checkpoint()).await?;
        measure::snapshot(Snapshotting::Write, began.elapsed());
        Ok(self.snapshot(&applied))
    }
}
