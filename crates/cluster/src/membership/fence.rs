//! The connections of a node without a lease. Closing them brings wills and a reconnect storm, so
//! they first pause: nothing is read or written. They are closed if the node is really out, or if
//! its clients would be served elsewhere.
//!
//! A renewal ends the pause without a catch-up. Other nodes wait for this one in every change of
//! routes and in every takeover until it is declared down, and then it gets no further lease.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::Membership;
use super::renewal::RENEW_INTERVAL;
use crate::time::next_tick;

/// Before this protocol, a takeover counts on a lapsed lease to close the previous connection.
const PAUSE_PROTOCOL: u32 = 5;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause. Clients usually wait longer than this for a PINGRESP.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The longest pause while other nodes serve. After an election, leases return one by one.
const LONE_PAUSE_MAX: Duration = Duration::from_secs(2);

/// A period without a lease.
struct Lapse {
    begun: Instant,
    /// The start of the period in which other nodes have served without a break.
    lone_since: Instant,
}

impl Membership {
    /// Whether the nodes of this cluster pause their connections when their leases lapse.
    pub(super) fn pauses_connections(&self) -> bool {
        self.meta.uses_protocol(PAUSE_PROTOCOL) && !self.local.config.faults.closes_at_lapse()
    }

    /// Closes the connections if the lease does not return. A task of its own, so that nothing can
    /// delay it.
    pub(crate) async fn run_fence(&self) {
        let lease = &self.local.lease;
        let mut lapse = None;
        loop {
            let expiry = Instant::now() + lease.left().clamp(CHECK_INTERVAL, 2 * RENEW_INTERVAL);
            tokio::select! {
                biased;
                () = self.local.lifecycle.stop.cancelled() => return,
                () = sleep_until(expiry.min(next_tick(RENEW_INTERVAL))) => {}
            }
            if lease.is_held() || !lease.is_ready() {
                lapse = None;
            } else if let Some(reason) = self.reason_to_close(&mut lapse) {
                self.fence(reason);
            }
        }
    }

    /// The reason why a node without a lease closes its connections now. `None`: they pause.
    fn reason_to_close(&self, lapse: &mut Option<Lapse>) -> Option<&'static str> {
        const EXPIRED: &str = "lease expired: no answer from a meta group leader with a quorum";
        if self.local.lease.is_barred() {
            return Some("another node contradicts this node's data directory");
        }
        if !self.local.lease.keeps_clients() || self.health.is_cut_off() {
            return Some(EXPIRED);
        }
        let now = Instant::now();
        let lapse = lapse.get_or_insert_with(|| {
            warn!("lease lapsed: client connections pause until it is renewed");
            Lapse {
                begun: now,
                lone_since: now,
            }
        });
        if self.health.serving_peers().is_empty() {
            lapse.lone_since = now;
        }
        let is_over = now >= lapse.begun + PAUSE_MAX || now >= lapse.lone_since + LONE_PAUSE_MAX;
        is_over.then_some(EXPIRED)
    }

    /// Continues the work that has waited for the lease.
    pub(super) fn end_pause(&self) {
        if !self.local.is_alone() {
            info!("lease renewed: client connections continue");
        }
        self.wake_outboxes();
        self.local.observer.resumed();
    }

    /// Closes all connections, unless that is done. The node has to catch up before it serves again.
    pub(super) fn fence(&self, reason: &'static str) {
        if !self.local.lease.set_ready(false) {
            return;
        }
        warn!(
            reason,
            "closing all client connections until this node is a member with a lease again"
        );
        self.shards.slots.iter().for_each(|slot| slot.proposer.give_up());
        self.local.observer.fenced();
    }
}
