//! The task that lends the messages of one partition to the members of its worker group.
//!
//! Each message should be with one member at a time, without a log entry for each delivery. So the
//! shard's leader keeps its *loans* only in memory, in a [`Ledger`]. Each member long-polls with
//! its *credit* (the most messages that it wants) and all offsets that it holds. Members commit
//! *finished* (acknowledged) messages to the partition themselves.
//!
//! For example, a member is lent 7 and 8, and its next request holds neither. The partition has 7
//! as finished, so only 8 is lent again. A lost answer needs no other repair.
//!
//! - A new lender lends nothing until the connected members have reported the loans of the previous
//!   leader, or until `REPORT_TIMEOUT` is over.
//! - A partition that was added later took its keys from older ones, its *predecessors*. A key is
//!   *blocked* while they have earlier messages with it. Nothing is lent until these keys are
//!   known.
//! - A *rewind*, with which an operator moves the group's position, voids all loans.
//! - An idle partition *rests*: its requests stay open, and its members' timeouts are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    Borrow, NodeId, OffsetRecord, Records, Settle, ShardId, Stream, StreamRecord, partition_command::Action,
};
use cluster_state::placement::key_of;
use cluster_state::{BeforeRewind, Offsets, Partition};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use storage::StorageError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::ledger::{Ledger, MemberId, id_of};
use super::lender_registry::LenderFacts;
use super::page_cache::PageCache;
use super::predecessors::BlockedKeys;
use super::requests::{ANSWER_BYTES, POLL_TIMEOUT};
use super::rest::REST_MAX;
use super::{Streams, reads};
use crate::base::fault;
use crate::raft::RaftGroup;
use crate::shard::Shard;
use crate::time::{Clock, Deadline};

/// A member that is silent for this long loses its loans.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which a new leader waits for the connected members to state their loans.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
const FACTS_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two checks of all members for timeouts.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// Pages that are read before further requests are taken.
const PAGES_PER_PASS: usize = 8;
/// The size to which the page cache shrinks before each read.
const CACHE_BYTES_MAX: usize = 2 << 20;

pub(super) struct LoanRequest {
    pub(super) borrow: Borrow,
    pub(super) reply: oneshot::Sender<Records>,
}

/// A member's last request.
struct LastRequest {
    node: NodeId,
    may_rest: bool,
    /// The time of the request, or of the answer that has lent messages.
    at: Instant,
    /// The time limit for the next request.
    deadline: Deadline,
    /// The channel for the answer, until the request is answered.
    reply: Option<oneshot::Sender<Records>>,
}

impl LastRequest {
    /// Records an answer with messages. After a rest, the member has as much time for its next
    /// request as after a usual wait.
    fn note_loan(&mut self) {
        let now = Instant::now();
        if now > self.at + POLL_TIMEOUT {
            self.deadline = Deadline::despite_stall(now, MEMBER_TIMEOUT - POLL_TIMEOUT);
        }
        self.at = now;
    }
}

pub(super) struct Lender {
    streams: Arc<Streams>,
    shard: ShardId,
    stream: u64,
    replica: Arc<RaftGroup<Shard>>,
    ledger: Ledger,
    /// The partition's number of rewinds for which the ledger is valid.
    rewinds: u64,
    last_requests: BTreeMap<MemberId, LastRequest>,
    cache: PageCache,
    /// The client ids of connected members that have not sent this lender a request yet. They may
    /// hold loans of the previous leader, so lending waits for them until `report_deadline`.
    unreported_clients: BTreeSet<String>,
    report_deadline: Deadline,
    undeliverable: Undeliverable,
    pub(super) facts: Arc<Mutex<LenderFacts>>,
    /// Whether the ledger's blocked keys are valid. Lending pauses while they are not.
    knows_blocked_keys: bool,
    /// The task that returns the blocked keys when they change, if the partition has predecessors.
    next_blocked_keys: Option<AbortOnDropHandle<BlockedKeys>>,
    definition: Option<Arc<Stream>>,
    /// The value of `Streams::generation` at which `definition` was looked up.
    definition_generation: Option<u64>,
}

