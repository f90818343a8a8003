//! Settings that must agree between nodes. A node declares its values in the meta group before it
//! serves clients, and uses the safe combination of all members' values.
//!
//! For example, while a rolling restart raises the replication factor from 3 to 5, all nodes use 5.

use std::time::Duration;

use cluster_proto::{DeclareSettings, NodeSettings, meta_command::Command};

use super::group::{META_TIMEOUT, MetaGroup};
use crate::base::{AckLevel, Config, fault};

/// The configured values. A node without peers has one copy of everything, and no time limits.
pub(crate) fn configured_settings(config: &Config) -> NodeSettings {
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

impl MetaGroup {
    pub(crate) fn agreed(&self) -> Agreed {
        self.read(|state| {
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

    /// Declares this node's settings, unless the meta group has them. Returns false if that has
    /// failed.
    pub(crate) async fn declare_settings(&self) -> bool {
        fault!(self.local.config.faults, own_settings => return true);
        let mut settings = self.settings.clone();
        settings.messages = Some(Box::new(self.local.config.messages.clone()));
        settings.machine.clone_from(&self.local.config.machine);
        let is_declared = self.read(|state| {
            let me = state.member(self.local.id.0);
            me.is_some_and(|me| me.settings.as_ref() == Some(&settings))
        });
        if is_declared {
            return true;
        }
        let declare = Command::DeclareSettings(DeclareSettings {
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
            settings: Some(settings),
        });
        match self.propose(declare, META_TIMEOUT).await {
            Ok((index, response)) => response.accepted && self.wait_applied(index, META_TIMEOUT).await,
            Err(_) => false,
        }
    }
}
