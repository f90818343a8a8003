//! Tells a device that reports now and then from a client that publishes as fast as it is answered.
//! Only the first may wait for a round: the other would lose most of its throughput.

use cluster::{ROUND, RoundRole};
use mqtt_codec::Publication;

/// A client that pauses this long after an answer did not wait for it.
const PAUSE_MS: u64 = 5 * ROUND.as_millis() as u64;

/// The way in which one client publishes. Times are those of the steady clock.
pub(super) struct ReportDetector {
    answered_at: u64,
    /// `None`: the client has not published since the last answer.
    role: Option<RoundRole>,
}

impl ReportDetector {
    /// Begins after an answer to a CONNECT or a PUBLISH, or after a message to the client.
    pub(super) fn answered(steady: u64) -> Self {
        Self {
            answered_at: steady,
            role: None,
        }
    }

    pub(super) fn note_publish(&mut self, steady: u64, publication: &Publication) {
        let has_paused = steady >= self.answered_at + PAUSE_MS;
        if has_paused && !publication.is_request_or_response() {
            self.role.get_or_insert(RoundRole::Starts);
        } else {
            self.role = Some(RoundRole::Skips);
        }
    }

    /// The role of the next proposal. A burst is one report, so one client starts no rounds.
    pub(super) fn next_role(&mut self) -> RoundRole {
        let role = self.role.unwrap_or(RoundRole::Skips);
        if role == RoundRole::Starts {
            self.role = Some(RoundRole::Joins);
        }
        role
    }
}
