//! One replica of a shard: `ShardState` together with its disk and this node's connections.
//!
//! Applying an entry changes the state in the same way on every replica, and yields *effects* for
//! the node to carry out. For example, an `Append` queues a message for a session. Its effects
//! cache the message's body and wake the session's connection. Entries are applied under a lock,
//! and the broker is notified only after its release.
//!
//! The *outbox* has the messages, such as wills, that the leader still has to publish. A *tick* is
//! an entry that handles due deadlines. An *epoch* tells a session's successive connections apart.

mod bodies;
mod checkpoint;
mod copies;
mod faults;
mod fetch;
mod joined;
mod layout_2;
mod loading;
mod partitions;
mod readers;
mod snapshot;
mod spilled;
mod stopped;
#[cfg(test)]
mod tests;
mod timers;
mod unwritten;

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ::bytes::Bytes;
use cluster_proto::raft as proto;
use cluster_proto::{
    Epoch, Incarnation, LogIndex, NodeId, Publication, ShardCommand, ShardEntry, ShardId, shard_command,
};
use cluster_state::{Effect, EndReason, OutboxMarks, ShardState, StreamDrop};
use futures_util::future::BoxFuture;
use hash_maps::{HashMap, HashSet};
use memory::SESSION_READ_BYTES;
use mqtt_topic::FilterChanges;
use parking_lot::Mutex;
use prost::Message;
use storage::{GroupId, GroupLog, SegmentDir, SegmentKey, Segments, SharedKv, StorageError};
use tokio::sync::watch;
use unwritten::EntrySize;

use bodies::BodyReader;
use checkpoint::Disk;
use loading::Loads;
pub(crate) use stopped::StoppedShard;

use super::body_cache::Bodies;
use crate::base::{FaultInjection, Observer, SessionWaker, fault};
use crate::raft::{
    Applied, LongTurn, LongWork, Machine, OwnBodies, Readers, Responses, SHORT_DELIVERIES_MAX, SnapshotBodies,
};
use cluster_proto::Totals;

/// The connected clients, each with its connection's epoch and waker.
type Wakers = HashMap<Arc<str>, (Epoch, Arc<dyn SessionWaker>)>;

/// Parts of the node that all its shards use.
#[derive(Clone)]
pub(crate) struct ShardContext {
    pub(crate) node_id: NodeId,
    /// The incarnation with which this process started. Connections of earlier ones are gone.
    pub(crate) first_incarnation: Incarnation,
    pub(crate) bodies: Arc<Bodies>,
    pub(crate) observer: Arc<dyn Observer>,
    /// Counts changes of routes to shards.
    pub(crate) route_changes: Arc<FilterChanges>,
    /// Whether the replica of each shard has subscriptions. Changed while its state is locked.
    pub(crate) has_filters: Arc<[AtomicBool]>,
    pub(crate) kv: SharedKv,
    pub(crate) segments: SegmentDir,
    /// Receives notices for sessions that are connected to nodes without a replica.
    pub(crate) remote_owners: Arc<dyn RemoteOwners>,
    pub(crate) long_work: Arc<LongWork>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) faults: FaultInjection,
}

impl ShardContext {
    fn note_filters(&self, shard: ShardId, state: &ShardState) {
        let flag = &self.has_filters[usize::from(shard)];
        let has_filters = state.has_filters();
        // The flags share a cache line, which every look-up of a route reads.
        if flag.load(Ordering::Relaxed) != has_filters {
            flag.store(has_filters, Ordering::Release);
        }
    }
}

