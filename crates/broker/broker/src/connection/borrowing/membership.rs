//! One subscription that gets its messages from a stream's partitions. A *member* of a worker group
//! (a shared subscription with a stored backlog) borrows messages as *loans*, and commits which are
//! finished. A *reader* only keeps a position.
//!
//! Fetching too few messages leaves the client idle, and fetching too many keeps them from other
//! members. So the *target* is the room in the client's window plus the messages that it finishes
//! in `RATE_PERIOD_MS`. For example, with room for 10 and 30 finished, the target is 40. If four
//! partitions have a backlog, each is asked for 10: the *credit* of that request.
//!
//! - A member has a request open at each partition, even without credit, to keep its loans alive.
//! - A member returns messages that it cannot send within `RETURN_AFTER_MS`. When its turn among
//!   the connection's subscriptions comes, the others wait briefly while it fetches again.
//!
//! `steady` and the deadlines are milliseconds on the node's monotonic clock.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::Context;

use bytestring::ByteString;
use cluster::fault;
use cluster::proto::{Borrow, ReadRecords, Stream, StreamPosition};
use futures_util::future::join_all;
use mqtt_codec::QoS;
use mqtt_session::Subscription;
use mqtt_topic::TopicFilter;

use super::partition::{LoanOutcome, Partition, store_position_command};
use super::{Borrower, Crash, Loan};
use crate::connection::next_commit_ms;
use crate::routing::mailbox::DeliveryOptions;

const RATE_PERIOD_MS: u64 = 100;
const UNSENT_MAX: usize = 2048;
const UNSENT_BYTES_MAX: usize = 1 << 20;
const RETURN_AFTER_MS: u64 = 250;
/// The partition that has waited longest is asked this much earlier if room is scarce. Otherwise
/// the one with the lowest latency would always win.
const HEAD_START_MS: u64 = 30;
/// The longest time that a membership keeps its turn while it fetches messages.
const REFETCH_MS: u64 = 150;

pub(super) struct Membership {
    pub(super) id: u64,
    pub(super) name: ByteString,
    name_hash: u64,
    pub(super) grant: Arc<DeliveryOptions>,
    borrower: Arc<Borrower>,
    /// A reader's starting position, which is set before the SUBACK. A member has `None`.
    pub(super) reader: Option<Arc<OnceLock<StreamPosition>>>,
    /// The filter of a reader that wants only some of the stream's topics.
    pub(super) filter: Option<TopicFilter>,
    /// Whether the client has unsubscribed, and only finishes the messages that it was sent.
    pub(super) is_retiring: bool,
    pub(super) stream: Option<Arc<Stream>>,
    partitions: Vec<Partition>,
    /// Messages that are not sent yet, with the time of their arrival.
    unsent: VecDeque<(u64, Loan)>,
    unsent_bytes: usize,
    /// The number of messages that have left `unsent`, and have not ended yet.
    in_flight: usize,
    /// The unfinished QoS 2 messages that the session had before this connection. They may be the
    /// group's, so they count against its `in_flight_max`.
    inherited: usize,
    finish_rate: FinishRate,
    commit_at: Option<u64>,
    /// The period in which only one of the partitions with a backlog is asked: see `HEAD_START_MS`.
    head_start: Option<HeadStart>,
    request_count: u64,
    /// A counter whose increase tells the partitions to offer declined messages again.
    rules_version: u64,
    /// Whether the client's access rules or packet size have forbidden a message at this
    /// `rules_version`.
    has_declined: bool,
    /// Whether the first unsent message waits because a message that may crash the client is being
    /// isolated. That first message is not returned to the group.
    pub(super) is_held_back: bool,
    /// Whether messages were returned for lack of room, so that the group probably has a backlog.
    needs_refetch: bool,
    /// The time until which other subscriptions wait for that refetch.
    turn_ends_at: Option<u64>,
}

#[derive(Clone, Copy)]
struct HeadStart {
    ends_at: u64,
    is_over: bool,
}

/// The numbers of messages that were finished in the present and in the previous period.
#[derive(Default)]
struct FinishRate {
    period: u64,
    present: usize,
    previous: usize,
}

