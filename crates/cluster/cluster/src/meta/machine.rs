//! The meta group's state on this node: members, placement of shards, users, access rules, stream
//! definitions, and the *routes*, which say where a filter has subscribers. Every node has a copy
//! and routes by it.
//!
//! This is the group's Raft state machine. It applies an entry, tells the broker (the *observer*)
//! of the effects, and only then publishes the entry's index.
//!
//! Routes of per-device filters such as `devices/17/command` are *keyed*, and not in this state.
//! Each hashes to a shard, whose nodes *hold* it. The machine only tracks this node's *tenures*:
//! its unbroken periods as a holder. Routes from an earlier tenure may have missed changes.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use cluster_proto::raft as proto;
use cluster_proto::{Incarnation, LogIndex, MetaCommand, NodeId, ShardId, ShareMember, meta_command};
use cluster_state::{Changes, MetaEffect, MetaState, protocol};
use hash_maps::HashMap;
use mqtt_topic::FilterChanges;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use storage::{GroupId, Segments, SharedKv, StateStore, StorageError};
use tokio::sync::{Notify, watch};

use super::long_keys;
use crate::base::Observer;
use crate::raft::{Applied, Machine, Responses, SnapshotBodies, take_in_parts};

/// Key of the record that says up to which log entry a checkpoint goes.
pub(crate) const APPLIED: &[u8] = b"a";

/// Number of routes removed while the state is locked, which takes about a millisecond.
const ROUTES_PER_BATCH: usize = 1_000;
/// Number of changed routes that makes a checkpoint due immediately.
const UNSAVED_MAX: usize = 50_000;
/// The size of log entries that does the same.
const UNSAVED_BYTES_MAX: u64 = 8 << 20;

/// State machine of the meta group.
pub(crate) struct Meta {
    node: NodeId,
    memory: RwLock<AppliedState>,
    checkpointed: Mutex<Option<proto::Applied>>,
    /// Bytes of the entries applied, and of the hidden routes removed, since the last checkpoint.
    unsaved_bytes: AtomicU64,
    store: Mutex<StateStore>,
    kv: SharedKv,
    observer: Arc<dyn Observer>,
    /// Counts route changes, which invalidate cached look-ups. Shared with the shards.
    route_changes: Arc<FilterChanges>,
    /// Index of the last applied entry.
    applied: watch::Sender<u64>,
    /// Notified when the members or the placement change.
    pub(crate) changed: Notify,
    /// Counts changes of access that concern all clients, such as those of rules and bans.
    pub(crate) access_generation: AtomicU64,
    /// Counts those, and the changes of single users.
    pub(crate) users_generation: AtomicU64,
    /// Whether any user has a stored claim, for readers that must not wait for the state's lock.
    pub(crate) has_claims: AtomicBool,
    /// Notified after `users_generation` has changed. For one waiter.
    pub(crate) access_changed: Notify,
    /// Counts changes of streams.
    pub(crate) streams_generation: AtomicU64,
    /// Wakes all its waiters after `streams_generation` has changed.
    pub(crate) streams_changed: Notify,
    /// Notified when routes of a node that is down wait for their removal.
    has_gone: Notify,
    /// Held from a change of the state until the observer has been told, so that it hears of
    /// changes in order.
    observer_order: Mutex<()>,
}

struct AppliedState {
    state: MetaState,
    applied: proto::Applied,
    /// The shards whose keyed routes this node holds, and the entry since which it has done so
    /// without a break.
    held_since: BTreeMap<u16, u64>,
}

impl AppliedState {
    /// Wraps a state from a checkpoint or snapshot. All tenures count from its last entry.
    fn new(state: MetaState, applied: proto::Applied, node: NodeId) -> Self {
        let mut memory = Self {
            state,
            applied,
            held_since: BTreeMap::new(),
        };
        memory.note_held(node);
        memory
    }

    fn note_held(&mut self, node: NodeId) {
        for shard in 0..self.state.shards() {
            if self.state.holders(shard).contains(&node.0) {
                self.held_since.entry(shard).or_insert(index_of(&self.applied));
            } else {
                self.held_since.remove(&shard);
            }
        }
    }
}

/// A period in which this node holds the keyed routes of a shard, and is sent all their changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tenure {
    pub(crate) since: LogIndex,
    pub(crate) incarnation: Incarnation,
}

