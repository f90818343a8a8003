//! One health probe of a peer: measures the round trip, and finds out why an answer is slow.
//!
//! A node's *line* is its network capacity, which all its connections share. A broken or distant
//! link makes a node count as sick, but a line that is merely full of data must not.
//!
//! For example, the probe's request queues behind a burst of messages. A `LineProbe`, which does
//! not share that queue, is answered and says that the peer's line is full. The peer then counts as
//! reachable. Invariant: a probe succeeds only if the peer has answered one of the two requests.

use std::time::Duration;

use cluster_proto::{Barrier, BarrierAnswer, NodeId};
use tokio::time::{Instant, sleep};
use transport::Peers;

use crate::base::times::{BEAT, PROBE_TIMEOUT, WATCH_INTERVAL};
use crate::base::{Ask, LineProbe};

/// The least traffic during a round trip that could explain its length by queueing.
const QUEUE_BYTES_MIN: u64 = 32 << 10;
/// The time that a `LineProbe` gets to leave before this node resumes sending data.
const HEAD_START: Duration = Duration::from_millis(20);

pub(super) struct PeerProbe {
    pub(super) peers: Peers,
    pub(super) node: NodeId,
    /// The round trip from which the probe pauses this node's data, to test for a router's queue.
    pub(super) queue_test_from: Duration,
}

/// The result of a probe that was answered.
#[derive(Clone, Copy)]
pub(super) struct ProbeResult {
    pub(super) round_trip: Duration,
    /// Whether the peer serves clients.
    pub(super) serves: bool,
    /// Whether the line of either node is full.
    pub(super) is_line_full: bool,
}

impl PeerProbe {
    /// Returns `None` if the peer does not answer. The request is an empty `Barrier`, which every
    /// version answers at once. It shares a stream with proposals, so it also shows if that is
    /// stuck.
    pub(super) async fn run(self) -> Option<ProbeResult> {
        let line = self.peers.line();
        let begun = Instant::now();
        let bytes_before = line.bytes();
        let answer = tokio::select! {
            biased;
            answer = self.peers.ask_within(self.node, Barrier::default(), PROBE_TIMEOUT) => answer.ok()?,
            answer = self.ask_beside_full_line() => answer,
        };
        let round_trip = begun.elapsed();
        let has_traffic = line.bytes() - bytes_before >= QUEUE_BYTES_MIN;
        let mut is_line_full = self.shows_full_line(answer);
        if !is_line_full && has_traffic && round_trip >= self.queue_test_from {
            is_line_full = self.is_caused_by_queue(round_trip).await;
        }
        Some(ProbeResult {
            round_trip,
            serves: answer.serves,
            is_line_full,
        })
    }

    fn shows_full_line(&self, answer: BarrierAnswer) -> bool {
        answer.is_line_full || self.peers.line().is_full()
    }

    /// Resolves when the peer answers a `LineProbe`, and a full line explains the late barrier.
    async fn ask_beside_full_line(&self) -> BarrierAnswer {
        // Give the barrier time to be answered, unless a line was full a moment ago.
        if !self.peers.is_excused(self.node) {
            sleep(BEAT).await;
        }
        loop {
            if let Ok(answer) = self.peers.ask(self.node, LineProbe).await
                && self.shows_full_line(answer)
            {
                return answer;
            }
            sleep(BEAT).await;
        }
    }

    /// Returns true if a long round trip comes from a router's queue, which no socket shows. It
    /// pauses this node's data and measures again: a queue drains meanwhile, but distance stays.
    async fn is_caused_by_queue(&self, round_trip: Duration) -> bool {
        let pause = round_trip.min(WATCH_INTERVAL);
        self.peers.line().hold(pause + HEAD_START);
        sleep(pause).await;
        let begun = Instant::now();
        let Ok(answer) = self.peers.ask(self.node, LineProbe).await else {
            return false;
        };
        if begun.elapsed() + pause / 3 < round_trip {
            self.peers.line().note_full();
        }
        self.shows_full_line(answer)
    }
}
