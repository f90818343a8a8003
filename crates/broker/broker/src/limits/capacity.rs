//! Limits on the work for connecting clients: as configured, or derived from cores, memory and open
//! files.

use config::Config;
use rustix::process::{Resource, getrlimit};

use super::overload::account::lowest_budget;

/// Memory budget for each unfinished connection. One with the largest CONNECT takes a quarter of
/// it.
const BUDGET_PER_HANDSHAKE: u64 = 512 << 10;
/// Memory budget for each hashing thread. A default hash takes 19 MiB.
const BUDGET_PER_THREAD: u64 = 256 << 20;
/// Memory budget for each remembered password, which takes up to 80 bytes.
const BUDGET_PER_PASSWORD: u64 = 2 << 10;
/// TLS handshakes that a core computes before connected clients get their turn.
const TLS_TURNS_PER_CORE: usize = 4;

pub(crate) struct Capacity {
    /// The maximum number of a listener's connections that are in their handshake.
    pub(crate) handshakes: usize,
    /// The maximum number of further connections that have not sent anything yet.
    pub(crate) lobby: usize,
    pub(crate) tls_turns: usize,
    pub(crate) hashing_threads: usize,
    /// The maximum number of logins that wait for a thread to hash their password.
    pub(crate) hashing_waiting: usize,
    pub(crate) verified_passwords: usize,
}

impl Capacity {
    pub(crate) fn of_this_machine(config: &Config) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let open_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::new(config, cores, memory_budget(config), open_files)
    }

    fn new(config: &Config, cores: usize, budget: u64, open_files: u64) -> Self {
        let handshakes = match config.limits.handshakes_max {
            0 => (budget / BUDGET_PER_HANDSHAKE).min(open_files / 4).max(1000) as usize,
            configured => configured as usize,
        };
        Self {
            handshakes,
            lobby: (open_files / 4) as usize,
            tls_turns: TLS_TURNS_PER_CORE * cores,
            hashing_threads: match config.auth.hashing_threads {
                0 => cores.min((budget / BUDGET_PER_THREAD) as usize).max(2),
                configured => configured.into(),
            },
            hashing_waiting: match config.auth.hashing_waiting_max {
                0 => handshakes,
                configured => configured as usize,
            },
            verified_passwords: (budget / BUDGET_PER_PASSWORD) as usize,
        }
    }
}

/// The node's memory budget in bytes, before the regular checks have begun.
pub(crate) fn memory_budget(config: &Config) -> u64 {
    lowest_budget(config.overload.memory_max.get()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_the_machine_unless_they_are_configured() {
        let limits = |config: &Config, cores, mebibytes: u64, files| {
            let capacity = Capacity::new(config, cores, mebibytes << 20, files);
            (capacity.handshakes, capacity.hashing_threads)
        };
        let mut config = Config::default();
        assert_eq!(limits(&config, 1, 128, 1024), (1000, 2));
        assert_eq!(limits(&config, 16, 1024, 1 << 20), (2048, 4));
        assert_eq!(limits(&config, 16, 16_384, 20_000), (5000, 16));
        config.limits.handshakes_max = 7;
        config.auth.hashing_threads = 1;
        assert_eq!(limits(&config, 16, 16_384, 20_000), (7, 1));
    }
}
