//! The node's lease, which permits it to serve clients. Cut off from the cluster, a node could not
//! deliver the messages that it acknowledges, and its routes would become outdated.
//!
//! The leader of the meta group grants the lease for a few seconds at a time. The state machine
//! [`Life`] decides what follows from each granted or failed renewal. This module copies its state
//! into atomics, so that readers take no lock.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::life::{ClusterSize, Life, LifeAction, LifeEvent, Phase};
use crate::base::times::RENEW_RETRY_DELAY;

/// The value of `end_ns` for a cluster's only member, which needs no lease.
const NEVER: u64 = u64::MAX;

pub(crate) struct Lease {
    life: Mutex<Life>,
    started: Instant,
    /// The end of the lease, in nanoseconds since `started`.
    end_ns: AtomicU64,
    phase: AtomicU8,
    size: AtomicU8,
}

impl Default for Lease {
    fn default() -> Self {
        let started = Instant::now();
        let life = Life::new(started);
        Self {
            started,
            end_ns: AtomicU64::new(0),
            phase: AtomicU8::new(life.phase as u8),
            size: AtomicU8::new(life.size as u8),
            life: Mutex::new(life),
        }
    }
}

impl Lease {
    /// Passes an event to the state machine. `observe` and `perform` run under its lock, so
    /// observations and actions of different tasks keep their order. Neither may cause another
    /// event.
    pub(crate) fn handle(&self, observe: impl FnOnce() -> LifeEvent, perform: impl FnMut(LifeAction)) {
        let mut life = self.life.lock();
        let mut actions = life.handle(observe(), Instant::now());
        self.size.store(life.size as u8, Ordering::Release);
        self.phase.store(life.phase as u8, Ordering::Release);
        let end_ns = life.lease_end().map_or(NEVER, |end| self.elapsed_ns(end));
        let previous_end_ns = self.end_ns.swap(end_ns, Ordering::AcqRel);
        // Connections read the clock themselves. If the old lease ran out during this call, they
        // have paused without `Life` noticing, and `Serve` has to wake them.
        let has_lapsed = previous_end_ns <= self.elapsed_ns(Instant::now());
        if has_lapsed && self.serves() && !actions.contains(&LifeAction::Serve) {
            actions.push(LifeAction::Serve);
        }
        actions.into_iter().for_each(perform);
    }

    /// Whether the node may acknowledge messages.
    pub(crate) fn is_held(&self) -> bool {
        self.end_ns.load(Ordering::Acquire) == NEVER || !self.has_lapsed_at(Instant::now())
    }

    /// Whether the lease is over at `now`. Saves reading the clock again.
    pub(crate) fn has_lapsed_at(&self, now: Instant) -> bool {
        let end_ns = self.end_ns.load(Ordering::Acquire);
        end_ns != NEVER && self.elapsed_ns(now) >= end_ns
    }

    /// Time until the lease expires.
    pub(crate) fn left(&self) -> Duration {
        let now_ns = self.elapsed_ns(Instant::now());
        Duration::from_nanos(self.end_ns.load(Ordering::Acquire).saturating_sub(now_ns))
    }

    pub(crate) fn is_in(&self, phase: Phase) -> bool {
        self.phase.load(Ordering::Acquire) == phase as u8
    }

    /// Whether connections may stay open right now: [`Phase::has_clients`] without the lock.
    pub(crate) fn keeps_clients(&self) -> bool {
        let phase = self.phase.load(Ordering::Acquire);
        phase == Phase::Serving as u8 || phase == Phase::Paused as u8
    }

    /// Whether the lease has lapsed while connections are open, even if [`Life`] has yet to notice.
    pub(crate) fn is_paused(&self) -> bool {
        self.keeps_clients() && !self.is_held()
    }

    /// Whether the node may serve clients.
    pub(crate) fn serves(&self) -> bool {
        self.is_in(Phase::Serving) && self.is_held()
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.size.load(Ordering::Acquire) == ClusterSize::Alone as u8
    }

    /// Whether this node was alone until recently, and has yet to announce its shards' routes.
    pub(crate) fn is_growing(&self) -> bool {
        self.size.load(Ordering::Acquire) == ClusterSize::Growing as u8
    }

    /// Whether this process has ever joined or founded its cluster. Takes the lock.
    pub(crate) fn has_ever_joined(&self) -> bool {
        self.life.lock().has_ever_joined
    }

    /// Waits while the node is *paused*: its lease has lapsed, but its connections stay open for a
    /// time that [`Life`] limits. Returns whether the lease is held.
    pub(crate) async fn outlast_pause(&self) -> bool {
        while !self.is_held() {
            if !self.keeps_clients() {
                return false;
            }
            sleep(RENEW_RETRY_DELAY).await;
        }
        true
    }

    fn elapsed_ns(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started).as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::LogIndex;

    use super::*;
    use crate::local::life::CatchUp;
    use crate::local::{DataState, LeaseAnswer};

    /// After a stall, the proposers may run before the task that renews the lease.
    #[tokio::test(start_paused = true)]
    async fn a_stalled_node_is_paused_before_any_event() {
        let lease = Lease::default();
        let handle = |event| lease.handle(|| event, drop);
        let (until, meta_index) = (lease.started + Duration::from_secs(3), LogIndex(0));
        handle(LifeEvent::Joined);
        assert!(!lease.is_paused(), "it has no clients yet");
        handle(LifeEvent::Answered(LeaseAnswer::Granted { until, meta_index }));
        handle(LifeEvent::CaughtUp(
            CatchUp {
                breaks: 1,
                meta_index,
            },
            meta_index,
        ));
        assert!(lease.serves() && !lease.is_paused());
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(lease.is_paused());
        handle(LifeEvent::DeclaredDown);
        assert!(!lease.is_paused());
    }

    #[test]
    fn readers_see_the_end_of_the_lease_without_an_event() {
        let lease = Lease::default();
        let handle = |event| lease.handle(|| event, drop);
        let until = lease.started + Duration::from_secs(3600);
        handle(LifeEvent::Joined);
        assert!(!lease.is_held());

        let meta_index = LogIndex(0);
        handle(LifeEvent::Answered(LeaseAnswer::Granted { until, meta_index }));
        assert!(lease.is_held() && !lease.serves(), "it has not caught up");
        assert!(!lease.has_lapsed_at(until - Duration::from_nanos(1)) && lease.has_lapsed_at(until));

        handle(LifeEvent::BecameAlone);
        assert!(!lease.has_lapsed_at(until));
        handle(LifeEvent::DataChecked(DataState::Contradicted));
        assert!(!lease.is_held());
    }
}
