//! The dealings of a lane with its partition: borrows messages, and commits their ends.

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{Borrow, DeadLetter, OffsetRecord, Records, Settle, ShardCommand, Stream, StreamRecord};
use cluster::proto::{partition_command::Action, partition_request::Request};
use cluster::{Cluster, Offsets, ShardId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until};

use crate::lane::wait_for;

/// Pause after a request without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time for which finished messages are collected. After a crash they are sent again.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
/// Most dead letters in one commit, and most bytes before its last one.
const LETTERS_MAX: usize = 256;
const LETTERS_BYTES_MAX: usize = 512 << 10;

/// News from the partition.
pub(crate) enum Event {
    Lent(Vec<OffsetRecord>),
    /// An operator has moved the position. All earlier loans are void.
    Rewound(Vec<OffsetRecord>),
    Committed,
}

/// Messages whose end is not committed.
#[derive(Default)]
struct Ended {
    finished: Offsets,
    expired: Offsets,
    letters: Vec<(DeadLetter, StreamRecord)>,
}

pub(crate) struct Partition {
    cluster: Cluster,
    stream: u64,
    shard: ShardId,
    /// The last request, without its offsets.
    member: Borrow,
    /// Offsets whose end is not committed.
    held: Offsets,
    ended: Ended,
    /// The open request and its credit.
    request: Option<(u32, BoxFuture<'static, Option<Records>>)>,
    /// The running commit. It returns its messages, and whether it has succeeded.
    commit: Option<BoxFuture<'static, (Ended, bool)>>,
    commit_at: Instant,
}

impl Partition {
    /// `membership` differs from that of this node's earlier runs.
    pub(crate) fn new(cluster: &Cluster, stream: &Stream, place: usize, membership: u64) -> Self {
        Self {
            cluster: cluster.clone(),
            stream: stream.id,
            shard: stream.shard(place),
            // Members with one client id exclude each other, so two nodes never have messages.
            member: Borrow {
                client: stream.name.clone(),
                epoch: cluster.node_id().0,
                membership,
                rewinds: stream.rewinds,
                ..Borrow::default()
            },
            held: Offsets::default(),
            ended: Ended::default(),
            request: None,
            commit: None,
            commit_at: Instant::now(),
        }
    }

    pub(crate) fn finish(&mut self, delivered: &[u64], expired: &[u64]) {
        delivered
            .iter()
            .for_each(|offset| self.ended.finished.add(*offset));
        expired.iter().for_each(|offset| self.ended.expired.add(*offset));
    }

    pub(crate) fn bury(&mut self, offset: u64, record: StreamRecord, answer: &str, now_ms: u64) {
        let letter = DeadLetter {
            offset,
            deliveries: 1,
            member: self.member.client.clone(),
            failed_at_ms: now_ms,
            answer: answer.to_owned(),
        };
        self.ended.letters.push((letter, record));
    }

    /// Waits for news, and asks for up to `room` messages meanwhile. It may be cancelled.
    pub(crate) async fn next(&mut self, room: usize) -> Event {
        let credit = if self.ended.letters.is_empty() {
            room as u32
        } else {
            0
        };
        // An open request also keeps the loans alive. One with far less credit would starve the
        // lane.
        if self.request.as_ref().is_none_or(|(open, _)| credit > 4 * open) {
            self.request = Some((credit, self.ask(credit, false)));
        }
        loop {
            let may_commit = self.commit.is_none() && !self.ended.is_empty();
            tokio::select! {
                biased;
                () = sleep_until(self.commit_at), if may_commit => self.begin_commit(),
                (ended, is_committed) = wait_for(self.commit.as_mut()) => {
                    self.end_commit(ended, is_committed);
                    return Event::Committed;
                }
                answer = wait_for(self.request.as_mut().map(|(_, answer)| answer)) => {
                    self.request = None;
                    return answer.map_or(Event::Committed, |answer| self.take(answer));
                }
            }
        }
    }

