//! The task that lends the messages of one partition to the members of its group. It runs on the
//! shard's leader while members ask.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    Borrow, MemberLoans, NodeId, OffsetRecord, Records, SequenceRange, Settle, ShardId, Stream, StreamRecord,
    partition_command::Action,
};
use cluster_state::placement::key_of;
use cluster_state::{Offsets, Partition};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use storage::StorageError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use transport::FULL_LINE_WAIT_MAX;

use super::kept::Kept;
use super::ledger::{Ledger, MemberId, id_of};
use super::predecessors::HeldKeys;
use super::requests::{ANSWER_BYTES, POLL_TIMEOUT};
use super::{Streams, reads};
use crate::base::fault;
use crate::raft::RaftGroup;
use crate::shard::Shard;
use crate::time::Clock;

/// A member that is silent for this long loses its loans.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which a new leader waits for the connected members to state their loans.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(1);
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
const FACTS_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two looks at all members, for their timeouts.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// A member returns what it cannot send soon, and a silent one loses its loans. So a loan of this
/// age has reached its client.
const SENT_AFTER: Duration = MEMBER_TIMEOUT.saturating_add(Duration::from_millis(500));
const REQUESTS_MAX: usize = 4096;
/// Pages that are read before further requests are taken.
const PAGES_PER_PASS: usize = 8;
/// Messages that are kept after they were read, for lending them or lending them again.
const KEPT_BYTES_MAX: usize = 2 << 20;

type Request = (Borrow, oneshot::Sender<Records>);

/// The part of a lender's state that other tasks read. It is renewed every `FACTS_INTERVAL`.
#[derive(Default)]
struct LenderFacts {
    loans: Vec<MemberLoans>,
    /// The messages that were passable at each renewal within `SENT_AFTER`, and at the one before.
    /// It is empty unless the group has grown.
    passable: VecDeque<(Instant, Offsets)>,
}

/// The running lenders of this node, by shard and stream.
#[derive(Default)]
pub(super) struct Lenders(Mutex<BTreeMap<(ShardId, u64), Handle>>);

struct Handle {
    requests: mpsc::Sender<Request>,
    facts: Arc<Mutex<LenderFacts>>,
}

impl Lenders {
    /// The members that ask a partition, with the number of their unfinished messages.
    pub(super) fn loans(&self, shard: ShardId, stream: u64) -> Vec<MemberLoans> {
        self.read(shard, stream, |facts| facts.loans.clone())
    }

    /// The unfinished messages that a new partition need not wait for.
    pub(super) fn passable(&self, shard: ShardId, stream: u64) -> Offsets {
        self.read(shard, stream, |facts| {
            let Some(((first, oldest), (last, _))) = facts.passable.front().zip(facts.passable.back()) else {
                return Offsets::default();
            };
            if *last < *first + SENT_AFTER {
                return Offsets::default();
            }
            facts
                .passable
                .iter()
                .fold(oldest.clone(), |all, (_, one)| all.common(one))
        })
    }

    fn read<T: Default>(&self, shard: ShardId, stream: u64, look: impl FnOnce(&LenderFacts) -> T) -> T {
        let lenders = self.0.lock();
        let running = lenders
            .get(&(shard, stream))
            .filter(|handle| !handle.requests.is_closed());
        running.map_or_else(T::default, |handle| look(&handle.facts.lock()))
    }
}

impl Streams {
    /// Passes a member's request to the partition's lender. The answer fails if that ends or is
    /// busy.
    pub(super) fn lend(
        self: &Arc<Self>,
        shard: ShardId,
        stream: u64,
        group: Arc<RaftGroup<Shard>>,
        borrow: Borrow,
    ) -> oneshot::Receiver<Records> {
        let (reply, answer) = oneshot::channel();
        let mut lenders = self.lenders.0.lock();
        if lenders
            .get(&(shard, stream))
            .is_none_or(|handle| handle.requests.is_closed())
        {
            lenders.retain(|_, handle| !handle.requests.is_closed());
            let (requests, received) = mpsc::channel(REQUESTS_MAX);
            let lender = Lender::new(self.clone(), shard, stream, group);
            let facts = lender.facts.clone();
            lenders.insert((shard, stream), Handle { requests, facts });
            let stop = self.local.lifecycle.stop.clone();
            tokio::spawn(stop.run_until_cancelled_owned(lender.run(received)));
        }
        let _ = lenders[&(shard, stream)].requests.try_send((borrow, reply));
        answer
    }
}

