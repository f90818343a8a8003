//! A group's state machine as openraft's state machine storage. The meaning of entries is up to
//! each [`Machine`]. openraft's snapshots are checkpoints in the state store.
//!
//! A shard's snapshot has two parts: the *records* of its state, and the message *bodies* that they
//! refer to. Bodies are kept in files called *segments*.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::LogIndex;
use cluster_proto::raft as proto;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use storage::{GroupLog, SegmentKey, Segments, StorageError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::convert;
use super::log_store::{LogStore, Payloads};
use super::long_work::LongTurn;
use super::types::{LogId, Responses, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::base::simulation_env;

/// A replica that has applied entries for this long yields to other tasks.
const BUSY_MAX: Duration = Duration::from_millis(1);

/// The replicated state of a group on this node.
pub(crate) trait Machine: Send + Sync + 'static {
    /// Applies one entry. Blank entries and memberships have no payload; a membership is in
    /// `entry`.
    fn apply(&self, entry: Applied, payload: Option<Bytes>) -> io::Result<Responses>;
    /// Like `apply`, but an expensive entry first waits for a permit. The caller has to `end` it.
    fn apply_in_turn(
        &self,
        entry: Applied,
        payload: Option<Bytes>,
    ) -> BoxFuture<'_, io::Result<(Responses, Option<LongTurn>)>> {
        Box::pin(async move { Ok((self.apply(entry, payload)?, None)) })
    }
    /// The last applied entry and the membership.
    fn applied(&self) -> proto::Applied;
    /// The index of the last entry applied.
    fn applied_index(&self) -> LogIndex {
        self.applied().log_id.map_or(LogIndex(0), |id| LogIndex(id.index))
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
    /// All records of the last checkpoint, and the place of the bodies that they refer to. Blocks.
    fn open_chunks(&self) -> Result<(proto::Snapshot, Option<SnapshotBodies>), StorageError>;
    /// Reads a snapshot's body that is in none of its segments, unless it was deleted. Blocks.
    fn other_body(&self, _: &SegmentKey) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }
    /// The bodies that this replica need not be sent for a snapshot at an index. Returns `None` if
    /// the group stores no messages. Blocks.
    fn own_bodies(&self, _index: u64) -> Result<Option<OwnBodies>, StorageError> {
        Ok(None)
    }
    /// Checks that a peer's snapshot has everything that its records refer to.
    fn check_complete(&self, _: &proto::Snapshot, _bodies: Option<&Segments>) -> Result<(), String> {
        Ok(())
    }
    /// Replaces the state with a peer's, and returns when it is durable. Blocks.
    fn install(&self, snapshot: proto::Snapshot, bodies: Option<Segments>) -> Result<(), StorageError>;
}

/// The message bodies of a snapshot that is being sent.
pub(crate) struct SnapshotBodies {
    pub(crate) segments: Segments,
    /// The keys of the bodies, sorted.
    pub(crate) keys: Vec<SegmentKey>,
}

/// The message bodies that the receiver of a snapshot has already.
pub(crate) struct OwnBodies {
    pub(crate) segments: Segments,
    /// The segments have all bodies up to this key.
    pub(crate) last: Option<SegmentKey>,
}

impl OwnBodies {
    /// An empty set of bodies, in the same directory as `segments`.
    pub(crate) fn none(segments: &Segments) -> Self {
        Self {
            segments: segments.emptied(),
            last: None,
        }
    }
}

/// Position of an entry in the log, and its membership if it has one.
pub(crate) struct Applied {
    pub(crate) log_id: proto::LogId,
    pub(crate) membership: Option<proto::Membership>,
}

