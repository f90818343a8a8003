//! This node's lease. The node renews its lease twice a second, joins when the cluster does not
//! know it or has declared it down, and is ready once it has caught up. `fence` handles a lease that
//! is not renewed in time.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{
    JoinAnswer, JoinCluster, Lease as Granted, LogIndex, Member, NodeId, RenewLease, Restriction,
    call_request, call_response, failed::Reason,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{error, info, warn};
use transport::Channel;

use super::Membership;
use crate::base::simulation_env;
use crate::local::{Delivery, KnowsLeader, first_series};
use crate::time::Ticks;

pub(super) const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failed renewal. Short, so that a new leader is found before the lease expires.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The latest lease that this node was granted before it became ready.
#[derive(Clone, Copy)]
struct Grant {
    /// The start of the period in which the node has held its lease without a break.
    held_since: Instant,
    /// The node has to apply the meta group's log up to this index.
    meta_index: LogIndex,
}

impl Membership {
    /// Renews the lease for as long as the node runs. The catch-up runs beside the renewals,
    /// because it can take longer than a lease over slow links.
    pub(crate) async fn run_lease(&self) {
        let (grants, granted) = watch::channel(None);
        tokio::select! {
            biased;
            () = self.run_renewals(&grants) => {}
            () = self.run_catch_up(granted) => {}
        }
    }

