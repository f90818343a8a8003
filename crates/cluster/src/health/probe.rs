//! One health probe of a peer. It tells a full line from a broken one, and from a long one.

use std::time::Duration;

use cluster_proto::{Barrier, BarrierAnswer, NodeId};
use tokio::time::{Instant, sleep};
use transport::Peers;

use crate::base::times::{BEAT, PROBE_TIMEOUT, WATCH_INTERVAL};
use crate::base::{Ask, LineProbe};

/// A node that moves fewer bytes during a round trip has not caused its length.
const QUEUE_BYTES_MIN: u64 = 32 << 10;
/// Time for a probe to leave ahead of the data that was held.
const HEAD_START: Duration = Duration::from_millis(20);

pub(super) struct Probe {
    pub(super) peers: Peers,
    pub(super) node: NodeId,
    /// A round trip of this length would make the link count as slow, so its cause has to be found.
    pub(super) doubted_from: Duration,
}

/// The result of a probe that was answered.
#[derive(Clone, Copy)]
pub(super) struct Probed {
    pub(super) round_trip: Duration,
    /// The peer serves clients.
    pub(super) serves: bool,
    /// The line of one of the two nodes is full.
    pub(super) is_line_full: bool,
}

impl Probe {
    /// Sends an empty barrier, which every version answers at once. It takes the stream of real
    /// barriers and proposals, so it also fails if only that is stuck.
    pub(super) async fn run(self) -> Option<Probed> {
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
        if !is_line_full && has_traffic && round_trip >= self.doubted_from {
            is_line_full = self.is_caused_by_queue(round_trip).await;
        }
        Some(Probed {
            round_trip,
            serves: answer.serves,
            is_line_full,
        })
    }

    fn shows_full_line(&self, answer: BarrierAnswer) -> bool {
        answer.is_line_full || self.peers.line().is_full()
    }

    /// Resolves when the peer answers a signal, and a full line explains why the barrier is late.
    async fn ask_beside_full_line(&self) -> BarrierAnswer {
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

    /// Whether a long round trip comes from data in a router's queue, which no socket shows. Such a
    /// queue runs empty during a pause of the same length, while a distance stays.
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