impl Meta {
    /// Restores the state from the last checkpoint.
    pub(crate) fn open(
        kv: SharedKv,
        group: GroupId,
        node: NodeId,
        observer: Arc<dyn Observer>,
        route_changes: Arc<FilterChanges>,
    ) -> Result<Self, StorageError> {
        let store = StateStore::open(kv.clone(), group)?;
        let checkpointed = read_applied(&store)?;
        let memory = AppliedState::new(restore(&store)?, checkpointed.clone().unwrap_or_default(), node);
        let applied = index_of(&memory.applied);
        for (filter, member) in memory.state.share_members() {
            observer.share_member(filter, &member, true);
        }
        Ok(Self {
            node,
            has_claims: AtomicBool::new(!memory.state.access().claims().is_empty()),
            memory: RwLock::new(memory),
            checkpointed: Mutex::new(checkpointed),
            unsaved_bytes: AtomicU64::new(0),
            store: Mutex::new(store),
            kv,
            observer,
            route_changes,
            applied: watch::Sender::new(applied),
            changed: Notify::new(),
            access_generation: AtomicU64::new(0),
            users_generation: AtomicU64::new(0),
            access_changed: Notify::new(),
            streams_generation: AtomicU64::new(0),
            streams_changed: Notify::new(),
            has_gone: Notify::new(),
            observer_order: Mutex::default(),
        })
    }

    /// Whether so much has changed that the next checkpoint must not wait for its interval.
    pub(crate) fn has_much_unsaved(&self) -> bool {
        self.read(MetaState::unsaved) >= UNSAVED_MAX || self.unsaved_bytes() >= UNSAVED_BYTES_MAX
    }

