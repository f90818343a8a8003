//! Reads and changes the users, rules and bans in the meta group.

use std::time::Duration;

use cluster_proto::{ChangeAccess, meta_command::Command};

use super::Ops;
use crate::base::{ProposeError, fault};
use crate::room::Resource;
use crate::time::Clock;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a change is not in force on all nodes.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The state does not permit it. For users, rules and bans, the text is one of
    /// [`refusal`](cluster_state::access::refusal).
    #[error("{0}")]
    Refused(String),
    /// The cluster has no room for more users.
    #[error("{}", .0.advice())]
    NoRoom(Resource),
    /// The outcome is unknown.
    #[error("the change may or may not be stored ({0}): check `flotilla ctl cluster status`, and repeat it")]
    Unconfirmed(#[from] ProposeError),
}

impl Ops {
    /// Commits a change, and returns when every node that serves clients has applied it. The caller
    /// sets `request` to a random number.
    ///
    /// # Errors
    /// The change was refused, or not confirmed in time.
    #[expect(
        clippy::disallowed_methods,
        reason = "users belong to no quota, and need only room"
    )]
    pub async fn change_access(&self, mut change: ChangeAccess) -> Result<(), ChangeError> {
        let has_claims = change.users.iter().any(|user| !user.claims.is_empty());
        if has_claims && !self.meta.uses_protocol(cluster_state::protocol::STORED_CLAIMS) {
            let reason = "claims can be stored once all nodes run version 0.8.0: finish the upgrade";
            return Err(ChangeError::Refused(reason.to_owned()));
        }
        // Passwords can still be changed, and access taken away, while the cluster is full.
        let growth = self
            .meta
            .read(|state| state.access().users().growth(&change.users));
        if !growth.is_zero() {
            let room = &self.shards.room;
            room.admit(growth).await.map_err(ChangeError::NoRoom)?;
        }
        change.keeps_earlier_rules = true;
        change.now_ms = self.local.clock.now_ms();
        self.commit_everywhere(Command::ChangeAccess(change)).await
    }

    /// Commits a command, and returns when every node that serves clients has applied it.
    pub(super) async fn commit_everywhere(&self, command: Command) -> Result<(), ChangeError> {
        let (index, response) = self.meta.propose(command, COMMIT_TIMEOUT).await?;
        if !response.accepted {
            return Err(ChangeError::Refused(response.reason));
        }
        fault!(self.local.config.faults, skips_access_barrier => return Ok(()));
        let barrier = &self.routes.barrier;
        Ok(barrier.wait(&self.meta, &self.local.links, index).await?)
    }
}
