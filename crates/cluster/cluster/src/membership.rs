//! Membership: forming and joining a cluster, leases, and readiness.
//!
//! The meta group is the Raft group that stores the members. A node joins it, gets a *lease* from
//! its leader, catches up, and then serves clients while it renews the lease. A silent node is
//! *declared down*, and has to join again as a new *incarnation*. A node that has left for good is
//! *retired*.

mod actions;
mod blocker;
mod clocks;
mod drain;
mod formation;
mod grants;
mod greetings;
mod heartbeats;
pub(crate) mod other_cluster;
mod outdated;
mod planned_size;
mod readiness;
mod renewal;
mod voters;

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_proto::{Incarnation, NodeId};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use transport::Peers;

use crate::base::StatusLog;
use crate::health::Health;
use crate::local::{CatchUp, LifeEvent, LocalNode, Phase};
use crate::meta::MetaGroup;
use crate::routes::Routes;
use crate::shard::Shards;

pub use blocker::Blocker;
pub(crate) use drain::Draining;
pub(crate) use heartbeats::Heartbeats;
pub(crate) use other_cluster::OtherCluster;
pub use planned_size::is_surplus_pod;
pub(crate) use planned_size::ordinal;

/// This node as a member, and what it knows of the other members' state.
pub(crate) struct Membership {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    routes: Arc<Routes>,
    health: Arc<Health>,
    pub(crate) heartbeats: Heartbeats,
    /// The members that have not answered a takeover since the last renewal. The next renewal names
    /// them, so that the leader declares them down as soon as their leases are over.
    pub(crate) awaited: Mutex<BTreeSet<NodeId>>,
    /// Notified when this node leads the meta group, but its quorum is too old for a lease.
    pub(crate) missed_grant: Notify,
    pub(crate) draining: Draining,
    pub(crate) other_cluster: OtherCluster,
    outdated: outdated::OutdatedPeers,
    pub(crate) planned_size: planned_size::PlannedSize,
    /// The addresses that the other members had before this start. A node that has any never founds
    /// a cluster.
    pub(crate) recorded_peers: Vec<String>,
    /// The latest attempt to catch up that `local::life` has asked for.
    catch_ups: watch::Sender<CatchUp>,
    /// Nodes that are down, with their incarnations, whose pending calls have been failed.
    given_up: Mutex<BTreeSet<(NodeId, Incarnation)>>,
    /// Limits the warnings that the cluster rejects this node.
    rejections: Mutex<StatusLog>,
}

impl Membership {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        meta: &Arc<MetaGroup>,
        shards: &Arc<Shards>,
        routes: &Arc<Routes>,
        health: &Arc<Health>,
        other_cluster: OtherCluster,
        recorded_peers: Vec<String>,
    ) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            routes: routes.clone(),
            health: health.clone(),
            heartbeats: Heartbeats::default(),
            awaited: Mutex::default(),
            missed_grant: Notify::new(),
            draining: Draining::default(),
            other_cluster,
            outdated: outdated::OutdatedPeers::default(),
            planned_size: planned_size::PlannedSize::default(),
            recorded_peers,
            catch_ups: watch::Sender::default(),
            given_up: Mutex::default(),
            rejections: Mutex::default(),
        }
    }

    /// Whether this node has left its cluster for good.
    pub(crate) fn is_retired(&self) -> bool {
        self.local.lease.is_in(Phase::Left)
    }

    /// Updates everything that depends on the list of members: whether this node is the only one,
    /// whether it syncs its log, and the links to its peers.
    pub(crate) fn refresh_members(&self) {
        let (count, me) = self.meta.read(|state| {
            let me = state.member(self.local.id.0).is_some();
            (state.members().count(), me)
        });
        let raft = self.meta.group.members();
        let alone = count == 1 && me && raft.voters.len() + raft.learners.len() == 1;
        if self.local.is_alone() && !alone {
            self.handle(LifeEvent::GotPeers);
        } else if alone && !self.local.is_alone() && self.meta.group.leads() {
            self.handle(LifeEvent::BecameAlone);
        }
        self.update_log_sync();
        let Some(peers) = &self.local.links.peers else {
            return;
        };
        for (node, address) in self.meta.addresses() {
            let unknown = || cluster_proto::Member {
                node: node.0,
                address,
                ..Default::default()
            };
            let member = self.meta.member(node).unwrap_or_else(unknown);
            self.local.links.record_reported_address(&member);
        }
        self.fail_calls_to_down_nodes(peers);
        let mut retired = peers.nodes();
        self.meta
            .read(|state| retired.retain(|node| state.is_retired(node.0)));
        for node in retired {
            self.local.links.forget(node);
            self.routes.barrier.forget(node);
        }
    }

    /// Fails the calls that wait for nodes that are declared down, once for each of their
    /// incarnations.
    fn fail_calls_to_down_nodes(&self, peers: &Peers) {
        let down: Vec<(NodeId, Incarnation)> = self.meta.read(|state| {
            let down = state.members().filter(|member| member.down);
            down.map(|member| (member.node_id(), Incarnation(member.incarnation)))
                .collect()
        });
        let mut given_up = self.given_up.lock();
        given_up.retain(|one| down.contains(one));
        for (node, incarnation) in down {
            if node != self.local.id && given_up.insert((node, incarnation)) {
                peers.give_up(node);
            }
        }
    }

    /// Syncs the log if any member promises that to its publishers. A node that has not caught up
    /// may not know of such a member yet, so it syncs, too.
    pub(crate) fn update_log_sync(&self) {
        let is_needed = self
            .meta
            .read(|state| state.needs_synced_logs(&self.meta.settings));
        self.shards
            .log
            .force_sync(is_needed || !self.local.lease.keeps_clients());
    }
}
