//! Limits whose defaults grow with the memory budget, and with the cluster.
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

    /// The keys that limit data of the whole cluster, which is divided among the nodes.
    pub const OF_CLUSTER: [&'static str; 5] = [
        "sessions_max",
        "retained_messages_max",
        "retained_bytes_max",
        "timers_max",
        "timer_bytes_max",
    ];

    /// Multiplies the limits with these keys, for a cluster that holds `percent` of one node's
    /// data.
    pub fn grow_with_cluster(&mut self, percent: u64, keys: &[&str]) {
        let grown = |key, value: u64| {
            if keys.contains(&key) {
                value * percent / 100
            } else {
                value
            }
        };
        for (key, limit) in [
            ("sessions_max", &mut self.sessions_max),
            ("retained_messages_max", &mut self.retained_messages_max),
            ("timers_max", &mut self.timers_max),
        ] {
            *limit = grown(key, (*limit).into()).try_into().unwrap_or(u32::MAX);
        }
        for (key, limit) in [
            ("retained_bytes_max", &mut self.retained_bytes_max),
            ("timer_bytes_max", &mut self.timer_bytes_max),
        ] {
            *limit = ByteSize::from_bytes(grown(key, limit.get()));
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
    fn only_the_named_limits_grow_with_the_cluster() {
        for key in Limits::OF_CLUSTER {
            let mut limits = Limits::default();
            limits.grow_with_cluster(1000, &[key]);
            assert_eq!(limits.keys_unlike(&Limits::default()), [key]);
        }
        let mut limits = Limits::default();
        limits.grow_with_cluster(250, &Limits::OF_CLUSTER);
        assert_eq!(limits.sessions_max, 2_500_000);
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
