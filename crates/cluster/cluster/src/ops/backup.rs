//! Copies of sessions for a backup. They are read from this node's replica of a shard, or from the
//! shard's leader.

use cluster_proto::{ReadSessions, SessionCopies, SessionPlace, ShardId, call_response, failed::Reason};

use super::Ops;
use crate::base::{ProposeError, simulation_env};
use crate::local::{failed, retry};
use crate::shard::{PAUSE, READ_TIMEOUT, Slot};
use crate::time::Clock;

impl Ops {
    /// Reads one page of a shard's sessions and their messages, from the cursor `from`. Together,
    /// all pages contain every message that was acknowledged to its publisher before the first call
    /// and is still pending.
    ///
    /// # Errors
    /// The shard has no leader with a quorum, or a message cannot be read.
    pub async fn session_copies(
        &self,
        shard: ShardId,
        from: SessionPlace,
    ) -> Result<SessionCopies, ProposeError> {
        let slot = self.shards.slot(shard).ok_or(ProposeError::NoQuorum)?;
        let index = self.shards.read_index(shard, READ_TIMEOUT).await?;
        let Some(replica) = self.shards.replica_at(slot, index).await else {
            return self.read_sessions_remote(slot, from).await;
        };
        let now_ms = self.local.clock.now_ms();
        let copies = simulation_env::blocking(move || replica.machine.session_copies(from, now_ms));
        let copies = copies.await.map_err(|_| ProposeError::Stopping)?;
        copies.map_err(|error| ProposeError::Storage(error.to_string()))
    }

    async fn read_sessions_remote(
        &self,
        slot: &Slot,
        from: SessionPlace,
    ) -> Result<SessionCopies, ProposeError> {
        let read = retry(READ_TIMEOUT, PAUSE, || async {
            let read = ReadSessions {
                shard: u32::from(slot.id),
                from: Some(from.clone()),
            };
            self.local.links.ask_leader(slot, read).await.ok()
        });
        read.await
    }

    /// Answers another node's request for copies of sessions, as the leader of the shard.
    pub(crate) async fn answer_sessions(&self, request: ReadSessions) -> call_response::Body {
        let group = match self.shards.readable_leader(request.shard).await {
            Ok(group) => group,
            Err(refusal) => return refusal,
        };
        let from = request.from.unwrap_or_default();
        let now_ms = self.local.clock.now_ms();
        match simulation_env::blocking(move || group.machine.session_copies(from, now_ms)).await {
            Ok(Ok(copies)) => call_response::Body::Sessions(copies),
            Ok(Err(error)) => {
                tracing::error!(%error, shard = request.shard, "backup: reading a message failed");
                failed(Reason::Unknown, None)
            }
            Err(_) => failed(Reason::Stopping, None),
        }
    }
}
