//! Limits whose defaults grow with the memory budget.
//!
//! Each limit alone lets its objects fill about half of the budget at most. The overload levels
//! guard their sum.

use crate::{ByteSize, Limits};

/// A connection takes about 5 KB.
const BUDGET_PER_CONNECTION: u64 = 10 << 10;
/// A replica of a session takes about 2 KB.
const BUDGET_PER_SESSION: u64 = 4 << 10;
/// A replica of a short retained message takes about 0.4 KB.
const BUDGET_PER_RETAINED: u64 = 2 << 10;

impl Limits {
    /// Raises the limits whose keys are not set to what `budget` bytes allow, within their bounds.
    pub fn grow_with_budget(&mut self, budget: u64, is_set: impl Fn(&'static str) -> bool) {
        let connections = (budget / BUDGET_PER_CONNECTION).min(10_000_000);
        let sessions = (budget / BUDGET_PER_SESSION).min(100_000_000);
        let retained = (budget / BUDGET_PER_RETAINED).min(100_000_000);
        for (key, limit, allowed) in [
            ("connections_max", &mut self.connections_max, connections),
            ("sessions_max", &mut self.sessions_max, sessions),
            ("timers_max", &mut self.timers_max, sessions),
            ("retained_messages_max", &mut self.retained_messages_max, retained),
        ] {
            if !is_set(key) {
                *limit = (*limit).max(allowed as u32);
            }
        }
        if !is_set("retained_bytes_max") {
            let allowed = ByteSize::from_mib((budget >> 20) / 4).min(ByteSize::from_gib(1024));
            self.retained_bytes_max = self.retained_bytes_max.max(allowed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Section;

    fn grown(budget: u64) -> Limits {
        let mut limits = Limits::default();
        limits.grow_with_budget(budget, |_| false);
        limits
    }

    #[test]
    fn limits_grow_from_their_defaults_to_their_bounds() {
        assert_eq!(grown(512 << 20), Limits::default());
        let large = grown(10 << 30);
        assert!(large.connections_max > 1_000_000);
        assert!(large.sessions_max > 2_000_000 && large.retained_messages_max > 2_000_000);
        let mut problems = Vec::new();
        grown(u64::MAX).check_bounds("limits", &mut problems);
        assert_eq!(problems, []);
    }

    #[test]
    fn limits_that_are_set_do_not_grow() {
        let mut limits = Limits {
            sessions_max: 0,
            ..Limits::default()
        };
        let configured = limits.clone();
        limits.grow_with_budget(10 << 30, |_| true);
        assert_eq!(limits, configured);
    }
}
