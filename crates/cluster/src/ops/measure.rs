//! Prometheus metrics of this node's groups.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::{NodeId, Symptom};
use metrics::{
    Counter, Gauge, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use transport::PeerStats;

use super::Ops;
use super::status::{MemberStatus, Status};
use crate::base::simulation_env;
use crate::health::symptom_name;

/// Interval at which the gauges are updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// The size of the state store is measured once in this many updates.
const UPDATES_PER_STORE_SIZE: u64 = 5;

struct Handles {
    members: [(&'static str, Gauge); 3],
    has_quorum: Gauge,
    leads_meta: Gauge,
    shards_led: Gauge,
    replicas: Gauge,
    incomplete: Gauge,
    leaderless: Gauge,
    differing_settings: Gauge,
    route_patterns: Gauge,
    keyed_filters: Gauge,
    plain_filters: Gauge,
    lag: Gauge,
    leader_changes: Counter,
    log_bytes: Gauge,
    state_bytes: Gauge,
}

impl Handles {
    fn new() -> Self {
        describe();
        // Registers the metrics, so that they are exported from the start.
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
        Self {
            members: ["up", "down", "leaving"]
                .map(|state| (state, gauge!("flotilla_cluster_members", "state" => state))),
            has_quorum: gauge!("flotilla_cluster_has_quorum"),
            leads_meta: gauge!("flotilla_cluster_is_leader"),
            shards_led: gauge!("flotilla_cluster_shards_led"),
            replicas: gauge!("flotilla_cluster_shard_replicas"),
            incomplete: gauge!("flotilla_cluster_shards_incomplete"),
            leaderless: gauge!("flotilla_cluster_shards_without_leader"),
            differing_settings: gauge!("flotilla_cluster_settings_differing"),
            route_patterns: gauge!("flotilla_route_patterns"),
            plain_filters: gauge!("flotilla_plain_filters"),
            keyed_filters: gauge!("flotilla_keyed_filters"),
            lag: gauge!("flotilla_replication_lag_entries"),
            leader_changes: counter!("flotilla_replication_leader_changes_total"),
            log_bytes: gauge!("flotilla_storage_log_size_bytes"),
            state_bytes: gauge!("flotilla_storage_state_size_bytes"),
        }
    }
}

/// Metrics of the connections to one peer.
struct Link {
    connected: Gauge,
    rtt: Gauge,
    queue_bytes: Gauge,
    clock_skew: Gauge,
}

impl Link {
    fn new(name: &str) -> Self {
        let of = |metric: &'static str| gauge!(metric, "peer" => name.to_owned());
        Self {
            connected: of("flotilla_cluster_peer_connected"),
            rtt: of("flotilla_cluster_peer_rtt_seconds"),
            queue_bytes: of("flotilla_cluster_peer_queue_bytes"),
            clock_skew: of("flotilla_cluster_peer_clock_skew_seconds"),
        }
    }

    fn set(&self, stats: Option<&PeerStats>) {
        let connected = stats.is_some_and(|stats| stats.raft.connected);
        self.connected.set(f64::from(u8::from(connected)));
        let rtt = stats.and_then(|stats| stats.raft.rtt).unwrap_or_default();
        self.rtt.set(rtt.as_secs_f64());
        let queued = stats.map_or(0, |stats| {
            let lanes = stats.lanes.iter().map(|lane| lane.bytes).sum::<usize>();
            stats.raft.bytes + stats.data.bytes + stats.bulk.bytes + lanes
        });
        self.queue_bytes.set(queued as f64);
    }
}

impl Ops {
    /// Updates the gauges until the node stops.
    pub(crate) async fn run_measure(&self) {
        let handles = Handles::new();
        let mut leaders = BTreeMap::new();
        let mut links = BTreeMap::new();
        let mut symptoms = BTreeMap::new();
        for look in 0_u64.. {
            let status = self.status();
            self.measure(&status, &handles, &mut leaders);
            self.measure_agreement(&status, &handles);
            handles
                .route_patterns
                .set(self.routes.patterns().all().len() as f64);
            handles.plain_filters.set(self.routes.plain_filters() as f64);
            handles.keyed_filters.set(self.routes.keyed_filters() as f64);
            if look % UPDATES_PER_STORE_SIZE == 0 {
                self.measure_store(&handles).await;
            }
            self.measure_links(&status.members, &mut links);
            measure_health(&status.members, &mut symptoms);
            tokio::select! {
                () = self.local.lifecycle.stop.cancelled() => return,
                () = tokio::time::sleep_until(crate::time::next_tick(UPDATE_INTERVAL)) => {}
            }
        }
    }

    /// Updates the gauges of what the nodes have not agreed on yet.
    fn measure_agreement(&self, status: &Status, handles: &Handles) {
        let incomplete = status.shards.iter().filter(|shard| !status.is_complete(shard));
        handles.incomplete.set(incomplete.count() as f64);
        let leaderless = status.shards.iter().filter(|shard| shard.leader.is_none());
        handles.leaderless.set(leaderless.count() as f64);
        let differing = self.meta.read(|state| state.setting_differences().len());
        handles.differing_settings.set(differing as f64);
    }

    async fn measure_store(&self, handles: &Handles) {
        let (kv, segments) = (
            self.shards.context.kv.clone(),
            self.shards.context.segments.clone(),
        );
        let size = move || Ok::<_, storage::StorageError>(kv.size_on_disk()? + segments.size_on_disk()?);
        if let Ok(Ok(bytes)) = simulation_env::blocking(size).await {
            handles.state_bytes.set(bytes as f64);
        }
    }

    /// Updates the metrics of the connections to other members. A node that is no longer a member
    /// is shown as not connected.
    fn measure_links(&self, members: &[MemberStatus], links: &mut BTreeMap<String, Link>) {
        let Some(peers) = &self.local.links.peers else {
            return;
        };
        let stats = peers.stats();
        for member in members.iter().filter(|member| member.node != self.local.id) {
            links
                .entry(member.name.clone())
                .or_insert_with(|| Link::new(&member.name));
        }
        for (name, link) in links {
            let member = members.iter().find(|member| member.name == *name);
            link.set(member.and_then(|member| stats.iter().find(|stats| stats.node == member.node)));
            let ahead_ms = member.and_then(|member| member.clock_ahead_ms).unwrap_or(0);
            link.clock_skew.set(ahead_ms as f64 / 1000.0);
        }
    }

    fn measure(&self, status: &Status, handles: &Handles, leaders: &mut BTreeMap<u64, NodeId>) {
        if !status.cluster_id.is_empty() {
            gauge!("flotilla_cluster_info", "cluster_id" => status.cluster_id.clone()).set(1.0);
        }
        for (state, gauge) in &handles.members {
            let own = status.members.iter().map(|member| {
                if member.down {
                    "down"
                } else if member.leaving {
                    "leaving"
                } else {
                    "up"
                }
            });
            gauge.set(own.filter(|own| own == state).count() as f64);
        }
        handles
            .has_quorum
            .set(f64::from(u8::from(self.local.lease.is_held())));
        handles
            .leads_meta
            .set(f64::from(u8::from(self.meta.group.leads())));
        handles.shards_led.set(
            status
                .shards
                .iter()
                .filter(|shard| shard.leader == Some(status.node))
                .count() as f64,
        );
        handles.replicas.set(
            status
                .shards
                .iter()
                .filter(|shard| shard.applied.is_some())
                .count() as f64,
        );
        let replicas = self.shards.replicas();
        let lag = replicas.filter_map(|replica| replica.lag()).max().unwrap_or(0);
        handles
            .lag
            .set(lag.max(self.meta.group.lag().unwrap_or(0)) as f64);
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
                handles.leader_changes.increment(1);
            }
        }
        handles.log_bytes.set(self.shards.log.size_on_disk() as f64);
    }
}

/// Updates the gauges of the members' symptoms. `shown` has every gauge that was ever set.
fn measure_health(members: &[MemberStatus], shown: &mut BTreeMap<(String, Symptom), Gauge>) {
    for member in members {
        for symptom in [
            Symptom::Disk,
            Symptom::Apply,
            Symptom::Unreachable,
            Symptom::SlowLinks,
            Symptom::Damage,
        ] {
            shown.entry((member.name.clone(), symptom)).or_insert_with(|| {
                gauge!("flotilla_cluster_member_sick", "member" => member.name.clone(), "symptom" => symptom_name(symptom))
            });
        }
    }
    for ((name, symptom), gauge) in shown {
        let member = members.iter().find(|member| member.name == *name);
        let found = member.and_then(|member| Some(member.finding?.symptom()));
        gauge.set(f64::from(u8::from(found == Some(*symptom))));
    }
}

fn describe() {
    describe_cluster();
    describe_gauge!(
        "flotilla_cluster_member_sick",
        "1 while the member has the symptom (disk, apply, unreachable, slow_links, damage), or has not been free of it for long enough"
    );
    describe_gauge!(
        "flotilla_cluster_shards_without_leader",
        "Shards without a known leader, or without a majority of voters that are up"
    );
    describe_routes();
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
        "flotilla_cluster_peer_connected",
        "1 while the stream of Raft calls to the peer is open"
    );
    describe_gauge!(
        "flotilla_cluster_peer_rtt_seconds",
        "Round-trip time of the last Raft call to the peer, including the peer's disk sync"
    );
    describe_gauge!(
        "flotilla_cluster_peer_queue_bytes",
        "Bytes of calls and messages sent to the peer and not yet answered"
    );
    describe_gauge!(
        "flotilla_cluster_peer_clock_skew_seconds",
        "Difference between the peer's clock and the time of most nodes. Positive if the peer's clock is ahead"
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