/// State machine of a shard.
pub(crate) struct Shard {
    id: ShardId,
    node: ShardContext,
    memory: Mutex<AppliedState>,
    /// This and the next two fields are copies from `memory`, for readers that must not wait for
    /// it.
    applied_index: AtomicU64,
    downtime_until_ms: AtomicU64,
    sessions: AtomicU64,
    awaits_turn: AtomicBool,
    /// Held while a snapshot is read or written. Only threads that may block take it.
    disk: Mutex<Disk>,
    /// The log may be purged up to this index.
    purgeable: AtomicU64,
    checkpointed: Mutex<Option<proto::Applied>>,
    log: GroupLog,
    bodies: BodyReader,
    wakers: Mutex<Wakers>,
    loads: Loads,
    /// Notified when a partition changes, by stream.
    partition_signals: Mutex<HashMap<u64, Arc<tokio::sync::Notify>>>,
    /// Messages that partitions have dropped while this node led, by stream. Taken every second.
    stream_drops: Mutex<BTreeMap<(u64, StreamDrop), u64>>,
    /// The space that released bodies may take in segments before they are compacted early.
    dead_bytes_max: AtomicU64,
    /// Bytes of entries applied since the last checkpoint.
    log_bytes: AtomicU64,
    /// The part of `log_bytes` that is stored message bodies.
    body_bytes: AtomicU64,
    /// The estimated size of the changes of the state since the last checkpoint.
    state_bytes: AtomicU64,
    /// The part of `state_bytes` that is entries of queues.
    reference_bytes: AtomicU64,
    /// Bytes of message bodies that the last checkpoint refers to, and that are only in the log.
    unspilled_bytes: AtomicU64,
    /// [`ShardState::pinned_bytes`] as of the last complete checkpoint.
    saved_pinned_bytes: AtomicU64,
    /// Whether the broker is notified of effects. See `enable_effects`.
    has_effects: AtomicBool,
    leads: AtomicBool,
    /// Time at which the last tick was proposed.
    ticked_ms: AtomicU64,
    outbox_marks: watch::Sender<OutboxMarks>,
    /// Filters that have lost their last subscription while this node leads. The state forgets an
    /// unannounced filter at once, so only this list shows that its route may have to be removed.
    ended_routes: Mutex<Vec<String>>,
}

/// Notified by a shard's leader when queues grow whose sessions are connected to nodes without a
/// replica.
pub(crate) trait RemoteOwners: Send + Sync {
    /// Whether this node leads the shard's group, as the group itself knows it.
    fn leads(&self, shard: ShardId) -> bool;
    fn queues_grew(&self, shard: ShardId, sessions: Vec<(NodeId, Arc<str>)>);
    /// Whether this node is its cluster's only member.
    fn is_alone(&self) -> bool;
}

/// Number of retained topics checked while the state is locked, which takes half a millisecond.
const TOPICS_PER_BATCH: usize = 1_000;
/// Up to this number of sessions, even a full entry makes too few deliveries to count them.
const FEW_SESSIONS: u64 = 64;
const ENDED_ROUTES_MAX: usize = 10_000;
/// A refused tick is proposed again after this time.
const TICK_RETRY_DELAY_MS: u64 = 1000;
/// The shorter delay between ticks while a delayed message is due, which has to be punctual.
const TIMER_TICK_DELAY_MS: u64 = 200;

struct AppliedState {
    state: ShardState,
    applied: proto::Applied,
}

impl Shard {
    /// Restores the last checkpoint. openraft applies the rest of the log.
    pub(crate) fn open(
        id: ShardId,
        group: GroupId,
        node: ShardContext,
        log: GroupLog,
    ) -> Result<Self, StorageError> {
        let (state, disk) = Disk::restore(&node, group)?;
        disk.check_log(&state, &log)?;
        let bodies = BodyReader::new(&disk.spilled, log.clone());
        let checkpointed = crate::meta::read_applied(&disk.store)?;
        let memory = AppliedState {
            state,
            applied: checkpointed.clone().unwrap_or_default(),
        };
        let outbox_marks = watch::Sender::new(memory.state.outbox_marks());
        node.note_filters(id, &memory.state);
        Ok(Self {
            id,
            node,
            saved_pinned_bytes: AtomicU64::new(memory.state.pinned_bytes()),
            unspilled_bytes: AtomicU64::new(memory.state.live_bytes_after(disk.spilled.up_to)),
            purgeable: AtomicU64::new(disk.spilled.purgeable()),
            downtime_until_ms: AtomicU64::new(0),
            applied_index: AtomicU64::new(crate::meta::index_of(&memory.applied)),
            sessions: AtomicU64::new(memory.state.totals().sessions),
            awaits_turn: AtomicBool::new(false),
            memory: Mutex::new(memory),
            disk: Mutex::new(disk),
            checkpointed: Mutex::new(checkpointed),
            log,
            bodies,
            wakers: Mutex::default(),
            loads: Loads::default(),
            partition_signals: Mutex::default(),
            stream_drops: Mutex::default(),
            dead_bytes_max: AtomicU64::new(u64::MAX),
            log_bytes: AtomicU64::new(0),
            body_bytes: AtomicU64::new(0),
            state_bytes: AtomicU64::new(0),
            reference_bytes: AtomicU64::new(0),
            has_effects: AtomicBool::new(false),
            leads: AtomicBool::new(false),
            ticked_ms: AtomicU64::new(0),
            outbox_marks,
            ended_routes: Mutex::default(),
        })
    }