/// Messages that no member gets, and that the partition has not been told of yet.
#[derive(Default)]
struct Undeliverable {
    /// Finished messages that a rewind has reopened with their block.
    finished: Offsets,
    skipped: Offsets,
    expired: Offsets,
}

impl Lender {
    pub(super) fn new(
        streams: Arc<Streams>,
        shard: ShardId,
        stream: u64,
        replica: Arc<RaftGroup<Shard>>,
    ) -> Self {
        let has_backlog = replica.machine.read(|state| {
            let partition = state.partition(stream);
            partition.is_some_and(|partition| partition.facts().backlog > 0)
        });
        let unreported_clients = streams.meta.read(|state| {
            if !has_backlog {
                return None;
            }
            let definition = state.streams().iter().find(|known| known.id == stream)?;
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
            replica,
            rewinds: 0,
            last_requests: BTreeMap::new(),
            cache: PageCache::default(),
            unreported_clients: unreported_clients.unwrap_or_default(),
            report_deadline: Deadline::despite_stall(Instant::now(), REPORT_TIMEOUT),
            undeliverable: Undeliverable::default(),
            facts: Arc::default(),
            knows_blocked_keys: false,
            next_blocked_keys: None,
            definition: None,
            definition_generation: None,
        }
    }

    /// Serves requests until no member is left, or until this node no longer leads the shard.
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<LoanRequest>) {
        let streams = Arc::clone(&self.streams);
        let signal = self.replica.machine.partition_signal(self.stream);
        let mut next = requests.recv().await;
        let mut facts_at = Instant::now();
        let mut due = None;
        while self.replica.leads() {
            let changed = signal.notified();
            self.follow_rewind();
            self.follow_definition();
            if let Some(blocked) = self.next_blocked_keys.as_mut().and_then(FutureExt::now_or_never) {
                self.set_blocked_keys(blocked.ok());
            }
            while let Some(request) = next.take().or_else(|| requests.try_recv().ok()) {
                self.accept_request(request);
            }
            let now = Instant::now();
            let mut rest_start = None;
            if due.is_none_or(|due| now >= due) || self.last_requests.is_empty() {
                rest_start = self.try_rest();
                let rest_end = rest_start.map(|at| at + REST_MAX);
                due = rest_end.or_else(|| self.check_timeouts());
            }
            let has_more = self.serve_requests().await;
            self.propose_undeliverable();
            if Instant::now() >= facts_at {
                self.update_facts();
                facts_at = Instant::now() + FACTS_INTERVAL;
            }
            let Some(wakes_at) = due else {
                if self.streams.lenders.close_if_empty(&mut requests) {
                    return;
                }
                continue;
            };
            let disturbance = rest_start.map(|at| streams.await_disturbance(at));
            match has_more {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => tokio::select! {
                    biased;
                    request = requests.recv() => next = request,
                    Some(blocked) = OptionFuture::from(self.next_blocked_keys.as_mut()) => {
                        self.set_blocked_keys(blocked.ok());
                    }
                    () = changed => {}
                    () = sleep_until(wakes_at) => {}
                    Some(()) = OptionFuture::from(disturbance) => {}
                },
                Err(error) => {
                    reads::log_failure(&error, self.stream);
                    sleep(READ_RETRY_DELAY).await;
                }
            }
            if rest_start.is_some() {
                // A new message is lent before the check ends the old requests.
                due = Some(Instant::now() + FACTS_INTERVAL);
            }
        }
    }

    /// Returns the time of the oldest request if the partition may rest, and leaves its facts up to
    /// date. Afterwards, the rest counts as a stall: silent members have half their timeout left.
    fn try_rest(&mut self) -> Option<Instant> {
        let start = self.last_requests.values().map(|last| last.at).min()?;
        let is_idle = |last: &LastRequest| last.may_rest && last.reply.is_some();
        let is_over = start.elapsed() >= REST_MAX || *self.streams.disturbed_at.borrow() >= start;
        // A deleted partition does not rest, since its members drop their requests without leaving.
        let is_empty = || self.read(|partition| partition.facts().backlog == 0);
        if is_over || !self.last_requests.values().all(is_idle) || !is_empty() {
            return None;
        }
        self.unreported_clients.clear();
        self.update_facts();
        // The rates that operators see have to reach zero first.
        let members = &self.facts.lock().member_loans;
        let has_rates = members.iter().any(|member| member.finished_per_second > 0.0);
        (!has_rates).then_some(start)
    }

