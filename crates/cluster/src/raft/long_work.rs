//! Pacing of entries that take long to apply, such as a message for many sessions. Such an entry
//! arrives in all shards at once, and would occupy every thread of the runtime. Heartbeats, leases,
//! probes and connected clients need those threads, too.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// Most deliveries of an entry, unless a single command makes more. They take about 10 ms.
pub const DELIVERIES_MAX: usize = 32 << 10;
/// An entry with more deliveries is long work.
pub(crate) const SHORT_DELIVERIES_MAX: usize = DELIVERIES_MAX / 8;
/// Shorter work only yields, because a timer would last much longer.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// The turns of a node's shards. Long work gets at most half of each thread's time.
#[derive(Clone)]
pub(crate) struct LongWork(Arc<Semaphore>);

/// The permission to apply one long entry.
pub(crate) struct LongTurn {
    _permit: OwnedSemaphorePermit,
    begun: Instant,
}

impl LongWork {
    /// One turn at a time for each thread of the current runtime.
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(
            Handle::current().metrics().num_workers(),
        )))
    }

    /// Waits for a turn, behind at most one entry of each other shard.
    pub(crate) async fn turn(&self) -> LongTurn {
        let permit = self.0.clone().acquire_owned().await;
        LongTurn {
            _permit: permit.expect("the semaphore is never closed"),
            begun: Instant::now(),
        }
    }
}

impl LongTurn {
    /// Leaves the thread and the shard's lock to others, for as long as the work has taken.
    pub(crate) async fn end(self) {
        let worked = self.begun.elapsed();
        if worked < PAUSE_MIN {
            tokio::task::yield_now().await;
        } else {
            sleep(worked).await;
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
            let waited = begun.elapsed().as_secs();
            sleep(Duration::from_secs(1)).await;
            turn.end().await;
            waited
        });
        assert_eq!(futures_util::future::join_all(shards).await, [0, 2, 4, 6]);
    }
}
