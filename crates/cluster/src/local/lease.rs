//! The node's lease, which permits it to serve clients. A node stops serving when it has not heard
//! from a meta group leader with a quorum for a few seconds, before the other nodes declare it
//! down. Cut off from the cluster, it could not keep its acknowledgements, and its routes would
//! become outdated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_proto::LogIndex;
use tokio::time::{Instant, sleep};

const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// This node's own lease.
pub(crate) struct Lease {
    started: Instant,
    /// Expiry, in milliseconds since `started`.
    until_ms: AtomicU64,
    /// The node is its cluster's only member, and needs no lease.
    alone: AtomicBool,
    /// The node was alone until recently, and the meta group does not have all routes to its shards
    /// yet.
    growing: AtomicBool,
    /// The node has caught up since it joined.
    ready: AtomicBool,
    /// Connections pause while the lease has lapsed, and are not closed at once.
    pauses: AtomicBool,
    /// The node must not serve, whatever its cluster grants.
    barred: AtomicBool,
    /// Other nodes have been told that this node applies the meta group's log up to this index
    /// before it serves clients.
    barrier_floor: AtomicU64,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            until_ms: AtomicU64::new(0),
            alone: AtomicBool::new(false),
            growing: AtomicBool::new(false),
            ready: AtomicBool::new(false),
            pauses: AtomicBool::new(false),
            barred: AtomicBool::new(false),
            barrier_floor: AtomicU64::new(0),
        }
    }
}

impl Lease {
    /// Whether the node may acknowledge messages.
    pub(crate) fn is_held(&self) -> bool {
        !self.is_barred() && (self.is_alone() || self.is_held_at(Instant::now()))
    }

    /// Whether the node keeps its connections through a lapse of the lease.
    pub(crate) fn keeps_clients(&self) -> bool {
        self.pauses.load(Ordering::Acquire) && self.is_ready() && !self.is_barred()
    }

    pub(crate) fn set_pauses(&self, pauses: bool) {
        self.pauses.store(pauses, Ordering::Release);
    }

    /// Whether the lease is over at a time that the caller has read already.
    pub(crate) fn has_lapsed_at(&self, now: Instant) -> bool {
        !self.is_alone() && !self.is_held_at(now)
    }

    /// Waits for the end of a pause, which has a time limit. Returns whether the lease is held.
    pub(crate) async fn outlast_pause(&self) -> bool {
        while !self.is_held() {
            if !self.keeps_clients() {
                return false;
            }
            sleep(PAUSE_CHECK_INTERVAL).await;
        }
        true
    }

    pub(crate) fn is_barred(&self) -> bool {
        self.barred.load(Ordering::Acquire)
    }

    pub(crate) fn set_barred(&self, barred: bool) {
        self.barred.store(barred, Ordering::Release);
    }

    fn is_held_at(&self, now: Instant) -> bool {
        self.elapsed_ms(now) < self.until_ms.load(Ordering::Acquire)
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    pub(crate) fn set_alone(&self, alone: bool) {
        // Set before `alone`: a reader that sees the end of `alone` must see this, too.
        self.growing.store(!alone && self.is_alone(), Ordering::Release);
        self.alone.store(alone, Ordering::Release);
    }

    /// Whether the meta group may lack routes that this node's replicas know. They were not
    /// announced while the node was alone.
    pub(crate) fn is_growing(&self) -> bool {
        self.growing.load(Ordering::Acquire)
    }

    /// Records that the meta group has all routes.
    pub(crate) fn has_grown(&self) {
        self.growing.store(false, Ordering::Release);
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Whether the node may serve clients.
    pub(crate) fn serves(&self) -> bool {
        self.is_ready() && self.is_held()
    }

    /// Returns whether the value has changed.
    pub(crate) fn set_ready(&self, ready: bool) -> bool {
        self.ready.swap(ready, Ordering::SeqCst) != ready
    }

    /// Promises to apply the meta group's log up to `index` before this node serves clients. False:
    /// it serves them already, so the caller has to wait until the log is applied.
    pub(crate) fn promise(&self, index: LogIndex) -> bool {
        self.barrier_floor.fetch_max(index.0, Ordering::SeqCst);
        !self.ready.load(Ordering::SeqCst)
    }

    pub(crate) fn barrier_floor(&self) -> LogIndex {
        LogIndex(self.barrier_floor.load(Ordering::SeqCst))
    }

    /// Extends the lease by `length`, counted from when it was requested. True: it had lapsed.
    pub(crate) fn renew(&self, asked: Instant, length: Duration) -> bool {
        let until = self.elapsed_ms(asked) + length.as_millis() as u64;
        let before = self.until_ms.fetch_max(until, Ordering::AcqRel);
        before <= self.elapsed_ms(Instant::now())
    }

    /// Ends the lease now.
    pub(crate) fn give_up(&self) {
        self.until_ms.store(0, Ordering::Release);
    }

    /// Time until the lease expires.
    pub(crate) fn left(&self) -> Duration {
        let now = self.elapsed_ms(Instant::now());
        Duration::from_millis(self.until_ms.load(Ordering::Acquire).saturating_sub(now))
    }

    fn elapsed_ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started).as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_lease_starts_when_it_is_requested() {
        let lease = Lease::default();
        let asked = lease.started + SECOND;
        lease.renew(asked, 3 * SECOND);

        assert!(lease.is_held_at(asked + 2 * SECOND));
        assert!(!lease.is_held_at(asked + 3 * SECOND));
    }

    #[test]
    fn a_late_answer_does_not_shorten_the_lease() {
        let lease = Lease::default();
        lease.renew(lease.started + 2 * SECOND, 3 * SECOND);
        lease.renew(lease.started + SECOND, 3 * SECOND);

        assert!(lease.is_held_at(lease.started + 4 * SECOND));
    }
}
