//! The dealings of one membership with one partition: its open request, and the commit of what it
//! has finished.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{
    Attempt, Borrow, DeadLetter, Records, Settle, ShardCommand, Stream, StreamPosition, TrackStream,
    partition_command::Action, partition_request::Request, shard_command::Command,
};
use cluster::{Offsets, ShardId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tracing::warn;

use super::{Borrower, Loan, SUSPECT_FAILURES};

/// Pause after a request without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Attempts to tell the leader that the member has left. Otherwise it notices the silence.
const LEAVE_ATTEMPTS: usize = 3;

/// The end of a loan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Finished,
    Expired,
    /// The client's rules or packet size forbid it.
    Declined,
    /// The partition has given it to the session, so it knows that it is finished.
    Transferred,
    /// It was not sent.
    Returned,
}

pub(super) struct Partition {
    stream: u64,
    place: usize,
    shard: ShardId,
    rewinds: u64,
    /// Offsets whose end is not committed.
    held: Offsets,
    /// The part of `held` that is finished, and that has expired.
    ended: [Offsets; 2],
    declined: Vec<u64>,
    /// The offset at which a reader continues.
    pub(super) next: u64,
    /// The last answer with credit has used it up.
    pub(super) is_busy: bool,
    /// The number of the membership's last request when a message of this partition was taken.
    pub(super) served: u64,
    /// The open request and its credit.
    request: Option<(u32, BoxFuture<'static, Option<Records>>)>,
    /// The offsets that are being committed, and whether that has succeeded.
    commit: Option<([Offsets; 2], BoxFuture<'static, bool>)>,
}

/// The command that stores a reader's position, and its shard.
pub(super) fn track(borrower: &Borrower, position: StreamPosition) -> (ShardId, ShardCommand) {
    let track = TrackStream {
        client: borrower.client.to_string(),
        epoch: borrower.epoch,
        position: Some(position),
    };
    let shard = borrower.node.cluster.shards().shard_of_client(&borrower.client);
    (shard, cluster::command(Command::TrackStream(track)))
}

impl Partition {
    pub(super) fn new(stream: &Stream, place: usize, next: u64) -> Self {
        Self {
            stream: stream.id,
            place,
            shard: stream.shard(place),
            rewinds: stream.rewinds,
            held: Offsets::default(),
            ended: Default::default(),
            declined: Vec::new(),
            next,
            is_busy: false,
            served: 0,
            request: None,
            commit: None,
        }
    }

    pub(super) fn has_lent(&self, loan: &Loan) -> bool {
        (loan.stream, loan.partition, loan.rewinds) == (self.stream, self.place, self.rewinds)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn end(&mut self, offset: u64, outcome: Outcome) {
        match outcome {
            Outcome::Finished => return self.ended[0].add(offset),
            Outcome::Expired => return self.ended[1].add(offset),
            Outcome::Transferred => return self.held.remove(offset..offset + 1),
            Outcome::Declined => self.declined.push(offset),
            Outcome::Returned => {}
        }
        self.held.remove(offset..offset + 1);
        self.report_now();
    }

    /// Gives up the open request. The next one returns whatever its answer has lent.
    pub(super) fn report_now(&mut self) {
        self.request = None;
    }

    /// A request with far less credit than there is now would starve the client.
    pub(super) fn needs_request(&self, credit: u32) -> bool {
        self.request.as_ref().is_none_or(|(open, _)| credit > 4 * open)
    }

    /// The part of a request that states what the member has.
    pub(super) fn holdings(&mut self) -> Borrow {
        Borrow {
            held: self.held.encode(),
            rewinds: self.rewinds,
            declined: std::mem::take(&mut self.declined),
            ..Borrow::default()
        }
    }

    pub(super) fn request(&mut self, borrower: &Borrower, request: Request, credit: u32) {
        let (streams, shard, stream) = (
            Arc::clone(borrower.node.cluster.streams()),
            self.shard,
            self.stream,
        );
        let answer = async move {
            let answer = streams.ask(shard, stream, request).await;
            if answer.is_none() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            answer
        };
        self.request = Some((credit, answer.boxed()));
    }

    /// The messages of an answer, if the open request has ended.
    pub(super) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Option<Vec<Loan>> {
        let (credit, answer) = self.request.as_mut()?;
        let (credit, Poll::Ready(answer)) = (*credit, answer.poll_unpin(cx)) else {
            return None;
        };
        self.request = None;
        let Some(answer) = answer else {
            return Some(Vec::new());
        };
        if std::mem::replace(&mut self.rewinds, answer.rewinds) != answer.rewinds {
            (self.held, self.ended, self.commit) = Default::default();
        }
        self.next = answer.next;
        if credit > 0 {
            self.is_busy = answer.records.len() >= credit as usize;
        }
        let mut loans = Vec::with_capacity(answer.records.len());
        for lent in answer.records {
            self.held.add(lent.offset);
            loans.push(Loan {
                stream: self.stream,
                partition: self.place,
                rewinds: self.rewinds,
                offset: lent.offset,
                failures: lent.failures,
                is_repeated: lent.is_repeated,
                record: lent.record.unwrap_or_default(),
            });
        }
        Some(loans)
    }

    pub(super) fn may_commit(&self) -> bool {
        self.commit.is_none() && self.ended.iter().any(|offsets| !offsets.is_empty())
    }

    fn settle(&self, [finished, expired]: &[Offsets; 2], attempts: Vec<Attempt>) -> ShardCommand {
        let settle = Settle {
            finished: finished.encode(),
            expired: expired.encode(),
            declined: Vec::new(),
            attempts,
        };
        Action::Settle(settle).command(self.stream, self.rewinds, None)
    }

    pub(super) fn commit(&mut self, borrower: &Borrower) {
        let ended = std::mem::take(&mut self.ended);
        let (shards, shard) = (Arc::clone(borrower.node.cluster.shards()), self.shard);
        let command = self.settle(&ended, Vec::new());
        self.commit = Some((
            ended,
            async move { shards.request(shard, command).await.is_ok() }.boxed(),
        ));
    }

    pub(super) fn poll_commit(&mut self, cx: &mut Context<'_>) {
        if let Some(Poll::Ready(is_committed)) = self.commit.as_mut().map(|(_, done)| done.poll_unpin(cx)) {
            self.end_commit(is_committed);
            // Other members may wait for its keys.
            if self.is_idle() {
                self.report_now();
            }
        }
    }

    fn end_commit(&mut self, is_committed: bool) {
        let ended = self.commit.take().into_iter().flat_map(|(ended, _)| ended);
        for (kind, offsets) in ended.enumerate() {
            for range in offsets.ranges() {
                match is_committed {
                    true => self.held.remove(range),
                    false => drop(self.ended[kind].insert(range)),
                }
            }
        }
    }

    /// A reader's first unfinished offset.
    pub(super) fn take_position(&mut self) -> u64 {
        let [finished, _] = std::mem::take(&mut self.ended);
        finished.ranges().for_each(|range| self.held.remove(range));
        self.held.first().unwrap_or(self.next)
    }

    /// Proposes the member's last commands now, and then tells the leader that it has left.
    /// `deliveries_max` is present if the connection has failed.
    pub(super) fn leave(
        mut self,
        borrower: Arc<Borrower>,
        last: Borrow,
        sent: Vec<Loan>,
        deliveries_max: Option<u32>,
    ) -> impl Future<Output = ()> + use<> {
        self.end_commit(false);
        let (mut attempts, mut commands) = (Vec::new(), Vec::new());
        for loan in sent {
            let failures = loan.failures + u32::from(deliveries_max.is_some());
            match deliveries_max.filter(|max| loan.failures >= SUSPECT_FAILURES && failures >= *max) {
                Some(_) => commands.push(self.bury(&borrower, loan, failures)),
                None => attempts.push(Attempt {
                    offset: loan.offset,
                    failures,
                    member_key: cluster::key_of(&borrower.client),
                }),
            }
        }
        if self.may_commit() || !attempts.is_empty() {
            commands.push(self.settle(&self.ended, attempts));
        }
        let (done, committed) = tokio::sync::oneshot::channel::<()>();
        if !commands.is_empty() {
            borrower
                .node
                .cluster
                .shards()
                .propose_batch(self.shard, commands, Box::new(|_| drop(done)));
        }
        let last = Request::Borrow(Borrow {
            held: Vec::new(),
            leaves: true,
            ..last
        });
        let (shard, stream) = (self.shard, self.stream);
        async move {
            // If that has failed, the finished messages are delivered again.
            let _ = committed.await;
            for _ in 0..LEAVE_ATTEMPTS {
                if borrower
                    .node
                    .cluster
                    .streams()
                    .ask(shard, stream, last.clone())
                    .await
                    .is_some()
                {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    fn bury(&self, borrower: &Borrower, loan: Loan, deliveries: u32) -> ShardCommand {
        let (client_id, offset) = (&*borrower.client, loan.offset);
        warn!(
            ?client_id,
            partition = self.place,
            offset,
            deliveries,
            "a message keeps failing, and becomes a dead letter: see `flotilla ctl shares`"
        );
        let letter = DeadLetter {
            offset,
            deliveries,
            member: client_id.to_owned(),
            failed_at_ms: borrower.node.clock.now_ms(),
            answer: String::new(),
        };
        Action::Bury(letter).command(self.stream, self.rewinds, Some(cluster::record_body(loan.record)))
    }
}