    fn ask(&mut self, credit: u32, leaves: bool) -> BoxFuture<'static, Option<Records>> {
        self.member.number += 1;
        let borrow = Borrow {
            credit,
            leaves,
            held: self.held.encode(),
            ..self.member.clone()
        };
        let (streams, shard, stream) = (Arc::clone(self.cluster.streams()), self.shard, self.stream);
        Box::pin(async move {
            let answer = streams.ask(shard, stream, Request::Borrow(borrow)).await;
            if answer.is_none() {
                sleep(RETRY_DELAY).await;
            }
            answer
        })
    }

    fn take(&mut self, answer: Records) -> Event {
        let is_rewound = std::mem::replace(&mut self.member.rewinds, answer.rewinds) != answer.rewinds;
        if is_rewound {
            (self.held, self.ended, self.commit) = Default::default();
        }
        answer.records.iter().for_each(|lent| self.held.add(lent.offset));
        match is_rewound {
            true => Event::Rewound(answer.records),
            false => Event::Lent(answer.records),
        }
    }

    fn begin_commit(&mut self) {
        let ended = self.ended.take_part();
        let commands = ended.commands(self.stream, self.member.rewinds);
        let (shards, shard) = (Arc::clone(self.cluster.shards()), self.shard);
        let commit = async move { (ended, shards.request_batch(shard, commands).await.is_ok()) };
        self.commit = Some(commit.boxed());
    }

    fn end_commit(&mut self, mut ended: Ended, is_committed: bool) {
        let has_more = is_committed && !self.ended.letters.is_empty();
        self.commit = None;
        self.commit_at = Instant::now() + if has_more { Duration::ZERO } else { COMMIT_DELAY };
        if is_committed {
            let letters = ended
                .letters
                .iter()
                .map(|(letter, _)| letter.offset..letter.offset + 1);
            let ranges = ended
                .finished
                .ranges()
                .chain(ended.expired.ranges())
                .chain(letters);
            return ranges.for_each(|range| self.held.remove(range));
        }
        self.ended.finished.extend(&ended.finished);
        self.ended.expired.extend(&ended.expired);
        self.ended.letters.append(&mut ended.letters);
    }

    /// Commits the ends of all messages, and gives the others back. The caller limits the time.
    pub(crate) async fn leave(mut self) {
        self.request = None;
        while self.commit.is_some() || !self.ended.is_empty() {
            if self.commit.is_none() {
                self.begin_commit();
            }
            match wait_for(self.commit.as_mut()).await {
                (ended, true) => self.end_commit(ended, true),
                // The next runner sends them again.
                (_, false) => break,
            }
        }
        self.held = Offsets::default();
        while self.ask(0, true).await.is_none() {}
    }
}

impl Ended {
    fn is_empty(&self) -> bool {
        self.finished.is_empty() && self.expired.is_empty() && self.letters.is_empty()
    }

    /// Takes as much as one log entry holds.
    fn take_part(&mut self) -> Self {
        let mut bytes = 0;
        let fitting = self.letters.iter().take(LETTERS_MAX).take_while(|(_, record)| {
            let before = bytes;
            bytes += record.publication.len();
            before < LETTERS_BYTES_MAX
        });
        let letters = self.letters.split_off(fitting.count());
        std::mem::replace(
            self,
            Self {
                letters,
                ..Self::default()
            },
        )
    }

    fn commands(&self, stream: u64, rewinds: u64) -> Vec<ShardCommand> {
        let settle = Settle {
            finished: self.finished.encode(),
            expired: self.expired.encode(),
            ..Settle::default()
        };
        let burials = self.letters.iter().cloned().map(|(letter, record)| {
            Action::Bury(letter).command(stream, rewinds, Some(cluster::record_body(record)))
        });
        burials
            .chain([Action::Settle(settle).command(stream, rewinds, None)])
            .collect()
    }
}
