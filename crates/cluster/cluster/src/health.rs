//! Finds *sick* nodes: those that still run, but are so slow or cut off that they hold up others.
//!
//! Each node watches its disk, its replicas and its peers. It sends a report with each renewal of
//! its lease to the leader of the meta group, the Raft group that holds the membership. The leader
//! answers with a *finding* for each sick node: a symptom and a restriction.
//!
//! For example, node 3's disk hangs for the length of a lease, while nodes 1 and 2 are well. Node 3
//! gives up its leaderships, stops serving and is declared down, so that nobody waits for it. It
//! returns after a *probation* without symptoms. A node that is only busy or far away keeps
//! serving.
//!
//! Invariants:
//! - The leader restricts a node only if the others are a healthy majority.
//! - A sick node's replicas go on voting.
//! - Findings and probations are not in the replicated log. Each node times its own probation.

mod diagnosis;
mod lag;
mod probation;
mod probe;
mod stalls;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Finding, HealthReport, Lease, LogIndex, NodeId, RenewLease, Restriction, Symptom};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::base::fault;
use crate::base::times::RENEWAL_GAP;
use crate::local::{LocalNode, Phase};
use crate::meta::MetaGroup;

use diagnosis::{Observations, finding};
use probation::Probation;
use stalls::Stalls;
use watch::HealthWatch;

/// This node's health, and what it knows of the others'.
pub(crate) struct Health {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    state: Mutex<State>,
    /// The members' latest reports, while this node leads the meta group.
    reports: Mutex<BTreeMap<NodeId, (Instant, HealthReport)>>,
    /// The renewals that each member has sent to this node since the last observation.
    renewals: Mutex<BTreeMap<NodeId, u64>>,
    /// The times at which this node has recently let members join.
    joined: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Default)]
struct State {
    /// This node's latest observations, on which its next report is based.
    observed: HealthReport,
    /// The peers that answer promptly and serve clients.
    serving: Vec<NodeId>,
    /// The peers that have not answered for most of a lease.
    silent: Vec<NodeId>,
    /// Whether this node leads the meta group, but gets renewals from too few peers for a majority.
    misses_renewals: bool,
    stalls: Stalls,
    probation: Probation,
    /// The time of the leader's last answer.
    leader_heard_at: Option<Instant>,
    findings: Vec<Finding>,
    /// The time of the leader's latest finding about each node in `findings`.
    last_finding_at: BTreeMap<NodeId, Instant>,
    committed_meta: LogIndex,
}

impl State {
    /// Replaces the findings. A finding about another node stays for `RENEWAL_GAP`, since a new
    /// leader needs that long to hear all members. Otherwise sick nodes would pass their
    /// leaderships to each other.
    fn take_findings(&mut self, latest: &[Finding], own: NodeId, now: Instant) {
        self.last_finding_at
            .extend(latest.iter().map(|finding| (finding.node_id(), now)));
        self.last_finding_at
            .retain(|node, at| *at == now || *node != own && now < *at + RENEWAL_GAP);
        let is_kept = |old: &Finding| {
            self.last_finding_at.contains_key(&old.node_id()) && latest.iter().all(|new| new.node != old.node)
        };
        self.findings.retain(is_kept);
        self.findings.extend(latest);
    }
}

