//! Prometheus metrics of this node's groups.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::NodeId;
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};
use transport::{PeerStats, Peers};

use super::Ops;
use super::status::Status;
use crate::base::simulation_env;

/// Interval at which the gauges are updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// The size of the state store is measured once in this many updates.
const UPDATES_PER_STORE_SIZE: u64 = 5;

/// Registers the metrics that get their values later, so that they are exported from the start.
fn register() {
    let _ = histogram!("flotilla_replication_commit_duration_seconds");
    for step in ["write", "send", "install"] {
        let _ = histogram!("flotilla_snapshot_duration_seconds", "step" => step);
    }
    let _ = counter!("flotilla_route_barrier_timeouts_total");
    let _ = counter!("flotilla_route_lookups_total");
    let _ = counter!("flotilla_route_lookups_failed_total");
    let _ = counter!("flotilla_route_removals_dropped_total");
    let _ = counter!("flotilla_cluster_peers_refused_total");
    let _ = counter!("flotilla_replication_followers_given_up_total");
    let _ = counter!("flotilla_replication_snapshot_sent_bytes_total");
    let _ = counter!("flotilla_replication_leader_changes_total");
    let _ = gauge!("flotilla_storage_state_size_bytes");
}

impl Ops {
    /// The state of the connections to each peer.
    pub fn links(&self) -> Vec<PeerStats> {
        let peers = &self.local.links.peers;
        peers.as_ref().map(Peers::stats).unwrap_or_default()
    }

    /// Updates the gauges until the node stops.
    pub(crate) async fn run_measure(&self) {
        describe();
        register();
        let mut leaders = BTreeMap::new();
        for look in 0_u64.. {
            let status = self.status();
            self.measure(&status, &mut leaders);
            self.measure_agreement(&status);
            self.measure_continuity();
            gauge!("flotilla_route_patterns").set(self.routes.patterns().all().len() as f64);
            gauge!("flotilla_plain_filters").set(self.routes.plain_filters() as f64);
            gauge!("flotilla_keyed_filters").set(self.routes.keyed_filters() as f64);
            if look % UPDATES_PER_STORE_SIZE == 0 {
                self.measure_store().await;
            }
            tokio::select! {
                () = self.local.lifecycle.stop.cancelled() => return,
                () = tokio::time::sleep_until(crate::time::next_tick(UPDATE_INTERVAL)) => {}
            }
        }
    }

    /// Updates the gauges of what the nodes have not agreed on yet.
    fn measure_agreement(&self, status: &Status) {
        let incomplete = status.shards.iter().filter(|shard| !status.is_complete(shard));
        gauge!("flotilla_cluster_shards_incomplete").set(incomplete.count() as f64);
        let leaderless = status.shards.iter().filter(|shard| shard.leader.is_none());
        gauge!("flotilla_cluster_shards_without_leader").set(leaderless.count() as f64);
        gauge!("flotilla_cluster_shards_without_majority").set(status.lost_shards().len() as f64);
        let differing = self.meta.read(|state| state.setting_differences().len());
        gauge!("flotilla_cluster_settings_differing").set(differing as f64);
    }

    async fn measure_store(&self) {
        let (kv, segments) = (
            self.shards.context.kv.clone(),
            self.shards.context.segments.clone(),
        );
        let size = move || Ok::<_, storage::StorageError>(kv.size_on_disk()? + segments.size_on_disk()?);
        if let Ok(Ok(bytes)) = simulation_env::blocking(size).await {
            gauge!("flotilla_storage_state_size_bytes").set(bytes as f64);
        }
    }

    fn measure(&self, status: &Status, leaders: &mut BTreeMap<u64, NodeId>) {
        if !status.cluster_id.is_empty() {
            gauge!("flotilla_cluster_info", "cluster_id" => status.cluster_id.clone()).set(1.0);
        }
        for state in ["up", "down", "leaving"] {
            let own = status.members.iter().map(|member| {
                if status.is_down(member) {
                    "down"
                } else if member.leaving {
                    "leaving"
                } else {
                    "up"
                }
            });
            let count = own.filter(|own| *own == state).count();
            gauge!("flotilla_cluster_members", "state" => state).set(count as f64);
        }
        gauge!("flotilla_cluster_has_quorum").set(f64::from(u8::from(self.local.lease.is_held())));
        gauge!("flotilla_cluster_is_leader").set(f64::from(u8::from(self.meta.group.leads())));
        let led = status
            .shards
            .iter()
            .filter(|shard| shard.leader == Some(status.node));
        gauge!("flotilla_cluster_shards_led").set(led.count() as f64);
        let held = status.shards.iter().filter(|shard| shard.applied.is_some());
        gauge!("flotilla_cluster_shard_replicas").set(held.count() as f64);
        let replicas = self.shards.replicas();
        let lag = replicas.filter_map(|replica| replica.lag()).max().unwrap_or(0);
        gauge!("flotilla_replication_lag_entries").set(lag.max(self.meta.group.lag().unwrap_or(0)) as f64);
        let seen = status.shards.iter().map(|shard| {
            let group = u64::from(shard.shard) + 1;
            (group, shard.leader)
        });
        for (group, leader) in seen.chain([(0, status.meta_leader)]) {
            let Some(leader) = leader else { continue };
            if leaders
                .insert(group, leader)
                .is_some_and(|before| before != leader)
            {
                counter!("flotilla_replication_leader_changes_total").increment(1);
            }
        }
        gauge!("flotilla_storage_log_size_bytes").set(self.shards.log.size_on_disk() as f64);
    }
}

