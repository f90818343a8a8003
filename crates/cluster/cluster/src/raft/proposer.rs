//! Proposes this node's commands for one shard. Commands are collected into one log entry while
//! earlier entries are written to disk, so the number of entries depends on the speed of the disk
//! and not on the number of clients. If the outcome of an entry is unknown, it is proposed again
//! with the same number, and the shard applies it once.
//!
//! For example, entries 1 to 3 are in flight and 2 is lost. The shard rejects 3, because it accepts
//! no gaps, and both are sent again in order. If an entry times out, all pending proposals fail,
//! and the numbers restart in a new *series*. A proposal that has failed may still have been
//! applied, but never after an entry of a later series.
//!
//! On a busy node, commands may wait for a *round*: a common time at which all nodes propose.

mod batch;
mod commands;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{
    Audience, NodeId, Origin, ShardCommand, ShardEntry, ShardResponse, shard_command::Command,
};
use memory::{Pool, Reservation, Turn, Use};
use metrics::{Histogram, histogram};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use storage::SyncTime;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use batch::{BYTES_MAX, Batch, Proposal};
pub use commands::JOINED_BYTES_MAX;
use commands::Joins;

use crate::base::{Config, FaultInjection, ProposeError, fault};
use crate::time::{Deadline, Timing};

/// Copies of an entry while it is written and sent. Entries above `BYTES_MAX` reserve memory for
/// them.
const ENTRY_COPIES: usize = 4;
/// Proposals are refused while the queue is larger than this multiple of `bytes_max`. Publishers
/// pause at `bytes_max` already, so the queue grows further only if many large messages arrive at
/// the same time. Without the margin, commands behind a single large message would be refused.
const REFUSAL_FACTOR: usize = 16;
/// Maximum size of a proposal. An entry must fit into one message to the other replicas, or it
/// would block its shard.
const ENTRY_BYTES_MAX: usize = transport::MESSAGE_BYTES_MAX - (4 << 20);
/// Maximum number of entries that are proposed but not applied. It must not exceed the number of
/// answers that a shard keeps for each node (`ANSWERED_MAX` in `cluster_state`).
const IN_FLIGHT_MAX: usize = 4;
/// Pause after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(30);
/// When the node stops, proposals that are not complete within this time are abandoned.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Called once with the responses of a batch, after it is committed and applied.
pub type BatchDone = Box<dyn FnOnce(Result<Vec<ShardResponse>, ProposeError>) + Send>;

/// Sends entries to the leader of a shard, in order.
pub(crate) trait Target: Send + Sync + 'static {
    /// Proposes an entry. Must call `Proposer::finished` with the outcome in any case.
    fn send(
        self: Arc<Self>,
        proposer: Arc<Proposer>,
        entry: ProposedEntry,
    ) -> impl Future<Output = ()> + Send;

    /// Returns true if the shard works, but a saturated network link delays its entries.
    fn is_link_saturated(&self) -> bool;

    /// Whether this node is the only member of its cluster.
    fn is_alone(&self) -> bool;
}

/// The terms on which an entry needs no sync.
#[derive(Clone)]
pub(crate) struct WithoutSync {
    /// The shard must store nothing for these clients.
    pub(crate) clients: Arc<[String]>,
    pub(crate) sync_time: SyncTime,
}

/// An entry for the leader of a shard.
#[derive(Clone)]
pub(crate) struct ProposedEntry {
    pub(crate) number: EntryNumber,
    pub(crate) encoded: Bytes,
    /// Set if the entry may need no sync. That requires it and all entries in flight to hold only
    /// unacknowledged retained messages, or CONNECTs and DISCONNECTs that store nothing.
    pub(crate) without_sync: Option<WithoutSync>,
    /// Whether all commands have waited for a round, so the leader may gather the entry with
    /// others.
    pub(crate) may_wait: bool,
    /// The number of proposals that count towards the leader's load, and so lengthen its rounds.
    pub(crate) load: u32,
    /// Whether only the leader reads the entry's effects, so followers may learn of it late.
    pub(crate) is_for_leader: bool,
}

/// The number of an entry, unique for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryNumber {
    /// Increases with each start of the node, and whenever pending entries are abandoned. The shard
    /// no longer applies entries of an earlier series.
    series: u64,
    /// Starts at 1 in each series, without gaps.
    sequence: u64,
    /// A connection reads the effect of this entry from the local replica right after the answer,
    /// so the replica has to apply the entry first.
    pub(crate) is_read_back: bool,
}

