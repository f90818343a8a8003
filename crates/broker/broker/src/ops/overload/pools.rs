//! Gives waiting messages and the cache a limit that follows the free memory. For example, with 50
//! % of the budget in use, each may grow by a quarter of the 20 % up to `CACHES_END`.

use cluster::memory_marks::{CACHES_END, EXHAUSTED};

/// Waiting messages may use this many percent of the budget even above `CACHES_END`, as long as the
/// node's whole use stays below `EXHAUSTED`.
const WAITING_MIN: u64 = 12;
/// The lowest and the highest limit for cached data, in percent of the budget.
const CACHED_MIN: u64 = 5;
const CACHED_MAX: u64 = 25;

/// Returns the limit for one consumer that has `used` of the node's `in_use` bytes, such that the
/// node fills `percent` of its budget. The consumer may grow by only a quarter of the room until
/// the next check, because not all memory of a message is counted.
fn limit_within(percent: u64, used: u64, in_use: u64, budget: u64) -> u64 {
    let part = budget / 100 * percent;
    let room = part.saturating_sub(in_use);
    let excess = in_use.saturating_sub(part);
    used.saturating_add(room / 4).saturating_sub(excess)
}

/// Limit for messages that are only in memory.
pub(super) fn waiting_limit(waiting: u64, in_use: u64, budget: u64) -> u64 {
    let [usual, highest] = [CACHES_END, EXHAUSTED].map(|part| limit_within(part, waiting, in_use, budget));
    usual.max(highest.min(budget / 100 * WAITING_MIN))
}

/// Limit for cached data that is also on disk.
pub(super) fn cache_limit(cached: u64, needed: u64, budget: u64) -> u64 {
    let limit = limit_within(CACHES_END, cached, needed, budget);
    limit.clamp(budget / 100 * CACHED_MIN, budget / 100 * CACHED_MAX)
}

/// The part of the cache that is given up when memory is needed.
pub(super) fn spare_cache(cached: u64, budget: u64) -> u64 {
    cached.saturating_sub(budget / 100 * CACHED_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_messages_may_fill_the_node_to_70_percent_and_keep_an_eighth_up_to_90() {
        for (waiting, in_use, limit) in [
            (0, 100, 150),
            (400, 660, 410),
            (400, 750, 350),
            (100, 750, 120),
            (100, 950, 50),
        ] {
            assert_eq!(
                waiting_limit(waiting, in_use, 1000),
                limit,
                "{waiting} of {in_use}"
            );
        }
    }
}
