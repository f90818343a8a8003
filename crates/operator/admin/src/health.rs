//! State behind the health checks: alive, started, ready.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

type Check = Box<dyn Fn() -> bool + Send + Sync>;
type BlockerCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;
type LoadCheck = Box<dyn Fn() -> u8 + Send + Sync>;

/// Overload level from which new connections are refused.
const REFUSING_LEVEL: u8 = 2;

/// The health of this process.
#[derive(Default)]
pub struct Health {
    ready_check: OnceLock<Check>,
    overload_check: OnceLock<LoadCheck>,
    drain_check: OnceLock<Check>,
    closed_check: OnceLock<Check>,
    blocker_check: OnceLock<BlockerCheck>,
    was_ready: AtomicBool,
    stopping: AtomicBool,
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.ready())
    }
}

/// The result of a probe: a list of checks, and whether each one passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    checks: Vec<(&'static str, bool)>,
    /// Additional information that does not affect the result.
    note: Option<String>,
}

impl Health {
    /// Creates the state of a process that is starting.
    pub fn new() -> Self {
        Self::default()
    }

    /// Marks the process as started. `check` returns whether it can serve clients. Further calls
    /// have no effect.
    pub fn set_ready_check(&self, check: impl Fn() -> bool + Send + Sync + 'static) {
        drop(self.ready_check.set(Box::new(check)));
    }

    /// Sets the function for the overload level: 0 is normal, and from 2 on new connections are
    /// refused. Further calls have no effect.
    pub fn set_overload_check(&self, level: impl Fn() -> u8 + Send + Sync + 'static) {
        drop(self.overload_check.set(Box::new(level)));
    }

    /// Sets the function that returns whether the node is being drained or is out of service.
    /// Further calls have no effect.
    pub fn set_drain_check(&self, check: impl Fn() -> bool + Send + Sync + 'static) {
        drop(self.drain_check.set(Box::new(check)));
    }

    /// Sets the function that returns whether the cluster waits for a restore. Further calls have no
    /// effect.
    pub fn set_closed_check(&self, check: impl Fn() -> bool + Send + Sync + 'static) {
        drop(self.closed_check.set(Box::new(check)));
    }

    /// Sets the function that explains why the node is kept from serving. Further calls have no
    /// effect.
    pub fn set_blocker_check(&self, reason: impl Fn() -> Option<String> + Send + Sync + 'static) {
        drop(self.blocker_check.set(Box::new(reason)));
    }

    /// Marks the process as stopping. It is not ready from now on, so that load balancers choose
    /// other nodes.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Liveness: whether the process works at all. If it fails, the process should be restarted.
    pub fn live(&self) -> Probe {
        Probe {
            checks: vec![("runtime", true)],
            note: None,
        }
    }

    /// Startup: whether the process has ever been ready.
    pub fn started(&self) -> Probe {
        self.is_ready();
        Probe {
            checks: vec![("started", self.was_ready.load(Ordering::Acquire))],
            note: None,
        }
    }

    /// Readiness: whether clients should be sent to this node.
    pub fn ready(&self) -> Probe {
        let mut probe = self.ready_for_operators();
        if self.closed_check.get().is_some_and(|check| check()) {
            probe.checks.push(("open", false));
            probe.note.get_or_insert(api::AWAITS_RESTORE.to_owned());
        }
        probe
    }

    /// Like `ready`, but also passes while the cluster waits for a restore.
    pub fn ready_for_operators(&self) -> Probe {
        let stopping = self.stopping.load(Ordering::Acquire);
        let draining = self.drain_check.get().is_some_and(|check| check());
        Probe {
            checks: vec![
                ("started", self.ready_check.get().is_some()),
                ("broker", self.is_ready()),
                ("not-draining", !draining),
                ("not-stopping", !stopping),
            ],
            note: self.blocker().or_else(|| self.overload()),
        }
    }

    fn blocker(&self) -> Option<String> {
        self.blocker_check.get()?()
    }

    /// A note about overload. The node stays ready while it refuses new connections: otherwise,
    /// load balancers would move its existing clients to other nodes, which may be short of memory,
    /// too.
    fn overload(&self) -> Option<String> {
        let level = self.overload_check.get()?();
        (level >= REFUSING_LEVEL).then(|| format!("overload level {level}: new connections are refused"))
    }

    fn is_ready(&self) -> bool {
        let ready = self.ready_check.get().is_some_and(|check| check());
        if ready {
            self.was_ready.store(true, Ordering::Release);
        }
        ready
    }
}

impl Probe {
    /// Whether every check passed.
    pub fn passed(&self) -> bool {
        self.checks.iter().all(|(_, passed)| *passed)
    }
}

impl fmt::Display for Probe {
    /// One line per check and one for the result, in the format of Kubernetes' own health
    /// endpoints.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, passed) in &self.checks {
            let (sign, result) = if *passed { ("+", "ok") } else { ("-", "failed") };
            writeln!(f, "[{sign}]{name} {result}")?;
        }
        if let Some(note) = &self.note {
            writeln!(f, "[!]{note}")?;
        }
        writeln!(f, "check {}", if self.passed() { "passed" } else { "failed" })
    }
}
