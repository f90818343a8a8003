//! One partition of a stream, as one subscription of a connection sees it.
//!
//! The partition's leader answers requests with *loans*: messages that this member of the group
//! holds for now. The outcome of a loan is either committed (finished, expired, dead letter), or
//! the loan is left out of the next request, which gives it back. Cancelling the open request makes
//! the caller send that next one at once. A *reader* of a plain stream only keeps a position.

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
pub(super) enum LoanOutcome {
    Finished,
    Expired,
    /// The client's access rules or packet size forbid the message. It waits for another member.
    Declined,
    /// The partition has moved the QoS 2 message to the session, and has finished it in that step.
    Transferred,
    /// The message was not sent, and may be lent to any member again.
    Returned,
}

pub(super) struct Partition {
    pub(super) borrowed: BorrowedPartition,
    index: usize,
    /// Declined offsets, for the next request.
    pub(super) declined: Vec<u64>,
    /// The offset at which a reader continues.
    pub(super) next_offset: u64,
    /// Whether the partition probably has more messages, because it last sent as many as were asked
    /// for. The client's room is divided among such partitions.
    pub(super) has_backlog: bool,
    /// The subscription's count of requests when a message of this partition was last sent. If room
    /// is scarce, the partition with the lowest value is asked first.
    pub(super) last_served: u64,
}

/// The command that stores a reader's position, and its shard.
pub(super) fn store_position_command(
    borrower: &Borrower,
    position: StreamPosition,
) -> (ShardId, ShardCommand) {
    let track = TrackStream {
        client: borrower.client.to_string(),
        epoch: borrower.epoch,
        position: Some(position),
    };
    let shard = borrower.node.cluster.shards().shard_of_client(&borrower.client);
    (shard, cluster::command(Command::TrackStream(track)))
}

impl Partition {
    pub(super) fn new(borrower: &Borrower, stream: &Stream, index: usize, next_offset: u64) -> Self {
        Self {
            borrowed: BorrowedPartition::new(borrower.node.cluster.streams(), stream, index),
            index,
            declined: Vec::new(),
            next_offset,
            has_backlog: false,
            last_served: 0,
        }
    }

    pub(super) fn has_lent(&self, loan: &Loan) -> bool {
        loan.stream == self.borrowed.stream()
            && loan.partition == self.index
            && loan.rewinds == self.borrowed.rewinds()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.borrowed.first_held().is_none()
    }

    pub(super) fn is_behind_with_dead_letters(&self) -> bool {
        self.borrowed.open_dead_letters() >= OPEN_DEAD_LETTERS_MAX
    }

    pub(super) fn end(&mut self, offset: u64, outcome: LoanOutcome) {
        match outcome {
            LoanOutcome::Finished => self.borrowed.finish(offset),
            LoanOutcome::Expired => self.borrowed.expire(offset),
            LoanOutcome::Transferred => self.borrowed.release(offset),
            LoanOutcome::Declined => {
                self.declined.push(offset);
                self.give_back(offset);
            }
            LoanOutcome::Returned => self.give_back(offset),
        }
    }

    /// Ends a loan, and has a new request report that at once.
    fn give_back(&mut self, offset: u64) {
        self.borrowed.release(offset);
        self.borrowed.cancel_request();
    }

    /// Returns the loans of the open request once it has ended. The list is empty if it has failed.
    pub(super) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Option<Vec<Loan>> {
        let lent = match self.borrowed.poll_answer(cx) {
            Poll::Pending => return None,
            Poll::Ready(None) => return Some(Vec::new()),
            Poll::Ready(Some(lent)) => lent,
        };
        self.next_offset = lent.page.next;
        if lent.credit > 0 {
            self.has_backlog = lent.page.records.len() >= lent.credit as usize;
        }
        let loans = lent.page.records.into_iter().map(|lent| Loan {
            stream: self.borrowed.stream(),
            partition: self.index,
            rewinds: self.borrowed.rewinds(),
            offset: lent.offset,
            failures: lent.failures,
            is_repeated: lent.is_repeated,
            was_sent_alone: false,
            record: lent.record.unwrap_or_default(),
        });
        Some(loans.collect())
    }

    pub(super) fn poll_commit(&mut self, cx: &mut Context<'_>) {
        // Report at once that nothing is held: other members may wait for messages of the same
        // keys.
        if self.borrowed.poll_commit(cx).is_ready() && self.is_idle() {
            self.borrowed.cancel_request();
        }
        while self.borrowed.poll_failed(cx).is_ready() {}
    }

    /// Forgets a reader's finished messages, and returns its first unfinished offset.
    pub(super) fn take_position(&mut self) -> u64 {
        self.borrowed.release_finished();
        self.borrowed.first_held().unwrap_or(self.next_offset)
    }

    /// Proposes the member's last commit now. The returned future tells the leader that it has
    /// left. After a crash, each unacknowledged message in `sent` counts one more failure.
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
            let is_to_blame = crash.is_some_and(|crash| crash.had_one_message || loan.was_sent_alone);
            if is_to_blame && is_last_delivery(loan.failures, deliveries_max) {
                self.dead_letter(borrower, &loan, String::new());
            }
            attempts.push(Attempt {
                offset: loan.offset,
                failures: loan.failures + u32::from(crash.is_some()),
                member_key: cluster::key_of(&borrower.client),
            });
        }
        self.borrowed.commit_last(attempts);
        self.borrowed.leave(last, LEAVE_ATTEMPTS)
    }

    /// Sets a message aside as failed. `answer` describes the PUBACK with which the client has
    /// refused it, and is empty after a crash.
    pub(super) fn dead_letter(&mut self, borrower: &Borrower, loan: &Loan, answer: String) {
        let client_id = &*borrower.client;
        let deliveries = loan.failures + 1;
        if let Some(suppressed) = borrower.node.audit.dead_letters.line() {
            warn!(
                ?client_id,
                partition = self.index,
                offset = loan.offset,
                deliveries,
                ?answer,
                suppressed,
                "a message has failed, and becomes a dead letter: see `flotilla ctl shares`"
            );
        }
        self.borrowed.fail(DeadLetter {
            offset: loan.offset,
            deliveries,
            member: client_id.to_owned(),
            failed_at_ms: borrower.node.clock.now_ms(),
            answer,
        });
    }
}