/// An entry that is proposed, but not known to be applied yet.
struct InFlightEntry {
    entry: ProposedEntry,
    bytes: usize,
    waiting: Vec<(usize, BatchDone)>,
    joins: Joins,
    made_at: Instant,
    deadline: Deadline,
    /// The leader has answered, so the entry will not be sent again.
    is_answered: bool,
    _reserved: Option<Reservation>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Proposal>,
    /// Time at which the next entry must be made; `None` if no proposal waits.
    due: Option<Instant>,
    /// Bytes of all proposals that are not complete.
    bytes: usize,
    /// Entries in the order of their numbers.
    flights: VecDeque<InFlightEntry>,
    /// Number of entries in `flights` that are sent and have no outcome yet.
    unanswered: usize,
    /// Whether an entry has failed. Once all are answered, the rest are sent again one by one.
    failed: bool,
    retry_at: Option<Instant>,
    /// Memory for the next entry.
    reserved: Option<Reservation>,
    series: u64,
    sequence: u64,
    stopping: bool,
}

impl Queue {
    /// Asserts the invariants, which hold whenever the queue is not locked.
    fn assert_valid(&self) {
        let numbers = || self.flights.iter().map(|flight| flight.entry.number);
        debug_assert!(self.unanswered <= self.flights.len() && self.flights.len() <= IN_FLIGHT_MAX);
        debug_assert!(
            numbers().all(|number| number.series == self.series && number.sequence <= self.sequence)
        );
        debug_assert!(numbers().is_sorted_by(|earlier, later| earlier.sequence < later.sequence));
        debug_assert_eq!(self.due.is_none(), self.waiting.is_empty());
        if self.waiting.is_empty() {
            debug_assert_eq!(
                self.bytes,
                self.flights.iter().map(|flight| flight.bytes).sum::<usize>()
            );
        }
    }

    /// Whether another entry may be made. For example, entry 1 waits for a silent leader, and 2 to
    /// 4 succeed at the next leader. Entry 5 has to wait: it would make the shard forget the answer
    /// to entry 1, which may still be sent again.
    fn has_room(&self) -> bool {
        let oldest_open = self.flights.iter().find(|flight| !flight.is_answered);
        let span = oldest_open.map_or(0, |flight| self.sequence + 1 - flight.entry.number.sequence);
        self.flights.len().max(span as usize) < IN_FLIGHT_MAX
    }

    /// Waits for a change, or until the oldest entry may have expired.
    fn wait(&self) -> Next {
        let oldest = self.flights.front();
        oldest.map_or(Next::Wait, |flight| Next::WaitUntil(flight.deadline.next_check()))
    }

    /// Returns true if the oldest entry has timed out. A saturated link extends its deadline.
    fn has_expired(&mut self, target: &impl Target, now: Instant) -> bool {
        let Some(oldest) = self.flights.front_mut() else {
            return false;
        };
        let is_excused = || !self.stopping && target.is_link_saturated();
        oldest
            .deadline
            .has_passed_on_free_line(now, oldest.made_at, is_excused)
    }

    /// Takes the oldest proposals that fit into one entry.
    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while self.waiting.front().is_some_and(|next| batch.has_room_for(next))
            && let Some(proposal) = self.waiting.pop_front()
        {
            batch.add(proposal);
        }
        if self.waiting.is_empty() {
            self.due = None;
        }
        batch
    }

    /// Abandons all entries and proposals, and starts a new series. A single entry cannot be
    /// skipped, because the shard accepts no gaps in the numbers. Proposals that are still waiting
    /// are abandoned, too: they would overtake the lost messages when the publisher repeats these.
    ///
    /// The ends of connections are proposed again in the new series, and so are the cursors of
    /// retained messages that they leave. No client repeats them. Without them, wills are not
    /// published, sessions do not expire, and a subscription misses its retained messages. The
    /// shard ignores an end that it has applied. Returns the callbacks, in order.
    fn begin_next_series(&mut self, faults: FaultInjection) -> Vec<BatchDone> {
        let mut commands = Vec::new();
        let mut callbacks = Vec::new();
        for flight in std::mem::take(&mut self.flights) {
            let entry =
                ShardEntry::decode(flight.entry.encoded).expect("this proposer has encoded the entry");
            commands.extend(entry.commands.into_iter().filter(outlasts_series));
            callbacks.extend(flight.waiting.into_iter().map(|(_, done)| done));
        }
        for proposal in std::mem::take(&mut self.waiting) {
            commands.extend(proposal.commands.into_iter().filter(outlasts_series));
            callbacks.push(proposal.done);
        }
        fault!(faults, drops_ends => commands.clear());
        if self.stopping {
            commands.clear();
        }
        let waiting: VecDeque<Proposal> = commands.into_iter().map(Proposal::without_response).collect();
        *self = Self {
            due: waiting.front().map(|_| Instant::now()),
            bytes: waiting.iter().map(|proposal| proposal.bytes).sum(),
            waiting,
            series: self.series + 1,
            stopping: self.stopping,
            ..Self::default()
        };
        callbacks
    }
}