/// A member's last request.
struct Poll {
    node: NodeId,
    at: Instant,
    /// `None`: it is answered.
    reply: Option<oneshot::Sender<Records>>,
}

struct Lender {
    streams: Arc<Streams>,
    shard: ShardId,
    stream: u64,
    group: Arc<RaftGroup<Shard>>,
    ledger: Ledger,
    rewinds: u64,
    polls: BTreeMap<MemberId, Poll>,
    kept: Kept,
    /// Connected members that may have loans of an earlier leader, and the end of the wait for
    /// them.
    awaited: (BTreeSet<String>, Instant),
    settled: Settled,
    facts: Arc<Mutex<LenderFacts>>,
    /// The ledger has been told which keys wait for the partition's predecessors.
    knows_held_keys: bool,
    /// The wait for a change of these keys. `None`: there are no predecessors.
    next_held_keys: Option<AbortOnDropHandle<HeldKeys>>,
    /// The stream's definition, and the generation of the catalog in which it was looked up.
    definition: Option<Arc<Stream>>,
    catalog_generation: Option<u64>,
}

/// Messages that no member gets, and that the partition has not been told of yet.
#[derive(Default)]
struct Settled {
    /// Skipped after a rewind.
    skipped: Offsets,
    expired: Offsets,
}

impl Lender {
    fn new(streams: Arc<Streams>, shard: ShardId, stream: u64, group: Arc<RaftGroup<Shard>>) -> Self {
        let has_backlog = group.machine.read(|state| {
            state
                .partition(stream)
                .is_some_and(|partition| partition.facts().backlog > 0)
        });
        let awaited = streams.meta.read(|state| {
            let definition = state
                .streams()
                .iter()
                .find(|known| known.id == stream && has_backlog)?;
            let members = state
                .share_members_after(&definition.name, "")
                .take_while(|(name, _)| *name == definition.name);
            let connected = members.filter_map(|(name, client)| {
                state.share_member(name, client).filter(|member| member.node != 0)
            });
            Some(connected.map(|member| member.client).collect())
        });
        Self {
            ledger: Ledger::new(streams.local.observer.stream_policy().strategy),
            streams,
            shard,
            stream,
            group,
            rewinds: 0,
            polls: BTreeMap::new(),
            kept: Kept::default(),
            awaited: (awaited.unwrap_or_default(), Instant::now() + COLLECT_TIMEOUT),
            settled: Settled::default(),
            facts: Arc::default(),
            knows_held_keys: false,
            next_held_keys: None,
            definition: None,
            catalog_generation: None,
        }
    }