fn describe() {
    describe_cluster();
    describe_gauge!(
        "flotilla_cluster_shards_without_leader",
        "Shards without a known leader, or without a majority of voters that are up"
    );
    describe_gauge!(
        "flotilla_cluster_shards_without_majority",
        "Shards with too few voters up"
    );
    describe_routes();
    super::continuity::describe();
    describe_replication();
}

fn describe_cluster() {
    describe_gauge!(
        "flotilla_cluster_members",
        "Members of the cluster, as known to this node, by state"
    );
    describe_gauge!(
        "flotilla_cluster_has_quorum",
        "1 while this node holds its lease: the leader of the meta group answers it and has a quorum"
    );
    describe_gauge!(
        "flotilla_cluster_is_leader",
        "1 while this node leads the meta group"
    );
    describe_gauge!(
        "flotilla_cluster_info",
        "Always 1. The label is the id of the cluster that the node belongs to"
    );
    describe_gauge!("flotilla_cluster_shards_led", "Shards this node leads");
    describe_gauge!("flotilla_cluster_shard_replicas", "Shard replicas on this node");
    describe_gauge!(
        "flotilla_cluster_shards_incomplete",
        "Shards with a voter that is down, or whose voters differ from their placement"
    );
    describe_gauge!(
        "flotilla_cluster_settings_differing",
        "Configuration keys that must agree between nodes, but do not"
    );
    describe_counter!(
        "flotilla_route_barrier_timeouts_total",
        "Subscriptions that failed because another node did not confirm their route in time"
    );
    describe_counter!(
        "flotilla_cluster_peers_refused_total",
        "Connections from peers that were refused because their certificate belongs to another host"
    );
}

fn describe_routes() {
    describe_gauge!(
        "flotilla_plain_filters",
        "Filters with routes in the meta group, which every node holds"
    );
    describe_gauge!(
        "flotilla_route_patterns",
        "Forms of topic filters whose routes are divided among the shards"
    );
    describe_gauge!(
        "flotilla_keyed_filters",
        "Filters of such a form whose routes this node holds"
    );
    describe_counter!(
        "flotilla_route_lookups_total",
        "Filters whose routes this node has asked other nodes for"
    );
    describe_counter!(
        "flotilla_route_lookups_failed_total",
        "Filters whose routes no node has named in time. Their messages are refused, or dropped with QoS 0"
    );
    describe_counter!(
        "flotilla_route_removals_dropped_total",
        "Removals of routes that were dropped because too many were waiting. The routes cost useless messages"
    );
}

fn describe_replication() {
    describe_gauge!(
        "flotilla_replication_lag_entries",
        "Log entries that the slowest replica lacks, over all groups that this node leads"
    );
    describe_counter!(
        "flotilla_replication_leader_changes_total",
        "Leader changes of Raft groups that this node has seen"
    );
    describe_counter!(
        "flotilla_replication_followers_given_up_total",
        "Replicas that were too slow to catch up after a snapshot and are sent another one"
    );
    describe_counter!(
        "flotilla_replication_snapshot_sent_bytes_total",
        "Bytes of snapshots that this node has sent to replicas that are new or far behind"
    );
    describe_histogram!(
        "flotilla_replication_commit_duration_seconds",
        "Time from creating a log entry on this node until it is committed and applied"
    );
    describe_histogram!(
        "flotilla_snapshot_duration_seconds",
        "Duration of snapshot steps: write (a checkpoint), send (to a peer, until it is installed there), install (one from a peer)"
    );
    describe_gauge!("flotilla_storage_log_size_bytes", "Size of the Raft log on disk");
    describe_gauge!(
        "flotilla_storage_state_size_bytes",
        "Size of the checkpoints and the queued messages on disk. Updated every ten seconds"
    );
}
