//! Options of the Raft log.

use std::sync::Arc;

use super::writer::Turn;
use crate::DiskReserve;

/// Options of the Raft log.
#[derive(Clone)]
pub struct LogOptions {
    /// The size at which a log file is closed and a new one started.
    pub file_bytes: u64,
    /// The size of the log above which live entries of old files are moved to newer ones, so that
    /// the old files can be deleted.
    pub collect_bytes: u64,
    /// The limit for each group's cached entries. Entries that are not yet written are not counted.
    pub cache_bytes_per_group: usize,
    /// Whether entries are synced before they are reported as flushed. Votes always are.
    pub sync: bool,
    /// Reserved space for the log on a full disk. `None`: a full disk is handled by `on_fatal`.
    pub reserve: Option<DiskReserve>,
    /// The thread or task that writes queued operations.
    pub writing: Writing,
    /// The reaction to a failed write or sync.
    pub on_fatal: OnFatal,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            collect_bytes: 512 << 20,
            cache_bytes_per_group: 4 << 20,
            sync: true,
            reserve: None,
            writing: Writing::Thread,
            on_fatal: OnFatal::default(),
        }
    }
}

/// A log file may take 1/32 of the disk, and garbage collection starts at 1/8. The defaults are
/// upper limits.
const FILE_DIVISOR: u64 = 32;
const COLLECT_DIVISOR: u64 = 8;
const FILE_BYTES_MIN: u64 = 1 << 20;

impl LogOptions {
    /// Returns the defaults for a disk of this size.
    pub fn for_disk(total_bytes: u64) -> Self {
        let defaults = Self::default();
        Self {
            file_bytes: (total_bytes / FILE_DIVISOR).clamp(FILE_BYTES_MIN, defaults.file_bytes),
            collect_bytes: (total_bytes / COLLECT_DIVISOR).clamp(FILE_BYTES_MIN, defaults.collect_bytes),
            ..defaults
        }
    }
}

/// The thread or task that writes queued operations.
#[derive(Clone, Default)]
pub enum Writing {
    /// A dedicated thread.
    #[default]
    Thread,
    /// A callback that gets a [`Turn`] when operations are waiting, and arranges that
    /// [`Turn::write`] is called. It gets the next one only after that. In a simulation, a task
    /// first waits as long as a disk would take, which makes runs repeatable.
    Turns(Arc<dyn Fn(Turn) + Send + Sync>),
}

impl Writing {
    /// Writes each operation before the call returns.
    pub fn at_once() -> Self {
        Self::Turns(Arc::new(Turn::write))
    }
}

/// Called once, with the reason, after a failed write or sync. The state of the disk is unknown
/// then: a second sync may succeed without having written the data that the first one lost. The
/// process therefore ends, and the restart reads what is really on the disk. In a simulation only
/// the node stops: queued and later operations fail.
#[derive(Clone)]
pub struct OnFatal(Arc<dyn Fn(&str) + Send + Sync>);

impl OnFatal {
    /// Calls `hook` instead of ending the process.
    pub fn call(hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    pub(super) fn run(&self, reason: &str) {
        (self.0)(reason);
    }
}

impl Default for OnFatal {
    fn default() -> Self {
        Self::call(|reason| {
            tracing::error!(reason, "the node's storage failed: stopping the process");
            eprintln!("the node's storage failed, stopping the process: {reason}");
            std::process::abort()
        })
    }
}