    async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let signal = self.group.machine.partition_signal(self.stream);
        let mut next = requests.recv().await;
        let mut facts_at = Instant::now();
        let mut due = None;
        self.follow_catalog();
        self.hold_keys(None);
        while self.group.leads() {
            let changed = signal.notified();
            self.follow_rewind();
            self.follow_catalog();
            if let Some(held) = self.next_held_keys.as_mut().and_then(FutureExt::now_or_never) {
                self.hold_keys(held.ok());
            }
            while let Some(request) = next.take().or_else(|| requests.try_recv().ok()) {
                self.take(request);
            }
            let now = Instant::now();
            if due.is_none_or(|due| now >= due) || self.polls.is_empty() {
                // A request that arrives meanwhile ends after this look.
                due = self
                    .expire()
                    .map(|due| due.clamp(now + EXPIRY_INTERVAL, now + POLL_TIMEOUT));
            }
            let pass = self.pass().await;
            self.propose_settled();
            if Instant::now() >= facts_at {
                self.tidy_up();
                facts_at = Instant::now() + FACTS_INTERVAL;
            }
            let Some(due) = due else {
                // No request is lost: its sender holds the lock, and then starts another lender.
                let _starting = self.streams.lenders.0.lock();
                if requests.is_empty() {
                    return requests.close();
                }
                continue;
            };
            match pass {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => tokio::select! {
                    biased;
                    request = requests.recv() => next = request,
                    Some(held) = OptionFuture::from(self.next_held_keys.as_mut()) => self.hold_keys(held.ok()),
                    () = changed => {}
                    () = sleep_until(due) => {}
                },
                Err(error) => {
                    reads::report(&error, self.stream);
                    sleep(READ_RETRY_DELAY).await;
                }
            }
        }
    }

    fn read<T: Default>(&self, look: impl FnOnce(&Partition) -> T) -> T {
        self.group
            .machine
            .read(|state| state.partition(self.stream).map(look))
            .unwrap_or_default()
    }

    /// Takes in the keys that wait for predecessors, and asks again. `None`: they are not known.
    fn hold_keys(&mut self, held: Option<HeldKeys>) {
        let streams = Arc::clone(&self.streams);
        let has_predecessors = streams.has_predecessors(self.shard, self.stream, self.rewinds);
        self.knows_held_keys = held.is_some() || !has_predecessors;
        if !has_predecessors {
            self.ledger.hold_keys(HeldKeys::default());
        } else if let Some(held) = &held {
            self.ledger.hold_keys(held.clone());
        }
        self.next_held_keys = has_predecessors.then(|| {
            let next = streams.next_held_keys(self.shard, self.stream, self.rewinds, held);
            AbortOnDropHandle::new(tokio::spawn(next))
        });
    }

    /// Asks the predecessors again if dead letters were requeued in one of them.
    fn follow_catalog(&mut self) {
        let generation = self.streams.generation();
        if self.catalog_generation.replace(generation) == Some(generation) {
            return;
        }
        let Some((stream, partition)) = self.streams.partition_in(self.shard, self.stream) else {
            return;
        };
        let known = self.definition.replace(Arc::clone(&stream));
        if known.is_none_or(|known| {
            known
                .predecessors_of(partition)
                .ne(stream.predecessors_of(partition))
        }) {
            self.hold_keys(None);
        }
    }

    /// Starts again after a rewind. The members ask again at once.
    fn follow_rewind(&mut self) {
        let rewinds = self.read(|partition| partition.plan().rewinds);
        if std::mem::replace(&mut self.rewinds, rewinds) != rewinds {
            self.ledger = Ledger::new(self.streams.local.observer.stream_policy().strategy);
            self.facts.lock().passable.clear();
            self.hold_keys(None);
            for reply in self.polls.values_mut().filter_map(|poll| poll.reply.take()) {
                answer(reply, Vec::new(), rewinds);
            }
        }
    }

    fn take(&mut self, (mut borrow, reply): Request) {
        let id = id_of(&borrow);
        if self.ledger.has_seen(&id, borrow.number) {
            return answer(reply, Vec::new(), self.rewinds);
        }
        if borrow.rewinds != self.rewinds {
            borrow.held.clear();
        }
        self.awaited.0.remove(&borrow.client);
        let node = NodeId(borrow.node);
        let leaves = borrow.leaves;
        self.group.machine.read(|state| {
            let mut partition = state.partition(self.stream);
            fault!(self.streams.faults(), forgets_loans => partition = None);
            let all = || {
                Offsets::decode(&[SequenceRange {
                    first: 0,
                    last: u64::MAX,
                }])
            };
            match partition {
                Some(partition) => self.ledger.report(&id, borrow, partition.finished()),
                None => self.ledger.report(&id, borrow, &all()),
            }
        });
        let mut poll = Poll {
            node,
            at: Instant::now(),
            reply: Some(reply),
        };
        let earlier = self.polls.remove(&id).and_then(|earlier| earlier.reply);
        for reply in earlier.into_iter().chain(poll.reply.take_if(|_| leaves)) {
            answer(reply, Vec::new(), self.rewinds);
        }
        if !leaves {
            self.polls.insert(id, poll);
        }
    }

    /// Ends requests that have waited long enough, and removes silent members. Returns the next
    /// time at which something ends, or `None` if there are no members.
    fn expire(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if now >= self.awaited.1 {
            self.awaited.0.clear();
        }
        let is_silent = |poll: &Poll| {
            // A member asks again only when its last answer has arrived.
            let is_on_the_way =
                || now < poll.at + FULL_LINE_WAIT_MAX && self.streams.local.links.is_excused(poll.node);
            now >= poll.at + MEMBER_TIMEOUT && !is_on_the_way()
        };
        for (id, _) in self.polls.extract_if(.., |_, poll| is_silent(poll)) {
            self.ledger.remove(&id);
        }
        for poll in self
            .polls
            .values_mut()
            .filter(|poll| now >= poll.at + POLL_TIMEOUT)
        {
            poll.reply
                .take()
                .into_iter()
                .for_each(|reply| answer(reply, Vec::new(), self.rewinds));
        }
        let due = |poll: &Poll| {
            if poll.reply.is_some() {
                poll.at + POLL_TIMEOUT
            } else if now < poll.at + MEMBER_TIMEOUT {
                poll.at + MEMBER_TIMEOUT
            } else {
                now + POLL_TIMEOUT
            }
        };
        let due = self.polls.values().map(due).min()?;
        Some(if self.awaited.0.is_empty() {
            due
        } else {
            due.min(self.awaited.1)
        })
    }

    /// Reads as far as members have room, and answers them. True: there is more to do.
    async fn pass(&mut self) -> Result<bool, StorageError> {
        if !self.awaited.0.is_empty() || !self.knows_held_keys {
            return Ok(false);
        }
        let mut pages = 0;
        loop {
            self.ledger.assign();
            if pages == PAGES_PER_PASS || !self.ledger.wants_more() || !self.read_on().await? {
                break;
            }
            pages += 1;
        }
        let mut has_more = pages == PAGES_PER_PASS;
        for id in self.ledger.with_queue() {
            if self.polls.get(&id).is_none_or(|poll| poll.reply.is_none()) {
                continue;
            }
            let offsets = self.ledger.lendable(&id);
            if offsets.is_empty() {
                continue;
            }
            let (records, gone) = self.gather(&offsets, key_of(&id.0)).await?;
            self.ledger
                .lend(&id, &records.iter().map(|lent| lent.offset).collect(), &gone);
            match self
                .polls
                .get_mut(&id)
                .and_then(|poll| poll.reply.take_if(|_| !records.is_empty()))
            {
                Some(reply) => answer(reply, records, self.rewinds),
                None => has_more = true,
            }
        }
        Ok(has_more)
    }

    /// Adds the next page to the ledger. False: the partition has no further messages.
    async fn read_on(&mut self) -> Result<bool, StorageError> {
        let read_to = self.ledger.read_to();
        let (from, end) =
            self.read(|partition| (partition.finished().next_missing(read_to), partition.end()));
        if from >= end {
            return Ok(false);
        }
        let page = self.load(from).await?;
        // The page may be younger than a requeue in a predecessor, whose keys are not known yet.
        self.follow_catalog();
        if !self.knows_held_keys {
            return Ok(false);
        }
        self.group.machine.read(|state| {
            let Some(partition) = state.partition(self.stream) else {
                return;
            };
            let mut unfinished = Vec::with_capacity(page.records.len());
            for (offset, record) in &page.records {
                if partition.finished().contains(*offset) {
                    continue;
                }
                if partition.skips(*offset, record.stored_at_ms) {
                    self.settled.skipped.add(*offset);
                } else {
                    unfinished.push((*offset, record));
                }
            }
            self.ledger.add(unfinished.into_iter(), page.next.max(from));
        });
        self.kept.insert(page.records);
        Ok(true)
    }

    /// Reads the page that begins at an offset, and makes room for keeping it.
    async fn load(&mut self, from: u64) -> Result<reads::Page, StorageError> {
        // The read may wait for memory, so it must not hold much itself.
        let is_short = self.streams.shards.context.bodies.pool().is_exhausted();
        self.kept.shrink_to(if is_short { 0 } else { KEPT_BYTES_MAX });
        reads::page(&self.group.machine, self.stream, from).await
    }

    /// The first of these messages, for a member. Also returns those that nobody gets any more.
    async fn gather(
        &mut self,
        offsets: &[u64],
        member_key: u32,
    ) -> Result<(Vec<OffsetRecord>, Offsets), StorageError> {
        let mut found = Vec::with_capacity(offsets.len());
        let mut bytes = 0;
        for offset in offsets {
            let mut record = self.kept.get(*offset).cloned();
            if record.is_none() && self.read(|partition| !partition.finished().contains(*offset)) {
                let page = self.load(*offset).await?;
                self.kept.insert(page.records);
                record = self.kept.get(*offset).cloned();
            }
            bytes += record.as_ref().map_or(0, |record| record.publication.len());
            found.push((*offset, record));
            if bytes >= ANSWER_BYTES {
                break;
            }
        }
        let mut records = Vec::with_capacity(found.len());
        let mut gone = Offsets::default();
        let now_ms = self.streams.local.clock.now_ms();
        self.group.machine.read(|state| {
            for (offset, record) in found {
                let partition = state
                    .partition(self.stream)
                    .filter(|partition| !partition.finished().contains(offset));
                match (partition, record) {
                    (None, _) => gone.add(offset),
                    // This message's block was replaced during the read. Later messages wait for it.
                    (_, None) => break,
                    (_, Some(record)) if (1..=now_ms).contains(&record.expires_at_ms) => {
                        self.settled.expired.add(offset);
                        gone.add(offset);
                    }
                    (Some(partition), record) => records.push(lent(partition, offset, record, member_key)),
                }
            }
        });
        Ok((records, gone))
    }

    /// If the command is lost, the next lender finds the same messages.
    fn propose_settled(&mut self) {
        let Settled { skipped, expired } = std::mem::take(&mut self.settled);
        if !skipped.is_empty() || !expired.is_empty() {
            let settle = Settle {
                finished: skipped.encode(),
                expired: expired.encode(),
                ..Settle::default()
            };
            let command = Action::Settle(settle).command(self.stream, self.rewinds, None);
            self.streams
                .shards
                .propose_soon(self.shard, command, Duration::ZERO);
        }
    }

    /// Frees finished messages, and counts the unfinished ones of each member.
    fn tidy_up(&mut self) {
        self.group.machine.read(|state| {
            if let Some(partition) = state.partition(self.stream) {
                self.facts.lock().loans = self.ledger.tidy_up(partition.finished());
                self.kept.forget(partition.finished());
            }
        });
        // An integration keeps each key in order until its target has confirmed it.
        if self
            .definition
            .as_ref()
            .is_some_and(|stream| stream.is_shared() && !stream.growths.is_empty())
        {
            let mut facts = self.facts.lock();
            while facts
                .passable
                .get(1)
                .is_some_and(|(at, _)| at.elapsed() >= SENT_AFTER)
            {
                facts.passable.pop_front();
            }
            facts.passable.push_back((Instant::now(), self.ledger.passable()));
        }
    }
}

fn lent(partition: &Partition, offset: u64, record: Option<StreamRecord>, member_key: u32) -> OffsetRecord {
    let attempt = partition.attempt(offset);
    OffsetRecord {
        offset,
        record,
        failures: attempt.map_or(0, |attempt| attempt.failures),
        is_repeated: attempt.is_some_and(|attempt| attempt.member_key == member_key),
        ..OffsetRecord::default()
    }
}

/// The member may no longer wait. Its next request then returns the messages.
fn answer(reply: oneshot::Sender<Records>, records: Vec<OffsetRecord>, rewinds: u64) {
    let _ = reply.send(Records {
        records,
        rewinds,
        ..Records::default()
    });
}