    fn read<T: Default>(&self, look: impl FnOnce(&Partition) -> T) -> T {
        self.replica
            .machine
            .read(|state| state.partition(self.stream).map(look))
            .unwrap_or_default()
    }

    /// Passes the blocked keys to the ledger, and starts the wait for their next change. With
    /// `None`, a partition that has predecessors lends nothing until they have answered again.
    fn set_blocked_keys(&mut self, blocked: Option<BlockedKeys>) {
        let streams = Arc::clone(&self.streams);
        let has_predecessors = streams.has_predecessors(self.shard, self.stream, self.rewinds);
        self.knows_blocked_keys = blocked.is_some() || !has_predecessors;
        if !has_predecessors {
            self.ledger.set_blocked_keys(BlockedKeys::default());
        } else if let Some(blocked) = &blocked {
            self.ledger.set_blocked_keys(blocked.clone());
        }
        self.next_blocked_keys = has_predecessors.then(|| {
            let next = streams.next_blocked_keys(self.shard, self.stream, self.rewinds, blocked);
            AbortOnDropHandle::new(tokio::spawn(next))
        });
    }

    /// Updates `definition`. The blocked keys become unknown if dead letters were requeued in a
    /// predecessor.
    fn follow_definition(&mut self) {
        let generation = self.streams.generation();
        if self.definition_generation.replace(generation) == Some(generation) {
            return;
        }
        let Some((stream, partition)) = self.streams.partition_in(self.shard, self.stream) else {
            return;
        };
        let mut growths = stream.growths.iter();
        if growths.all(|growth| growth.finished_at_rewinds == Some(stream.rewinds)) {
            self.facts.lock().known_keys = Arc::default();
        }
        let known = self.definition.replace(Arc::clone(&stream));
        let requeued = stream.requeued_before(partition);
        if known.is_none_or(|known| known.requeued_before(partition).ne(requeued)) {
            self.set_blocked_keys(None);
        }
    }

    /// Forgets all loans if the group was rewound. Empty answers make the members ask again at
    /// once.
    fn follow_rewind(&mut self) {
        let rewinds = self.read(|partition| partition.plan().rewinds);
        if std::mem::replace(&mut self.rewinds, rewinds) != rewinds {
            self.ledger = Ledger::new(self.streams.local.observer.stream_policy().strategy);
            self.facts.lock().overtakable.clear();
            self.set_blocked_keys(None);
            let requests = self.last_requests.values_mut();
            for reply in requests.filter_map(|last| last.reply.take()) {
                answer(reply, Vec::new(), rewinds);
            }
        }
    }

    /// Enters a request in the ledger. The member's previous request gets an empty answer.
    fn accept_request(&mut self, LoanRequest { mut borrow, reply }: LoanRequest) {
        let id = id_of(&borrow);
        if self.ledger.has_seen(&id, borrow.number) {
            return answer(reply, Vec::new(), self.rewinds);
        }
        if borrow.rewinds != self.rewinds {
            borrow.held.clear();
        }
        self.unreported_clients.remove(&borrow.client);
        let node = NodeId(borrow.node);
        let leaves = borrow.leaves;
        let may_rest = borrow.may_rest;
        self.replica.machine.read(|state| {
            let mut partition = state.partition(self.stream);
            fault!(self.streams.faults(), forgets_loans => partition = None);
            if let Some(partition) = partition {
                return self.ledger.report(&id, borrow, partition.finished());
            }
            let mut all = Offsets::default();
            all.insert(0..u64::MAX);
            self.ledger.report(&id, borrow, &all);
        });
        let at = Instant::now();
        if let Some(earlier) = self.last_requests.remove(&id).and_then(|earlier| earlier.reply) {
            answer(earlier, Vec::new(), self.rewinds);
        }
        if leaves {
            answer(reply, Vec::new(), self.rewinds);
        } else {
            let request = LastRequest {
                node,
                may_rest,
                at,
                deadline: Deadline::despite_stall(at, MEMBER_TIMEOUT),
                reply: Some(reply),
            };
            self.last_requests.insert(id, request);
        }
    }