/// Queue of one shard's proposals.
pub(crate) struct Proposer {
    node: NodeId,
    queue: Mutex<Queue>,
    changed: Notify,
    bytes_max: usize,
    memory: Arc<Pool>,
    give_up_after: Duration,
    commits: Histogram,
    faults: FaultInjection,
}

impl Proposer {
    /// `series` is the first one of the node's incarnation, as returned by
    /// `identity::first_series`.
    pub(crate) fn new(node: NodeId, series: u64, config: &Config) -> Self {
        let queue = Queue {
            series,
            ..Queue::default()
        };
        Self {
            node,
            queue: Mutex::new(queue),
            changed: Notify::new(),
            bytes_max: config.proposal_queue_bytes as usize,
            memory: config.memory.pool(Use::Log).clone(),
            give_up_after: config.propose_timeout,
            commits: histogram!("flotilla_replication_commit_duration_seconds"),
            faults: config.faults,
        }
    }

    /// Queues commands. `done` is called at once if they are refused.
    pub(crate) fn propose(&self, commands: Vec<ShardCommand>, done: BatchDone) {
        self.propose_at(Timing::at_once(), commands, &[], done);
    }

    /// Like `propose`, but the commands wait until they are due, unless an entry is made earlier.
    /// `deliveries` has an estimate for each command, or is empty.
    pub(crate) fn propose_at(
        &self,
        timing: Timing,
        commands: Vec<ShardCommand>,
        deliveries: &[usize],
        done: BatchDone,
    ) {
        if commands.is_empty() {
            return done(Ok(Vec::new()));
        }
        let bytes = batch::size_of(&commands);
        if bytes > ENTRY_BYTES_MAX {
            return done(Err(ProposeError::TooLarge));
        }
        let mut queue = self.queue.lock();
        if queue.stopping {
            drop(queue);
            return done(Err(ProposeError::Stopping));
        }
        if queue.bytes > REFUSAL_FACTOR * self.bytes_max {
            drop(queue);
            return done(Err(ProposeError::Busy));
        }
        let proposal = Proposal {
            commands,
            bytes,
            deliveries: deliveries.iter().sum(),
            timing,
            done,
        };
        proposal.split(deliveries, |part| self.enqueue(&mut queue, part));
    }

    /// Queues a command whose response is not needed. The limit on the queue does not apply, so use
    /// this for few commands only. A node that is stopping drops the command.
    pub(crate) fn propose_soon(&self, timing: Timing, command: ShardCommand) {
        let proposal = Proposal {
            timing,
            ..Proposal::without_response(command)
        };
        let mut queue = self.queue.lock();
        if !queue.stopping {
            self.enqueue(&mut queue, proposal);
        }
    }

    fn enqueue(&self, queue: &mut Queue, mut proposal: Proposal) {
        // A full entry gains nothing by waiting.
        if queue.bytes + proposal.bytes >= BYTES_MAX {
            proposal.timing = Timing::at_once();
        }
        let due = proposal.timing.due;
        queue.bytes += proposal.bytes;
        queue.waiting.push_back(proposal);
        if queue.due.is_none_or(|known| due < known) {
            queue.due = Some(due);
            self.changed.notify_one();
        }
    }

    /// The receiver completes when all earlier proposals are complete or abandoned.
    pub(crate) fn flushed(&self) -> oneshot::Receiver<()> {
        let (done, flushed) = oneshot::channel();
        let done: BatchDone = Box::new(move |_| drop(done));
        let mut queue = self.queue.lock();
        if !queue.waiting.is_empty() {
            let marker = Proposal {
                commands: Vec::new(),
                bytes: 0,
                deliveries: 0,
                timing: Timing::at_once(),
                done,
            };
            self.enqueue(&mut queue, marker);
        } else if let Some(last) = queue.flights.back_mut() {
            last.waiting.push((0, done));
        }
        flushed
    }

