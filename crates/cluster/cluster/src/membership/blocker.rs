//! Conditions that keep a node from serving until an operator acts, or it has caught up.

use cluster_proto::{NodeId, VolumeMark};

use super::Membership;
use crate::base::fault;
use crate::local::{CANNOT_CATCH_UP, DataState, LifeEvent, OLDER_COPY};

/// A condition that keeps a node from serving clients, with its explanation for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// Another cluster has a member at this node's address or name.
    OtherCluster(String),
    /// The data directory was restored from an older copy, and has not caught up.
    OlderCopy(&'static str),
    /// The cluster has an outdated protocol, and a peer runs too old a version.
    Upgrade(String),
}

impl Blocker {
    /// The finding, and its remedy.
    pub fn reason(&self) -> &str {
        match self {
            Self::OtherCluster(reason) | Self::Upgrade(reason) => reason,
            Self::OlderCopy(reason) => reason,
        }
    }
}

impl Membership {
    /// The reason why this node is kept from serving, if there is one.
    pub(crate) fn blocker(&self) -> Option<Blocker> {
        if let Some(reason) = self.other_cluster.conflict() {
            Some(Blocker::OtherCluster(reason))
        } else if self.cannot_catch_up() {
            Some(Blocker::OlderCopy(CANNOT_CATCH_UP))
        } else if self.local.volume.is_older_copy() {
            Some(Blocker::OlderCopy(OLDER_COPY))
        } else {
            self.upgrade_obstacle().map(Blocker::Upgrade)
        }
    }

    /// Reports the state of the data directory to the state machine that decides whether this node
    /// serves.
    pub(crate) fn check_data(&self) {
        self.handle_observed(|| LifeEvent::DataChecked(self.data_state()));
    }

    fn data_state(&self) -> DataState {
        let is_older_copy = self.local.volume.is_older_copy();
        if self.other_cluster.conflict().is_some() || self.cannot_catch_up() {
            DataState::Contradicted
        } else if is_older_copy {
            DataState::OlderCopy
        } else {
            DataState::Current
        }
    }

    /// Takes in the volumes' marks (write counters) that another node knows. If it knows a higher
    /// mark for this node than this node does, the data directory is an older copy.
    pub(crate) fn compare_volumes(&self, from: NodeId, mut marks: &[VolumeMark]) {
        fault!(self.local.config.faults, trusts_older_volumes => marks = &[]);
        self.local.volume.compare(from, marks);
    }

    /// Whether the volume is an older copy on which this node is the meta group's only voter. It
    /// has elected itself since its start, so its log contradicts those of the others.
    pub(crate) fn cannot_catch_up(&self) -> bool {
        self.meta.started_as_only_voter && self.local.volume.is_older_copy()
    }
}
