//! Renewal of this node's lease, and its requests to join. The answers are events for
//! `local::life`, which decides what follows.
//!
//! The lease permits the node to serve clients, and comes from the meta group's leader. For
//! example, a node was cut off and declared down. Its next renewal is refused, so it begins a new
//! *incarnation*, as after a restart, and joins again.
//!
//! A lease counts from the moment of the request, so it ends here before the leader takes it for
//! over.

use std::io;
use std::time::Duration;

use cluster_proto::{
    JoinAnswer, JoinCluster, Lease as Granted, LogIndex, Member, NodeId, RenewLease, Restriction,
    failed::Reason,
};
use tokio::time::{Instant, sleep_until};
use tracing::{error, warn};

use super::Membership;
use crate::base::times::{BEAT, DEFAULT_LEASE, RENEW_INTERVAL, RENEW_RETRY_DELAY};
use crate::base::{Call, fault, simulation_env};
use crate::local::{KnowsLeader, LeaseAnswer, LifeEvent, RenewalStep, first_series};
use crate::time::{Ticks, next_tick};

const LAPSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Membership {
    /// Renews the lease for as long as the node runs. The catch-up runs beside the renewals,
    /// because it can take longer than a lease over slow links.
    pub(crate) async fn run_lease(&self) {
        let attempts = self.catch_ups.subscribe();
        tokio::select! {
            biased;
            () = self.run_renewals() => {}
            () = self.run_catch_up(attempts) => {}
        }
    }

    /// Reports a lapse of the lease. A task of its own, so that no renewal can delay it.
    pub(crate) async fn run_lapse_watch(&self) {
        let lease = &self.local.lease;
        loop {
            let expiry = Instant::now() + lease.left().clamp(LAPSE_CHECK_INTERVAL, 2 * RENEW_INTERVAL);
            sleep_until(expiry.min(next_tick(RENEW_INTERVAL))).await;
            if !lease.is_held() {
                let mut is_cut_off = self.health.is_cut_off();
                fault!(self.local.config.faults, closes_at_lapse => is_cut_off = true);
                let others_serve = !self.health.serving_peers().is_empty();
                self.handle(LifeEvent::PeersSeen {
                    is_cut_off,
                    others_serve,
                });
            }
        }
    }

    async fn run_renewals(&self) {
        let mut renew = Ticks::new(RENEW_INTERVAL);
        while renew.tick_unless(&self.local.lifecycle.stop).await {
            if !self.local.identity.has_cluster() || self.is_retired() {
                continue;
            }
            self.refresh_members();
            if !self.local.is_alone() {
                let is_retired = |node| self.meta.is_retired(node);
                self.local.volume.advance(self.shards.progress(), is_retired);
            }
            let asked = Instant::now();
            // A request to a leader that hangs must not use up the lease after the election.
            let known = [self.meta.leader(), self.meta.group.leader()];
            let answer = tokio::select! {
                biased;
                answer = self.ask_lease() => answer,
                () = self.meta.group.wait_for_other_leader(known) => None,
            };
            let Some(lease) = answer else {
                self.pick_leader_hint();
                renew.reset_after(RENEW_RETRY_DELAY);
                continue;
            };
            match self.handle(LifeEvent::Answered(self.read_answer(&lease, asked))) {
                Some(RenewalStep::Join) => self.join().await,
                Some(RenewalStep::BeginIncarnation) => self.begin_incarnation().await,
                Some(RenewalStep::ReportSickness) => renew.reset_after(Duration::ZERO),
                None => {}
            }
        }
    }

    /// Takes in the news that comes with the leader's answer, and returns its decision.
    fn read_answer(&self, lease: &Granted, asked: Instant) -> LeaseAnswer {
        self.compare_clocks(lease, asked);
        if self.health.apply_lease(lease) == Restriction::Service {
            return LeaseAnswer::Sick;
        }
        if !lease.granted {
            return LeaseAnswer::Refused;
        }
        self.draining.apply_lease(lease);
        if !self.meta.group.leads() {
            self.shards
                .room
                .learn(lease.room.as_deref().cloned().unwrap_or_default());
        }
        self.compare_volumes(self.local.id, &lease.marks);
        self.check_data();
        // A node that has started alone serves without a catch-up, which would end the check
        // whether its volume is an older copy.
        if self.local.lease.keeps_clients() && !self.local.is_alone() && !self.local.volume.is_older_copy() {
            self.local.volume.end_comparison();
        }
        let until = asked
            + self
                .local
                .peer_config()
                .map_or(DEFAULT_LEASE, |peers| peers.lease);
        let overdue = Instant::now() + RENEW_INTERVAL + BEAT;
        self.shards.context.long_work.hold_during(overdue..until);
        let meta_index = LogIndex(lease.meta_index);
        LeaseAnswer::Granted { until, meta_index }
    }

    async fn ask_lease(&self) -> Option<Granted> {
        let mut request = RenewLease {
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
            meta_index: self.meta.applied_index().0,
            draining: self.local.lifecycle.is_stopping() || self.draining.is_on(),
            unready: !self.local.lease.keeps_clients(),
            volume_count: self.local.volume.count(),
            health: Some(self.health.report()),
            awaited: NodeId::encode_all(&std::mem::take(&mut *self.awaited.lock())),
            room: self.shards.room.own_report().map(Box::new),
            ..RenewLease::default()
        };
        self.local.clock.add_own_clocks(&mut request);
        if let Some(lease) = self.decide_lease(&request) {
            return Some(lease);
        }
        self.ask_meta_leader(request).await
    }

    /// Asks any peer next if the leader is unknown: it may know the leader.
    fn pick_leader_hint(&self) {
        if self.meta.leader().is_some() {
            return;
        }
        let Some(peers) = &self.local.links.peers else {
            return;
        };
        let known = peers.nodes();
        if !known.is_empty() {
            let other = known[simulation_env::place(known.len())];
            self.meta.learn_leader(Some(other));
        }
    }

    /// Joins the cluster, or rejoins it after this node was declared down.
    async fn join(&self) {
        let known = self.meta.member(self.local.id);
        let is_incarnation_over = known
            .as_ref()
            .is_some_and(|member| member.down || member.incarnation > self.local.identity.incarnation().0);
        if is_incarnation_over {
            self.return_after_down().await;
        }
        match self.ask_join(self.own_member()).await {
            Some(answer) if answer.accepted => {
                self.handle(LifeEvent::Joined);
                self.meta
                    .wait_applied(LogIndex(answer.meta_index), JoinCluster::TIMEOUT)
                    .await;
            }
            // This node was declared down and has not applied that yet.
            Some(answer) if answer.is_over => self.return_after_down().await,
            Some(answer) if answer.is_retired => self.retire(),
            Some(answer) => self.log_rejection(&answer.reason),
            None => {}
        }
    }

    fn log_rejection(&self, reason: &str) {
        if self.rejections.lock().should_log(reason) {
            let name = &self.local.config.name;
            warn!(name, reason, "the cluster rejects this node");
        }
    }

    /// Records that this node has left for good. It may never get the log entry that says so.
    pub(crate) fn retire(&self) {
        self.handle(LifeEvent::Retired);
    }

    async fn return_after_down(&self) {
        if self.handle(LifeEvent::DeclaredDown) == Some(RenewalStep::BeginIncarnation) {
            self.begin_incarnation().await;
        }
    }

    /// Begins another incarnation. If that fails, the next answer of the leader leads here again.
    async fn begin_incarnation(&self) {
        debug_assert!(
            !self.local.lease.keeps_clients(),
            "connections end with their incarnation"
        );
        let identity = self.local.identity.clone();
        let begun = simulation_env::blocking(move || identity.begin_incarnation()).await;
        match begun.map_err(io::Error::other).and_then(|begun| Ok(begun?)) {
            Ok(incarnation) => {
                let series = first_series(incarnation);
                let slots = self.shards.slots.iter();
                slots.for_each(|slot| slot.proposer.begin_series(series));
            }
            Err(error) => {
                return error!(%error, "writing the node's incarnation failed: it cannot rejoin the cluster");
            }
        }
        self.routes.announcer.announce_all();
    }

    async fn ask_join(&self, member: Member) -> Option<JoinAnswer> {
        if self.meta.group.leads() {
            return self.accept_join(member).await;
        }
        self.ask_meta_leader(JoinCluster { member: Some(member) }).await
    }

    /// Sends one request to the meta group's leader, and acts on a refusal.
    async fn ask_meta_leader<C: Call>(&self, request: C) -> Option<C::Answer> {
        let refusal = match self.local.links.ask_leader(&*self.meta, request).await {
            Ok(answer) => return Some(answer),
            Err(refusal) => refusal?,
        };
        match refusal.reason() {
            Reason::Retired => self.retire(),
            Reason::Refused => self.log_rejection(&refusal.detail),
            _ => {}
        }
        None
    }
}
