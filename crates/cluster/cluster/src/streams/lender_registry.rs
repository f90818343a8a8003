//! The running lenders of this node, and the facts that they publish for other tasks.
//!
//! A *lender* is the task that hands the messages of one partition to the members of its group. The
//! first request of a member starts it, and it ends by itself. Starting a lender, sending to it and
//! closing an idle one all take the same lock, so an idle lender never ends with an unread request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Borrow, MemberLoans, Records, ShardId};
use cluster_state::Offsets;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Streams;
use super::lender::{Lender, LoanRequest, MEMBER_TIMEOUT};
use super::predecessors::KnownKeys;
use crate::raft::RaftGroup;
use crate::shard::Shard;

/// The age at which a lent message has reached its client: a member returns messages that it cannot
/// send soon, and a silent member loses its loans.
const SENT_AFTER: Duration = MEMBER_TIMEOUT.saturating_add(Duration::from_millis(500));
const REQUESTS_MAX: usize = 4096;

/// The part of a lender's state that other tasks read. The lender updates it periodically.
#[derive(Default)]
pub(super) struct LenderFacts {
    pub(super) member_loans: Vec<MemberLoans>,
    /// Samples of the unfinished messages that later ones with the same key may overtake, oldest
    /// first. They reach back `SENT_AFTER`, and are taken only if the group has gained partitions.
    pub(super) overtakable: VecDeque<(Instant, Offsets)>,
    /// The keys that were read for newer partitions. They are dropped once none of these waits.
    pub(super) known_keys: Arc<tokio::sync::Mutex<KnownKeys>>,
}

impl LenderFacts {
    pub(super) fn add_overtakable_sample(&mut self, offsets: Offsets) {
        let samples = &mut self.overtakable;
        while samples.get(1).is_some_and(|(at, _)| at.elapsed() >= SENT_AFTER) {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), offsets));
    }
}

/// The running lenders, by shard and stream id.
#[derive(Default)]
pub(super) struct Lenders(Mutex<BTreeMap<(ShardId, u64), LenderHandle>>);

struct LenderHandle {
    requests: mpsc::Sender<LoanRequest>,
    facts: Arc<Mutex<LenderFacts>>,
}

impl Lenders {
    /// The members that borrow from a partition, each with its number of unfinished messages.
    pub(super) fn member_loans(&self, shard: ShardId, stream: u64) -> Vec<MemberLoans> {
        self.read_facts(shard, stream, |facts| facts.member_loans.clone())
    }

    /// The unfinished messages that a new partition need not wait for before it lends their keys.
    /// A message must be in all samples for `SENT_AFTER`, since a younger loan may still be unsent.
    pub(super) fn overtakable(&self, shard: ShardId, stream: u64) -> Offsets {
        self.read_facts(shard, stream, |facts| {
            let samples = &facts.overtakable;
            match (samples.front(), samples.back()) {
                (Some((first_at, first)), Some((last_at, _))) if *last_at >= *first_at + SENT_AFTER => {
                    samples
                        .iter()
                        .fold(first.clone(), |all, (_, one)| all.common(one))
                }
                _ => Offsets::default(),
            }
        })
    }

    /// The keys that a partition has read for its successors. Without a lender, they are not kept.
    pub(super) fn known_keys(&self, shard: ShardId, stream: u64) -> Arc<tokio::sync::Mutex<KnownKeys>> {
        self.read_facts(shard, stream, |facts| Arc::clone(&facts.known_keys))
    }

    /// Closes a lender's channel unless a request waits in it. Returns true if it was closed.
    pub(super) fn close_if_empty(&self, requests: &mut mpsc::Receiver<LoanRequest>) -> bool {
        let _lock = self.0.lock();
        let is_empty = requests.is_empty();
        if is_empty {
            requests.close();
        }
        is_empty
    }

    fn read_facts<T: Default>(&self, shard: ShardId, stream: u64, look: impl FnOnce(&LenderFacts) -> T) -> T {
        match self.0.lock().get(&(shard, stream)) {
            Some(handle) if !handle.requests.is_closed() => look(&handle.facts.lock()),
            _ => T::default(),
        }
    }
}

impl Streams {
    /// Passes a member's request to the partition's lender, which is started if necessary. The
    /// returned receiver fails if the lender's channel is full, or if it ends without an answer.
    pub(super) fn lend(
        self: &Arc<Self>,
        shard: ShardId,
        stream: u64,
        replica: Arc<RaftGroup<Shard>>,
        borrow: Borrow,
    ) -> oneshot::Receiver<Records> {
        let (reply, answer) = oneshot::channel();
        let key = (shard, stream);
        let mut lenders = self.lenders.0.lock();
        if lenders.get(&key).is_none_or(|handle| handle.requests.is_closed()) {
            lenders.retain(|_, handle| !handle.requests.is_closed());
            let (requests, received) = mpsc::channel(REQUESTS_MAX);
            let lender = Lender::new(self.clone(), shard, stream, replica);
            let facts = lender.facts.clone();
            lenders.insert(key, LenderHandle { requests, facts });
            let stop = self.local.lifecycle.stop.clone();
            tokio::spawn(stop.run_until_cancelled_owned(lender.run(received)));
        }
        let _ = lenders[&key].requests.try_send(LoanRequest { borrow, reply });
        answer
    }
}
