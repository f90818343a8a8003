//! State behind the health checks: alive, started, ready.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Overload level from which new connections are refused.
const REFUSING_LEVEL: u8 = 2;

/// The present state of the broker, as far as probes show it.
#[derive(Clone, Default)]
pub struct Condition {
    /// Whether it can serve clients.
    pub is_ready: bool,
    /// Whether the node is being drained or is out of service.
    pub is_draining: bool,
    /// Whether the cluster waits for a restore.
    pub awaits_restore: bool,
    /// 0 is normal, and from 2 on new connections are refused.
    pub overload_level: u8,
    /// The reason why the node is kept from serving.
    pub blocker: Option<String>,
}

/// The health of this process. By default, it is starting.
#[derive(Default)]
pub struct Health {
    check: OnceLock<Box<dyn Fn() -> Condition + Send + Sync>>,
    was_ready: AtomicBool,
    stopping: AtomicBool,
}

/// The result of a probe: a list of checks, and whether each one passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    checks: Vec<(&'static str, bool)>,
    /// Additional information that does not affect the result.
    note: Option<String>,
}

impl Health {
    /// Marks the process as started. Probes call `check` from now on. Further calls have no effect.
    pub fn set_check(&self, check: impl Fn() -> Condition + Send + Sync + 'static) {
        drop(self.check.set(Box::new(check)));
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
        self.condition();
        Probe {
            checks: vec![("started", self.was_ready.load(Ordering::Acquire))],
            note: None,
        }
    }

    /// Readiness: whether clients should be sent to this node. Without `must_be_open`, it also passes
    /// while the cluster waits for a restore.
    pub fn ready(&self, must_be_open: bool) -> Probe {
        let condition = self.condition();
        let mut checks = vec![
            ("started", self.check.get().is_some()),
            ("broker", condition.is_ready),
            ("not-draining", !condition.is_draining),
            ("not-stopping", !self.stopping.load(Ordering::Acquire)),
        ];
        let mut note = condition.blocker;
        // The node stays ready while it refuses new connections: otherwise, load balancers would move
        // its existing clients to other nodes, which may be short of memory, too.
        let level = condition.overload_level;
        if level >= REFUSING_LEVEL {
            note.get_or_insert(format!("overload level {level}: new connections are refused"));
        }
        if must_be_open && condition.awaits_restore {
            checks.push(("open", false));
            note.get_or_insert(api::AWAITS_RESTORE.to_owned());
        }
        Probe { checks, note }
    }

    /// Asks the broker, and notes whether it is ready.
    fn condition(&self) -> Condition {
        let condition = self.check.get().map(|check| check()).unwrap_or_default();
        self.was_ready.fetch_or(condition.is_ready, Ordering::AcqRel);
        condition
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
