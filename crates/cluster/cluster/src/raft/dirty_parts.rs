//! Takes a state's changes for a checkpoint in parts, so that its lock is held only briefly.
//!
//! A task that waits for the state's lock blocks its thread. On a busy node, all threads soon wait
//! there, with heartbeats and leases behind them.

use std::time::Duration;

use cluster_state::Changes;
use tokio::time::Instant;

/// Records in the first part. Encoding them takes about a millisecond.
const FIRST_RECORDS: usize = 512;
/// Each part is larger by 1/`GROWTH`, so that the last one is reached under any load.
const GROWTH: usize = 32;
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Calls `take` with a limit on the records until it returns `Some`, and merges the changes. After
/// each part, sleeps for as long as the part has taken, so that others get the lock.
pub(crate) fn take_in_parts<T>(mut take: impl FnMut(usize) -> (Changes, Option<T>)) -> (Changes, T) {
    let mut changes = Changes::new();
    let mut records_max = FIRST_RECORDS;
    loop {
        let begun = Instant::now();
        let (part, result) = take(records_max);
        let pause = begun.elapsed().min(PAUSE_MAX);
        changes.extend(part);
        if let Some(result) = result {
            return (changes, result);
        }
        std::thread::sleep(pause);
        records_max += records_max / GROWTH;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the last part, if more records change after each part.
    fn largest_part(mut dirty: usize, changing: usize) -> usize {
        let (_, largest) = take_in_parts(|records_max| {
            assert!(records_max < 1_000_000, "the parts never end");
            let is_last = dirty <= records_max;
            dirty = dirty.saturating_sub(records_max) + changing;
            (Changes::new(), is_last.then_some(records_max))
        });
        largest
    }

    #[test]
    fn parts_of_a_large_checkpoint_stay_small() {
        assert!(largest_part(100_000, 0) < 4000);
    }

    #[test]
    fn parts_catch_up_with_a_state_that_changes_faster_than_the_first() {
        assert!((2000..20_000).contains(&largest_part(100_000, 2000)));
    }

    #[test]
    fn the_state_stays_free_for_as_long_as_a_part_has_locked_it() {
        let work = Duration::from_millis(2);
        let mut unlocked: Option<Instant> = None;
        let (_, free) = take_in_parts(|_| {
            let free = unlocked.map(|since| since.elapsed());
            std::thread::sleep(work);
            unlocked = Some(Instant::now());
            (Changes::new(), free)
        });
        assert!(free >= work, "{free:?}");
    }
}
