//! Sources of non-determinism: random numbers, timer ticks and blocking work. On the thread of a
//! simulation, random numbers come from its seed and blocking work runs in place, so that the same
//! seed repeats the same run.

use std::cell::RefCell;
use std::sync::OnceLock;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinError;
use tokio::time::Instant;

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Makes this thread simulate with a seed; `None` ends that. For tests.
#[doc(hidden)]
pub fn simulate(seed: Option<u64>) {
    SEEDED.set(seed.map(SmallRng::seed_from_u64));
}

/// Whether this thread runs a simulation.
#[doc(hidden)]
pub fn is_simulated() -> bool {
    SEEDED.with_borrow(Option::is_some)
}

/// A random number.
pub(crate) fn number() -> u64 {
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(seeded) => seeded.next_u64(),
        None => rand::random(),
    })
}

/// A random index below `count`, which must not be 0.
pub(crate) fn place(count: usize) -> usize {
    (number() % count as u64) as usize
}

/// Delays a deadline to the next multiple of `step` on a clock shared by the whole process, so that
/// tasks wake together. `None` in a simulation, because each node has a clock of its own.
pub(crate) fn align(deadline: Instant, step: Duration) -> Option<Instant> {
    static BEGAN: OnceLock<Instant> = OnceLock::new();
    if is_simulated() {
        return None;
    }
    let due = deadline.saturating_duration_since(*BEGAN.get_or_init(Instant::now));
    Some(match (due.as_nanos() % step.as_nanos().max(1)) as u64 {
        0 => deadline,
        late => deadline + step - Duration::from_nanos(late),
    })
}

/// Runs work that may wait for a disk, without blocking the runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if is_simulated() {
        Ok(work())
    } else {
        tokio::task::spawn_blocking(work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_waits_end_together_and_not_early() {
        let (step, moment) = (Duration::from_secs(1000), Duration::from_secs(1));
        let wake = |wait| align(Instant::now() + wait, step).unwrap();
        let first = wake(moment);
        assert!(first >= Instant::now() + moment);
        assert!(wake(2 * moment).duration_since(first) < moment);
        assert!(wake(moment + step).duration_since(first) > step - moment);
    }

    #[test]
    fn the_same_seed_yields_the_same_numbers() {
        let draw = || {
            simulate(Some(7));
            let numbers: Vec<u64> = (0..4).map(|_| number()).collect();
            simulate(None);
            numbers
        };
        assert_eq!(draw(), draw());
    }
}