    /// Ends requests that have waited long enough, and removes silent members. Returns the next
    /// time at which something ends, or `None` if there are no members.
    fn check_timeouts(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if self.report_deadline.has_passed(now) {
            self.unreported_clients.clear();
        }
        let is_silent = |last: &mut LastRequest| {
            // A member asks again only after its last answer, which a congested link may delay.
            let is_on_the_way = || self.streams.local.links.is_excused(last.node);
            last.deadline.has_passed_on_free_line(now, last.at, is_on_the_way)
        };
        for (id, _) in self.last_requests.extract_if(.., |_, last| is_silent(last)) {
            self.ledger.remove(&id);
        }
        for last in self.last_requests.values_mut() {
            if now >= last.at + POLL_TIMEOUT
                && let Some(reply) = last.reply.take()
            {
                answer(reply, Vec::new(), self.rewinds);
            }
        }
        let due = |last: &LastRequest| {
            if last.reply.is_some() {
                last.at + POLL_TIMEOUT
            } else {
                last.deadline.next_check()
            }
        };
        let mut due = self.last_requests.values().map(due).min()?;
        if !self.unreported_clients.is_empty() {
            due = due.min(self.report_deadline.next_check());
        }
        // The upper bound covers the timeouts of requests that arrive before the next check.
        Some(due.clamp(now + EXPIRY_INTERVAL, now + POLL_TIMEOUT))
    }

    /// Reads as many messages as the members have room for, and answers their requests. Returns
    /// true if there is more to do at once.
    async fn serve_requests(&mut self) -> Result<bool, StorageError> {
        if !self.unreported_clients.is_empty() || !self.knows_blocked_keys {
            return Ok(false);
        }
        let mut pages = 0;
        loop {
            self.ledger.assign();
            if pages == PAGES_PER_PASS || !self.ledger.wants_more() || !self.read_next_page().await? {
                break;
            }
            pages += 1;
        }
        let mut has_more = pages == PAGES_PER_PASS;
        for id in self.ledger.with_queue() {
            let last = self.last_requests.get(&id);
            if last.is_none_or(|last| last.reply.is_none()) {
                continue;
            }
            let offsets = self.ledger.lendable(&id);
            if offsets.is_empty() {
                continue;
            }
            let (records, gone) = self.collect_records(&offsets, key_of(&id.client)).await?;
            self.ledger
                .lend(&id, &records.iter().map(|lent| lent.offset).collect(), &gone);
            if !records.is_empty()
                && let Some(last) = self.last_requests.get_mut(&id)
                && let Some(reply) = last.reply.take()
            {
                last.note_loan();
                answer(reply, records, self.rewinds);
            } else {
                has_more = true;
            }
        }
        Ok(has_more)
    }

    /// Adds the next page to the ledger. Returns false if there is no further message, or if the
    /// blocked keys have become unknown.
    async fn read_next_page(&mut self) -> Result<bool, StorageError> {
        let read_to = self.ledger.read_to();
        let (from, end) =
            self.read(|partition| (partition.finished().next_missing(read_to), partition.end()));
        if from >= end {
            return Ok(false);
        }
        let page = self.load_page(from).await?;
        // The page may be younger than a requeue in a predecessor, whose keys are not known yet.
        self.follow_definition();
        if !self.knows_blocked_keys {
            return Ok(false);
        }
        self.replica.machine.read(|state| {
            let Some(partition) = state.partition(self.stream) else {
                return;
            };
            let mut unfinished = Vec::with_capacity(page.records.len());
            for (offset, record) in &page.records {
                if partition.finished().contains(*offset) {
                    continue;
                }
                match partition.before_rewind(*offset, record.stored_at_ms) {
                    Some(BeforeRewind::Finished) => self.undeliverable.finished.add(*offset),
                    Some(BeforeRewind::Skipped) => self.undeliverable.skipped.add(*offset),
                    None => unfinished.push((*offset, record)),
                }
            }
            self.ledger.add(unfinished.into_iter(), page.next.max(from));
        });
        self.cache.insert(page.records);
        Ok(true)
    }

