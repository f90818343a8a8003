//! Passes events to the state machine in `local::life`, which decides whether this node serves
//! clients, and carries out its actions.
//!
//! For example, a node that is cut off loses its lease. The machine answers with `Fence`, and this
//! module abandons the pending proposals and closes all connections. Actions run under the
//! machine's lock, so none may cause another event.

use cluster_proto::LogIndex;
use tracing::{debug, info, warn};

use super::Membership;
use crate::local::{LifeAction, LifeEvent, Phase, RenewalStep};

impl Membership {
    /// Handles an event. Returns the next step of the renewal task, if the event asks for one.
    pub(crate) fn handle(&self, event: LifeEvent) -> Option<RenewalStep> {
        self.handle_observed(|| event)
    }

    /// Like `handle`, for a state that several tasks observe. `observe` runs under the lock, so an
    /// old observation cannot overwrite a newer one.
    pub(super) fn handle_observed(&self, observe: impl FnOnce() -> LifeEvent) -> Option<RenewalStep> {
        let mut next = None;
        self.local.lease.handle(observe, |action| match action {
            LifeAction::Log { from, to, cause } => self.log_transition(from, to, cause),
            LifeAction::CatchUp(attempt) => _ = self.catch_ups.send_replace(attempt),
            LifeAction::TrustData => self.local.volume.caught_up(),
            LifeAction::Serve => {
                self.update_log_sync();
                // This wakes the outboxes of the shards led here, which deliver nothing without a
                // lease.
                for group in self.shards.led_here() {
                    group.machine.set_leads(true);
                }
                self.local.observer.resumed();
            }
            LifeAction::Fence => {
                self.shards.slots.iter().for_each(|slot| slot.proposer.give_up());
                self.local.observer.fenced();
            }
            LifeAction::AnnounceRoutes => {
                info!("this node is no longer the only member of its cluster");
                self.routes.announcer.announce_all();
            }
            LifeAction::StopAnnouncing => {
                debug!("this node is the only member of its cluster");
                self.routes.announcer.sleep();
            }
            LifeAction::Next(step) => next = Some(step),
        });
        next
    }

    /// Promises to apply the meta group's log up to `index` before this node serves clients.
    /// Returns false if it has clients already, so the caller has to wait until the log is applied.
    pub(crate) fn promise(&self, index: LogIndex) -> bool {
        if self.local.lease.keeps_clients() {
            return false;
        }
        self.handle(LifeEvent::Promised(index));
        !self.local.lease.keeps_clients()
    }

    fn log_transition(&self, from: Phase, to: Phase, reason: &'static str) {
        let incarnation = self.local.identity.incarnation().0;
        match (from, to) {
            _ if self.local.links.peers.is_none() => debug!(?from, ?to, reason, "node state changed"),
            (_, Phase::Paused) => warn!(
                ?from,
                ?to,
                reason,
                "lease lapsed: client connections pause until it is renewed"
            ),
            (Phase::Paused, Phase::Serving) => {
                info!(?from, ?to, reason, "lease renewed: client connections continue")
            }
            (_, Phase::Serving) => info!(?from, ?to, reason, incarnation, "this node is ready"),
            _ if from.has_clients() && to != Phase::Left => warn!(
                ?from,
                ?to,
                reason,
                "closing all client connections until this node is a member with a lease again"
            ),
            (Phase::Joining, Phase::Joining) => warn!(reason, "starting another incarnation"),
            _ => info!(?from, ?to, reason, incarnation, "node state changed"),
        }
        if to == Phase::Left {
            info!(
                target: "audit",
                event = "member left",
                node = self.local.id.to_string(),
                name = self.local.config.name,
                "this node has left the cluster for good: stop it and delete its data directory"
            );
        }
    }
}