impl Applied {
    /// Records this entry as the last applied one.
    pub(crate) fn note(self, applied: &mut proto::Applied) {
        let is_later = applied.log_id.is_none_or(|last| last.index < self.log_id.index);
        debug_assert!(is_later, "entries are applied once, and in order");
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
    Stored(StateMachine),
    /// A peer's snapshot, and its bodies if the group has any.
    Received(proto::Snapshot, Option<Segments>),
}

/// Adapter from a machine to openraft. Not generic, so that openraft is compiled only once.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub(crate) machine: Arc<dyn Machine>,
    /// The group's log, which records damage.
    pub(crate) log: GroupLog,
    /// Shows the group that a task still uses the machine.
    pub(super) _in_use: watch::Receiver<()>,
}

impl StateMachine {
    fn call<T>(&self, work: impl FnOnce(&dyn Machine) -> Result<T, StorageError>) -> Result<T, StorageError> {
        work(&*self.machine).inspect_err(|error| self.log.note_damage(error))
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Machine) -> Result<T, StorageError> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        Ok(simulation_env::blocking(move || this.call(work))
            .await
            .map_err(io::Error::other)??)
    }

    fn snapshot(&self, applied: &proto::Applied) -> Snapshot {
        let (last_log_id, last_membership) = state(applied);
        Snapshot {
            meta: SnapshotMeta {
                last_log_id,
                last_membership,
            },
            snapshot: SnapshotData::Stored(self.clone()),
        }
    }
}

/// Checks a snapshot from a peer. Blocks.
pub(crate) fn received_snapshot(
    machine: &dyn Machine,
    applied: &proto::Applied,
    records: proto::Snapshot,
    bodies: Option<Segments>,
) -> Result<Snapshot, String> {
    machine.check_complete(&records, bodies.as_ref())?;
    let (last_log_id, last_membership) = state(applied);
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id,
            last_membership,
        },
        snapshot: SnapshotData::Received(records, bodies),
    })
}

fn state(applied: &proto::Applied) -> (Option<LogId>, StoredMembership) {
    let membership = applied
        .membership
        .as_ref()
        .map(convert::stored_membership)
        .unwrap_or_default();
    (applied.log_id.as_ref().map(convert::log_id), membership)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(state(&self.machine.applied()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut busy_since = Instant::now();
        let mut payloads = Payloads::new(&self.log);
        while let Some(entry) = entries.next().await {
            if busy_since.elapsed() > BUSY_MAX {
                tokio::task::yield_now().await;
                busy_since = Instant::now();
            }
            let (entry, responder) = entry?;
            let log_id = convert::log_id_to_proto(&entry.log_id);
            let (membership, payload) = match entry.payload {
                EntryPayload::Blank => (None, None),
                EntryPayload::Normal(payload) => (None, Some(payloads.bytes(entry.log_id, payload).await?)),
                EntryPayload::Membership(members) => (Some(convert::membership_to_proto(&members)), None),
            };
            let applied = Applied { log_id, membership };
            let (responses, turn) = self.machine.apply_in_turn(applied, payload).await?;
            if let Some(responder) = responder {
                responder.send(responses);
            }
            if let Some(turn) = turn {
                turn.end().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let began = Instant::now();
        let SnapshotData::Received(records, bodies) = snapshot else {
            return Err(io::Error::other("a replica cannot install its own checkpoint"));
        };
        self.blocking(move |machine| machine.install(records, bodies))
            .await?;
        metrics::histogram!("flotilla_snapshot_duration_seconds", "step" => "install")
            .record(began.elapsed());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.machine.checkpointed().map(|applied| self.snapshot(&applied)))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let requested = self.machine.applied_index().0;
        self.blocking(move |machine| machine.prepare_checkpoint()).await?;
        if let Some(log) = self.machine.log() {
            LogStore::new(log.clone()).synced().await?;
        }
        let began = Instant::now();
        let applied = self.blocking(move |machine| machine.checkpoint()).await?;
        let index = applied.log_id.map_or(0, |id| id.index);
        debug_assert!(
            index >= requested,
            "a checkpoint has all that was applied before it"
        );
        metrics::histogram!("flotilla_snapshot_duration_seconds", "step" => "write").record(began.elapsed());
        Ok(self.snapshot(&applied))
    }
}
