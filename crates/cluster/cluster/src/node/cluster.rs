//! The handle of a running node, through which the broker reaches shards, routes and sessions.
//!
//! A node serves clients only while it has a *lease*, a permission that lasts a few seconds. The
//! *meta group*, the Raft group for cluster-wide state, grants it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_proto::{Incarnation, NodeId, TenantSettings};
use cluster_state::SettingDifference;
use cluster_state::access::AccessState;
use cluster_state::meta::tenant_of;
use cluster_state::shard::TenantKey;

use super::Node;
use crate::base::FaultInjection;
use crate::membership::Blocker;
use crate::ops::Ops;
use crate::room::Room;
use crate::routes::Routes;
use crate::sessions::Sessions;
use crate::shard::Shards;
use crate::streams::Streams;
use crate::ticket_keys::TicketKeys;
use crate::time::ClusterClock;

/// A running node's part in the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(pub(super) Arc<Node>);

impl Cluster {
    /// This node's id, a random number.
    pub fn node_id(&self) -> NodeId {
        self.0.local.id
    }

    /// Number of times that this node was started, or returned after it was declared down. It may
    /// grow while the node runs.
    pub fn incarnation(&self) -> Incarnation {
        self.0.local.identity.incarnation()
    }

    /// The id of this node's cluster; empty until the node belongs to one.
    pub fn cluster_id(&self) -> String {
        self.0.local.identity.cluster_id()
    }

    /// The id with which the cluster was founded. Unlike `cluster_id`, it outlasts a recovery.
    pub fn first_id(&self) -> String {
        self.0.meta.read(|state| state.first_id().to_owned())
    }

    /// The id that default names at other systems follow from. It outlasts a recovery, and passes to
    /// a cluster that replaces this one.
    pub fn name_id(&self) -> String {
        self.0.meta.read(|state| state.name_id().to_owned())
    }

    /// Whether the cluster waits for a restore. It then admits no client, and runs no integration or
    /// timer.
    pub fn awaits_restore(&self) -> bool {
        self.0.meta.awaits_restore()
    }

    /// Proposals and reads of shards.
    pub fn shards(&self) -> &Arc<Shards> {
        &self.0.shards
    }

    /// The routing table, and forwarding to other nodes.
    pub fn routes(&self) -> &Routes {
        &self.0.routes
    }

    /// Streams (stored logs of messages), and the backlogs of shared subscriptions.
    pub fn streams(&self) -> &Arc<Streams> {
        &self.0.streams
    }

    /// Decides which connection owns a client's session.
    pub fn sessions(&self) -> &Sessions {
        &self.0.sessions
    }

    /// The keys for TLS session tickets, which all nodes share.
    pub fn ticket_keys(&self) -> &Arc<TicketKeys> {
        &self.0.ticket_keys
    }

    /// The requests of operators.
    pub fn ops(&self) -> &Ops {
        &self.0.ops
    }

    /// Whether this node may serve clients: it is a member, has caught up, holds its lease and is
    /// not stopping.
    pub fn is_ready(&self) -> bool {
        self.0.local.is_ready()
    }

    /// A special obstacle to serving, such as a restored data directory, explained for operators.
    /// `None` does not imply that the node is ready.
    pub fn blocker(&self) -> Option<Blocker> {
        self.0.membership.blocker()
    }

    /// Whether the log waits for disk space. Meanwhile the node can admit no client.
    pub fn waits_for_disk(&self) -> bool {
        self.0.local.disk.reserve.is_waited_for()
    }

    /// Whether this node has found damage in its files.
    pub fn is_damaged(&self) -> bool {
        self.0.shards.log.damage().is_some()
    }

    /// Whether this node holds its lease. Without it, messages above QoS 0 must not be
    /// acknowledged.
    pub fn may_acknowledge(&self) -> bool {
        self.0.local.lease.is_held()
    }