    /// Whether an entry is about to be made.
    pub(crate) fn is_due(&self) -> bool {
        self.queue.lock().due.is_some_and(|due| due <= Instant::now())
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.queue.lock().bytes > self.bytes_max
    }

    /// Refuses new proposals, and shortens the time limit of pending ones.
    pub(crate) fn stop(&self) {
        let mut queue = self.queue.lock();
        queue.stopping = true;
        let deadline = Instant::now() + STOP_TIMEOUT;
        for flight in &mut queue.flights {
            flight.deadline.shorten_to(deadline);
        }
        drop(queue);
        self.changed.notify_one();
    }

    /// Sends failed entries again at once, because the leader may be known now.
    pub(crate) fn retry_now(&self) {
        let mut queue = self.queue.lock();
        if queue.retry_at.take().is_some() {
            self.changed.notify_one();
        }
    }

    /// Abandons all pending proposals, because this node is cut off. Its clients connect to other
    /// nodes, and their old commands must not be applied after new ones.
    pub(crate) fn give_up(&self) {
        self.begin_next_series(self.queue.lock());
        self.changed.notify_one();
    }

    /// Abandons all pending proposals, and continues with the given series or the one after the
    /// present series, whichever is higher.
    pub(crate) fn begin_series(&self, series: u64) {
        let mut queue = self.queue.lock();
        queue.series = queue.series.max(series.saturating_sub(1));
        self.begin_next_series(queue);
        self.changed.notify_one();
    }

    /// Sends entries until the proposer is stopped and everything is complete.
    pub(crate) async fn run<T: Target>(self: Arc<Self>, target: Arc<T>) {
        let mut turn = None;
        loop {
            let next = self.next(&*target);
            // Only a further wait for memory keeps its place in the pool's queue.
            let waiting = turn.take();
            match next {
                Next::Entry(entry) => target.clone().send(self.clone(), entry).await,
                Next::Wait => self.wait_for_change().await,
                // The queue is checked again in both cases.
                Next::WaitUntil(due) => _ = tokio::time::timeout_at(due, self.wait_for_change()).await,
                Next::Reserve(bytes) => {
                    let waiting = waiting.unwrap_or_else(|| self.memory.reserve(bytes));
                    turn = self.wait_for_memory(waiting).await;
                }
                Next::Stop => return,
            }
        }
    }

    /// Waits until the queue changes. Then yields, so that other tasks can add to an entry that is
    /// due.
    async fn wait_for_change(&self) {
        self.changed.notified().await;
        if self.is_due() {
            tokio::task::yield_now().await;
        }
    }

    /// Waits for the next entry's memory. If interrupted, returns the place in the pool's queue.
    async fn wait_for_memory(&self, mut turn: Turn) -> Option<Turn> {
        tokio::select! {
            biased;
            reserved = &mut turn => {
                self.queue.lock().reserved = Some(reserved);
                None
            }
            _ = tokio::time::timeout(RETRY_AFTER, self.changed.notified()) => Some(turn),
        }
    }

    fn next(&self, target: &impl Target) -> Next {
        let now = Instant::now();
        let mut queue = self.queue.lock();
        queue.assert_valid();
        // Give up even without an answer: a leader without a quorum answers neither yes nor no.
        if queue.has_expired(target, now) {
            fault!(self.faults, waits_for_ever => if queue.unanswered > 0 { return Next::Wait });
            self.begin_next_series(queue);
            return self.next(target);
        }
        if queue.failed {
            return self.next_after_failure(target, queue, now);
        }
        if queue.waiting.is_empty() || !queue.has_room() {
            let finished = queue.stopping && queue.waiting.is_empty() && queue.flights.is_empty();
            return if finished { Next::Stop } else { queue.wait() };
        }
        if let Some(due) = queue.due
            && due > now
            && !queue.stopping
        {
            return Next::WaitUntil(due);
        }
        let bytes = queue.waiting.front().map_or(0, |proposal| proposal.bytes);
        if bytes > BYTES_MAX && queue.reserved.is_none() && !queue.stopping {
            return Next::Reserve(bytes * ENTRY_COPIES);
        }
        let deadline = self.new_deadline(target, queue.stopping, now);
        let entry = self.make_entry(&mut queue, now, deadline);
        queue.unanswered += 1;
        Next::Entry(entry)
    }

