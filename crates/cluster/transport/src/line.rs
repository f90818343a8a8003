//! The line that connects this node to its peers, as all connections share it.
//!
//! A time limit cannot tell a full line from a dead peer. So connections record when their data has
//! to wait and still moves, and nodes tell each other in their health probes. Time on a full line
//! then counts against nobody: see [`Peers::excuse`](crate::Peers::excuse).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::FULL_LINE_MEMORY;

/// The load on this node's line.
#[derive(Default)]
pub struct Line {
    bytes: AtomicU64,
    full: Period,
    pub(crate) held: Period,
}

impl Line {
    /// Whether data has recently waited for the line, and has moved.
    pub fn is_full(&self) -> bool {
        self.full.end().is_some()
    }

    /// Records that data has waited for the line, and has moved.
    pub fn note_full(&self) {
        self.full.extend(FULL_LINE_MEMORY);
    }

    /// The bytes that all connections have sent and received.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Sends no requests except signals for this long, so that the queues on the way run empty.
    pub fn hold(&self, time: Duration) {
        self.held.extend(time);
    }
}

/// A state that ends by itself.
#[derive(Default)]
pub(crate) struct Period(Mutex<Option<Instant>>);

impl Period {
    /// Lets it last for at least this long from now.
    pub(crate) fn extend(&self, time: Duration) {
        let mut end = self.0.lock();
        *end = (*end).max(Some(Instant::now() + time));
    }

    /// `None`: it is over.
    pub(crate) fn end(&self) -> Option<Instant> {
        self.end_after(Duration::ZERO)
    }

    /// The moment at which it has been over for this long. `None`: that has passed.
    pub(crate) fn end_after(&self, time: Duration) -> Option<Instant> {
        let end = (*self.0.lock())? + time;
        (end > Instant::now()).then_some(end)
    }
}
