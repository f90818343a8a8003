//! One subscription of a connection that gets its messages from a stream: a member of a group, or a
//! reader. It divides the client's room among the partitions.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::Context;

use bytestring::ByteString;
use cluster::proto::{Borrow, ReadRecords, Stream, StreamPosition};
use futures_util::future::join_all;
use mqtt_codec::QoS;
use mqtt_session::Subscription;
use mqtt_topic::TopicFilter;

use super::partition::{Outcome, Partition, track};
use super::{Borrower, Crash, Loan};
use crate::connection::next_commit_ms;
use crate::routing::mailbox::DeliveryOptions;

/// A member prefetches as many messages as it has finished in this time.
const RATE_PERIOD_MS: u64 = 100;
const WAITING_MAX: usize = 2048;
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Messages that a member has not sent in this time go back to its group.
const RETURN_AFTER_MS: u64 = 250;
/// The partition that has waited longest is asked this much earlier if room is scarce. Otherwise
/// the nearest one would always win.
const HEAD_START_MS: u64 = 30;
/// The longest time that a membership keeps its turn while it fetches messages.
const FETCH_MS: u64 = 150;

pub(super) struct Membership {
    pub(super) id: u64,
    pub(super) name: ByteString,
    /// The hash of `name`.
    key: u64,
    pub(super) grant: Arc<DeliveryOptions>,
    borrower: Arc<Borrower>,
    /// Present for a reader. Its start is set before the SUBACK.
    pub(super) reader: Option<Arc<OnceLock<StreamPosition>>>,
    /// Selects among the stream's messages.
    pub(super) filter: Option<TopicFilter>,
    pub(super) is_retiring: bool,
    pub(super) stream: Option<Arc<Stream>>,
    partitions: Vec<Partition>,
    /// Messages that are not sent yet, with the time of their arrival.
    waiting: VecDeque<(u64, Loan)>,
    waiting_bytes: usize,
    finish_rate: FinishRate,
    commit_at: Option<u64>,
    /// The end of the head start, while there is room, and whether it is over.
    head_start: Option<(u64, bool)>,
    requests: u64,
    rules_version: u64,
    /// It has declined a message under these rules.
    has_declined: bool,
    /// The first message is held back beside suspects, and does not go back to the group.
    pub(super) is_held_back: bool,
    /// Messages have gone back for lack of room, so the group probably has some.
    has_returned: bool,
    /// The end of its turn, while it fetches such messages.
    turn_ends_at: Option<u64>,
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
            key: cluster::key_of(&subscription.name).into(),
            grant,
            borrower: Arc::clone(borrower),
            reader: stream.map(|_| Arc::default()),
            filter: stream
                .filter(|stream| stream.is_filtered)
                .map(|_| subscription.filter.filter().clone()),
            is_retiring: false,
            stream: None,
            partitions: Vec::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            finish_rate: FinishRate::default(),
            commit_at: None,
            head_start: None,
            requests: 0,
            rules_version: 0,
            has_declined: false,
            is_held_back: false,
            has_returned: false,
            turn_ends_at: None,
        }
    }

    fn start(&self) -> Option<&StreamPosition> {
        self.reader.as_ref()?.get()
    }

    /// Turns to the stream that has its name now.
    pub(super) fn follow_catalog(&mut self) {
        let name = self.start().map_or(&*self.name, |start| &start.stream_name);
        let stream = self.borrower.node.cluster.streams().find(name);
        let id = |stream: &Option<Arc<Stream>>| stream.as_ref().map(|stream| stream.id);
        if id(&stream) != id(&self.stream) {
            self.return_waiting(0);
            self.partitions.clear();
            self.commit_at = None;
            self.head_start = None;
            self.stop_fetching();
        }
        if let Some(stream) = &stream {
            self.partitions.extend(self.further_partitions(stream));
        }
        self.stream = stream;
    }

    /// The stream's partitions that it lacks. A reader continues at its stored offsets.
    fn further_partitions(&self, stream: &Stream) -> Vec<Partition> {
        let offsets = match self.start() {
            Some(start) if start.stream == stream.id => &start.offsets[..],
            _ => &[],
        };
        let partition = |place| {
            let next = offsets.get(place).copied().unwrap_or(0);
            Partition::new(&self.borrower, stream, place, next)
        };
        (self.partitions.len()..stream.shards.len())
            .map(partition)
            .collect()
    }

    pub(super) fn retire(&mut self) {
        self.is_retiring = true;
        self.return_waiting(0);
        self.stop_fetching();
        for partition in &mut self.partitions {
            partition.loans.cancel_request();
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
            partition.loans.cancel_request();
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_retiring && self.partitions.iter().all(Partition::is_idle)
    }

    /// The number that a message's packet id follows from. It is the same on every connection,
    /// also after the stream has grown, without anything being stored for that. [MQTT-4.4.0-1]
    pub(super) fn number_of(&self, loan: &Loan) -> u64 {
        let mut growths = self.stream.iter().flat_map(|stream| &stream.growths);
        let later = growths.find(|growth| {
            growth
                .ends
                .get(loan.partition)
                .map_or(growth.ends.is_empty(), |end| loan.offset < *end)
        });
        let partitions = later.map_or(self.partitions.len() as u64, |growth| {
            growth.partitions_before.into()
        });
        self.key + loan.offset * partitions + loan.partition as u64
    }

    pub(super) fn peek(&self) -> Option<&Loan> {
        self.waiting.front().map(|(_, loan)| loan)
    }

    pub(super) fn wants_turn(&self) -> bool {
        !self.waiting.is_empty() || self.has_returned
    }

    /// Whether the others wait while it fetches messages again. Call it when its turn has come.
    pub(super) fn keeps_turn(&mut self, steady: u64) -> bool {
        let is_fetching = self.waiting.is_empty() && self.has_returned;
        if is_fetching {
            self.turn_ends_at.get_or_insert(steady + FETCH_MS);
        }
        is_fetching
    }

    fn stop_fetching(&mut self) {
        self.has_returned = false;
        self.turn_ends_at = None;
    }

    pub(super) fn pop(&mut self) -> Option<Loan> {
        let (_, loan) = self.waiting.pop_front()?;
        self.is_held_back = false;
        self.waiting_bytes -= loan.record.publication.len();
        self.partitions[loan.partition].served = self.requests;
        Some(loan)
    }

    /// Returns the waiting messages but the first `kept` ones.
    fn return_waiting(&mut self, kept: usize) {
        self.is_held_back &= kept > 0;
        for (_, loan) in self.waiting.split_off(kept) {
            self.waiting_bytes -= loan.record.publication.len();
            self.end(&loan, Outcome::Returned);
        }
    }

    /// The time at which the waiting messages go back.
    fn returns_at(&self) -> Option<u64> {
        let oldest = self.waiting.get(self.is_held_back.into());
        oldest
            .filter(|_| self.reader.is_none())
            .map(|(at, _)| at + RETURN_AFTER_MS)
    }

    /// Records what has become of a message.
    pub(super) fn end(&mut self, loan: &Loan, outcome: Outcome) {
        self.finish_rate.present += usize::from(outcome != Outcome::Returned);
        self.has_declined |= outcome == Outcome::Declined;
        if let Some(partition) = lender_of(&mut self.partitions, loan) {
            let is_skipped = self.reader.is_some() && outcome != Outcome::Returned;
            partition.end(loan.offset, if is_skipped { Outcome::Finished } else { outcome });
        }
    }

    /// Makes a dead letter of a message that the client has refused. It goes to no other member.
    /// [MQTT-4.8.2-6]
    pub(super) fn refuse(&mut self, loan: &Loan, answer: String) {
        if self.reader.is_some() {
            return self.end(loan, Outcome::Finished);
        }
        self.finish_rate.present += 1;
        if let Some(partition) = lender_of(&mut self.partitions, loan) {
            partition.dead_letter(&self.borrower, loan, answer);
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        let head_start = self
            .head_start
            .filter(|(_, is_over)| !is_over)
            .map(|(ends_at, _)| ends_at);
        [self.returns_at(), self.commit_at, head_start, self.turn_ends_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Takes in the answers of the partitions, and asks them again. `room`: the messages that the
    /// client can be sent now. `has_rivals`: other subscriptions may take that room first. True:
    /// messages have arrived.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, room: usize, has_rivals: bool, steady: u64) -> bool {
        self.finish_rate.advance_to(steady / RATE_PERIOD_MS);
        if self.returns_at().is_some_and(|at| at <= steady) {
            self.return_waiting(self.is_held_back.into());
            self.has_returned = true;
        }
        if self.turn_ends_at.is_some_and(|at| at <= steady) {
            self.stop_fetching();
            // The others may send now.
            cx.waker().wake_by_ref();
        }
        // A membership needs one message to get into the line.
        let least = usize::from(has_rivals && !self.has_returned);
        let target = if self.is_retiring {
            0
        } else {
            (room + self.finish_rate.present.max(self.finish_rate.previous)).clamp(least, WAITING_MAX)
        };
        self.commit(cx, steady);
        let before = self.waiting.len();
        for place in 0..self.partitions.len() {
            self.ask(place, target, steady);
            while let Some(loans) = self.partitions[place].poll_answer(cx) {
                self.accept(loans, target, steady);
                self.ask(place, target, steady);
            }
        }
        self.waiting.len() > before
    }

    /// Keeps loans up to twice the target, and returns the rest. Several partitions may answer at
    /// once.
    fn accept(&mut self, loans: Vec<Loan>, target: usize, steady: u64) {
        for loan in loans {
            if self.reader.is_none() && self.waiting.len() >= 2 * target {
                self.end(&loan, Outcome::Returned);
                continue;
            }
            self.waiting_bytes += loan.record.publication.len();
            self.waiting.push_back((steady, loan));
            self.head_start = None;
            self.stop_fetching();
        }
    }

    /// The number of messages to ask a partition for.
    fn credit(&mut self, place: usize, target: usize, steady: u64) -> u32 {
        if 2 * self.waiting.len() > target || self.waiting_bytes >= WAITING_BYTES_MAX || target == 0 {
            self.head_start = None;
            return 0;
        }
        if self.partitions[place].is_behind_with_dead_letters() || self.reads_predecessors_of(place) {
            return 0;
        }
        let wanted = target - self.waiting.len();
        let busy = || {
            self.partitions
                .iter()
                .enumerate()
                .filter(|(_, partition)| partition.is_busy)
        };
        let count = busy().count();
        if wanted >= count || self.reader.is_some() {
            self.head_start = None;
            return wanted.div_ceil(count.max(1)) as u32;
        }
        let (ends_at, is_over) = self.head_start.get_or_insert((steady + HEAD_START_MS, false));
        *is_over = steady >= *ends_at;
        let next = busy()
            .min_by_key(|(_, partition)| partition.served)
            .map(|(next, _)| next);
        u32::from(*is_over || next == Some(place) || !self.partitions[place].is_busy)
    }

    /// Whether a reader has yet to get earlier messages with the keys of a partition.
    fn reads_predecessors_of(&self, place: usize) -> bool {
        let is_behind =
            |(earlier, end): (usize, Option<u64>)| end.is_none_or(|end| self.partitions[earlier].next < end);
        self.reader.is_some()
            && self
                .stream
                .as_ref()
                .is_some_and(|stream| stream.predecessors_of(place).any(is_behind))
    }

    fn ask(&mut self, place: usize, target: usize, steady: u64) {
        let credit = self.credit(place, target, steady);
        // A member always has a request open, which keeps its loans alive.
        if !self.partitions[place].loans.needs_request(credit) || self.reader.is_some() && credit == 0 {
            return;
        }
        if let Some(start) = self.start() {
            let read = ReadRecords {
                from: self.partitions[place].next,
                from_ms: start.from_ms,
                count_max: credit,
                waits: true,
            };
            self.partitions[place].loans.request_page(read);
        } else {
            let member = self.borrow(place, credit);
            self.partitions[place].loans.request_loans(member);
        }
    }

    fn borrow(&mut self, place: usize, credit: u32) -> Borrow {
        let Borrower {
            client,
            epoch,
            since_ms,
            ..
        } = &*self.borrower;
        self.requests += 1;
        Borrow {
            client: client.to_string(),
            epoch: *epoch,
            membership: self.id,
            number: self.requests,
            credit,
            run: (self.finish_rate.previous as u64 * cluster::ROUND.as_millis() as u64 / RATE_PERIOD_MS)
                as u32,
            is_qos_0: self.grant.qos == QoS::AtMostOnce,
            is_retiring: self.is_retiring,
            since_ms: *since_ms,
            rules_version: self.rules_version,
            declined: std::mem::take(&mut self.partitions[place].declined),
            ..Borrow::default()
        }
    }

    /// Replicates which messages are finished, in batches.
    fn commit(&mut self, cx: &mut Context<'_>, steady: u64) {
        for partition in &mut self.partitions {
            partition.poll_commit(cx);
        }
        if !self
            .partitions
            .iter()
            .any(|partition| partition.loans.may_commit())
        {
            self.commit_at = None;
            return;
        }
        // Dead letters hold memory, so they do not wait for the next period.
        let has_letters = self.partitions.iter().any(|one| one.loans.has_dead_letters());
        if steady < *self.commit_at.get_or_insert(next_commit_ms(steady)) && !has_letters {
            return;
        }
        self.commit_at = None;
        if self.reader.is_some() {
            return self.store_position();
        }
        for partition in &mut self.partitions {
            if partition.loans.may_commit() {
                partition.loans.commit();
                partition.poll_commit(cx);
            }
        }
    }

    fn store_position(&mut self) {
        let offsets = self.partitions.iter_mut().map(Partition::take_position).collect();
        let current = self
            .start()
            .zip(self.stream.as_ref())
            .filter(|_| self.borrower.is_persistent && !self.is_retiring);
        if let Some((start, stream)) = current {
            let position = StreamPosition {
                stream: stream.id,
                offsets,
                qos: self.grant.qos as u32,
                ..start.clone()
            };
            let (shard, command) = track(&self.borrower, position);
            let shards = self.borrower.node.cluster.shards();
            shards.propose_soon_as(shard, command, cluster::RoundRole::Joins);
        }
    }

    /// Commits what is finished, and gives the rest back. `sent`: the unacknowledged messages.
    pub(super) fn leave(mut self, mut sent: Vec<Loan>, crash: Option<Crash>) {
        if self.reader.is_some() {
            return self.store_position();
        }
        let Some(deliveries_max) = self.stream.as_ref().map(|stream| stream.deliveries_max) else {
            return;
        };
        let last: Vec<Borrow> = (0..self.partitions.len())
            .map(|place| self.borrow(place, 0))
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
