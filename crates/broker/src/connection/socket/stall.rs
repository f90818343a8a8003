//! Ends a connection that holds memory without moving while others wait for it: the client neither
//! sends the rest of its packet, nor takes a large message.

use memory::{SESSION_READ_BYTES, Use};
use mqtt_codec::ReasonCode;
use mqtt_session::ProtocolError;

use super::Socket;
use super::upload::Upload;
use crate::connection::{Client, End};
use crate::limits::refusal::Limited;

/// A connection has stalled if it moves fewer bytes than `PROGRESS_BYTES` in this time.
const STALL_MS: u64 = 10_000;
const PROGRESS_BYTES: u32 = 16 << 10;

/// The movement of bytes in one direction.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// End of the current period, or 0 if no memory is held.
    until_ms: u64,
    bytes: u32,
}

impl Progress {
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes = self
            .bytes
            .saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    /// Whether a period has ended in which memory was held, and too little has moved.
    fn has_stalled(&mut self, holds: bool, now_ms: u64) -> bool {
        let is_running = holds && self.until_ms != 0 && self.bytes < PROGRESS_BYTES;
        if is_running && now_ms < self.until_ms {
            return false;
        }
        *self = Self {
            until_ms: if holds { now_ms + STALL_MS } else { 0 },
            bytes: 0,
        };
        is_running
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
        let detail = if self.received_bytes.has_stalled(uploads, client.steady)
            && [Use::Reads, Use::Uploads].iter().any(is_awaited)
        {
            "the rest of a large packet has not arrived, and other clients wait for its memory"
        } else if self
            .sent_bytes
            .has_stalled(client.out.len() > SESSION_READ_BYTES, client.steady)
            && memory.is_wanted()
        {
            "the client does not read its messages, and other clients wait for their memory"
        } else {
            let periods = [self.received_bytes.until_ms, self.sent_bytes.until_ms];
            return Ok(periods.into_iter().filter(|until_ms| *until_ms != 0).min());
        };
        client.node.metrics.limited(Limited::Overload);
        Err(End::Protocol(ProtocolError::new(ReasonCode::ServerBusy, detail)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_period_with_memory_and_without_progress_is_a_stall() {
        let mut progress = Progress::default();
        assert!(!progress.has_stalled(false, 50_000) && !progress.has_stalled(true, 70_000));
        progress.add(PROGRESS_BYTES as usize);
        assert!(!progress.has_stalled(true, 80_000));
        progress.add(100);
        assert!(!progress.has_stalled(true, 89_999) && progress.has_stalled(true, 90_000));
    }
}
