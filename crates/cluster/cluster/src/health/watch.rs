//! Observes this node's disk, replicas and peers twice a second, and builds its health report. The
//! leader of the meta group (the Raft group that holds the membership) finds sick nodes from these.
//!
//! Each observed thing has a [`Lag`]. It is *late* after a second, *lasting* after about `limit`
//! (the length of a lease), and *stuck* if it also makes no progress. For example, a peer that
//! stops answering probes is first reported in `late_peers`, and then also in `unreachable_peers`.
//!
//! Invariants:
//! - Each peer has at most one probe in flight.
//! - A delay with a harmless cause is not held against a node at once. Such causes are catching up
//!   after a start, and a *full line*: a network link that works, but is saturated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{HealthReport, Member, NodeId, Symptom};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use transport::Peers;

use super::Health;
use super::diagnosis::{SLOW_ROUND_TRIP_MS, is_slower};
use super::lag::Lag;
use super::probe::{PeerProbe, ProbeResult};
use crate::base::fault;
use crate::base::times::{THIN_LINE_AFTER, WATCH_INTERVAL};
use crate::meta::MetaGroup;
use crate::raft::{META_GROUP, Machine};
use crate::shard::Shards;
use crate::time::Ticks;

/// A link's round trip is the shortest of this many probes, since some wait for a connection.
const ROUND_TRIPS: usize = 4;

const SLOW_ROUND_TRIP: Duration = Duration::from_millis(SLOW_ROUND_TRIP_MS as u64);

#[derive(Default)]
pub(super) struct HealthWatch {
    is_damaged: bool,
    disk: Lag,
    /// The delay of each group's replica.
    replicas: BTreeMap<u64, Lag>,
    links: BTreeMap<NodeId, PeerHealth>,
    probes: FuturesUnordered<BoxFuture<'static, (NodeId, Option<ProbeResult>)>>,
}

/// The observations of one peer.
#[derive(Default)]
struct PeerHealth {
    /// The delay of the peer's answers to probes.
    lag: Lag,
    probes_answered: u64,
    is_probing: bool,
    /// The latest round trips, newest first.
    round_trips: VecDeque<Duration>,
    /// Whether the peer has answered the last probe, and said that it serves clients.
    serves: bool,
    /// The delay of the peer's lease renewals, while this node leads the meta group.
    renewals: Lag,
    renewal_count: u64,
}

impl Health {
    /// Keeps this node's report up to date until the node stops.
    pub(crate) async fn run_watch(&self, shards: &Shards) {
        let mut watch = HealthWatch::default();
        let mut ticks = Ticks::new(WATCH_INTERVAL);
        loop {
            tokio::select! {
                biased;
                Some((node, probed)) = watch.probes.next() => watch.record_probe(self, node, probed),
                () = ticks.tick() => {
                    let limit = self.meta.agreed().lease;
                    watch.observe_disk(&self.meta, shards, limit);
                    watch.observe_replicas(self, shards, limit);
                    if let Some(peers) = &self.local.links.peers {
                        fault!(self.local.config.faults, repeats_bodies => peers.repeat_bodies());
                        watch.probe(&self.meta, peers, self.local.id, limit);
                        watch.round_trips().for_each(|(node, time)| peers.set_round_trip(node, time));
                    }
                    watch.observe_renewals(self, self.meta.group.leads(), limit);
                    let replaced = self.meta.replaced_members().len();
                    let mut misses_renewals = watch.misses_renewals(limit, replaced);
                    fault!(self.local.config.faults, leads_unheard => misses_renewals = false);
                    self.record_observations(&watch, misses_renewals, limit);
                }
            }
        }
    }
}

impl HealthWatch {
    fn observe_disk(&mut self, meta: &MetaGroup, shards: &Shards, limit: Duration) {
        self.is_damaged = shards.log.damage().is_some();
        let (queued, written) = shards.log.operations();
        self.disk.observe(queued, written, limit);
        meta.is_stalled.store(self.disk.is_late(), Ordering::Relaxed);
    }