    /// Makes room in the cache, and reads the page that begins at an offset.
    async fn load_page(&mut self, from: u64) -> Result<reads::Page, StorageError> {
        // The read may wait for memory, so it must not hold much itself.
        let is_short_of_memory = self.streams.shards.context.bodies.pool().is_exhausted();
        self.cache
            .shrink_to(if is_short_of_memory { 0 } else { CACHE_BYTES_MAX });
        reads::page(&self.replica.machine, self.stream, from).await
    }

    /// Returns the records at these offsets, as far as they fit one answer. The second value has
    /// the offsets that turned out to be finished or expired.
    async fn collect_records(
        &mut self,
        offsets: &[u64],
        member_key: u32,
    ) -> Result<(Vec<OffsetRecord>, Offsets), StorageError> {
        let mut found = Vec::with_capacity(offsets.len());
        let mut bytes = 0;
        for offset in offsets {
            let mut record = self.cache.get(*offset).cloned();
            if record.is_none() && self.read(|partition| !partition.finished().contains(*offset)) {
                let page = self.load_page(*offset).await?;
                self.cache.insert(page.records);
                record = self.cache.get(*offset).cloned();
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
        self.replica.machine.read(|state| {
            for (offset, record) in found {
                let partition = state
                    .partition(self.stream)
                    .filter(|partition| !partition.finished().contains(offset));
                match (partition, record) {
                    (None, _) => gone.add(offset),
                    // The block was replaced during the read. Later messages wait for this one.
                    (_, None) => break,
                    (_, Some(record)) if (1..=now_ms).contains(&record.expires_at_ms) => {
                        self.undeliverable.expired.add(offset);
                        gone.add(offset);
                    }
                    (Some(partition), record) => {
                        records.push(lent_record(partition, offset, record, member_key));
                    }
                }
            }
        });
        Ok((records, gone))
    }

    /// Tells the partition of skipped and expired messages. The command is not repeated: if it is
    /// lost, the next lender finds the same messages.
    fn propose_undeliverable(&mut self) {
        let Undeliverable {
            finished,
            skipped,
            expired,
        } = std::mem::take(&mut self.undeliverable);
        if !finished.is_empty() || !skipped.is_empty() || !expired.is_empty() {
            let settle = Settle {
                finished: finished.encode(),
                skipped: skipped.encode(),
                expired: expired.encode(),
                ..Settle::default()
            };
            let command = Action::Settle(settle).command(self.stream, self.rewinds, None);
            let shards = &self.streams.shards;
            shards.propose_soon(self.shard, command, Duration::ZERO);
        }
    }

    /// Updates the facts that other tasks read, and frees the memory of finished messages.
    fn update_facts(&mut self) {
        let now_ms = self.streams.local.clock.now_ms();
        self.replica.machine.read(|state| {
            if let Some(partition) = state.partition(self.stream) {
                self.facts.lock().member_loans =
                    self.ledger.compact_and_count_loans(partition.finished(), now_ms);
                self.cache.remove_finished(partition.finished());
            }
        });
        // Integrations allow no overtaking: they keep a key's order until the target has confirmed.
        let definition = self.definition.as_ref();
        if definition.is_some_and(|stream| stream.is_shared() && !stream.growths.is_empty()) {
            self.facts
                .lock()
                .add_overtakable_sample(self.ledger.overtakable());
        }
    }
}

fn lent_record(
    partition: &Partition,
    offset: u64,
    record: Option<StreamRecord>,
    member_key: u32,
) -> OffsetRecord {
    let attempt = partition.attempt(offset);
    OffsetRecord {
        offset,
        record,
        failures: attempt.map_or(0, |attempt| attempt.failures),
        is_repeated: attempt.is_some_and(|attempt| attempt.member_key == member_key),
        ..OffsetRecord::default()
    }
}

/// Answers a request. If the member has stopped waiting, its next request lacks these offsets, and
/// they are lent again.
fn answer(reply: oneshot::Sender<Records>, records: Vec<OffsetRecord>, rewinds: u64) {
    let _ = reply.send(Records {
        records,
        rewinds,
        ..Records::default()
    });
}