impl Health {
    pub(crate) fn new(local: &Arc<LocalNode>, meta: &Arc<MetaGroup>) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            state: Mutex::default(),
            reports: Mutex::default(),
            renewals: Mutex::default(),
            joined: Mutex::default(),
        }
    }

    fn record_observations(&self, watch: &HealthWatch, misses_renewals: bool, lease: Duration) {
        let serving = watch.serving();
        let mut state = self.state.lock();
        let now = Instant::now();
        // A node that has lost its lease while others serve is the sick one.
        if misses_renewals
            || state.leader_heard_at.is_some_and(|heard| now > heard + lease) && !serving.is_empty()
        {
            let cut_off = finding(self.local.id, Symptom::Unreachable, Restriction::Leadership);
            state.probation.note(cut_off, now);
        }
        state.observed = watch.report(lease);
        state.silent = watch.silent(lease);
        state.serving = serving;
        state.misses_renewals = misses_renewals;
    }

    /// Records that a member's renewal has reached this node, whatever the answer.
    pub(crate) fn count_renewal(&self, node: NodeId) {
        *self.renewals.lock().entry(node).or_default() += 1;
    }

    /// The meta group's commit index in its leader's last answer, or `None` before the first
    /// answer.
    pub(crate) fn committed_meta(&self) -> Option<LogIndex> {
        let state = self.state.lock();
        state.leader_heard_at.map(|_| state.committed_meta)
    }

    /// Whether this node is on its way into service. It is expected to be behind, and nobody waits
    /// for it.
    fn is_catching_up(&self) -> bool {
        !self.local.lease.keeps_clients() && !self.local.lease.is_in(Phase::Sick)
    }

    /// The report that this node sends with its next lease renewal.
    pub(crate) fn report(&self) -> HealthReport {
        let is_catching_up = self.is_catching_up();
        let state = self.state.lock();
        let mut report = HealthReport {
            recovering: state.probation.finding(Instant::now()),
            is_out: self.local.lease.is_in(Phase::Sick),
            ..state.observed.clone()
        };
        report.is_busy &= !is_catching_up;
        report.is_late |= state.stalls.are_recent();
        if state.stalls.are_lasting() && report.symptom() == Symptom::None {
            report.set_symptom(Symptom::Unreachable);
        }
        if is_catching_up && report.symptom() != Symptom::Damage {
            report.set_symptom(Symptom::None);
        }
        report
    }

    /// Takes in the leader's findings. Returns this node's restriction.
    pub(crate) fn apply_lease(&self, lease: &Lease) -> Restriction {
        let mut state = self.state.lock();
        let now = Instant::now();
        let own = |findings: &[Finding]| {
            findings
                .iter()
                .copied()
                .find(|finding| finding.node_id() == self.local.id)
        };
        let before = own(&state.findings);
        let own = own(&lease.findings);
        state.leader_heard_at = Some(now);
        state.committed_meta = LogIndex(lease.meta_index);
        state.take_findings(&lease.findings, self.local.id, now);
        let restriction = own.map_or(Restriction::None, |own| own.restriction());
        // A node that has not served yet has harmed nobody. It only waits for the symptom to end.
        let is_on_probation = self.local.lease.keeps_clients() || state.probation.finding(now).is_some();
        match own {
            // A finding without a restriction means that the cluster cannot do without this node.
            Some(_) if restriction == Restriction::None => state.probation.end(),
            Some(own) if !own.is_recovering && is_on_probation => state.probation.note(own, now),
            _ => {}
        }
        drop(state);
        log_change(before, own);
        restriction
    }

    /// The leader's last finding about a node.
    pub(crate) fn finding(&self, node: NodeId) -> Option<Finding> {
        let state = self.state.lock();
        let heard = state
            .findings
            .iter()
            .copied()
            .find(|finding| finding.node_id() == node);
        // A node that cannot reach the leader still knows its own symptom.
        let symptom = state.observed.symptom();
        let has_own = node == self.local.id && symptom != Symptom::None && state.leader_heard_at.is_some();
        heard.or_else(|| has_own.then(|| finding(node, symptom, Restriction::None)))
    }

    /// Whether a node is too sick to lead, or does not answer this one.
    pub(crate) fn is_unfit(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        // A damaged leader could not send its data to others, even if the cluster needs it to
        // serve.
        let restricts = |finding: &Finding| {
            finding.node_id() == node
                && (finding.restriction() != Restriction::None || finding.symptom() == Symptom::Damage)
        };
        state.findings.iter().any(restricts)
            || state.observed.late_peers.contains(&node.0)
            || state.misses_renewals && node == self.local.id
    }

    /// The peers that have not answered for most of a lease.
    pub(crate) fn silent_peers(&self) -> Vec<NodeId> {
        self.state.lock().silent.clone()
    }

    /// Returns true if too many of the meta group's voters are silent for this node to reach a
    /// quorum.
    pub(crate) fn is_cut_off(&self) -> bool {
        let silent = self.silent_peers();
        let voters = self.meta.group.members().voters;
        voters.iter().filter(|voter| silent.contains(voter)).count() * 2 >= voters.len()
    }

    /// The peers that answer promptly and serve clients.
    pub(crate) fn serving_peers(&self) -> Vec<NodeId> {
        self.state.lock().serving.clone()
    }

    /// Records that a new incarnation of a node has joined.
    pub(crate) fn note_join(&self, node: NodeId) {
        fault!(self.local.config.faults, blames_restarts => return);
        self.joined.lock().insert(node, Instant::now());
    }

    /// Drops a report's new statements that a peer is unreachable, if that peer joined within the
    /// last lease. Such a statement takes about a lease to arise, so it is about the time before
    /// the restart.
    fn drop_outdated_complaints(&self, report: &mut HealthReport, previous: &HealthReport, lease: Duration) {
        let mut joined = self.joined.lock();
        joined.retain(|_, at| at.elapsed() < lease);
        report
            .unreachable_peers
            .retain(|peer| !joined.contains_key(&NodeId(*peer)) || previous.unreachable_peers.contains(peer));
    }

    /// Takes in a member's report, and names the sick nodes. Called on the meta group's leader.
    pub(crate) fn diagnose(&self, request: &RenewLease) -> Vec<Finding> {
        fault!(self.local.config.faults, ignores_symptoms => return Vec::new());
        if self.local.is_alone() {
            return Vec::new();
        }
        let members: Vec<(NodeId, bool)> = self.meta.read(|state| {
            state
                .members()
                .map(|member| (member.node_id(), member.down))
                .collect()
        });
        let now = Instant::now();
        let age_max = self.meta.agreed().lease;
        let mut reports = self.reports.lock();
        if let Some(mut report) = request.health.clone() {
            if let Some((_, previous)) = reports.get(&request.node_id()) {
                self.drop_outdated_complaints(&mut report, previous, age_max);
            }
            reports.insert(request.node_id(), (now, report));
        }
        reports.retain(|node, (at, _)| now < *at + age_max && members.iter().any(|(id, _)| id == node));
        let reports = reports.iter().map(|(node, (_, report))| (*node, report.clone()));
        let live = members.iter().filter(|(_, down)| !down).map(|(node, _)| *node);
        let observations = Observations {
            reports: &reports.collect(),
            live: &live.collect::<Vec<_>>(),
            members: members.len() - self.meta.replaced_members().len(),
            leader: self.local.id,
        };
        observations.findings()
    }
}

/// The name of a symptom in logs, metrics and the API.
pub fn symptom_name(symptom: Symptom) -> &'static str {
    match symptom {
        Symptom::None => "none",
        Symptom::Disk => "disk",
        Symptom::Apply => "apply",
        Symptom::Unreachable => "unreachable",
        Symptom::SlowLinks => "slow_links",
        Symptom::Damage => "damage",
    }
}

fn log_change(before: Option<Finding>, now: Option<Finding>) {
    let restriction = |finding: Option<Finding>| finding.map(|finding| finding.restriction());
    if restriction(before) == restriction(now) {
        return;
    }
    let Some(now) = now else {
        return info!("this node is healthy again");
    };
    let effect = match now.restriction() {
        Restriction::None => "none, because the others are no healthy majority",
        Restriction::Leadership => "it leads no group",
        Restriction::Service => "it serves no clients",
    };
    warn!(symptom = symptom_name(now.symptom()), effect, "this node is sick");
}
