//! Tells a device that reports now and then from a client that publishes as fast as it is answered.
//! Only the first may wait for the cluster's rhythm: the other would lose most of its throughput.

use cluster::{CommitPace, ROUND};
use mqtt_codec::Publication;

/// A client that pauses this long after an answer did not wait for it.
const PAUSE_MS: u64 = 5 * ROUND.as_millis() as u64;

/// The way in which one client publishes. Times are those of the steady clock.
pub(super) struct Cadence {
    answered_at: u64,
    /// `None`: the client has not published since the last answer.
    pace: Option<CommitPace>,
}

impl Cadence {
    /// Begins after an answer to a CONNECT or a PUBLISH, or after a message to the client.
    pub(super) fn answered(steady: u64) -> Self {
        Self {
            answered_at: steady,
            pace: None,
        }
    }

    pub(super) fn note_publish(&mut self, steady: u64, publication: &Publication) {
        let has_paused = steady >= self.answered_at + PAUSE_MS;
        if has_paused && !publication.is_request_or_response() {
            self.pace.get_or_insert(CommitPace::Report);
        } else {
            self.pace = Some(CommitPace::AtOnce);
        }
    }

    /// The pace of the next proposal. A burst is one report, so one client starts no rhythm.
    pub(super) fn next_pace(&mut self) -> CommitPace {
        let pace = self.pace.unwrap_or(CommitPace::AtOnce);
        if pace == CommitPace::Report {
            self.pace = Some(CommitPace::Relaxed);
        }
        pace
    }
}
