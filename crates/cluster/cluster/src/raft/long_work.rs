//! Pacing of entries that take long to apply, such as a message for many sessions. Such an entry
//! arrives in all shards at once, and would occupy every thread of the runtime. Heartbeats, leases,
//! probes and connected clients need those threads, too.
//!
//! So such an entry needs a *turn*. With four threads, two shards apply a broadcast at a time, and
//! each pauses before it passes its turn on. No turn begins while the renewal of the node's lease,
//! its permission to serve clients, is overdue. A *delivery* is one message queued for one session.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum number of deliveries of an entry, unless a single command makes more. They take about 10
/// ms.
pub const DELIVERIES_MAX: usize = 32 << 10;
/// An entry with more deliveries is long work.
pub(crate) const SHORT_DELIVERIES_MAX: usize = DELIVERIES_MAX / 8;
/// Shorter work only yields, because a timer would last much longer.
const PAUSE_MIN: Duration = Duration::from_millis(4);
/// The longest pause after a turn. It suffices for heartbeats, and other shards may be waiting.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The turns of a node's shards.
pub(crate) struct LongWork {
    turns: Arc<Semaphore>,
    /// The period in which no turn begins.
    held: watch::Sender<Range<Instant>>,
}

/// The permission to apply one long entry.
pub(crate) struct LongTurn {
    _permit: OwnedSemaphorePermit,
    begun: Instant,
}

impl LongWork {
    /// Gives turns to half of the current runtime's threads. The others may have to wait for the
    /// same shards' locks.
    pub(crate) fn new() -> Arc<Self> {
        let threads = Handle::current().metrics().num_workers();
        let now = Instant::now();
        Arc::new(Self {
            turns: Arc::new(Semaphore::new(threads.div_ceil(2))),
            held: watch::Sender::new(now..now),
        })
    }

    /// Sets the time from an overdue renewal to the end of the node's lease. An election has to
    /// succeed meanwhile, and each of its steps would wait for long work on two nodes.
    pub(crate) fn hold_during(&self, time: Range<Instant>) {
        self.held.send_replace(time);
    }

    /// Waits while the lease renewal is overdue. Other bulk work, such as a CONNECT storm, waits
    /// too.
    pub(crate) async fn await_renewal(&self) {
        let mut changes = self.held.subscribe();
        let held = changes.borrow_and_update().clone();
        if held.contains(&Instant::now()) {
            // Boxed, because few of the callers ever get here.
            Box::pin(timeout_at(held.end, changes.changed())).await.ok();
        }
    }

    /// Waits for a turn, behind at most one entry of each other shard.
    pub(crate) async fn turn(&self) -> LongTurn {
        let permit = self.turns.clone().acquire_owned().await;
        self.await_renewal().await;
        LongTurn {
            _permit: permit.expect("the semaphore is never closed"),
            begun: Instant::now(),
        }
    }
}

impl LongTurn {
    /// Leaves the thread and the shard's lock to others, for about as long as the work has taken.
    pub(crate) async fn end(self) {
        let worked = self.begun.elapsed();
        if worked < PAUSE_MIN {
            tokio::task::yield_now().await;
        } else {
            sleep(worked.min(PAUSE_MAX)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_work_of_all_shards_leaves_half_of_the_time_to_others() {
        let work = LongWork::new();
        let begun = Instant::now();
        let shards = (0..4).map(async |_| {
            let turn = work.turn().await;
            let waited = begun.elapsed().as_millis();
            sleep(Duration::from_millis(10)).await;
            turn.end().await;
            waited
        });
        assert_eq!(futures_util::future::join_all(shards).await, [0, 20, 40, 60]);
    }

    #[tokio::test(start_paused = true)]
    async fn long_work_waits_for_an_overdue_renewal_but_not_beyond_the_lease() {
        let work = LongWork::new();
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        work.hold_during(at(0)..at(2));
        let renewal = async {
            sleep(Duration::from_secs(1)).await;
            work.hold_during(at(1)..at(3));
        };
        drop(tokio::join!(work.turn(), renewal));
        assert_eq!(begun.elapsed().as_secs(), 1);
        drop(work.turn().await);
        assert_eq!(begun.elapsed().as_secs(), 3);
    }
}
