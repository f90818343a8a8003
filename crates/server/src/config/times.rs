//! Compares the configured times of a cluster with those that are built in.

use broker::config::{Cluster, DOWN_MARGIN, Problem};
use cluster::{LEASE_MIN, OVERLAP};

// In every valid configuration, a lease is over before its node is declared down.
const _: () = assert!(DOWN_MARGIN.as_nanos() >= OVERLAP.as_nanos());

/// A warning about a lease that is safe, but too short to outlast an election.
pub(super) fn doubt(config: &Cluster) -> Option<Problem> {
    if config.lease_timeout.get() >= LEASE_MIN {
        return None;
    }
    let message = format!(
        "{} does not outlast an election: when one node fails, all others may pause or close their clients. \
         Use at least \"{}ms\"",
        config.lease_timeout,
        LEASE_MIN.as_millis()
    );
    Some(Problem::new("cluster.lease_timeout", message))
}

#[cfg(test)]
mod tests {
    use broker::config::TimeSpan;

    use super::*;

    #[test]
    fn only_a_lease_below_the_advised_one_is_doubted() {
        let mut config = Cluster::default();
        assert!(doubt(&config).is_none());
        config.lease_timeout = TimeSpan::from_millis(2199);
        assert!(doubt(&config).unwrap().message.ends_with("at least \"2200ms\""));
        config.lease_timeout = TimeSpan::from_millis(2200);
        assert!(doubt(&config).is_none());
    }
}
