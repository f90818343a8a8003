//! Reads and changes the users, rules and bans in the meta group.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{ChangeAccess, meta_command::Command};
pub use cluster_state::access::*;
use tokio::time::timeout;

use crate::protocol::since;
use crate::{Clock, Cluster, ProposeError};

/// Time for a cluster that was just started or upgraded to raise its protocol version.
const PROTOCOL_WITHIN: Duration = Duration::from_secs(5);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// The reason why a change is not in force on all nodes.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The state does not permit it. The text is one of [`refusal`].
    #[error("{0}")]
    Refused(String),
    /// A member may not know the command.
    #[error(
        "users, rules and bans can be stored once all members have been up with this version of \
         Flotilla: check `flotilla ctl cluster status`, and upgrade or start the others"
    )]
    OlderMembers,
    /// A single node has no room for more users.
    #[error("the disk is nearly full: free some space")]
    DiskFull,
    /// The outcome is unknown.
    #[error("the change may or may not be stored ({0}): check `flotilla ctl cluster status`, and repeat it")]
    Unconfirmed(#[from] ProposeError),
}

impl Cluster {
    /// Reads this node's copy. Keep it short: the meta group cannot apply entries meanwhile.
    pub fn read_access<T>(&self, look: impl FnOnce(&AccessState) -> T) -> T {
        self.0.groups.read_meta(|state| look(state.access()))
    }

    /// A number that grows after each change of this node's copy.
    pub fn access_generation(&self) -> u64 {
        self.0
            .groups
            .meta
            .machine
            .access_generation
            .load(Ordering::Acquire)
    }

    /// Returns when `access_generation` has changed since the last call. For one task only.
    pub async fn access_changed(&self) {
        self.0.groups.meta.machine.access_changed.notified().await;
    }

    /// Commits a change, and returns when every node that serves clients has applied it. The caller
    /// sets `request` to a random number.
    ///
    /// # Errors
    /// The change was refused, or not confirmed in time.
    pub async fn change_access(&self, mut change: ChangeAccess) -> Result<(), ChangeError> {
        let node = &self.0;
        let mut applied = node.groups.meta.machine.watch_applied();
        let raised = async { while node.protocol() < since::ACCESS && applied.changed().await.is_ok() {} };
        timeout(PROTOCOL_WITHIN, raised)
            .await
            .map_err(|_| ChangeError::OlderMembers)?;
        // Access can still be taken away on a full disk.
        let adds_users = change.users.iter().any(|user| user.exists != Some(true));
        if adds_users && self.is_short_of_disk() {
            return Err(ChangeError::DiskFull);
        }
        change.now_ms = node.clock.now_ms();
        let (index, response) = node
            .meta_propose(Command::ChangeAccess(change), COMMIT_WITHIN)
            .await?;
        if !response.accepted {
            return Err(ChangeError::Refused(response.reason));
        }
        Ok(node.barrier.wait(&node.groups, &node.links, index).await?)
    }
}
