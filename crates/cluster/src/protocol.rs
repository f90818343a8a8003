//! Versions of the cluster protocol, which include the commands in the log. Features of a version
//! are used once every member supports it. From then on nodes with older versions are refused,
//! because they would apply the log differently.

use cluster_proto::{RaiseProtocol, meta_command::Command};
use tracing::{debug, info};

use crate::duties::meta::WITHIN;
use crate::node::Inner;
use crate::{Cluster, StartError};

/// The latest version that this program supports. It supports all earlier ones, too.
///
/// Add a version for each command or field that older nodes would ignore. Propose it only if
/// [`Cluster::protocol`] has reached that version. Raise the program's version with it, and list
/// both in `docs/upgrades.md`.
pub const LATEST: u32 = 4;

/// The first version that has each feature.
pub(crate) mod since {
    /// `release_max`: large sessions end in parts.
    pub(crate) const RELEASE_MAX: u32 = 2;
    /// `ChangeAccess`.
    pub(crate) const ACCESS: u32 = 3;
    /// Committed assignments of an outbox's messages to members of shared subscriptions.
    pub(crate) const ASSIGNMENTS: u32 = 4;
    /// `Lease.expired`.
    pub(crate) const EXPIRED_LEASES: u32 = 4;
    /// Health reports and findings.
    pub(crate) const HEALTH: u32 = 4;
    /// `RewindSource`.
    pub(crate) const REWIND: u32 = 4;
    /// `DeclareSettings`.
    pub(crate) const SETTINGS: u32 = 4;
    /// `Append.source_floor`.
    pub(crate) const SOURCE_FLOOR: u32 = 4;
    /// `RecordVoters`.
    pub(crate) const VOTERS: u32 = 4;
    /// `Connect.window`.
    pub(crate) const WINDOW: u32 = 4;
}

/// Checks that this program can apply the logs in the data directory.
pub(crate) fn check(used: u32, known: u32) -> Result<(), StartError> {
    match used <= known {
        true => Ok(()),
        false => Err(StartError::TooOld { used, known }),
    }
}

impl Cluster {
    /// The version of the cluster protocol in use, which all members support. Features of later
    /// versions must not be used yet.
    pub fn protocol(&self) -> u32 {
        self.0.protocol()
    }
}

impl Inner {
    pub(crate) fn protocol(&self) -> u32 {
        self.groups.read_meta(cluster_state::MetaState::protocol)
    }

    /// Starts to use the latest version that all members support. Called on the leader of the meta
    /// group.
    pub(crate) async fn raise_protocol(&self) {
        let used = self.protocol();
        if used >= self.config.protocol {
            return;
        }
        let Some(version) = self.known_to_all().filter(|version| *version > used) else {
            return;
        };
        let raise = Command::RaiseProtocol(RaiseProtocol { version });
        if let Ok((_, response)) = self.meta_propose(raise, WITHIN).await
            && response.accepted
        {
            // A new node without peers has no older version to shut out.
            if self.peer_config().is_none() && self.identity.incarnation() == 1 {
                return debug!(version, "protocol version chosen");
            }
            info!(
                target: "audit",
                event = "protocol raised",
                version,
                "the cluster now uses this protocol version: nodes with older versions are refused from now on"
            );
        }
    }

    /// The latest version that all members support. `None`: a member is not running and may return
    /// as an older version.
    fn known_to_all(&self) -> Option<u32> {
        let voters = self.groups.meta.members().voters;
        let all: Vec<u64> = self.groups.read_meta(|state| {
            let members = state.members().map(|member| member.node);
            // Founding nodes may not have joined yet.
            let voters = voters.into_iter().filter(|node| !state.is_retired(*node));
            members.chain(voters).collect()
        });
        let mut others = all.into_iter().filter(|node| *node != self.node_id);
        others.try_fold(self.config.protocol, |known, node| {
            Some(known.min(self.membership.heartbeats.protocol_of(node)?))
        })
    }
}