    /// The estimated size of the next checkpoint. The state store writes a large one twice.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        2 * self.unsaved_bytes()
    }

    fn unsaved_bytes(&self) -> u64 {
        self.unsaved_bytes.load(Ordering::Relaxed)
    }

    /// Removes the routes of nodes that are down. They are already *hidden* from look-ups. The
    /// removal is done in pieces, so that routes can be looked up in between.
    pub(crate) async fn run_removals(&self) {
        loop {
            self.has_gone.notified().await;
            while self.remove_hidden() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Removes one batch of hidden routes. Returns true if more remain.
    fn remove_hidden(&self) -> bool {
        let _in_order = self.observer_order.lock();
        let mut effects = Vec::new();
        let mut memory = self.memory.write();
        let before = memory.state.route_totals().bytes;
        let any_left = memory.state.remove_hidden(ROUTES_PER_BATCH, &mut effects);
        // No log entry has these filters, but the next checkpoint writes them as removed.
        let removed = before - memory.state.route_totals().bytes;
        self.unsaved_bytes.fetch_add(removed, Ordering::Relaxed);
        drop(memory);
        self.apply_effects(effects);
        any_left
    }

    /// Takes the changes since the last checkpoint, and the log entry up to which they go. They are
    /// taken in parts, between which entries may be applied; their changes are in a later part.
    fn take_dirty(&self) -> (Changes, proto::Applied) {
        take_in_parts(|records_max| {
            while self.remove_hidden() {}
            let mut memory = self.memory.write();
            let part = memory.state.take_dirty_part(records_max);
            (part.changes, part.is_last.then(|| memory.applied.clone()))
        })
    }

    /// The log may be purged up to this index, which the last checkpoint covers.
    pub(crate) fn purgeable(&self) -> u64 {
        self.checkpointed().as_ref().map_or(0, index_of)
    }

    /// Reads the state. Keep it short: entries cannot be applied meanwhile.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&MetaState) -> T) -> T {
        look(&self.memory.read().state)
    }

    /// The last applied index and a digest of the state after it.
    pub(crate) fn digest(&self) -> (u64, u64) {
        let memory = self.memory.read();
        (index_of(&memory.applied), memory.state.digest())
    }

    /// Reads the state together with this node's tenure for a shard. There is none before the state
    /// has the node's present incarnation, which grows with each start or return.
    pub(crate) fn read_tenure<T>(
        &self,
        shard: ShardId,
        incarnation: Incarnation,
        look: impl FnOnce(&MetaState, Option<Tenure>) -> T,
    ) -> T {
        let memory = self.memory.read();
        let me = memory.state.member(self.node.0);
        let has_joined = me.is_some_and(|me| me.incarnation == incarnation.0);
        let tenure = match memory.held_since.get(&shard.0) {
            Some(since) if has_joined => Some(Tenure {
                since: LogIndex(*since),
                incarnation,
            }),
            _ => None,
        };
        look(&memory.state, tenure)
    }

    /// Follows the index of the last applied entry.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn apply_effects(&self, effects: Vec<MetaEffect>) {
        let mut changed = false;
        for effect in effects {
            match effect {
                MetaEffect::RoutesChanged => self.route_changes.note_all(),
                MetaEffect::StreamsChanged => self.notify_streams_changed(),
                MetaEffect::AccessChanged => self.notify_access_changed(),
                MetaEffect::UsersChanged(names) => {
                    self.observer.users_changed(names);
                    self.notify_users_changed();
                }
                MetaEffect::ShareMember {
                    filter,
                    member,
                    added,
                } => self.observer.share_member(&filter, &member, added),
                MetaEffect::MembersChanged | MetaEffect::ShardPlaced => changed = true,
            }
        }
        if changed {
            self.changed.notify_waiters();
        }
    }

    fn notify_streams_changed(&self) {
        self.route_changes.note_all();
        self.streams_generation.fetch_add(1, Ordering::AcqRel);
        self.streams_changed.notify_waiters();
    }

    fn notify_access_changed(&self) {
        self.access_generation.fetch_add(1, Ordering::AcqRel);
        self.notify_users_changed();
    }

    fn notify_users_changed(&self) {
        let has_claims = self.read(|state| !state.access().claims().is_empty());
        self.has_claims.store(has_claims, Ordering::Release);
        self.users_generation.fetch_add(1, Ordering::AcqRel);
        self.access_changed.notify_one();
    }

    /// Tells the observer the difference between the members of shared subscriptions before and
    /// after the state was replaced.
    fn notify_replaced(&self, before: Vec<(String, ShareMember)>) {
        let after = self.read(members_of_shares);
        let kept: HashMap<(&str, &str), ()> = after
            .iter()
            .map(|(filter, member)| ((filter.as_str(), member.client.as_str()), ()))
            .collect();
        for (filter, member) in &before {
            if !kept.contains_key(&(filter.as_str(), member.client.as_str())) {
                self.observer.share_member(filter, member, false);
            }
        }
        for (filter, member) in &after {
            self.observer.share_member(filter, member, true);
        }
        self.notify_streams_changed();
        self.notify_access_changed();
        self.changed.notify_waiters();
    }
}

fn members_of_shares(state: &MetaState) -> Vec<(String, ShareMember)> {
    state
        .share_members()
        .map(|(filter, member)| (filter.to_string(), member))
        .collect()
}

pub(crate) fn restore(store: &StateStore) -> Result<MetaState, StorageError> {
    let mut records = Vec::new();
    store.scan(&[], &mut |key, value| {
        if key != APPLIED {
            records.push(long_keys::from_stored(key, value));
        }
        Ok(())
    })?;
    MetaState::restore(records).map_err(|error| StorageError::damaged("the meta group's checkpoint", error))
}

pub(crate) fn index_of(applied: &proto::Applied) -> u64 {
    applied.log_id.as_ref().map_or(0, |id| id.index)
}

impl Machine for Meta {
    fn apply(&self, entry: Applied, payload: Option<Bytes>) -> io::Result<Responses> {
        let index = entry.log_id.index;
        let mut effects = Vec::new();
        let in_order = self.observer_order.lock();
        let mut memory = self.memory.write();
        let mut may_move_holders = false;
        let meta = match payload {
            None => None,
            Some(payload) => {
                self.unsaved_bytes
                    .fetch_add(payload.len() as u64, Ordering::Relaxed);
                let command = MetaCommand::decode(payload).map_err(io::Error::other)?;
                if command.command.is_none() {
                    return Err(io::Error::other(
                        "the meta group's log has a command that this version of flotilla does not know",
                    ));
                }
                may_move_holders = !matches!(command.command, Some(meta_command::Command::ChangeRoutes(_)));
                Some(memory.state.apply(command, &mut effects))
            }
        };
        entry.note(&mut memory.applied);
        if may_move_holders {
            memory.note_held(self.node);
            self.route_changes.note_all();
        }
        let has_gone = memory.state.has_gone();
        drop(memory);
        if has_gone {
            self.has_gone.notify_one();
        }
        self.apply_effects(effects);
        drop(in_order);
        // The index is published last: tasks that wait for it must find the effects of the entry.
        self.applied.send_replace(index);
        Ok(Responses {
            index,
            meta,
            ..Responses::default()
        })
    }