impl FinishRate {
    fn advance_to(&mut self, period: u64) {
        if period != self.period {
            self.previous = if period == self.period + 1 {
                self.present
            } else {
                0
            };
            self.present = 0;
            self.period = period;
        }
    }
}

impl Membership {
    pub(super) fn new(
        borrower: &Arc<Borrower>,
        subscription: &Subscription,
        grant: Arc<DeliveryOptions>,
    ) -> Self {
        let stream = subscription.stream.as_deref();
        Self {
            id: borrower.node.next_connection(),
            name: subscription.name.clone(),
            name_hash: cluster::key_of(&subscription.name).into(),
            grant,
            borrower: Arc::clone(borrower),
            reader: stream.map(|_| Arc::default()),
            filter: stream
                .filter(|stream| stream.is_filtered)
                .map(|_| subscription.filter.filter().clone()),
            is_retiring: false,
            stream: None,
            partitions: Vec::new(),
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            in_flight: 0,
            inherited: 0,
            finish_rate: FinishRate::default(),
            commit_at: None,
            head_start: None,
            request_count: 0,
            rules_version: 0,
            has_declined: false,
            is_held_back: false,
            needs_refetch: false,
            turn_ends_at: None,
        }
    }

    fn start(&self) -> Option<&StreamPosition> {
        self.reader.as_ref()?.get()
    }

    /// Looks the stream up again. Adds new partitions, and starts afresh if the stream was
    /// replaced.
    pub(super) fn follow_definitions(&mut self) {
        let name = self.start().map_or(&*self.name, |start| &start.stream_name);
        let stream = self.borrower.node.cluster.streams().find(name);
        let id = |stream: &Option<Arc<Stream>>| stream.as_ref().map(|stream| stream.id);
        if id(&stream) != id(&self.stream) {
            self.return_unsent(0);
            self.partitions.clear();
            self.commit_at = None;
            self.head_start = None;
            self.end_refetch();
        }
        if let Some(stream) = &stream {
            self.partitions.extend(self.missing_partitions(stream));
        }
        self.stream = stream;
    }

    /// The stream's partitions that are not in `partitions` yet. A reader resumes its stored
    /// offsets.
    fn missing_partitions(&self, stream: &Stream) -> Vec<Partition> {
        let offsets = match self.start() {
            Some(start) if start.stream == stream.id => &start.offsets[..],
            _ => &[],
        };
        let partition = |index| {
            let next = offsets.get(index).copied().unwrap_or(0);
            Partition::new(&self.borrower, stream, index, next)
        };
        (self.partitions.len()..stream.shards.len())
            .map(partition)
            .collect()
    }

    pub(super) fn retire(&mut self) {
        self.is_retiring = true;
        self.return_unsent(0);
        self.end_refetch();
        self.renew_requests();
    }

    /// Tells the partitions at once that the subscription has changed.
    pub(super) fn renew_requests(&mut self) {
        for partition in &mut self.partitions {
            partition.borrowed.cancel_request();
        }
    }

