//! This node's membership. It renews its lease twice a second, joins when the cluster does not know
//! it or has declared it down, and is ready once it has caught up. When the lease expires, it stops
//! serving clients.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_proto::{
    Failed, JoinAnswer, JoinCluster, Lease as Granted, Member, RenewLease, Restriction, VolumeMark,
    call_request, call_response, failed::Reason, meta_command::Command,
};
use cluster_state::MetaState;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{error, info, warn};
use transport::{Channel, Peers};

use crate::drain::Draining;
use crate::identity::first_life;
use crate::leader_call::{Delivery, KnowsLeader};
use crate::lease::{ExpiredLeases, Heartbeats, Lease};
use crate::node::Inner;
use crate::simulation_env;
use crate::status_log::StatusLog;

const RENEW_EVERY: Duration = Duration::from_millis(500);
/// Pause after a failed renewal. Short, so that a new leader is found before the lease expires.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
const RENEW_WITHIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A leader grants leases only if a quorum has answered it within this time.
pub(crate) const QUORUM_WITHIN: Duration = Duration::from_secs(1);
const JOIN_WITHIN: Duration = Duration::from_secs(3);

/// This node as a member, and what it knows of the other members' state.
#[derive(Default)]
pub(crate) struct Membership {
    pub(crate) lease: Lease,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) expired: ExpiredLeases,
    pub(crate) draining: Draining,
    /// This process has joined or founded its cluster.
    pub(crate) has_joined: AtomicBool,
    retired: AtomicBool,
    /// Nodes that are down, with their incarnations, whose pending calls have been answered.
    given_up: Mutex<BTreeSet<(u64, u64)>>,
    /// Limits the warnings that the cluster rejects this node.
    rejections: Mutex<StatusLog>,
}

impl Membership {
    /// Whether this node has left its cluster for good.
    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }
}

