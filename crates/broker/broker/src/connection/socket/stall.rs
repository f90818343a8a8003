//! Ends a connection that holds memory without moving while others wait for it: the client neither
//! sends the rest of its packet, nor takes a large message.

use std::time::Duration;

use cluster::Deadline;
use memory::{SESSION_READ_BYTES, Use};
use mqtt_codec::ReasonCode;
use mqtt_session::ProtocolError;
use tokio::time::Instant;

use super::Socket;
use super::upload::Upload;
use crate::connection::{Client, End};
use crate::limits::refusal::Limited;

/// A connection has stalled if it moves fewer bytes than `PROGRESS_BYTES` in this time.
const STALL: Duration = Duration::from_secs(10);
const PROGRESS_BYTES: u32 = 16 << 10;

/// The movement of bytes in one direction.
#[derive(Default)]
pub(super) struct Progress {
    /// The current period, or `None` if no memory is held.
    period: Option<Box<Period>>,
}

#[derive(Clone, Copy)]
struct Period {
    deadline: Deadline,
    bytes: u32,
}

impl Progress {
    pub(super) fn add(&mut self, bytes: usize) {
        if let Some(period) = &mut self.period {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            period.bytes = period.bytes.saturating_add(bytes);
        }
    }

    /// Whether a period has ended in which memory was held, and too little has moved.
    fn has_stalled(&mut self, holds: bool, now: impl FnOnce() -> Instant) -> bool {
        if !holds {
            self.period = None;
            return false;
        }
        let now = now();
        let next = Period {
            deadline: Deadline::despite_stall(now, STALL),
            bytes: 0,
        };
        let period = self.period.get_or_insert_with(|| Box::new(next));
        let has_moved = period.bytes >= PROGRESS_BYTES;
        let has_stalled = !has_moved && period.deadline.has_passed(now);
        if has_moved || has_stalled {
            **period = next;
        }
        has_stalled
    }
}

impl<S> Socket<S> {
    /// Ends the connection if it has stalled. Otherwise returns the time of the next check.
    /// `is_read` is false while this node has paused reading.
    pub(crate) fn check_progress(&mut self, client: &Client, is_read: bool) -> Result<Option<u64>, End> {
        let memory = &client.node.quotas.memory;
        // Only a pause that the client causes counts against it.
        let is_expected = is_read || client.has_many_replies();
        let uploads = is_expected && self.upload.as_deref().is_some_and(Upload::is_reading);
        let is_awaited = |of: &Use| memory.account.pool(*of).waiting() > 0;
        let now = || client.node.instant_of(client.steady);
        let detail = if self.received_bytes.has_stalled(uploads, now)
            && [Use::Reads, Use::Uploads].iter().any(is_awaited)
        {
            "the rest of a large packet has not arrived, and other clients wait for its memory"
        } else if self
            .sent_bytes
            .has_stalled(client.out.len() > SESSION_READ_BYTES, now)
            && memory.is_wanted()
        {
            "the client does not read its messages, and other clients wait for their memory"
        } else {
            let periods = [&self.received_bytes.period, &self.sent_bytes.period];
            let next = periods
                .into_iter()
                .flatten()
                .map(|one| one.deadline.next_check())
                .min();
            return Ok(next.map(|at| client.node.steady_ms_at(at)));
        };
        client.node.metrics.limited(Limited::Overload);
        Err(End::Protocol(ProtocolError::new(ReasonCode::ServerBusy, detail)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of these seconds at which a connection that holds memory has stalled.
    fn stalls_at(seconds: impl IntoIterator<Item = u32>, bytes_per_check: usize) -> Option<u32> {
        let start = Instant::now();
        let mut progress = Progress::default();
        assert!(!progress.has_stalled(false, || start));
        seconds.into_iter().find(|second| {
            progress.add(bytes_per_check);
            progress.has_stalled(true, || start + Duration::from_secs(1) * *second)
        })
    }

    #[test]
    fn only_a_whole_period_with_memory_and_without_progress_is_a_stall() {
        assert_eq!(stalls_at(20..99, 100), Some(30));
        assert_eq!(stalls_at(20..99, PROGRESS_BYTES as usize / 8), None);
    }

    #[test]
    fn a_period_has_its_whole_length() {
        let start = Instant::now();
        let mut progress = Progress::default();
        let mut has_stalled = |ms| progress.has_stalled(true, || start + Duration::from_millis(ms));
        assert!(!has_stalled(0) && !has_stalled(5000) && !has_stalled(9999));
        assert!(has_stalled(10_000));
    }

    #[test]
    fn a_frozen_node_gives_its_client_more_time() {
        assert_eq!(stalls_at([0].into_iter().chain(60..99), 100), Some(65));
    }
}