    fn next_after_failure(
        &self,
        target: &impl Target,
        mut queue: MutexGuard<'_, Queue>,
        now: Instant,
    ) -> Next {
        if queue.unanswered > 0 {
            return queue.wait();
        }
        if let Some(retry_at) = queue.retry_at.filter(|at| *at > now) {
            return Next::WaitUntil(retry_at);
        }
        queue.retry_at = None;
        let Some(front) = queue.flights.front() else {
            queue.failed = false;
            drop(queue);
            return self.next(target);
        };
        let next = Next::Entry(front.entry.clone());
        queue.unanswered += 1;
        next
    }

    /// The deadline of an entry that is made now.
    fn new_deadline(&self, target: &impl Target, is_stopping: bool, now: Instant) -> Deadline {
        if is_stopping {
            Deadline::at(now + STOP_TIMEOUT)
        } else if target.is_alone() {
            Deadline::despite_stall(now, self.give_up_after)
        } else {
            // During a long stall, the clients move to other nodes. Their old commands must not be
            // sent again after their new ones.
            Deadline::at(now + self.give_up_after)
        }
    }

    fn make_entry(&self, queue: &mut Queue, now: Instant, deadline: Deadline) -> ProposedEntry {
        fault!(self.faults, newest_first => queue.waiting.make_contiguous().reverse());
        let Batch {
            commands,
            bytes,
            skips_round,
            load,
            waiting,
            ..
        } = queue.take_batch();
        let (commands, joins) = commands.finish();
        let is_for_leader = commands.iter().all(is_for_leader);
        queue.sequence += 1;
        let number = EntryNumber {
            series: queue.series,
            sequence: queue.sequence,
            is_read_back: commands.iter().any(is_read_back),
        };
        let origin = Origin {
            node: self.node.0,
            series: number.series,
            sequence: number.sequence,
            allows_many_nodes: true,
        };
        let entry = ShardEntry {
            commands,
            origin: Some(origin),
            ..ShardEntry::default()
        };
        let encoded = Bytes::from(entry.encode_to_vec());
        let mut flights = queue.flights.iter();
        let follows_no_sync = flights.all(|flight| flight.entry.without_sync.is_some());
        let entry = ProposedEntry {
            number,
            encoded,
            without_sync: follows_no_sync.then(|| without_sync(entry.commands)).flatten(),
            may_wait: !skips_round,
            load,
            is_for_leader,
        };
        queue.flights.push_back(InFlightEntry {
            entry: entry.clone(),
            bytes,
            waiting,
            joins,
            made_at: now,
            deadline,
            is_answered: false,
            _reserved: queue.reserved.take(),
        });
        entry
    }

    /// Lets later entries pass one that has succeeded, but is not `finished` yet.
    pub(crate) fn answered(&self, number: EntryNumber) {
        for flight in &mut self.queue.lock().flights {
            flight.is_answered |= flight.entry.number == number;
        }
        self.changed.notify_one();
    }

    /// Records the outcome of an entry. It is sent again unless it succeeded.
    pub(crate) fn finished(&self, number: EntryNumber, result: Result<Vec<ShardResponse>, ()>) {
        let mut queue = self.queue.lock();
        if number.series != queue.series {
            // The entry was abandoned earlier, and its callers were notified then.
            return;
        }
        queue.unanswered -= 1;
        let position = queue
            .flights
            .iter()
            .position(|flight| flight.entry.number == number);
        debug_assert!(position.is_some(), "an entry succeeds only once");
        let Ok(responses) = result else {
            queue.failed = true;
            queue.retry_at = Some(Instant::now() + RETRY_AFTER);
            drop(queue);
            self.changed.notify_one();
            return;
        };
        let flight = position.and_then(|position| queue.flights.remove(position));
        queue.bytes -= flight.as_ref().map_or(0, |flight| flight.bytes);
        let has_work = !queue.waiting.is_empty() || queue.failed || queue.stopping;
        drop(queue);
        if has_work {
            self.changed.notify_one();
        }
        let Some(flight) = flight else { return };
        self.commits.record(flight.made_at.elapsed());
        let mut responses = flight.joins.spread(responses).into_iter();
        for (count, done) in flight.waiting {
            done(Ok(responses.by_ref().take(count).collect()));
        }
    }

