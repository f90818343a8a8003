//! The traffic counters of one connection. Operators see them, and a periodic check uses them to
//! find subscribers that have stopped acknowledging.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use cluster::proto::ConnectionTraffic;

use super::traffic::Flow;

/// Each field has a single writer, so no atomic additions are needed. The caller of
/// `check_progress` writes the last two fields, and the connection's task all others.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    received: Totals,
    sent: Totals,
    /// The time of the last read. All times here are seconds on the node's steady clock.
    last_packet_s: AtomicU32,
    last_publish_s: AtomicU32,
    /// Messages sent with QoS 1 or 2. It wraps around.
    sent_qos_1_2: AtomicU32,
    /// The number of QoS 1 and 2 messages that were no longer in flight at `progress_s`.
    finished: AtomicU32,
    /// The time of the last check that found progress, or 0 before the first check.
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
    /// Adds the traffic since the previous call.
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
        let before = self.sent_qos_1_2.load(Relaxed);
        self.sent_qos_1_2
            .store(before.wrapping_add(sent.messages[1] + sent.messages[2]), Relaxed);
    }

    /// Returns the time of the last check that found a new acknowledgement, or nothing in flight.
    pub(crate) fn check_progress(&self, in_flight: u32, now_s: u32) -> u32 {
        let finished = self.sent_qos_1_2.load(Relaxed).wrapping_sub(in_flight);
        let progress_s = self.progress_s.load(Relaxed);
        if in_flight > 0 && progress_s > 0 && finished == self.finished.load(Relaxed) {
            return progress_s;
        }
        self.finished.store(finished, Relaxed);
        self.progress_s.store(now_s, Relaxed);
        now_s
    }

    pub(crate) fn messages_sent(&self) -> u64 {
        self.sent.messages.load(Relaxed)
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