    /// Whether the lease has lapsed, so that nothing may be read from clients. The broker is later
    /// told to continue (`Observer::resumed`) or to close all connections (`Observer::fenced`).
    pub fn has_lapsed_at(&self, now: tokio::time::Instant) -> bool {
        self.0.local.lease.has_lapsed_at(now)
    }

    /// Whether connections may stay open right now: the node serves, or is paused and waits for a
    /// new lease.
    pub fn keeps_clients(&self) -> bool {
        self.0.local.lease.keeps_clients()
    }

    /// Whether this node is its cluster's only member. Then it announces no routes and forwards no
    /// messages.
    pub fn is_alone(&self) -> bool {
        self.0.local.is_alone()
    }

    /// The switches with which tests inject faults through `fault!`.
    #[doc(hidden)]
    #[inline]
    pub fn faults(&self) -> &FaultInjection {
        &self.0.local.config.faults
    }

    /// The cluster's clock.
    pub fn clock(&self) -> Arc<ClusterClock> {
        self.0.local.clock.clone()
    }

    /// The version of the cluster protocol in use, which all members support.
    pub fn protocol(&self) -> u32 {
        self.0.meta.protocol()
    }

    /// The disk space and memory that the cluster has left for stored data.
    #[inline]
    pub fn room(&self) -> &Room {
        &self.0.shards.room
    }

    /// Free and total bytes of the data directory's volume, as of the last check.
    pub fn disk_space(&self) -> Option<(u64, u64)> {
        let space = self.0.local.disk.space.lock().filter(|space| space.is_known())?;
        Some((space.free_bytes, space.total_bytes))
    }

    /// The tenant settings that all nodes use. Returns `None` if those in this node's configuration
    /// apply. A change increases [`Cluster::access_generation`].
    pub fn tenants(&self) -> Option<TenantSettings> {
        self.0.meta.read(|state| state.tenants().cloned())
    }

    /// Whether the cluster separates its clients into tenants.
    pub fn has_tenants(&self) -> bool {
        self.0.meta.read(cluster_state::MetaState::has_tenants)
    }

    /// The tenant of a topic, as the key by which tenants take turns.
    pub fn tenant_key(&self, topic: &str) -> TenantKey {
        TenantKey::of(self.has_tenants().then(|| tenant_of(topic)))
    }

    /// The configuration keys that must agree between nodes, but do not.
    pub fn setting_differences(&self) -> Vec<SettingDifference> {
        self.0.meta.read(cluster_state::MetaState::setting_differences)
    }

    /// Reads this node's copy of the users, rules and bans. Keep it short: the meta group cannot
    /// apply entries meanwhile.
    pub fn read_access<T>(&self, look: impl FnOnce(&AccessState) -> T) -> T {
        self.0.meta.read(|state| look(state.access()))
    }

    /// A number that grows after each change on this node that concerns all clients: of the access
    /// rules, bans or tenants, and with the first password.
    pub fn access_generation(&self) -> u64 {
        let meta = &self.0.meta.group.machine;
        meta.access_generation.load(Ordering::Acquire)
    }

    /// A number that grows after `access_generation`, and after each change of a user.
    pub fn users_generation(&self) -> u64 {
        let meta = &self.0.meta.group.machine;
        meta.users_generation.load(Ordering::Acquire)
    }

    /// Whether any user has a stored claim.
    pub fn has_claims(&self) -> bool {
        self.0.meta.group.machine.has_claims.load(Ordering::Acquire)
    }

    /// Returns when `users_generation` has changed since the last call. For one task only.
    pub async fn access_changed(&self) {
        self.0.meta.group.machine.access_changed.notified().await;
    }

    /// Completes when the node has to be stopped and started again: to repair its files, to adopt
    /// the shard count of the cluster that it joins, or to rejoin after it has left.
    pub fn restart_requested(&self) -> impl Future<Output = ()> + use<> {
        self.0.local.lifecycle.restart.clone().cancelled_owned()
    }
}
