//! Calculates which part of the disconnected clients' queue entries has to be dropped while memory
//! is short.
//!
//! Queue entries are also called references, since they point to payloads that are stored apart.
//! For example, 90 % of the budget is in use, and entries take 60 %. Dropping a quarter of them
//! leads back to 75 %. This is the last resort: fair shares stop the queues from growing earlier.

use std::sync::atomic::{AtomicU64, Ordering};

/// Part of the budget, in percent, that queue entries may always use.
const REFERENCES_MIN: u64 = 25;
/// Memory use, in percent of the budget, down to which queues are cut. Overload begins above it.
const IN_USE_MAX: u64 = 75;

/// Part of the queue entries that exceeds their share of memory.
#[derive(Default, Debug)]
pub(crate) struct Surplus {
    thousandths: AtomicU64,
    /// Bytes that queue entries may always use.
    kept_bytes: AtomicU64,
}

impl Surplus {
    /// Updates the surplus from the memory in use, the part of it used by queue entries, and the
    /// budget.
    pub(crate) fn update(&self, in_use: u64, references: u64, budget: u64) {
        let surplus = thousandths(in_use, references, budget);
        self.thousandths.store(surplus, Ordering::Relaxed);
        self.kept_bytes
            .store(budget / 100 * REFERENCES_MIN, Ordering::Relaxed);
    }

    /// Part of the queue entries to drop, in thousandths, and the bytes that they may always use.
    /// `None` if all may stay.
    pub(crate) fn excess(&self) -> Option<(u64, u64)> {
        let thousandths = self.thousandths.load(Ordering::Relaxed);
        let kept_bytes = self.kept_bytes.load(Ordering::Relaxed);
        (thousandths > 0).then_some((thousandths, kept_bytes))
    }
}

fn thousandths(in_use: u64, references: u64, budget: u64) -> u64 {
    let beyond = |bytes: u64, percent: u64| bytes.saturating_sub(budget / 100 * percent);
    let surplus = beyond(in_use, IN_USE_MAX).min(beyond(references, REFERENCES_MIN));
    // Rounded up, so that a surplus is never 0 thousandths.
    (u128::from(surplus) * 1000).div_ceil(u128::from(references.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surplus_frees_memory_but_keeps_a_quarter_of_the_budget() {
        let of = |in_use: u64, references: u64| thousandths(in_use * 1_000, references * 1_000, 100_000);
        assert_eq!(of(75, 70), 0);
        assert_eq!(of(82, 70), 100);
        assert_eq!(of(95, 25), 0, "something else uses the memory");
        assert_eq!(of(95, 30), 167);
        assert_eq!(thousandths(u64::MAX, u64::MAX, 0), 1000);
        assert_eq!(thousandths(1, 0, u64::MAX), 0);
    }
}