    /// Tells the partitions that the member may take messages that it has declined.
    pub(super) fn forget_declined(&mut self) {
        if self.reader.is_some() || !self.has_declined {
            return;
        }
        self.has_declined = false;
        self.rules_version += 1;
        for partition in &mut self.partitions {
            partition.declined.clear();
            partition.borrowed.cancel_request();
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_retiring && self.partitions.iter().all(Partition::is_idle)
    }

    /// The number that a message's packet id follows from. It is the same on every connection, also
    /// after the stream got more partitions, and need not be stored. [MQTT-4.4.0-1]
    pub(super) fn packet_id_seed(&self, loan: &Loan) -> u64 {
        let mut growths = self.stream.iter().flat_map(|stream| &stream.growths);
        // Use the partition count from when the message was stored. The next growth recorded it.
        let later = growths.find(|growth| match growth.ends.get(loan.partition) {
            Some(end) => loan.offset < *end,
            None => growth.ends.is_empty(),
        });
        let partitions = later.map_or(self.partitions.len() as u64, |growth| {
            growth.partitions_before.into()
        });
        self.name_hash + loan.offset * partitions + loan.partition as u64
    }

    /// The number of further messages that the group's `in_flight_max` allows.
    pub(super) fn quota(&self) -> usize {
        fault!(self.borrower.node.cluster.faults(), ignores_in_flight_max => return u16::MAX.into());
        match self.stream.as_ref().map_or(0, |stream| stream.in_flight_max) {
            0 => u16::MAX.into(),
            limit => (limit as usize).saturating_sub(self.in_flight + self.inherited),
        }
    }

    /// Updates `inherited`, if the group has a limit.
    pub(super) fn count_inherited(&mut self, count: impl FnOnce() -> usize) {
        if self
            .stream
            .as_ref()
            .is_some_and(|stream| stream.in_flight_max > 0)
        {
            self.inherited = count();
        }
    }

    /// Whether the group keeps the order of a topic across its publishers.
    pub(super) fn keeps_order_of_topics(&self) -> bool {
        let strategy = self.borrower.node.dispatcher.share_policy.strategy;
        let is_keyed_by_topic = self
            .stream
            .as_ref()
            .is_some_and(|stream| stream.is_keyed_by_topic);
        is_keyed_by_topic || strategy == config::SharedStrategy::HashTopic
    }

    /// The unsent message at a position, if the group allows another one in flight.
    pub(super) fn peek_at(&self, position: usize) -> Option<&Loan> {
        if self.quota() == 0 {
            return None;
        }
        self.unsent.get(position).map(|(_, loan)| loan)
    }

    pub(super) fn wants_turn(&self) -> bool {
        (!self.unsent.is_empty() || self.needs_refetch) && self.quota() > 0
    }

    /// Returns true if the other subscriptions have to wait while this one refetches. Call it when
    /// this membership's turn has come: the first call starts the time limit.
    pub(super) fn keeps_turn(&mut self, steady: u64) -> bool {
        let is_fetching = self.unsent.is_empty() && self.wants_turn();
        if is_fetching {
            self.turn_ends_at.get_or_insert(steady + REFETCH_MS);
        }
        is_fetching
    }

    fn end_refetch(&mut self) {
        self.needs_refetch = false;
        self.turn_ends_at = None;
    }

    /// Takes an unsent message. The caller must pass it to `end` or `refuse` later.
    pub(super) fn take_at(&mut self, position: usize) -> Option<Loan> {
        let (_, loan) = self.unsent.remove(position)?;
        self.in_flight += 1;
        self.is_held_back = false;
        self.unsent_bytes -= loan.record.publication.len();
        self.partitions[loan.partition].last_served = self.request_count;
        Some(loan)
    }

    /// Gives the unsent messages back to their partitions, except for the first `kept` ones.
    fn return_unsent(&mut self, kept: usize) {
        self.is_held_back &= kept > 0;
        for (_, loan) in self.unsent.split_off(kept) {
            self.unsent_bytes -= loan.record.publication.len();
            self.end(&loan, LoanOutcome::Returned);
        }
    }

    /// The time at which a member gives its unsent messages back.
    fn returns_at(&self) -> Option<u64> {
        if self.reader.is_some() {
            return None;
        }
        let (arrived_at, _) = self.unsent.get(self.is_held_back.into())?;
        Some(arrived_at + RETURN_AFTER_MS)
    }

    /// Records what has become of a message.
    pub(super) fn end(&mut self, loan: &Loan, outcome: LoanOutcome) {
        if outcome != LoanOutcome::Returned {
            self.finish_rate.present += 1;
            self.in_flight -= 1;
        }
        self.has_declined |= outcome == LoanOutcome::Declined;
        if let Some(partition) = lender_of(&mut self.partitions, loan) {
            // A reader moves past a message that it cannot send: no other member would take it.
            if self.reader.is_some() && outcome != LoanOutcome::Returned {
                partition.end(loan.offset, LoanOutcome::Finished);
            } else {
                partition.end(loan.offset, outcome);
            }
        }
    }

    /// Makes a dead letter of a message that the client has refused. It goes to no other member.
    /// [MQTT-4.8.2-6]
    pub(super) fn refuse(&mut self, loan: &Loan, answer: String) {
        if self.reader.is_some() {
            return self.end(loan, LoanOutcome::Finished);
        }
        self.finish_rate.present += 1;
        self.in_flight -= 1;
        if let Some(partition) = lender_of(&mut self.partitions, loan) {
            partition.dead_letter(&self.borrower, loan, answer);
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        let running = self.head_start.filter(|head_start| !head_start.is_over);
        let head_start = running.map(|head_start| head_start.ends_at);
        [self.returns_at(), self.commit_at, head_start, self.turn_ends_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Takes in the answers of the partitions, and asks them again. Returns true if messages have
    /// arrived. The client can be sent `room` messages now, but with `has_rivals`, other
    /// subscriptions may take that room first.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, room: usize, has_rivals: bool, steady: u64) -> bool {
        self.finish_rate.advance_to(steady / RATE_PERIOD_MS);
        if self.returns_at().is_some_and(|at| at <= steady) {
            self.return_unsent(self.is_held_back.into());
            self.needs_refetch = true;
        }
        if self.turn_ends_at.is_some_and(|at| at <= steady) {
            self.end_refetch();
            // The others may send now.
            cx.waker().wake_by_ref();
        }
        // Even without room, a membership needs one message to compete for a turn.
        let target_min = usize::from(has_rivals && !self.needs_refetch && self.quota() > 0);
        let room = room.min(self.quota());
        let target = if self.is_retiring {
            0
        } else {
            (room + self.finish_rate.present.max(self.finish_rate.previous)).clamp(target_min, UNSENT_MAX)
        };
        self.commit(cx, steady);
        let before = self.unsent.len();
        for index in 0..self.partitions.len() {
            self.ask(index, target, steady);
            while let Some(loans) = self.partitions[index].poll_answer(cx) {
                self.accept(loans, target, steady);
                self.ask(index, target, steady);
            }
        }
        self.unsent.len() > before
    }

    /// Keeps loans up to twice the target, and returns the rest. Several partitions may answer at
    /// once.
    fn accept(&mut self, loans: Vec<Loan>, target: usize, steady: u64) {
        for loan in loans {
            if self.reader.is_none() && self.unsent.len() >= 2 * target {
                self.end(&loan, LoanOutcome::Returned);
                continue;
            }
            self.unsent_bytes += loan.record.publication.len();
            self.unsent.push_back((steady, loan));
            self.head_start = None;
            self.end_refetch();
        }
    }

    /// The number of messages to ask a partition for.
    fn credit(&mut self, index: usize, target: usize, steady: u64) -> u32 {
        if 2 * self.unsent.len() > target || self.unsent_bytes >= UNSENT_BYTES_MAX || target == 0 {
            self.head_start = None;
            return 0;
        }
        if self.partitions[index].is_behind_with_dead_letters() || self.reads_predecessors_of(index) {
            return 0;
        }
        let wanted = target - self.unsent.len();
        let with_backlog = || {
            let partitions = self.partitions.iter().enumerate();
            partitions.filter(|(_, partition)| partition.has_backlog)
        };
        let count = with_backlog().count();
        if wanted >= count || self.reader.is_some() {
            self.head_start = None;
            return wanted.div_ceil(count.max(1)) as u32;
        }
        let ends_at = self.head_start.map_or(steady + HEAD_START_MS, |it| it.ends_at);
        let is_over = steady >= ends_at;
        self.head_start = Some(HeadStart { ends_at, is_over });
        let next = with_backlog()
            .min_by_key(|(_, partition)| partition.last_served)
            .map(|(next, _)| next);
        u32::from(is_over || next == Some(index) || !self.partitions[index].has_backlog)
    }

    /// Whether a reader has to wait with a partition that was added later, because it has not read
    /// the earlier messages with the same keys from the older partitions.
    fn reads_predecessors_of(&self, index: usize) -> bool {
        let is_behind = |(earlier, end): (usize, Option<u64>)| {
            end.is_none_or(|end| self.partitions[earlier].next_offset < end)
        };
        let stream = self.stream.as_ref();
        self.reader.is_some() && stream.is_some_and(|stream| stream.predecessors_of(index).any(is_behind))
    }

    fn ask(&mut self, index: usize, target: usize, steady: u64) {
        let credit = self.credit(index, target, steady);
        // A member always has a request open, which keeps its loans alive.
        if !self.partitions[index].borrowed.needs_request(credit) || self.reader.is_some() && credit == 0 {
            return;
        }
        if let Some(start) = self.start() {
            let read = ReadRecords {
                from: self.partitions[index].next_offset,
                from_ms: start.from_ms,
                count_max: credit,
                waits: true,
            };
            self.partitions[index].borrowed.request_page(read);
        } else {
            let member = self.next_request(index, credit);
            self.partitions[index].borrowed.request_loans(member);
        }
    }

    fn next_request(&mut self, index: usize, credit: u32) -> Borrow {
        self.request_count += 1;
        Borrow {
            client: self.borrower.client.to_string(),
            epoch: self.borrower.epoch,
            membership: self.id,
            number: self.request_count,
            credit,
            quantum: (self.finish_rate.previous as u64 * cluster::ROUND_MAX.as_millis() as u64
                / RATE_PERIOD_MS) as u32,
            is_qos_0: self.grant.qos == QoS::AtMostOnce,
            is_retiring: self.is_retiring,
            may_rest: true,
            since_ms: self.borrower.since_ms,
            rules_version: self.rules_version,
            declined: std::mem::take(&mut self.partitions[index].declined),
            ..Borrow::default()
        }
    }

    /// Replicates which messages are finished, in batches.
    fn commit(&mut self, cx: &mut Context<'_>, steady: u64) {
        for partition in &mut self.partitions {
            partition.poll_commit(cx);
        }
        if !self.partitions.iter().any(|one| one.borrowed.may_commit()) {
            self.commit_at = None;
            return;
        }
        // Dead letters hold memory, so they do not wait for the next period.
        let has_letters = self.partitions.iter().any(|one| one.borrowed.has_dead_letters());
        if steady < *self.commit_at.get_or_insert(next_commit_ms(steady)) && !has_letters {
            return;
        }
        self.commit_at = None;
        if self.reader.is_some() {
            return self.store_position();
        }
        for partition in &mut self.partitions {
            if partition.borrowed.may_commit() {
                partition.borrowed.commit();
                partition.poll_commit(cx);
            }
        }
    }

    fn store_position(&mut self) {
        let offsets = self.partitions.iter_mut().map(Partition::take_position).collect();
        if self.borrower.is_persistent
            && !self.is_retiring
            && let Some((start, stream)) = self.start().zip(self.stream.as_ref())
        {
            let position = StreamPosition {
                stream: stream.id,
                offsets,
                qos: self.grant.qos as u32,
                ..start.clone()
            };
            let (shard, command) = store_position_command(&self.borrower, position);
            let shards = self.borrower.node.cluster.shards();
            shards.propose_soon_as(shard, command, cluster::RoundRole::Joins);
        }
    }

    /// Commits the finished messages, and gives the rest back. `sent` has the unacknowledged ones.
    pub(super) fn leave(mut self, mut sent: Vec<Loan>, crash: Option<Crash>) {
        if self.reader.is_some() {
            return self.store_position();
        }
        let Some(deliveries_max) = self.stream.as_ref().map(|stream| stream.deliveries_max) else {
            return;
        };
        let last: Vec<Borrow> = (0..self.partitions.len())
            .map(|index| self.next_request(index, 0))
            .collect();
        let leaving = self.partitions.into_iter().zip(last).map(|(partition, last)| {
            let sent: Vec<Loan> = sent.extract_if(.., |loan| partition.has_lent(loan)).collect();
            partition.leave(&self.borrower, last, sent, crash, deliveries_max)
        });
        let leaving = join_all(leaving);
        self.borrower.node.finish_later(async { drop(leaving.await) });
    }
}

/// The partition that a loan is from, unless its group was rewound or replaced since.
fn lender_of<'a>(partitions: &'a mut [Partition], loan: &Loan) -> Option<&'a mut Partition> {
    let partition = partitions.get_mut(loan.partition)?;
    partition.has_lent(loan).then_some(partition)
}
