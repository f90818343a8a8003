//! Retries of many tasks that fail for the same reason, such as a node that is down.
//!
//! If 10,000 tasks wait for a dead node, only one of them retries after each pause. The first
//! success wakes the others. No task retries sooner than one pause after its own failure.

use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep_until};

/// Lets one task retry after each pause, and all of them after a success.
#[derive(Default)]
pub(crate) struct RetryGate {
    last_retry: Mutex<Option<Instant>>,
    succeeded: Notify,
}

impl RetryGate {
    /// Repeats an attempt until it has a result. The caller limits the time.
    pub(crate) async fn repeat<T, F: Future<Output = Option<T>>>(
        &self,
        pause: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> T {
        loop {
            if let Some(result) = attempt().await {
                self.succeeded.notify_waiters();
                return result;
            }
            Box::pin(self.wait(pause)).await;
        }
    }

    async fn wait(&self, pause: Duration) {
        let failed_at = Instant::now();
        let turn = async {
            let mut last_retry = self.last_retry.lock().await;
            sleep_until(last_retry.unwrap_or(failed_at) + pause).await;
            *last_retry = Some(Instant::now());
        };
        tokio::select! {
            biased;
            () = self.succeeded.notified() => {}
            () = turn => {}
        }
        sleep_until(failed_at + pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_tasks_share_their_retries() {
        let gate = RetryGate::default();
        let attempts = Cell::new(0);
        let pause = Duration::from_millis(100);
        let begun = Instant::now();
        let attempt = || async {
            attempts.set(attempts.get() + 1);
            (begun.elapsed() >= 50 * pause).then_some(())
        };
        join_all((0..1000).map(|_| gate.repeat(pause, attempt))).await;
        assert!(attempts.get() <= 2050, "{attempts:?}");
        assert!(begun.elapsed() <= 52 * pause);
    }
}
