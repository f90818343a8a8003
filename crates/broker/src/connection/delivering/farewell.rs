//! Lets a clean session get its waiting messages before a drain or a stop disconnects it.
//!
//! These messages end with the connection. Most of a burst still waits while the client's window
//! grows, which takes several round trips. A client that makes no progress is not waited for.

use super::Delivering;
use crate::connection::Client;

/// The client has to finish a message in each such period. A round trip by satellite takes less.
const PERIOD_MS: u64 = 1500;
const PERIODS_MAX: u8 = 4;

/// The wait for a client that is to be disconnected.
pub(super) struct Farewell {
    pub(super) period_ends_at: u64,
    periods: u8,
    /// The number of messages that the client had finished when the period began.
    finished_before: u64,
}

impl Delivering {
    /// Whether the connection stays open for now, although it was asked to move.
    pub(in crate::connection) fn delays_move(&mut self, client: &Client) -> bool {
        let session = &client.session;
        let has_waiting = || session.queued().0 > 0 || client.handle.mailbox.has_messages_above_qos_0();
        if session.is_durable() || !has_waiting() {
            return false;
        }
        let finished = session.next_sequence().saturating_sub(session.in_flight() as u64);
        let periods = match &self.work.farewell {
            None => 0,
            Some(last) if client.steady < last.period_ends_at => return true,
            Some(last) if last.periods == PERIODS_MAX || last.finished_before == finished => return false,
            Some(last) => last.periods,
        };
        self.work.farewell = Some(Box::new(Farewell {
            period_ends_at: client.steady + PERIOD_MS,
            periods: periods + 1,
            finished_before: finished,
        }));
        true
    }
}
