//! The traffic of one connection, for operators.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use cluster::proto::ConnectionTraffic;

use super::traffic::Flow;

/// Only the connection's task writes it, so it needs no atomic additions. The last two fields
/// belong to the one task that calls `check_progress`.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    received: Totals,
    sent: Totals,
    /// Seconds on the node's steady clock.
    last_packet_s: AtomicU32,
    last_publish_s: AtomicU32,
    /// Messages sent with QoS 1 or 2. It wraps around.
    sent_above_0: AtomicU32,
    /// Those of them that were no longer in flight at `progress_s`.
    finished: AtomicU32,
    /// 0 before the first check.
    progress_s: AtomicU32,
}

#[derive(Debug, Default)]
struct Totals {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl Totals {
    fn add(&self, flow: &Flow) {
        let messages = u64::from(flow.messages.iter().sum::<u32>());
        self.messages
            .store(self.messages.load(Relaxed) + messages, Relaxed);
        self.bytes.store(self.bytes.load(Relaxed) + flow.bytes, Relaxed);
    }
}

impl Activity {
    /// Adds the traffic of one turn.
    pub(crate) fn add(&self, received: &Flow, sent: &Flow, steady_ms: u64) {
        let now_s = (steady_ms / 1000) as u32;
        if received.bytes > 0 {
            self.last_packet_s.store(now_s, Relaxed);
        }
        if received.messages != [0; 3] {
            self.last_publish_s.store(now_s, Relaxed);
        }
        self.received.add(received);
        self.sent.add(sent);
        let before = self.sent_above_0.load(Relaxed);
        self.sent_above_0
            .store(before.wrapping_add(sent.messages[1] + sent.messages[2]), Relaxed);
    }

    /// Returns the time of the last check that found a new acknowledgement, or nothing in flight.
    pub(crate) fn check_progress(&self, in_flight: u32, now_s: u32) -> u32 {
        let finished = self.sent_above_0.load(Relaxed).wrapping_sub(in_flight);
        let progress_s = self.progress_s.load(Relaxed);
        if in_flight > 0 && progress_s > 0 && finished == self.finished.load(Relaxed) {
            return progress_s;
        }
        self.finished.store(finished, Relaxed);
        self.progress_s.store(now_s, Relaxed);
        now_s
    }

    pub(crate) fn last_packet_s(&self) -> u32 {
        self.last_packet_s.load(Relaxed)
    }

    pub(crate) fn traffic(&self, steady_ms: u64) -> ConnectionTraffic {
        let ago = |at_s: &AtomicU32| (steady_ms / 1000).saturating_sub(at_s.load(Relaxed).into());
        let messages_received = self.received.messages.load(Relaxed);
        let bytes_received = self.received.bytes.load(Relaxed);
        ConnectionTraffic {
            messages_received,
            bytes_received,
            messages_sent: self.sent.messages.load(Relaxed),
            bytes_sent: self.sent.bytes.load(Relaxed),
            last_packet_ago_s: (bytes_received > 0).then(|| ago(&self.last_packet_s)),
            last_publish_ago_s: (messages_received > 0).then(|| ago(&self.last_publish_s)),
        }
    }
}