    fn observe_replicas(&mut self, health: &Health, shards: &Shards, limit: Duration) {
        // Skip replicas without a vote, which are being filled or removed. Also skip those whose
        // leader does not answer: that is the link's fault, and is reported as such.
        let late = self.peers(|link| link.lag.is_late());
        let voters = shards.replicas().filter(|replica| {
            replica.is_voter() && replica.leader().is_none_or(|node| !late.contains(&node))
        });
        let indexes = voters.map(|replica| {
            let applied = replica.machine.applied_index();
            // The replica has applied all that it has, and a full line delays further entries.
            let is_link_saturated = replica
                .leader()
                .is_some_and(|leader| health.local.links.is_excused(leader))
                && replica
                    .log
                    .state()
                    .last
                    .is_some_and(|last| last.index <= applied.0);
            (replica.id, replica.committed_index(), applied, is_link_saturated)
        });
        let committed_meta = health.committed_meta().unwrap_or_default();
        let meta = (META_GROUP, committed_meta, health.meta.applied_index(), false);
        // A node may wait long until it is added to its groups. That must not make it sick later.
        let is_catching_up = health.is_catching_up();
        let mut before = std::mem::take(&mut self.replicas);
        for (group, committed, applied, is_link_saturated) in indexes.chain([meta]) {
            let mut lag = before.remove(&group).unwrap_or_default();
            if is_catching_up || is_link_saturated && lag.current_wait() < THIN_LINE_AFTER {
                lag.observe_expected(committed.0, applied.0, limit);
            } else {
                lag.observe(committed.0, applied.0, limit);
            }
            if is_link_saturated {
                lag.note_progress();
            }
            self.replicas.insert(group, lag);
        }
        // Shards take turns at long work. A replica that waits for its turn is not stuck: if the
        // work hangs, the replica that has the turn shows it.
        for waiting in shards.replicas().filter(|replica| replica.machine.awaits_turn()) {
            self.replicas.entry(waiting.id).and_modify(Lag::note_progress);
        }
    }

    /// Probes each member that has no probe in flight. Members that are down are probed, too: they
    /// must not return while their links are broken.
    fn probe(&mut self, meta: &MetaGroup, peers: &Peers, own: NodeId, limit: Duration) {
        let members: Vec<NodeId> = meta.read(|state| state.members().map(Member::node_id).collect());
        self.links.retain(|node, _| members.contains(node));
        for node in members.into_iter().filter(|node| *node != own) {
            let link = self.links.entry(node).or_default();
            link.lag
                .observe(link.probes_answered + 1, link.probes_answered, limit);
            if !std::mem::replace(&mut link.is_probing, true) {
                let probe = PeerProbe {
                    peers: peers.clone(),
                    node,
                    queue_test_from: link.queue_test_from(),
                };
                self.probes
                    .push(probe.run().map(move |probed| (node, probed)).boxed());
            }
        }
    }

    fn observe_renewals(&mut self, health: &Health, leads: bool, limit: Duration) {
        let renewals = std::mem::take(&mut *health.renewals.lock());
        for (node, link) in &mut self.links {
            if leads {
                link.renewal_count += renewals.get(node).unwrap_or(&0);
                link.renewals
                    .observe(link.renewal_count + 1, link.renewal_count, limit);
            } else {
                link.renewals = Lag::default();
                link.renewal_count = 0;
            }
        }
    }

    /// Returns true if too many peers answer this leader but cannot call it, as behind a firewall.
    /// This node would stay the leader while they lose their leases. A peer gets more time while it
    /// looks for the new leader, or catches up between two renewals.
    fn misses_renewals(&self, limit: Duration, replaced: usize) -> bool {
        let is_unheard = |link: &PeerHealth| {
            if link.renewal_count > 0 && link.serves {
                link.renewals.is_late()
            } else {
                link.renewals.current_wait() >= limit
            }
        };
        let unheard = self.peers(|link| is_unheard(link) && !link.lag.is_late());
        unheard.len() * 2 > self.links.len().saturating_sub(replaced)
    }

    fn record_probe(&mut self, health: &Health, node: NodeId, probed: Option<ProbeResult>) {
        let Some(link) = self.links.get_mut(&node) else {
            return;
        };
        link.is_probing = false;
        link.serves = probed.is_some_and(|probed| probed.serves);
        let Some(mut probed) = probed else { return };
        fault!(health.local.config.faults, blames_full_lines => probed.is_line_full = false);
        link.probes_answered += 1;
        if probed.is_line_full
            && let Some(peers) = &health.local.links.peers
        {
            peers.excuse(node);
        }
        if !probed.is_line_full || probed.round_trip < SLOW_ROUND_TRIP {
            link.round_trips.push_front(probed.round_trip);
            link.round_trips.truncate(ROUND_TRIPS);
        } else if link.slow_probes() == ROUND_TRIPS - 1 {
            // The previous probe was slow too, but overlooked the full line. Discard its round
            // trip.
            link.round_trips.pop_front();
        }
    }