    async fn run_renewals(&self, grants: &watch::Sender<Option<Grant>>) {
        let mut renew = Ticks::new(RENEW_INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = self.local.lifecycle.stop.cancelled() => return,
                () = renew.tick() => {}
            }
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
                renew.reset_after(RETRY_DELAY);
                continue;
            };
            self.compare_clocks(&lease, asked);
            self.expired
                .apply_lease(asked, NodeId::decode_all(&lease.expired));
            let is_sick =
                self.health.apply_lease(&lease, self.local.lease.is_ready()) == Restriction::Service;
            let has_recovered = !is_sick && self.health.set_out(false);
            if lease.granted && !is_sick && !has_recovered && self.has_joined.load(Ordering::Acquire) {
                self.take_lease(asked, &lease, grants);
                continue;
            }
            grants.send_replace(None);
            if is_sick {
                if self.withdraw_from_service() {
                    // The leader declares this node down when it hears that it has stopped serving.
                    renew.reset_after(Duration::ZERO);
                }
            } else if has_recovered {
                self.begin_incarnation().await;
            } else if lease.granted {
                // The volume is an older copy, and an earlier process used this incarnation. Shards
                // would take this process's entries for repetitions of the earlier ones.
                warn!("the data directory is an older copy of this node's: starting another incarnation");
                self.begin_incarnation().await;
            } else {
                if !self.local.lease.is_held() {
                    self.fence("this node was declared down");
                }
                self.join().await;
            }
        }
    }

    /// Stops serving for the rest of this incarnation. False: it has done so before.
    fn withdraw_from_service(&self) -> bool {
        self.local.lease.give_up();
        self.fence("this node is sick");
        !self.health.set_out(true)
    }

    /// Extends the lease, and passes it on to the catch-up if the node needs one.
    fn take_lease(&self, asked: Instant, lease: &Granted, grants: &watch::Sender<Option<Grant>>) {
        self.draining.apply_lease(lease);
        self.compare_volumes(self.local.id, &lease.marks);
        let held_since = match *grants.borrow() {
            Some(grant) if self.local.lease.is_held() => grant.held_since,
            _ => asked,
        };
        let peers = self.local.peer_config();
        let length = peers.map_or(Duration::from_secs(3), |peers| peers.lease);
        let had_lapsed = self.local.lease.renew(asked, length);
        if had_lapsed && self.local.lease.keeps_clients() {
            self.end_pause();
        }
        self.local.lease.set_pauses(self.pauses_connections());
        let has_caught_up = self.local.lease.is_ready() && !self.local.volume.is_older_copy();
        // A node that started alone was ready without catching up.
        if has_caught_up && !self.local.is_alone() {
            self.local.volume.end_comparison();
        }
        if has_caught_up || self.cannot_catch_up() {
            grants.send_replace(None);
        } else {
            let meta_index = LogIndex(lease.meta_index);
            grants.send_replace(Some(Grant {
                held_since,
                meta_index,
            }));
        }
    }

    /// Tries to catch up after each grant. An attempt ends if the lease is refused or has expired
    /// meanwhile: other nodes may have stopped waiting for this one.
    async fn run_catch_up(&self, mut grants: watch::Receiver<Option<Grant>>) {
        while grants.changed().await.is_ok() {
            let Some(grant) = *grants.borrow_and_update() else {
                continue;
            };
            let mut later_grants = grants.clone();
            let is_broken =
                |later: &Option<Grant>| later.is_none_or(|later| later.held_since != grant.held_since);
            let has_caught_up = tokio::select! {
                biased;
                _ = later_grants.wait_for(is_broken) => false,
                has_caught_up = self.catch_up(grant.meta_index) => has_caught_up,
            };
            if has_caught_up {
                self.begin_to_serve();
                grants.mark_unchanged();
            }
        }
    }

    fn begin_to_serve(&self) {
        self.local.volume.caught_up();
        if !self.local.lease.is_held() || !self.local.lease.set_ready(true) {
            return;
        }
        // While this node was not ready, others did not wait for it to apply their routes. Apply
        // them before serving.
        if self.local.lease.barrier_floor() > self.meta.applied_index() {
            self.local.lease.set_ready(false);
            return;
        }
        info!(
            incarnation = self.local.identity.incarnation().0,
            "this node is ready"
        );
        self.update_log_sync();
        self.wake_outboxes();
    }

    /// Resumes delivery from the outboxes of the shards led here. It paused while this node was not
    /// ready.
    pub(super) fn wake_outboxes(&self) {
        for group in self.shards.led_here() {
            group.machine.set_leads(true);
        }
    }

    async fn ask_lease(&self) -> Option<Granted> {
        let mut request = RenewLease {
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
            meta_index: self.meta.applied_index().0,
            draining: self.local.lifecycle.is_stopping() || self.draining.is_on(),
            unready: !self.local.lease.is_ready(),
            volume_count: self.local.volume.count(),
            health: Some(self.health.report()),
            awaited: NodeId::encode_all(&self.expired.take_awaited()),
            ..RenewLease::default()
        };
        self.local.clock.add_own_clocks(&mut request);
        if let Some(lease) = self.decide_lease(&request) {
            return Some(lease);
        }
        let delivery = Delivery {
            channel: Channel::Raft,
            within: RENEW_TIMEOUT,
        };
        let body = call_request::Body::RenewLease(request);
        let accept = |answer| match answer {
            call_response::Body::Lease(lease) => Some(lease),
            _ => None,
        };
        self.ask_meta_leader(delivery, body, accept).await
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
        let over = known
            .as_ref()
            .is_some_and(|member| member.down || member.incarnation > self.local.identity.incarnation().0);
        if over {
            self.begin_incarnation().await;
        }
        match self.ask_join(self.own_member()).await {
            Some(answer) if answer.accepted => {
                self.has_joined.store(true, Ordering::Release);
                self.meta
                    .wait_applied(LogIndex(answer.meta_index), JOIN_TIMEOUT)
                    .await;
            }
            // This node was declared down and has not applied that yet.
            Some(answer) if answer.is_over => self.begin_incarnation().await,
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

    /// Records that this node has left for good. The others tell it: it does not receive the log
    /// entry that retires it.
    fn retire(&self) {
        if self.retired.swap(true, Ordering::AcqRel) {
            return;
        }
        info!(
            target: "audit",
            event = "member left",
            node = self.local.id.to_string(),
            name = self.local.config.name,
            "this node has left the cluster for good: stop it and delete its data directory"
        );
        self.fence("this node has left the cluster");
    }

    /// Begins another incarnation. The cluster has ended the connections of the present one.
    async fn begin_incarnation(&self) {
        // If the disk hangs or fails, no lease of the present incarnation may be used meanwhile.
        self.has_joined.store(false, Ordering::Release);
        self.fence("this node was declared down");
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
            return self.admit_member(member).await;
        }
        let delivery = Delivery {
            channel: Channel::Data,
            within: JOIN_TIMEOUT,
        };
        let body = call_request::Body::JoinCluster(JoinCluster { member: Some(member) });
        let accept = |answer| match answer {
            call_response::Body::Join(answer) => Some(answer),
            _ => None,
        };
        self.ask_meta_leader(delivery, body, accept).await
    }

    /// Sends one request to the meta group's leader, and acts on a refusal.
    async fn ask_meta_leader<T>(
        &self,
        delivery: Delivery,
        body: call_request::Body,
        accept: impl FnOnce(call_response::Body) -> Option<T>,
    ) -> Option<T> {
        let links = &self.local.links;
        let refusal = match links.ask_leader(&*self.meta, delivery, body, accept).await {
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
