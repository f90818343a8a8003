//! openraft's runtime: tokio, with random numbers from `simulation_env`.

use std::future::{Future, Ready, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Either;
use openraft::async_runtime::{AsyncRuntime, Instant};
use openraft::{OptionalSend, TokioRuntime};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::base::simulation_env;

/// openraft pauses this long between two completed writes of a log.
const WRITE_PAUSE: Duration = Duration::from_micros(1);

/// The tokio runtime. In a simulation, random election timeouts come from its seed.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Either<<TokioRuntime as AsyncRuntime>::Sleep, Ready<()>>;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Boxed, so that tokio's task code is compiled once, not for each future.
        TokioRuntime::spawn(future.boxed())
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Either::Left(TokioRuntime::sleep(duration))
    }

    /// Skips the pause between writes: any timer would hold up their commit for a millisecond or
    /// more.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let wait = deadline.saturating_duration_since(Self::Instant::now());
        if wait <= WRITE_PAUSE {
            return Either::Right(ready(()));
        }
        Self::sleep(wait)
    }

    /// openraft only logs when one of its calls is late, and awaits the answer. `network` sets the
    /// deadlines.
    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(simulation_env::number())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_pause_between_writes_takes_no_timer() {
        let has_ended = |wait| {
            let now = <Runtime as AsyncRuntime>::Instant::now();
            Runtime::sleep_until(now + wait).now_or_never().is_some()
        };
        assert!(has_ended(WRITE_PAUSE));
        assert!(!has_ended(Duration::from_secs(1000)));
    }
}