    fn applied(&self) -> proto::Applied {
        self.memory.read().applied.clone()
    }

    fn applied_index(&self) -> LogIndex {
        LogIndex(*self.applied.borrow())
    }

    fn checkpoint(&self) -> Result<proto::Applied, StorageError> {
        let mut store = self.store.lock();
        let saved_bytes = self.unsaved_bytes();
        let (changes, applied) = self.take_dirty();
        // Older versions cannot read hashed keys, and may get this checkpoint as a snapshot.
        let may_hash = self.read(MetaState::protocol) >= protocol::KEPT_MESSAGES;
        let changes = long_keys::to_stored(changes, may_hash, |key| {
            store.get(key).map(|value| value.is_some())
        })?;
        let place = (APPLIED.to_vec(), Some(applied.encode_to_vec()));
        store.apply(changes.into_iter().chain([place]))?;
        self.kv.checkpoint()?;
        self.unsaved_bytes.fetch_sub(saved_bytes, Ordering::Relaxed);
        *self.checkpointed.lock() = Some(applied.clone());
        Ok(applied)
    }

    fn checkpointed(&self) -> Option<proto::Applied> {
        self.checkpointed.lock().clone()
    }

    fn open_chunks(&self) -> Result<(proto::Snapshot, Option<SnapshotBodies>), StorageError> {
        Ok((read_records(&self.store.lock())?, None))
    }

    fn install(&self, snapshot: proto::Snapshot, _: Option<Segments>) -> Result<(), StorageError> {
        let mut store = self.store.lock();
        let applied = snapshot.applied.clone().unwrap_or_default();
        replace_records(&mut store, snapshot)?;
        self.kv.checkpoint()?;
        // Finish pending removals first: the observer has not been told of them yet.
        while self.remove_hidden() {}
        let in_order = self.observer_order.lock();
        let before = self.read(members_of_shares);
        let memory = AppliedState::new(restore(&store)?, applied.clone(), self.node);
        // The old state may be large: it is freed at the end, without the lock.
        let _replaced = std::mem::replace(&mut *self.memory.write(), memory);
        let index = index_of(&applied);
        *self.checkpointed.lock() = Some(applied);
        drop(store);
        self.notify_replaced(before);
        drop(in_order);
        self.applied.send_replace(index);
        Ok(())
    }
}

/// The log entry that a store's records belong to; none if there is no checkpoint.
pub(crate) fn read_applied(store: &StateStore) -> Result<Option<proto::Applied>, StorageError> {
    let Some(bytes) = store.get(APPLIED)? else {
        return Ok(None);
    };
    let damaged = |error: prost::DecodeError| StorageError::damaged("a checkpoint", error);
    proto::Applied::decode(bytes.as_slice())
        .map(Some)
        .map_err(damaged)
}

/// Reads all records of a store as a snapshot.
fn read_records(store: &StateStore) -> Result<proto::Snapshot, StorageError> {
    let mut snapshot = proto::Snapshot {
        applied: read_applied(store)?,
        records: Vec::new(),
    };
    store.scan(&[], &mut |key, value| {
        if key != APPLIED {
            snapshot.records.push(proto::Record {
                key: Bytes::copy_from_slice(key),
                value: value.into(),
            });
        }
        Ok(())
    })?;
    Ok(snapshot)
}

/// Replaces the records of a store with those of a snapshot.
fn replace_records(store: &mut StateStore, snapshot: proto::Snapshot) -> Result<(), StorageError> {
    let applied = snapshot.applied.unwrap_or_default();
    let records = snapshot
        .records
        .into_iter()
        .map(|record| (record.key.to_vec(), record.value.to_vec()));
    store.replace(records.chain([(APPLIED.to_vec(), applied.encode_to_vec())]))
}