    /// Abandons the pending proposals. The callbacks run after the lock is released.
    fn begin_next_series(&self, mut queue: MutexGuard<'_, Queue>) {
        let given_up = queue.begin_next_series(self.faults);
        drop(queue);
        for done in given_up {
            done(Err(ProposeError::NoQuorum));
        }
    }
}

/// Whether a command that has timed out is proposed again: see `begin_next_series`.
fn outlasts_series(command: &ShardCommand) -> bool {
    matches!(
        command.command,
        Some(Command::Disconnect(_) | Command::TrackRetained(_))
    )
}

fn without_sync(commands: Vec<ShardCommand>) -> Option<WithoutSync> {
    let sync_time = if commands.iter().any(is_published) {
        SyncTime::Transient
    } else {
        SyncTime::Volatile
    };
    let promised = commands.into_iter().filter(|command| !may_sync_later(command));
    let clients = promised.map(clean_client).collect::<Option<_>>()?;
    Some(WithoutSync { clients, sync_time })
}

fn may_sync_later(command: &ShardCommand) -> bool {
    matches!(&command.command, Some(Command::Retain(retain)) if retain.may_sync_later)
}

/// Whether subscribers learn of a command that needs no sync: a retained message, or a CONNECT with
/// a presence event. The end of the process must not undo what they have seen.
fn is_published(command: &ShardCommand) -> bool {
    match &command.command {
        Some(Command::Connect(connect)) => connect.presence.is_some(),
        Some(Command::Retain(_)) => true,
        _ => false,
    }
}

/// The client of a CONNECT or DISCONNECT that asks the shard to keep nothing.
fn clean_client(command: ShardCommand) -> Option<String> {
    match command.command? {
        Command::Connect(connect) if connect.session_expiry_s == 0 && connect.will.is_none() => {
            Some(connect.client)
        }
        Command::Disconnect(end) if end.session_expiry_s.unwrap_or(0) == 0 => Some(end.client),
        _ => None,
    }
}

/// Whether a command's effect is read from this node's replica right after the answer.
fn is_read_back(command: &ShardCommand) -> bool {
    matches!(
        command.audience(),
        Audience::Proposer(_) | Audience::ProposerAndAll
    )
}

fn is_for_leader(command: &ShardCommand) -> bool {
    command.audience() == Audience::Leader
}

enum Next {
    Entry(ProposedEntry),
    Wait,
    WaitUntil(Instant),
    /// The next entry needs this much memory first.
    Reserve(usize),
    Stop,
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Idle;

    impl Target for Idle {
        async fn send(self: Arc<Self>, _: Arc<Proposer>, _: ProposedEntry) {}

        fn is_link_saturated(&self) -> bool {
            false
        }

        fn is_alone(&self) -> bool {
            false
        }
    }

    /// The number of the entry that the proposer sends next, if it sends one.
    fn next_number(proposer: &Proposer) -> Option<EntryNumber> {
        match proposer.next(&Idle) {
            Next::Entry(entry) => Some(entry.number),
            _ => None,
        }
    }

    fn propose(proposer: &Proposer) -> Option<EntryNumber> {
        proposer.propose(vec![ShardCommand::default()], Box::new(drop));
        next_number(proposer)
    }

    /// A proposer whose first entry has no outcome, and whose next three have succeeded.
    fn with_first_entry_open() -> (Proposer, EntryNumber) {
        let proposer = Proposer::new(NodeId(1), 1, &Config::default());
        let first = propose(&proposer).unwrap();
        for _ in 1..IN_FLIGHT_MAX {
            proposer.finished(propose(&proposer).unwrap(), Ok(Vec::new()));
        }
        (proposer, first)
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_entry_is_sent_again_while_the_shard_still_has_its_answer() {
        let (proposer, first) = with_first_entry_open();
        assert_eq!(propose(&proposer), None);
        proposer.finished(first, Err(()));
        proposer.retry_now();
        assert_eq!(next_number(&proposer), Some(first));
        proposer.finished(first, Ok(Vec::new()));
        assert_eq!(next_number(&proposer).map(|number| number.sequence), Some(5));
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_that_waits_only_for_the_local_replica_holds_up_no_others() {
        let (proposer, first) = with_first_entry_open();
        proposer.answered(first);
        assert_eq!(propose(&proposer).map(|number| number.sequence), Some(5));
    }
}
