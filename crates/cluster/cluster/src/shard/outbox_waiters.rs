//! Waiting for a shard's *outbox*: the numbered messages, such as wills, that the shard has
//! committed and its leader still has to publish.
//!
//! After a node fails, thousands of reconnecting clients may each wait for their old will. So a
//! single task follows the outbox for all of them. If they wait for 5, 7 and 900 and the outbox
//! passes 7, only the first two are woken. The task runs only while there are waiters, and a stall
//! ends all waits. A *lost* shard is one without a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_state::OUTBOX_BATCH_MAX;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutboxProgress {
    /// The outbox has delivered all messages up to this number.
    Passed(u64),
    /// The outbox has reached this number, but some messages up to it wait for a lost shard.
    Overtaken(u64),
    /// The outbox has made no progress for too long.
    Stalled,
}

/// An outbox that can be followed.
pub(super) trait ProgressSource: Send + Sync + 'static {
    /// Waits for progress beyond `passed`, at most until `wanted` is delivered. It has a time limit.
    fn next(&self, passed: u64, wanted: u64) -> impl Future<Output = OutboxProgress> + Send;
}

/// A number in the outbox, and a ticket that tells its waiters apart.
type WaiterKey = (u64, u64);

/// The waiters of one outbox. There is at most one for each connection or open call.
#[derive(Default)]
pub(super) struct OutboxWaiters {
    state: Mutex<Waiting>,
    /// Interrupts the task: a waiter has a lower number than it knows of, or the last one has left.
    changed: Notify,
}

#[derive(Default)]
struct Waiting {
    waiters: BTreeMap<WaiterKey, oneshot::Sender<OutboxProgress>>,
    next_ticket: u64,
    /// The lowest number that the task waits for, or `None` if no task runs.
    lowest: Option<u64>,
    /// The highest number that the task has seen pass.
    passed: u64,
    /// Some of the messages up to `passed` may still wait for a lost shard.
    has_gaps: bool,
}

impl Waiting {
    fn progress_to(&self, number: u64) -> OutboxProgress {
        if self.has_gaps {
            OutboxProgress::Overtaken(number)
        } else {
            OutboxProgress::Passed(number)
        }
    }
}

/// Removes a waiter whose future is dropped.
struct WaiterGuard<'a> {
    all: &'a OutboxWaiters,
    key: WaiterKey,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.all.state.lock();
        if state.waiters.remove(&self.key).is_some() && state.waiters.is_empty() {
            self.all.changed.notify_one();
        }
    }
}

impl OutboxWaiters {
    /// Waits until the outbox has reached this number, or has stalled.
    pub(super) async fn wait(self: &Arc<Self>, number: u64, outbox: impl ProgressSource) -> OutboxProgress {
        let (sender, passed) = oneshot::channel();
        let _guard = {
            let mut state = self.state.lock();
            if number <= state.passed {
                return state.progress_to(number);
            }
            let key = (number, state.next_ticket);
            state.next_ticket += 1;
            state.waiters.insert(key, sender);
            match state.lowest {
                Some(lowest) if number < lowest => self.changed.notify_one(),
                Some(_) => {}
                None => {
                    state.lowest = Some(number);
                    tokio::spawn(Arc::clone(self).follow(outbox));
                }
            }
            WaiterGuard { all: self, key }
        };
        passed.await.unwrap_or(OutboxProgress::Stalled)
    }

    pub(super) fn has_any(&self) -> bool {
        self.state.lock().lowest.is_some()
    }

    /// Follows the outbox until nobody waits.
    async fn follow(self: Arc<Self>, outbox: impl ProgressSource) {
        let mut passed = 0;
        while let Some(wanted) = self.release(passed) {
            let progress = tokio::select! {
                biased;
                progress = outbox.next(passed, wanted) => progress,
                () = self.changed.notified() => continue,
            };
            match progress {
                OutboxProgress::Passed(number) | OutboxProgress::Overtaken(number) => {
                    if number > passed {
                        passed = number;
                        self.state.lock().has_gaps = matches!(progress, OutboxProgress::Overtaken(_));
                    }
                }
                OutboxProgress::Stalled => self.state.lock().waiters.clear(),
            }
        }
    }

    /// Wakes the waiters up to `passed`. Returns the highest awaited number within the outbox's
    /// next batch, or `None` if nobody waits and the task has to end.
    fn release(&self, passed: u64) -> Option<u64> {
        let mut state = self.state.lock();
        while let Some(first) = state.waiters.first_entry()
            && first.key().0 <= passed
        {
            let ((number, _), waiter) = first.remove_entry();
            // The waiter may be leaving.
            let _ = waiter.send(state.progress_to(number));
        }
        state.lowest = state.waiters.keys().next().map(|(number, _)| *number);
        let Some(lowest) = state.lowest else {
            // A shard that is restored from an older volume uses its numbers again.
            state.passed = 0;
            return None;
        };
        state.passed = passed;
        let batch_end = lowest.saturating_add(OUTBOX_BATCH_MAX as u64 - 1);
        let last = state.waiters.range(..=(batch_end, u64::MAX)).next_back();
        last.map(|((number, _), _)| *number)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::FutureExt;

    use super::*;

    /// An outbox on another node, which gets as far as `end`.
    #[derive(Clone, Default)]
    struct Remote {
        end: u64,
        stalls: bool,
        calls: Arc<AtomicU64>,
    }

    impl ProgressSource for Remote {
        async fn next(&self, _: u64, wanted: u64) -> OutboxProgress {
            self.calls.fetch_add(1, Ordering::Relaxed);
            if wanted <= self.end {
                OutboxProgress::Passed(wanted)
            } else if self.stalls {
                OutboxProgress::Stalled
            } else {
                std::future::pending().await
            }
        }
    }

    #[tokio::test]
    async fn one_call_serves_a_batch_of_waiters_and_a_stall_fails_the_rest() {
        let waiters = Arc::new(OutboxWaiters::default());
        let outbox = Remote {
            end: 100 * OUTBOX_BATCH_MAX as u64,
            stalls: true,
            ..Remote::default()
        };
        let mut waits = Vec::new();
        for number in 1..=30_000 {
            let mut wait = Box::pin(waiters.wait(number, outbox.clone()));
            assert_eq!(wait.as_mut().now_or_never(), None);
            waits.push((number, wait));
        }
        for (number, wait) in waits {
            assert_eq!(wait.await == OutboxProgress::Passed(number), number <= outbox.end);
        }
        assert_eq!(outbox.calls.load(Ordering::Relaxed), 101);
    }

    #[tokio::test]
    async fn a_lower_number_passes_first_and_the_task_ends_with_the_last_waiter() {
        let waiters = Arc::new(OutboxWaiters::default());
        let outbox = Remote {
            end: 10,
            ..Remote::default()
        };
        let mut far = Box::pin(waiters.wait(5000, outbox.clone()));
        assert_eq!(far.as_mut().now_or_never(), None);
        while outbox.calls.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(waiters.wait(10, outbox).await, OutboxProgress::Passed(10));
        assert_eq!(far.as_mut().now_or_never(), None);
        drop(far);
        while Arc::strong_count(&waiters) > 1 {
            tokio::task::yield_now().await;
        }
    }
}