    fn round_trips(&self) -> impl Iterator<Item = (NodeId, Duration)> {
        let links = self.links.iter().filter(|(_, link)| !link.lag.is_late());
        links.filter_map(|(node, link)| Some((*node, *link.round_trips.iter().min()?)))
    }

    fn peers(&self, is_chosen: impl Fn(&PeerHealth) -> bool) -> Vec<NodeId> {
        let links = self.links.iter().filter(|(_, link)| is_chosen(link));
        links.map(|(node, _)| *node).collect()
    }

    /// The peers that have not answered for most of a lease. The margin makes a broken link show by
    /// the time that the lease lapses: the last renewal may be an interval older than the break,
    /// and the first lost probe an interval newer.
    pub(super) fn silent(&self, lease: Duration) -> Vec<NodeId> {
        self.peers(|link| link.lag.is_late() && link.lag.current_wait() + 2 * WATCH_INTERVAL >= lease)
    }

    pub(super) fn serving(&self) -> Vec<NodeId> {
        self.peers(|link| link.serves && !link.lag.is_late())
    }

    /// The median round trip to the peers, or `None` if it is unknown or has just become slow.
    /// Nodes notice a shared slowdown at different times, and must not be compared meanwhile.
    fn steady_round_trip(&self) -> Option<Duration> {
        let nearest_half = |of_link: fn(&PeerHealth) -> Option<&Duration>| {
            let links = self.links.values().filter(|link| !link.lag.is_late());
            let mut times: Vec<Duration> = links.filter_map(of_link).copied().collect();
            times.sort_unstable();
            times.get(self.links.len().saturating_sub(1) / 2).copied()
        };
        let shortest = nearest_half(|link| link.round_trips.iter().min())?;
        let latest = nearest_half(|link| link.round_trips.front())?;
        (!is_slower(latest.as_millis() as u32, shortest.as_millis() as u32)).then_some(shortest)
    }

    /// Returns true if any replica is stuck, or the meta group's replica has a lasting delay. The
    /// latter is judged more strictly, because other nodes wait for it before each SUBACK.
    fn has_stuck_replica(&self, limit: Duration) -> bool {
        self.replicas.get(&META_GROUP).is_some_and(Lag::is_lasting)
            || self.replicas.values().any(|lag| lag.is_stuck(limit))
    }

    pub(super) fn report(&self, limit: Duration) -> HealthReport {
        let symptom = if self.is_damaged {
            Symptom::Damage
        } else if self.disk.is_lasting() {
            Symptom::Disk
        } else if self.has_stuck_replica(limit) {
            Symptom::Apply
        } else {
            Symptom::None
        };
        HealthReport {
            symptom: symptom.into(),
            is_late: self.disk.was_recently_late() || self.replicas.values().any(Lag::was_recently_late),
            is_busy: self.replicas.values().any(Lag::is_lasting),
            late_peers: NodeId::encode_all(&self.peers(|link| link.lag.is_late())),
            unreachable_peers: NodeId::encode_all(&self.peers(|link| link.lag.is_lasting())),
            round_trip_ms: self
                .steady_round_trip()
                .map_or(0, |time| (time.as_millis() as u32).max(1)),
            ..HealthReport::default()
        }
    }
}

impl PeerHealth {
    /// The number of the latest probes that were all slow.
    fn slow_probes(&self) -> usize {
        self.round_trips
            .iter()
            .take_while(|time| **time >= SLOW_ROUND_TRIP)
            .count()
    }

    /// The round trip from which the next probe tests whether queued data is the cause. The test
    /// pauses traffic, so only the last two probes before the link would count as slow make it.
    fn queue_test_from(&self) -> Duration {
        if (ROUND_TRIPS - 2..ROUND_TRIPS).contains(&self.slow_probes()) {
            SLOW_ROUND_TRIP
        } else {
            Duration::MAX
        }
    }
}
