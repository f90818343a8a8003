//! Lets a client get the messages that wait in memory before a drain or a stop disconnects it.
//!
//! These messages end with the connection. Most of a burst still waits while a distant client's
//! window grows, or while a slow line carries the first ones.

use super::Delivering;
use crate::connection::Client;

/// The first wait. A client that takes a message during it gets a second one of the same length.
const WAIT_MS: u64 = 3000;

/// The wait for a client that is to be disconnected.
pub(super) struct Farewell {
    pub(super) ends_at: u64,
    /// The number of messages that the client had been sent at the start. `None`: the second wait.
    sent_before: Option<u64>,
}

impl Delivering {
    /// Whether the connection stays open for now, although it was asked to move.
    pub(in crate::connection) fn delays_move(&mut self, client: &Client) -> bool {
        let session = &client.session;
        let has_unsent = session.queued().0 > 0 || client.handle.mailbox.has_messages();
        let sent = client.facts.activity.messages_sent();
        let Some(farewell) = &mut self.work.farewell else {
            if has_unsent {
                self.work.farewell = Some(Box::new(Farewell {
                    ends_at: client.steady + WAIT_MS,
                    sent_before: Some(sent),
                }));
            }
            return has_unsent;
        };
        if client.steady >= farewell.ends_at
            && farewell.sent_before.take().is_some_and(|before| sent > before)
        {
            farewell.ends_at = client.steady + WAIT_MS;
        }
        // Some clients hand a QoS 2 message to their program only at its PUBREL.
        let has_unfinished = !session.is_durable() && session.in_flight() > 0;
        client.steady < farewell.ends_at && (has_unsent || has_unfinished)
    }
}