    /// Whether CONNECTs and DISCONNECTs of these clients need no sync: the node is the only member,
    /// and they replace nothing that a restart would keep. A restart ends all connections anyway.
    /// An entry with only unacknowledged retained messages has no clients.
    pub(crate) fn is_transient(&self, clients: &[String]) -> bool {
        if !self.node.remote_owners.is_alone() {
            return false;
        }
        fault!(self.node.faults, syncs_no_clean_start => return true);
        self.read(|state| clients.iter().all(|client| state.keeps_nothing_for(client)))
    }

    /// Reads the state. Keep it short: entries cannot be applied meanwhile.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&ShardState) -> T) -> T {
        look(&self.memory.lock().state)
    }

    /// Follows how far the outbox has got.
    pub(crate) fn watch_outbox(&self) -> watch::Receiver<OutboxMarks> {
        self.outbox_marks.subscribe()
    }

    fn note_outbox(&self, marks: OutboxMarks) {
        self.outbox_marks
            .send_if_modified(|known| std::mem::replace(known, marks) != marks);
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// Reads the state together with the index of the last applied entry.
    pub(crate) fn read_applied<T>(&self, look: impl FnOnce(&ShardState, LogIndex) -> T) -> T {
        let memory = self.memory.lock();
        look(&memory.state, LogIndex(crate::meta::index_of(&memory.applied)))
    }

    /// Starts to notify the broker of effects. On a cluster's only node, the shard also reports the
    /// members of shared subscriptions; otherwise the meta group does.
    pub(crate) fn enable_effects(&self, alone: bool) {
        self.has_effects.store(true, Ordering::Release);
        if alone {
            let members: Vec<_> = self.read(|state| {
                let members = state.shared_members(self.id.0);
                members.map(|(filter, member)| (filter.clone(), member)).collect()
            });
            for (filter, member) in members {
                self.node.observer.share_member(&filter, &member, true);
            }
        }
        self.node.route_changes.note_all();
    }

    pub(crate) fn has_effects(&self) -> bool {
        self.has_effects.load(Ordering::Acquire)
    }

    /// Records whether this node leads the group. The leader delivers the outbox.
    pub(crate) fn set_leads(&self, leads: bool) {
        self.leads.store(leads, Ordering::Release);
        if leads && self.read(|state| state.outbox().next().is_some()) {
            self.node.observer.outbox_ready(self.id);
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// Whether a tick should be proposed now. If so, it counts as proposed.
    pub(crate) fn tick_due(&self, now_ms: u64) -> bool {
        let last = self.ticked_ms.load(Ordering::Relaxed);
        let has_timer = self.read(|state| state.due_timer(now_ms)).is_some();
        let delay_ms = if has_timer {
            TIMER_TICK_DELAY_MS
        } else {
            TICK_RETRY_DELAY_MS
        };
        // The clock may go back after it was wrong.
        let due = now_ms < last || now_ms >= last + delay_ms;
        if due {
            self.ticked_ms.store(now_ms, Ordering::Relaxed);
        }
        due
    }

    pub(crate) fn attach(&self, client: &str, epoch: Epoch, waker: Arc<dyn SessionWaker>) {
        self.wakers.lock().insert(client.into(), (epoch, waker));
    }

    pub(crate) fn detach(&self, client: &str, epoch: Epoch) {
        let mut wakers = self.wakers.lock();
        if wakers.get(client).is_some_and(|(attached, _)| *attached == epoch) {
            wakers.remove(client);
            self.loads.cancel(client);
        }
    }

    /// Removes and returns all wakers, because the replica moves away.
    pub(crate) fn take_wakers(&self) -> Vec<(Arc<str>, Epoch, Arc<dyn SessionWaker>)> {
        let wakers = std::mem::take(&mut *self.wakers.lock());
        let wakers = wakers.into_iter();
        let mut wakers: Vec<_> = wakers
            .map(|(client, (epoch, waker))| (client, epoch, waker))
            .collect();
        wakers.sort_unstable_by(|(one, ..), (other, ..)| one.cmp(other));
        wakers
    }

    /// Whether this replica knows that the connection owns its session.
    pub(crate) fn is_owner(&self, client: &str, epoch: Epoch) -> bool {
        self.read(|state| {
            let session = state.session(client);
            session.is_some_and(|session| session.connected && Epoch(session.owner.epoch) == epoch)
        })
    }

    /// Adds matching retained messages that sort at or after `from`, at most `limit`. Looks at no
    /// more than `TOPICS_PER_BATCH` topics. Returns the topic to continue from, if there may be
    /// more.
    pub(crate) fn retained_part(
        &self,
        filter: &str,
        from: &str,
        now_ms: u64,
        limit: usize,
        found: &mut Vec<Publication>,
    ) -> Option<String> {
        let full = found.len() + limit;
        let mut visit = |publication: &Publication| {
            found.push(publication.clone());
            if found.len() < full {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        self.read(|state| state.retained_part(filter, from, now_ms, TOPICS_PER_BATCH, &mut visit))
    }

    pub(crate) fn totals(&self) -> Totals {
        self.read(ShardState::totals)
    }

    fn waker(&self, client: &str) -> Option<Arc<dyn SessionWaker>> {
        self.wakers.lock().get(client).map(|(_, waker)| waker.clone())
    }

    fn keep_bodies(&self, effects: &mut [Effect], entry_bytes: usize) {
        let cache = &self.node.bodies;
        let mut stored = Vec::new();
        for effect in &mut *effects {
            let Effect::MessageStored { id, publication } = effect else {
                continue;
            };
            let bytes = publication.payload.len();
            // A timer's body is not needed soon.
            if publication.timer.is_some() {
                continue;
            }
            // A large body is cached only if there is room. Otherwise sessions load it in turns.
            if bytes <= SESSION_READ_BYTES || !cache.pool().is_exhausted() {
                stored.push((*id, cache.adopt(std::mem::take(publication), entry_bytes)));
            }
        }
        if !stored.is_empty() {
            cache.insert(self.id, stored);
        }
        self.keep_blocks(effects);
    }

    /// Carries out the effects of an applied entry on this node. The caller must not hold a lock.
    fn deliver(&self, effects: Vec<Effect>) {
        let has_effects = self.has_effects();
        let mut released = Vec::new();
        let mut grown = Vec::new();
        let mut notices = Vec::new();
        let mut outbox = false;
        for effect in effects {
            match effect {
                Effect::MessageReleased { id } => released.push(id),
                Effect::QueueGrew { client, node, .. } => grown.push((NodeId(node), client)),
                Effect::OutboxReady => outbox = true,
                Effect::RoutesChanged { filter, added } => self.route_changed(&filter, added),
                Effect::PartitionChanged { stream } => self.signal_partition(stream),
                Effect::MessageStored { .. } | Effect::MessagesJoined { .. } => {}
                notice => notices.push(notice),
            }
        }
        if !released.is_empty() {
            self.node.bodies.release(self.id, released);
        }
        if !has_effects {
            return;
        }
        for notice in notices {
            self.notify(notice);
        }
        self.wake_owners(grown);
        if outbox && self.leads() {
            self.node.observer.outbox_ready(self.id);
        }
    }

    fn route_changed(&self, filter: &str, added: bool) {
        self.node.route_changes.note(filter);
        if !added
            && self.leads()
            && !self.node.remote_owners.is_alone()
            && self.read(|state| state.has_no_use_for(filter))
        {
            let mut ended = self.ended_routes.lock();
            if ended.len() < ENDED_ROUTES_MAX {
                ended.push(filter.to_owned())
            } else {
                metrics::counter!("flotilla_route_removals_dropped_total").increment(1)
            }
        }
    }

    /// Takes the filters that have lost their last subscription since the last call.
    pub(crate) fn take_ended_routes(&self) -> Vec<String> {
        std::mem::take(&mut *self.ended_routes.lock())
    }

    /// Tells the connections of these sessions that their queues have grown, each once.
    fn wake_owners(&self, mut sessions: Vec<(NodeId, Arc<str>)>) {
        // The deliveries of a session share its client id, so the address stands for the text.
        let mut seen = HashSet::default();
        sessions.retain(|(node, client)| seen.insert((*node, client.as_ptr())));
        for (_, client) in sessions.extract_if(.., |(node, _)| *node == self.node.node_id) {
            if let Some(waker) = self.waker(&client) {
                waker.queue_grew();
            }
        }
        // Ask the group itself: `self.leads` is set slightly after the election, and no other node
        // sends these notices.
        if !sessions.is_empty() && self.node.remote_owners.leads(self.id) {
            self.node.remote_owners.queues_grew(self.id, sessions);
        }
    }

    fn notify(&self, notice: Effect) {
        let observer = &self.node.observer;
        match notice {
            Effect::OwnerLost {
                client,
                node,
                incarnation,
                epoch,
            } if NodeId(node) == self.node.node_id && incarnation >= self.node.first_incarnation.0 => {
                observer.owner_lost(&client, Epoch(epoch));
            }
            Effect::OwnerDown { client, connection } => observer.owner_down(&client, *connection),
            Effect::SessionEnded {
                client,
                reason,
                expiry_s,
                is_expiry_capped,
            } => {
                // A tick also finishes a large session that never expires, but was ended in parts.
                let has_expired = reason == EndReason::Expired && expiry_s != u32::MAX;
                if has_expired && self.node.remote_owners.leads(self.id) {
                    observer.session_expired(&client, expiry_s, is_expiry_capped);
                }
                observer.session_ended(&client, reason);
            }
            Effect::SharedMember {
                filter,
                member,
                added,
                ..
            } if self.node.remote_owners.is_alone() => {
                // Otherwise the meta group notifies all nodes.
                observer.share_member(&filter, &member, added);
            }
            // Every replica applies the drop, and one counts it.
            Effect::Dropped {
                reason,
                receiver,
                count,
            } if self.node.remote_owners.leads(self.id) => observer.dropped(reason, &receiver, count),
            Effect::StreamDropped {
                stream,
                reason,
                count,
            } if self.node.remote_owners.leads(self.id) => {
                *self.stream_drops.lock().entry((stream, reason)).or_default() += count;
            }
            _ => {}
        }
    }

    /// An upper bound of each command's deliveries. The list is empty if they are too few to
    /// matter.
    pub(super) fn deliveries<'a>(&self, topics: impl Iterator<Item = Option<&'a str>> + Clone) -> Vec<usize> {
        if self.sessions.load(Ordering::Relaxed) <= FEW_SESSIONS
            || topics.clone().all(|topic| topic.is_none())
        {
            return Vec::new();
        }
        self.read(|state| {
            topics
                .map(|topic| topic.map_or(0, |topic| state.fan_out(topic)))
                .collect()
        })
    }

    /// The end of the last cluster downtime by which session expiry was postponed. Takes no lock.
    pub(crate) fn downtime_until_ms(&self) -> u64 {
        self.downtime_until_ms.load(Ordering::Relaxed)
    }

    /// Whether the next entry waits for the long work of other shards.
    pub(crate) fn awaits_turn(&self) -> bool {
        self.awaits_turn.load(Ordering::Relaxed)
    }

    fn note_applied(&self, entry: Applied, memory: &mut AppliedState) {
        entry.note(&mut memory.applied);
        self.publish_counts(memory);
    }

    fn publish_counts(&self, memory: &AppliedState) {
        let index = crate::meta::index_of(&memory.applied);
        self.applied_index.store(index, Ordering::Release);
        self.downtime_until_ms
            .store(memory.state.downtime_until_ms(), Ordering::Relaxed);
        self.sessions
            .store(memory.state.totals().sessions, Ordering::Relaxed);
    }

    fn apply_commands(&self, entry: Applied, decoded: ShardEntry, bytes: usize) -> Responses {
        let index = entry.log_id.index;
        let mut effects = Vec::new();
        let is_alone = self.node.remote_owners.is_alone();
        let mut memory = self.memory.lock();
        let mut decoded = self.inject_faults(&memory.state, decoded);
        let mut readers = if is_alone {
            Readers::All
        } else {
            readers::of_commands(&decoded)
        };
        let counts = readers::quota_counts(&memory.state.totals());
        let mut size = EntrySize::new(bytes, &decoded.commands);
        for command in &mut decoded.commands {
            detach_from_entry(&self.node.bodies, command, bytes);
        }
        let Some(responses) = memory.state.apply_entry(self.id.0, index, decoded, &mut effects) else {
            self.note_applied(entry, &mut memory);
            return Responses {
                index,
                is_gap: true,
                ..Responses::default()
            };
        };
        fault!(self.node.faults, corrupts_shards => memory.state.break_invariant());
        size.add_results(&responses, &effects);
        self.note_unwritten(size);
        // Store the bodies before the lock is released: readers of the queues need them.
        self.keep_bodies(&mut effects, bytes);
        self.node.note_filters(self.id, &memory.state);
        self.note_applied(entry, &mut memory);
        let outbox_marks = memory.state.outbox_marks();
        if counts != readers::quota_counts(&memory.state.totals()) {
            readers = Readers::All;
        }
        drop(memory);
        readers::add_owners(&mut readers, &effects);
        fault!(self.node.faults, forgets_readers => readers = Readers::Only(Vec::new()));
        self.note_outbox(outbox_marks);
        self.deliver(effects);
        Responses {
            index,
            shard: responses,
            readers,
            ..Responses::default()
        }
    }
}

/// The topic of a command that goes to every session with a matching filter.
pub(super) fn published_topic(command: &ShardCommand) -> Option<&str> {
    match command.command.as_ref()? {
        shard_command::Command::Append(append) if append.only_client.is_empty() => {
            Some(&append.publication.as_ref()?.topic)
        }
        _ => None,
    }
}

/// Decodes an entry. Most have one or two commands, which are large, so it reserves room for no more.
fn decode_entry(payload: Bytes) -> io::Result<ShardEntry> {
    let mut entry = ShardEntry {
        commands: Vec::with_capacity(2),
        ..ShardEntry::default()
    };
    entry.merge(payload)?;
    Ok(entry)
}

impl Machine for Shard {
    fn apply(&self, entry: Applied, payload: Option<Bytes>) -> io::Result<Responses> {
        let Some(payload) = payload else {
            self.note_applied(entry, &mut self.memory.lock());
            return Ok(Responses::default());
        };
        let bytes = payload.len();
        Ok(self.apply_commands(entry, decode_entry(payload)?, bytes))
    }

    fn apply_in_turn(
        &self,
        entry: Applied,
        payload: Option<Bytes>,
    ) -> BoxFuture<'_, io::Result<(Responses, Option<LongTurn>)>> {
        Box::pin(async move {
            let Some(payload) = payload else {
                return Ok((self.apply(entry, None)?, None));
            };
            let bytes = payload.len();
            let decoded = decode_entry(payload)?;
            let topics = decoded.commands.iter().map(published_topic);
            let deliveries: usize = self.deliveries(topics).iter().sum();
            let mut turn = None;
            if deliveries > SHORT_DELIVERIES_MAX {
                self.awaits_turn.store(true, Ordering::Relaxed);
                turn = Some(self.node.long_work.turn().await);
                self.awaits_turn.store(false, Ordering::Relaxed);
            }
            Ok((self.apply_commands(entry, decoded, bytes), turn))
        })
    }

    fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::Acquire))
    }

    fn applied(&self) -> proto::Applied {
        self.memory.lock().applied.clone()
    }

    fn prepare_checkpoint(&self) -> Result<(), StorageError> {
        self.prepare()
    }

    fn log(&self) -> Option<&GroupLog> {
        fault!(self.node.faults, early_checkpoints => return None);
        Some(&self.log)
    }

    fn checkpoint(&self) -> Result<proto::Applied, StorageError> {
        self.write_checkpoint()
    }

    fn checkpointed(&self) -> Option<proto::Applied> {
        self.checkpointed.lock().clone()
    }

    fn open_chunks(&self) -> Result<(proto::Snapshot, Option<SnapshotBodies>), StorageError> {
        let (snapshot, bodies) = self.open_snapshot_chunks()?;
        Ok((snapshot, Some(bodies)))
    }

    fn other_body(&self, key: &SegmentKey) -> Result<Option<Bytes>, StorageError> {
        self.read_unsegmented(key)
    }

    fn own_bodies(&self, index: u64) -> Result<Option<OwnBodies>, StorageError> {
        self.bodies_before(index).map(Some)
    }

    fn check_complete(&self, snapshot: &proto::Snapshot, bodies: Option<&Segments>) -> Result<(), String> {
        self.check_bodies(snapshot, bodies)
    }

    fn install(&self, snapshot: proto::Snapshot, bodies: Option<Segments>) -> Result<(), StorageError> {
        self.install_snapshot(snapshot, bodies)
    }
}

/// Copies long-lived messages out of the entry, so that they do not keep the whole entry in memory.
fn detach_from_entry(bodies: &Bodies, command: &mut ShardCommand, entry_bytes: usize) {
    let publication = match &mut command.command {
        Some(shard_command::Command::Retain(retain)) => retain.publication.as_mut(),
        Some(shard_command::Command::Connect(connect)) => {
            connect.will.as_mut().and_then(|will| will.publication.as_mut())
        }
        _ => None,
    };
    if let Some(publication) = publication {
        bodies.adopt_pinned(publication, entry_bytes);
    }
}
