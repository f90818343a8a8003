//! Settings that must agree between nodes. A node declares its values in the meta group before it
//! serves clients, and uses the safe combination of all members' values.

use std::time::Duration;

use cluster_proto::{DeclareSettings, NodeSettings, TenantSettings, meta_command::Command};
use cluster_state::SettingDifference;

use crate::duties::meta::WITHIN;
use crate::node::Inner;
use crate::protocol::since;
use crate::{AckLevel, Cluster, Config};

/// The configured values. A node without peers has one copy of everything, and no time limits.
pub(crate) fn own(config: &Config) -> NodeSettings {
    let ack = match config.ack {
        AckLevel::QuorumSynced => "quorum-synced",
        AckLevel::Quorum => "quorum",
        AckLevel::Received => "received",
    };
    let alone = NodeSettings {
        replication_factor: 1,
        meta_voters_max: 1,
        ack: ack.to_owned(),
        tenants: Some(config.tenants.clone()),
        ..NodeSettings::default()
    };
    let Some(peers) = &config.peers else { return alone };
    NodeSettings {
        replication_factor: peers.replication_factor as u32,
        meta_voters_max: peers.meta_voters_max as u32,
        lease_ms: peers.lease.as_millis() as u64,
        down_after_ms: peers.down_after.as_millis() as u64,
        replace_after_ms: peers.replace_after.as_millis() as u64,
        ..alone
    }
}

/// The values in use: the highest of all members.
pub(crate) struct Agreed {
    pub(crate) replication_factor: usize,
    pub(crate) meta_voters_max: usize,
    /// The longest lease that a member takes. Each takes the one that it has declared.
    pub(crate) lease: Duration,
    pub(crate) down_after: Duration,
    pub(crate) replace_after: Duration,
}

impl Inner {
    pub(crate) fn agreed(&self) -> Agreed {
        self.groups.read_meta(|state| {
            let count = |setting: fn(&NodeSettings) -> u32| state.highest(&self.settings, setting) as usize;
            let time = |setting: fn(&NodeSettings) -> u64| {
                Duration::from_millis(state.highest(&self.settings, setting))
            };
            Agreed {
                replication_factor: count(|settings| settings.replication_factor),
                meta_voters_max: count(|settings| settings.meta_voters_max),
                lease: time(|settings| settings.lease_ms),
                down_after: time(|settings| settings.down_after_ms),
                replace_after: time(|settings| settings.replace_after_ms),
            }
        })
    }

    /// Declares this node's settings, unless the meta group has them or cannot store them yet.
    /// False: that has failed.
    pub(crate) async fn declare_settings(&self) -> bool {
        let is_declared = self.groups.read_meta(|state| {
            let me = state.member(self.node_id);
            state.protocol() < since::SETTINGS
                || me.is_some_and(|me| me.settings.as_ref() == Some(&self.settings))
        });
        if is_declared || self.config.faults.own_settings() {
            return true;
        }
        let declare = Command::DeclareSettings(DeclareSettings {
            node: self.node_id,
            incarnation: self.identity.incarnation(),
            settings: Some(self.settings.clone()),
        });
        match self.meta_propose(declare, WITHIN).await {
            Ok((index, response)) => response.accepted && self.groups.wait_meta(index, WITHIN).await,
            Err(_) => false,
        }
    }

    /// Syncs the log if any member promises that to its publishers. A node that has not caught up
    /// may not know of such a member yet, so it syncs, too.
    pub(crate) fn follow_durability(&self) {
        let is_needed = self
            .groups
            .read_meta(|state| state.needs_synced_logs(&self.settings));
        self.groups
            .log
            .force_sync(is_needed || !self.membership.lease.is_ready());
    }
}

impl Cluster {
    /// The tenant settings that all nodes use. `None`: the configured ones apply. A change
    /// increases [`Cluster::access_generation`].
    pub fn tenants(&self) -> Option<TenantSettings> {
        self.0.groups.read_meta(|state| state.tenants().cloned())
    }

    /// The configuration keys that must agree between nodes, but do not.
    pub fn setting_differences(&self) -> Vec<SettingDifference> {
        self.0
            .groups
            .read_meta(cluster_state::MetaState::setting_differences)
    }
}
