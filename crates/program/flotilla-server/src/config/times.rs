//! Compares the configured times of a cluster with those that are built in.

use broker::config::{Cluster, DOWN_MARGIN, Problem};
use cluster::{ANNOUNCE_TIMEOUT, DOWN_AFTER_MAX, LEASE_MIN, OVERLAP};

// A lease is over before its node is declared down, in every valid configuration.
const _: () = assert!(DOWN_MARGIN.as_nanos() >= OVERLAP.as_nanos());

/// Warnings about times that are safe, but let the failure of one node disturb all clients.
pub(super) fn doubts(config: &Cluster) -> Vec<Problem> {
    let mut doubts = Vec::new();
    if config.lease_timeout.get() < LEASE_MIN {
        let message = format!(
            "{} does not outlast an election: when one node fails, all others may pause or close their \
             clients. Use at least \"{}ms\"",
            config.lease_timeout,
            LEASE_MIN.as_millis()
        );
        doubts.push(Problem::new("cluster.lease_timeout", message));
    }
    if config.down_after.get() > DOWN_AFTER_MAX {
        let message = format!(
            "a SUBSCRIBE waits only {ANNOUNCE_TIMEOUT:?} until a silent node is declared down, and then fails. \
             Use at most \"{DOWN_AFTER_MAX:?}\""
        );
        doubts.push(Problem::new("cluster.down_after", message));
    }
    doubts
}

#[cfg(test)]
mod tests {
    use broker::config::TimeSpan;

    use super::*;

    #[test]
    fn only_times_beyond_the_advised_ones_are_doubted() {
        let mut config = Cluster::default();
        assert!(doubts(&config).is_empty());
        config.lease_timeout = TimeSpan::from_millis(2199);
        config.down_after = TimeSpan::from_millis(18_001);
        assert!(doubts(&config)[0].message.ends_with("at least \"2200ms\""));
        assert!(doubts(&config)[1].message.ends_with("at most \"18s\""));
        config.lease_timeout = TimeSpan::from_millis(2200);
        config.down_after = TimeSpan::from_secs(18);
        assert!(doubts(&config).is_empty());
    }
}
