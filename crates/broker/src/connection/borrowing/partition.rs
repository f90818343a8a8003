//! One partition of a membership: turns its answers into loans, and their outcomes into commits.

use std::task::{Context, Poll};

use cluster::proto::{
    Attempt, Borrow, DeadLetter, ShardCommand, Stream, StreamPosition, TrackStream, shard_command::Command,
};
use cluster::{BorrowedPartition, ShardId};
use tracing::warn;

use super::suspicion::is_last_delivery;
use super::{Borrower, Crash, Loan};

/// Attempts to tell the leader that the member has left. Otherwise it notices the silence.
const LEAVE_ATTEMPTS: usize = 3;
/// A member gets no messages from a partition while this many dead letters are not stored.
const OPEN_DEAD_LETTERS_MAX: usize = 1024;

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
    pub(super) loans: BorrowedPartition,
    place: usize,
    /// Declined offsets, for the next request.
    pub(super) declined: Vec<u64>,
    /// The offset at which a reader continues.
    pub(super) next: u64,
    /// The last answer with credit has used it up.
    pub(super) is_busy: bool,
    /// The number of the membership's last request when a message of this partition was taken.
    pub(super) served: u64,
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
    pub(super) fn new(borrower: &Borrower, stream: &Stream, place: usize, next: u64) -> Self {
        Self {
            loans: BorrowedPartition::new(borrower.node.cluster.streams(), stream, place),
            place,
            declined: Vec::new(),
            next,
            is_busy: false,
            served: 0,
        }
    }

    pub(super) fn has_lent(&self, loan: &Loan) -> bool {
        loan.stream == self.loans.stream()
            && loan.partition == self.place
            && loan.rewinds == self.loans.rewinds()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.loans.first_held().is_none()
    }

    pub(super) fn is_behind_with_dead_letters(&self) -> bool {
        self.loans.open_dead_letters() >= OPEN_DEAD_LETTERS_MAX
    }

    pub(super) fn end(&mut self, offset: u64, outcome: Outcome) {
        match outcome {
            Outcome::Finished => self.loans.finish(offset),
            Outcome::Expired => self.loans.expire(offset),
            Outcome::Transferred => self.loans.release(offset),
            Outcome::Declined => {
                self.declined.push(offset);
                self.give_back(offset);
            }
            Outcome::Returned => self.give_back(offset),
        }
    }

    /// Ends a loan, and has a new request report that at once.
    fn give_back(&mut self, offset: u64) {
        self.loans.release(offset);
        self.loans.cancel_request();
    }

    /// The messages of an answer, if the open request has ended.
    pub(super) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Option<Vec<Loan>> {
        let lent = match self.loans.poll_answer(cx) {
            Poll::Pending => return None,
            Poll::Ready(None) => return Some(Vec::new()),
            Poll::Ready(Some(lent)) => lent,
        };
        self.next = lent.page.next;
        if lent.credit > 0 {
            self.is_busy = lent.page.records.len() >= lent.credit as usize;
        }
        let loans = lent.page.records.into_iter().map(|lent| Loan {
            stream: self.loans.stream(),
            partition: self.place,
            rewinds: self.loans.rewinds(),
            offset: lent.offset,
            failures: lent.failures,
            is_repeated: lent.is_repeated,
            was_alone: false,
            record: lent.record.unwrap_or_default(),
        });
        Some(loans.collect())
    }

    pub(super) fn poll_commit(&mut self, cx: &mut Context<'_>) {
        // Other members may wait for its keys.
        if self.loans.poll_commit(cx).is_ready() && self.is_idle() {
            self.loans.cancel_request();
        }
        while self.loans.poll_failed(cx).is_ready() {}
    }

    /// A reader's first unfinished offset.
    pub(super) fn take_position(&mut self) -> u64 {
        self.loans.release_finished();
        self.loans.first_held().unwrap_or(self.next)
    }

    /// Proposes the member's last commands now, and then tells the leader that it has left.
    pub(super) fn leave(
        mut self,
        borrower: &Borrower,
        last: Borrow,
        sent: Vec<Loan>,
        crash: Option<Crash>,
        deliveries_max: u32,
    ) -> impl Future<Output = ()> + use<> {
        let mut attempts = Vec::new();
        for loan in sent {
            let is_to_blame = crash.is_some_and(|crash| crash.had_one_message || loan.was_alone);
            if is_to_blame && is_last_delivery(loan.failures, deliveries_max) {
                self.dead_letter(borrower, &loan, String::new());
            }
            attempts.push(Attempt {
                offset: loan.offset,
                failures: loan.failures + u32::from(crash.is_some()),
                member_key: cluster::key_of(&borrower.client),
            });
        }
        self.loans.commit_last(attempts);
        self.loans.leave(last, LEAVE_ATTEMPTS)
    }

    /// `answer`: the PUBACK with which the client has refused the message. Empty after a crash.
    pub(super) fn dead_letter(&mut self, borrower: &Borrower, loan: &Loan, answer: String) {
        let client_id = &*borrower.client;
        let deliveries = loan.failures + 1;
        if let Some(suppressed) = borrower.node.audit.dead_letters.line() {
            warn!(
                ?client_id,
                partition = self.place,
                offset = loan.offset,
                deliveries,
                ?answer,
                suppressed,
                "a message has failed, and becomes a dead letter: see `flotilla ctl shares`"
            );
        }
        self.loans.fail(DeadLetter {
            offset: loan.offset,
            deliveries,
            member: client_id.to_owned(),
            failed_at_ms: borrower.node.clock.now_ms(),
            answer,
        });
    }
}