impl Inner {
    /// Renews the lease for as long as the node runs.
    pub(crate) async fn run_lease(self: Arc<Self>) {
        let mut renew = interval(RENEW_EVERY);
        renew.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.lifecycle.stop.cancelled() => return,
                _ = renew.tick() => {}
            }
            if !self.identity.has_cluster() || self.membership.is_retired() {
                continue;
            }
            self.refresh_members();
            if !self.is_alone() {
                let is_retired = |node| self.groups.read_meta(|state| state.is_retired(node));
                self.volume.advance(self.groups.progress(), is_retired);
            }
            let asked = Instant::now();
            let Some(lease) = self.ask_lease().await else {
                self.look_for_leader();
                renew.reset_after(ASK_AGAIN_AFTER);
                continue;
            };
            self.compare_clocks(&lease, asked);
            self.membership.expired.hear(asked, &lease.expired);
            if self.health.hear(&lease, self.membership.lease.is_ready()) == Restriction::Service {
                if self.step_out() {
                    // The leader declares this node down when it hears that it has stopped serving.
                    renew.reset_immediately();
                }
            } else if self.health.set_out(false) {
                self.begin_incarnation().await;
            } else if lease.granted {
                self.granted(asked, lease).await;
            } else {
                self.join().await;
            }
        }
    }

    /// Stops serving for the rest of this incarnation. False: it has done so before.
    fn step_out(&self) -> bool {
        self.membership.lease.give_up();
        if self.membership.lease.set_ready(false) {
            self.fence("this node is sick");
        }
        !self.health.set_out(true)
    }

    fn compare_clocks(&self, lease: &Granted, asked: Instant) {
        self.clock.follow(lease, asked);
        self.inject_clock_fault();
        self.log_wrong_clocks();
    }

    /// Fault injection: replaces the cluster's time by the node's own.
    fn inject_clock_fault(&self) {
        if self.config.faults.own_clocks() {
            self.clock.follow_wall();
        }
    }

    async fn granted(&self, asked: Instant, lease: Granted) {
        if !self.membership.has_joined.load(Ordering::Acquire) {
            // The volume is an older copy, and an earlier process used this incarnation. Shards
            // would take this process's entries for repetitions of the earlier ones.
            warn!("the data directory is an older copy of this node's: starting another incarnation");
            return self.begin_incarnation().await;
        }
        self.membership.draining.hear(&lease);
        self.compare_volumes(self.node_id, &lease.marks);
        let length = self
            .peer_config()
            .map_or(Duration::from_secs(3), |peers| peers.lease);
        self.membership.lease.renew(asked, length);
        if self.membership.lease.is_ready() && !self.volume.is_older_copy() {
            // A node that started alone was ready without catching up.
            if !self.is_alone() {
                self.volume.end_comparison();
            }
            // The cluster may have raised its protocol only now. The next renewal tries again.
            self.declare_settings().await;
            return;
        }
        if self.cannot_catch_up() || !self.catch_up(lease.meta_index).await {
            return;
        }
        self.volume.caught_up();
        if !self.membership.lease.is_held() || !self.membership.lease.set_ready(true) {
            return;
        }
        // While this node was not ready, others did not wait for it to apply their routes. Apply
        // them before serving.
        if self.membership.lease.barrier_floor() > self.groups.meta_applied() {
            self.membership.lease.set_ready(false);
            return;
        }
        info!(incarnation = self.identity.incarnation(), "this node is ready");
        self.follow_durability();
        self.wake_outboxes();
    }

    /// Takes in the marks of the volumes that another node knows.
    pub(crate) fn compare_volumes(&self, from: u64, marks: &[VolumeMark]) {
        let trusts = self.config.faults.trusts_older_volumes();
        self.volume.compare(from, if trusts { &[] } else { marks });
    }

    /// Whether the volume is an older copy on which this node is the meta group's only voter. It
    /// has elected itself since its start, so its log contradicts those of the others.
    pub(crate) fn cannot_catch_up(&self) -> bool {
        self.groups.started_as_only_voter && self.volume.is_older_copy()
    }

    /// Resumes delivery from the outboxes of the shards led here. It paused while this node was not
    /// ready.
    fn wake_outboxes(&self) {
        for group in self.groups.led_here() {
            group.machine.set_leads(true);
        }
    }

    /// Stops serving clients when the lease expires. A task of its own, so that nothing can delay
    /// it.
    pub(crate) async fn run_fence(self: Arc<Self>) {
        loop {
            let pause = self.membership.lease.left().clamp(LOOK_EVERY, RENEW_EVERY);
            tokio::select! {
                biased;
                () = self.lifecycle.stop.cancelled() => return,
                () = sleep(pause) => {}
            }
            if !self.membership.lease.is_held() && self.membership.lease.set_ready(false) {
                self.fence(match self.membership.lease.is_barred() {
                    true => "another node contradicts this node's data directory",
                    false => "lease expired: no answer from a meta group leader with a quorum",
                });
            }
        }
    }

    fn fence(&self, reason: &'static str) {
        warn!(
            reason,
            "closing all client connections until this node is a member with a lease again"
        );
        self.groups.slots.iter().for_each(|slot| slot.proposer.give_up());
        self.observer.fenced();
    }

    async fn ask_lease(&self) -> Option<Granted> {
        let mut request = RenewLease {
            node: self.node_id,
            incarnation: self.identity.incarnation(),
            meta_index: self.groups.meta_applied(),
            draining: self.lifecycle.is_stopping() || self.membership.draining.is_on(),
            unready: !self.membership.lease.is_ready(),
            volume_count: self.volume.count(),
            health: Some(self.health.report(self.membership.lease.is_ready())),
            ..RenewLease::default()
        };
        self.clock.add_own_clocks(&mut request);
        if let Some(lease) = self.judge_lease(&request) {
            return Some(lease);
        }
        let delivery = Delivery {
            channel: Channel::Raft,
            within: RENEW_WITHIN,
        };
        let body = call_request::Body::RenewLease(request);
        let accept = |answer| match answer {
            call_response::Body::Lease(lease) => Some(lease),
            _ => None,
        };
        let answer = self.links.ask_leader(&self.groups, delivery, body, accept).await;
        answer
            .inspect_err(|refusal| self.note_refusal(refusal.as_ref()))
            .ok()
    }

    /// Grants or refuses a member's lease, as the leader of the meta group. None: this node does
    /// not lead with a quorum.
    pub(crate) fn judge_lease(&self, request: &RenewLease) -> Option<Granted> {
        // A new leader may not have applied the last verdicts of the old one yet.
        if self.groups.meta.since_quorum()? > QUORUM_WITHIN || !self.groups.meta.leads_surely() {
            return None;
        }
        let known = self.groups.read_meta(|state| {
            let member = state.member(request.node)?;
            Some(!member.down && member.incarnation == request.incarnation)
        });
        let (heartbeats, findings) = (&self.membership.heartbeats, self.diagnose(request));
        if request.health.as_ref().is_some_and(|health| health.is_out) {
            heartbeats.note_out(request.node, request.incarnation);
        }
        let mut own = findings.iter().filter(|finding| finding.node == request.node);
        let granted = known.unwrap_or(false)
            && own.all(|finding| finding.restriction() != Restriction::Service)
            && !self.is_overdue(request.node, request.incarnation);
        if granted {
            heartbeats.note(request.node, request.draining);
            heartbeats.note_readiness(request.node, request.unready);
            self.clock.note_clocks(request);
            let mark = VolumeMark {
                node: request.node,
                count: request.volume_count,
            };
            self.compare_volumes(self.node_id, &[mark]);
        }
        let (mut expired, length) = (self.groups.live_members(), self.agreed().lease);
        expired.retain(|node| heartbeats.has_expired(*node, length));
        let mut lease = Granted {
            granted,
            expired,
            meta_index: self.groups.meta.committed_index(),
            draining: heartbeats.draining(),
            unready: heartbeats.unready(),
            findings,
            marks: self.volume.marks(),
            ..Granted::default()
        };
        self.clock.add_time(&self.nodes_with_clocks(), &mut lease);
        self.inject_clock_fault();
        Some(lease)
    }

    /// Whether a member is to be declared down. A node without peers has no timeouts.
    pub(crate) fn is_overdue(&self, node: u64, incarnation: u64) -> bool {
        let heartbeats = &self.membership.heartbeats;
        self.peer_config().is_some() && heartbeats.is_overdue(node, incarnation, &self.agreed())
    }

    /// Nodes whose clocks count: the live members, and the founding nodes that have not joined yet.
    fn nodes_with_clocks(&self) -> BTreeSet<u64> {
        let voters = self.groups.meta.members().voters;
        self.groups.read_meta(|state| {
            let to_join = |node: &u64| state.member(*node).is_none() && !state.is_retired(*node);
            let live = state.members().filter(|member| !member.down);
            let live = live.map(|member| member.node);
            let voters = voters.into_iter().filter(to_join);
            live.chain(voters).chain([self.node_id]).collect()
        })
    }

    /// Asks any peer next if the leader is unknown: it may know the leader.
    fn look_for_leader(&self) {
        if self.groups.meta_leader().is_some() {
            return;
        }
        let Some(peers) = &self.links.peers else { return };
        let known: Vec<u64> = peers.stats().into_iter().map(|stats| stats.node).collect();
        if !known.is_empty() {
            let other = known[simulation_env::place(known.len())];
            self.groups.learn_leader(other);
        }
    }

    /// Joins the cluster, or rejoins it after this node was declared down.
    async fn join(&self) {
        let known = self.groups.read_meta(|state| state.member(self.node_id).cloned());
        let over = known
            .as_ref()
            .is_some_and(|member| member.down || member.incarnation > self.identity.incarnation());
        if over {
            self.begin_incarnation().await;
        }
        match self.ask_join(self.myself()).await {
            Some(answer) if answer.accepted => {
                self.membership.has_joined.store(true, Ordering::Release);
                self.groups.wait_meta(answer.meta_index, JOIN_WITHIN).await;
            }
            // This node was declared down and has not applied that yet.
            Some(answer) if answer.is_over => self.begin_incarnation().await,
            Some(answer) if answer.is_retired => self.retire(),
            Some(answer) => self.log_rejection(&answer.reason),
            None => {}
        }
    }

    fn log_rejection(&self, reason: &str) {
        if self.membership.rejections.lock().is_news(reason) {
            let name = &self.config.name;
            warn!(name, reason, "the cluster rejects this node");
        }
    }

    fn note_refusal(&self, refusal: Option<&Failed>) {
        let Some(failed) = refusal else { return };
        match failed.reason() {
            Reason::Retired => self.retire(),
            Reason::Refused => self.log_rejection(&failed.detail),
            _ => {}
        }
    }

    /// Records that this node has left for good. The others tell it: it does not receive the log
    /// entry that retires it.
    fn retire(&self) {
        if self.membership.retired.swap(true, Ordering::AcqRel) {
            return;
        }
        info!(
            target: "audit",
            event = "member left",
            node = format!("{:016x}", self.node_id),
            name = self.config.name,
            "this node has left the cluster for good: stop it and delete its data directory"
        );
        if self.membership.lease.set_ready(false) {
            self.fence("this node has left the cluster");
        }
    }

    /// Begins another incarnation. The cluster has ended the connections of the present one.
    async fn begin_incarnation(&self) {
        // If the disk hangs or fails, no lease of the present incarnation may be used meanwhile.
        self.membership.has_joined.store(false, Ordering::Release);
        if self.membership.lease.set_ready(false) {
            self.fence("this node was declared down");
        }
        let identity = self.identity.clone();
        let begun = simulation_env::blocking(move || identity.begin_incarnation()).await;
        match begun.map_err(io::Error::other).and_then(|begun| Ok(begun?)) {
            Ok(incarnation) => {
                let life = first_life(incarnation);
                let slots = self.groups.slots.iter();
                slots.for_each(|slot| slot.proposer.begin_life(life));
            }
            Err(error) => {
                return error!(%error, "writing the node's incarnation failed: it cannot rejoin the cluster");
            }
        }
        self.announcer.announce_all();
    }

    async fn ask_join(&self, member: Member) -> Option<JoinAnswer> {
        if self.groups.meta.leads() {
            return self.admit_member(member).await;
        }
        let delivery = Delivery {
            channel: Channel::Data,
            within: JOIN_WITHIN,
        };
        let body = call_request::Body::JoinCluster(JoinCluster { member: Some(member) });
        let accept = |answer| match answer {
            call_response::Body::Join(answer) => Some(answer),
            _ => None,
        };
        let answer = self.links.ask_leader(&self.groups, delivery, body, accept).await;
        answer
            .inspect_err(|refusal| self.note_refusal(refusal.as_ref()))
            .ok()
    }

    /// Admits a node, as the leader of the meta group. None: the command was not committed.
    pub(crate) async fn admit_member(&self, member: Member) -> Option<JoinAnswer> {
        let (node, incarnation) = (member.node, member.incarnation);
        let (name, address) = (member.name.clone(), member.address.clone());
        // Counts as a heartbeat: the silence before must not get the node declared down again.
        self.membership.heartbeats.note(node, false);
        self.membership.heartbeats.note_readiness(node, true);
        let join = cluster_proto::Join { member: Some(member) };
        let (meta_index, response) = self
            .meta_propose(Command::Join(join), Duration::from_secs(2))
            .await
            .ok()?;
        if response.accepted {
            self.membership.heartbeats.note(node, false);
            info!(
                target: "audit",
                event = "member joined",
                node = format!("{node:016x}"),
                name,
                address,
                incarnation,
                "node joined the cluster"
            );
        }
        let (is_over, is_retired) = self.groups.read_meta(|state| {
            let known = state.member(node);
            let is_over = known.is_some_and(|known| known.down || known.incarnation > incarnation);
            (is_over, state.is_retired(node))
        });
        Some(JoinAnswer {
            accepted: response.accepted,
            reason: response.reason,
            meta_index,
            is_over,
            is_retired,
        })
    }

    /// Answers the calls that wait for nodes that are declared down, once for each of their
    /// incarnations.
    fn give_up_down(&self, peers: &Peers) {
        let down: Vec<(u64, u64)> = self.groups.read_meta(|state| {
            let down = state.members().filter(|member| member.down);
            down.map(|member| (member.node, member.incarnation)).collect()
        });
        let mut given_up = self.membership.given_up.lock();
        given_up.retain(|one| down.contains(one));
        for (node, incarnation) in down {
            if node != self.node_id && given_up.insert((node, incarnation)) {
                peers.give_up(node);
            }
        }
    }

    /// Updates everything that depends on the list of members: whether this node is alone,
    /// whether it syncs its log, and the links to its peers.
    pub(crate) fn refresh_members(&self) {
        let (count, me) = self.groups.read_meta(|state| {
            let me = state.member(self.node_id).is_some();
            (state.members().count(), me)
        });
        let raft = self.groups.meta.members();
        let alone = count == 1 && me && raft.voters.len() + raft.learners.len() == 1;
        if self.is_alone() && !alone {
            self.membership.lease.set_alone(false);
            info!("this node is no longer the only member of its cluster");
            self.announcer.announce_all();
        } else if alone && !self.is_alone() && self.groups.meta.leads() {
            self.membership.lease.set_alone(true);
            self.announcer.sleep();
        }
        self.follow_durability();
        let Some(peers) = &self.links.peers else { return };
        for (node, address) in self.groups.addresses() {
            let member = |state: &MetaState| {
                state
                    .member(node)
                    .map(|one| (one.incarnation, one.address.clone()))
            };
            let (incarnation, address) = self.groups.read_meta(member).unwrap_or((0, address));
            self.links.hear_of(node, incarnation, &address);
        }
        self.give_up_down(peers);
        let retired = self.groups.read_meta(|state| {
            peers
                .stats()
                .into_iter()
                .map(|stats| stats.node)
                .filter(|node| state.is_retired(*node))
                .collect::<Vec<_>>()
        });
        for node in retired {
            self.links.forget(node);
            self.barrier.forget(node);
        }
    }
}
