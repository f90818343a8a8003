//! A client's session, and the table of all sessions of a shard.
//!
//! Callers change a session through `get_mut`, and must then call one of the `*_changed` methods.
//! These mark it as dirty, so that the next checkpoint saves its changed records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use cluster_proto::{
    InboundRecord, LastDisconnect, Owner, Presence, QueueRecord, RetainedPosition, SessionRecord,
    StreamPosition, Subscription, WaitingRecord, Will,
};
use prost::Message;

use super::MessageId;
use super::fair_share::Holders;
use super::queue::Queue;
use super::record::{Kind, client_key};
use super::small_map::SmallMap;
use super::will::StoredWill;
use crate::encoding::Changes;
use crate::placement::hash_of;

/// `session_expiry_s` of a session that never expires. [MQTT5 3.1.2.11.2]
pub(crate) const NEVER_S: u32 = u32::MAX;

/// Index of a session in the table while it exists. Differs between replicas, so it is never part
/// of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SessionId(u32);

/// The options of a subscription, without its filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Options {
    pub(crate) qos: u8,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) retain_handling: u8,
    /// The Subscription Identifier, or 0 if there is none.
    pub(crate) subscription_id: u32,
}

impl Options {
    pub(crate) fn of(subscription: &Subscription) -> Option<Self> {
        (subscription.qos <= 2 && subscription.retain_handling <= 2).then_some(Self {
            qos: subscription.qos as u8,
            no_local: subscription.no_local,
            retain_as_published: subscription.retain_as_published,
            retain_handling: subscription.retain_handling as u8,
            subscription_id: subscription.subscription_id,
        })
    }

    pub(crate) fn with_filter(&self, filter: &str) -> Subscription {
        Subscription {
            filter: filter.to_owned(),
            qos: self.qos.into(),
            no_local: self.no_local,
            retain_as_published: self.retain_as_published,
            retain_handling: self.retain_handling.into(),
            subscription_id: self.subscription_id,
        }
    }
}

/// The limits of a session's queue. 0 is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) messages_max: u64,
    pub(crate) bytes_max: u64,
    pub(crate) drop_oldest: bool,
}

impl QueueLimits {
    pub(crate) fn has_room(&self, queue: &Queue, messages: u64, bytes: u64) -> bool {
        let fits = |has: u64, more: u64, max: u64| max == 0 || has.saturating_add(more) <= max;
        fits(queue.len(), messages, self.messages_max) && fits(queue.bytes(), bytes, self.bytes_max)
    }

    /// Whether a queue is above 80 % of a limit.
    pub(crate) fn are_near(&self, queue: &Queue) -> bool {
        let is_near = |has: u64, max: u64| max != 0 && has > max - max.div_ceil(5);
        is_near(queue.len(), self.messages_max) || is_near(queue.bytes(), self.bytes_max)
    }
}

/// Schedule of the search for expired messages in the queue of a disconnected session.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Sweep {
    pub(crate) due_ms: Option<u64>,
    pub(crate) last_ms: u64,
    /// The sequence number at which an unfinished search continues. If it is not 0, `last_ms` is.
    pub(crate) from: u64,
}

#[derive(Default, Debug)]
pub(crate) struct StoredSession {
    /// The current or last connection.
    pub(crate) owner: Owner,
    pub(crate) connected: bool,
    /// Change it only with [`Sessions::set_user`], which counts the sessions of each user.
    pub(crate) user: Box<str>,
    /// Whether the user has logged in with a password, if that is known.
    pub(crate) has_password: Option<bool>,
    /// The backup whose queue it has got, or 0. Two backups may have the same messages, so it takes
    /// no second one.
    pub(crate) restored_backup: u64,
    pub(crate) expiry_s: u32,
    /// Whether `expiry_s` was the server's limit, which may have been raised since.
    pub(crate) is_expiry_capped: bool,
    /// The time at which the session expires. `None` while connected, or if it never expires.
    pub(crate) expires_at_ms: Option<u64>,
    /// The will. Change it only with [`Sessions::replace_will`], which counts its size.
    pub(crate) will: Option<Box<StoredWill>>,
    /// The time at which the delayed will of a disconnected client is published.
    pub(crate) will_due_ms: Option<u64>,
    pub(crate) last_disconnect: Option<LastDisconnect>,
    /// The end of the last connection, in a time that leaves out the cluster's downtimes. 0: not
    /// known.
    pub(crate) left_at_ms: u64,
    /// The time since which its connections have held back denied messages. 0: they hold none.
    pub(crate) denied_since_ms: u64,
    /// The connection's details for its disconnect event, if it has presence events.
    pub(crate) presence: Option<Box<Presence>>,
    /// Whether a `waiting` receipt has reported that the client is away or does not acknowledge.
    pub(crate) is_absence_reported: bool,
    /// The timing of `waiting` receipts. It is removed when no queued delivery needs a receipt.
    pub(crate) waiting: Option<Box<WaitingRecord>>,
    pub(crate) limits: QueueLimits,
    /// Whether `Sessions::long` has this session.
    pub(crate) is_listed_long: bool,
    /// Whether `Sessions::holders` counts this session.
    pub(crate) is_counted_holder: bool,
    /// The most deliveries that can be in flight, or 0 if that is unknown.
    pub(crate) window: u32,
    pub(crate) subscriptions: SmallMap<Arc<str>, Options>,
    /// The position of each subscription that has not got all its retained messages, by filter.
    pub(crate) retained: SmallMap<Arc<str>, RetainedPosition>,
    /// The position of each subscription that reads a stream, by filter.
    pub(crate) streams: SmallMap<Arc<str>, StreamPosition>,
    pub(crate) queue: Queue,
    pub(crate) sweep: Sweep,
    /// QoS 2 messages from the client that await their PUBREL.
    pub(crate) inbound: SmallMap<u16, MessageId>,
    /// Changes since the last checkpoint.
    pub(crate) dirty: Dirty,
}

#[derive(Default, Debug)]
pub(crate) struct Dirty {
    /// Whether `Sessions::dirty` has this session.
    listed: bool,
    session: bool,
    filters: SmallMap<Arc<str>, ()>,
}

impl StoredSession {
    /// Whether the session has not ended or expired. A connected session never expires.
    pub(crate) fn is_alive(&self, now_ms: u64) -> bool {
        self.connected || (!self.is_only_will() && self.expires_at_ms.is_none_or(|at| at > now_ms))
    }

    /// The limits for a new delivery. Sent deliveries cannot be dropped, so up to `window` of them
    /// come on top of the message limit. With a limit of 100 and a window of 10, a connected client
    /// may have 110. After a disconnect, the queue keeps only the extra room that it uses.
    pub(crate) fn limits_with_window(&self, window: u32) -> QueueLimits {
        let mut limits = self.limits;
        if limits.messages_max != 0 && self.queue.len() >= limits.messages_max {
            let extended = limits.messages_max.saturating_add(window.into());
            limits.messages_max = if self.connected {
                extended
            } else {
                let with_sent = limits.messages_max.saturating_add(self.queue.count_sent(window));
                self.queue.len().clamp(with_sent, extended)
            };
        }
        limits
    }

    /// The time at which unacknowledged tracked deliveries are reported.
    pub(crate) fn waiting_due_ms(&self) -> Option<u64> {
        self.waiting.as_ref()?.due_ms
    }

    /// Whether the queue is above 80 % of its stored limits, by messages or bytes.
    pub(crate) fn is_long(&self) -> bool {
        self.limits.are_near(&self.queue)
    }

    /// The effect that tells the session's connection to read its queue.
    pub(crate) fn queue_grew(&self, client: &Arc<str>) -> super::Effect {
        super::Effect::QueueGrew {
            client: Arc::clone(client),
            node: self.owner.node,
            epoch: self.owner.epoch,
        }
    }

    /// Whether the client is absent, and messages wait for it.
    pub(crate) fn is_holder(&self) -> bool {
        !self.connected && self.queue.len() > 0
    }

    /// Sets the window for a new connection. While deliveries of an earlier one are in flight, the
    /// larger window holds, and an unknown one counts as the largest.
    pub(crate) fn set_window(&mut self, window: u32) {
        let has_in_flight = self.queue.first_sequence() < self.queue.sent_before();
        self.window = if !has_in_flight {
            window
        } else if self.window == 0 || window == 0 {
            0
        } else {
            self.window.max(window)
        };
    }

    /// The session's entry in `ShardState::owners` while it is connected.
    pub(crate) fn owner_key(&self, client: &Arc<str>) -> (u64, u64, Arc<str>) {
        (self.owner.node, self.owner.incarnation, Arc::clone(client))
    }

    pub(crate) fn will_bytes(&self) -> u64 {
        self.will.as_ref().map_or(0, |will| will.size)
    }

    fn encode_session(&self) -> Vec<u8> {
        SessionRecord {
            owner: Some(self.owner),
            connected: self.connected,
            user: self.user.to_string(),
            has_password: self.has_password,
            restored_backup: self.restored_backup,
            session_expiry_s: self.expiry_s,
            is_expiry_capped: self.is_expiry_capped,
            expires_at_ms: self.expires_at_ms,
            will: self.will.as_deref().map(StoredWill::decode),
            will_due_ms: self.will_due_ms,
            queue_messages_max: self.limits.messages_max,
            queue_bytes_max: self.limits.bytes_max,
            drop_oldest: self.limits.drop_oldest,
            window: self.window,
            last_disconnect: self.last_disconnect,
            presence: self.presence.clone(),
            is_absence_reported: self.is_absence_reported,
            left_at_ms: self.left_at_ms,
            denied_since_ms: self.denied_since_ms,
        }
        .encode_to_vec()
    }

    fn encode_queue(&self) -> Vec<u8> {
        let inbound = |(packet_id, message): (&u16, &MessageId)| InboundRecord {
            packet_id: u32::from(*packet_id),
            message: Some(message.encode()),
        };
        QueueRecord {
            next_sequence: self.queue.next_sequence(),
            sent_before: self.queue.sent_before(),
            sweep_at_ms: self.sweep.due_ms,
            swept_at_ms: self.sweep.last_ms,
            sweep_from: self.sweep.from,
            inbound: self.inbound.iter().map(inbound).collect(),
            subscription_ids: self.queue.encode_sets(),
            retained: self.cursors(),
            streams: self.positions(),
            waiting: self.waiting.as_deref().copied(),
            missed_at_end: self.queue.missed_before(self.queue.next_sequence()),
            overdraft_messages: self.queue.overdraft().count,
            overdraft_bytes: self.queue.overdraft().bytes,
        }
        .encode_to_vec()
    }

    /// Adds the changed records. Returns false if `max` has left chunks of the queue for later.
    fn take_dirty(&mut self, client: &str, max: usize, changes: &mut Changes) -> bool {
        let is_complete = self.queue.take_dirty(client, max, changes);
        let dirty = std::mem::take(&mut self.dirty);
        if dirty.session {
            let key = client_key(Kind::Session, client, &[]);
            changes.insert(key, Some(self.encode_session()));
        }
        changes.insert(client_key(Kind::Queue, client, &[]), Some(self.encode_queue()));
        for filter in dirty.filters.keys() {
            let options = self.subscriptions.get(filter);
            changes.insert(subscription_key(client, filter), options.map(encode_options));
        }
        is_complete
    }

    /// Adds all records. With `gone`, adds deletions of all records that a checkpoint may have.
    fn records(&self, client: &str, gone: bool, changes: &mut Changes) {
        let value = |value: &dyn Fn() -> Vec<u8>| if gone { None } else { Some(value()) };
        let session = || self.encode_session();
        changes.insert(client_key(Kind::Session, client, &[]), value(&session));
        let queue = || self.encode_queue();
        changes.insert(client_key(Kind::Queue, client, &[]), value(&queue));
        for (filter, options) in self.subscriptions.iter() {
            changes.insert(
                subscription_key(client, filter),
                value(&|| encode_options(options)),
            );
        }
        if gone {
            changes.extend(
                self.dirty
                    .filters
                    .keys()
                    .map(|filter| (subscription_key(client, filter), None)),
            );
        }
        self.queue.records(client, gone, changes);
    }
}

fn subscription_key(client: &str, filter: &str) -> Vec<u8> {
    client_key(Kind::Subscription, client, filter.as_bytes())
}

fn encode_options(options: &Options) -> Vec<u8> {
    // The filter is in the key.
    options.with_filter("").encode_to_vec()
}

/// The part of a client id before the first slash, which is the tenant's name if there are tenants.
pub fn space_of(client: &str) -> Option<&str> {
    client.split_once('/').map(|(space, _)| space)
}

/// Adds one to the number of sessions in a space.
pub(super) fn count_in(counts: &mut BTreeMap<Box<str>, u64>, space: &str) {
    match counts.get_mut(space) {
        Some(count) => *count += 1,
        None => drop(counts.insert(space.into(), 1)),
    }
}

/// Undoes `count_in`. A space without sessions has no entry.
pub(super) fn count_out(counts: &mut BTreeMap<Box<str>, u64>, space: &str) {
    match counts.get_mut(space) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(space)),
    }
}

/// A client id and its session. Boxed, because a growing table reserves twice what it needs.
type Slot = Option<Box<(Arc<str>, StoredSession)>>;

#[derive(Default, Debug)]
pub(crate) struct Sessions {
    names: BTreeMap<Arc<str>, SessionId>,
    /// A copy of `names` for fast look-ups: in a large tree, each comparison misses the CPU cache.
    /// Its order differs between replicas, so it is never iterated.
    index: hash_maps::HashMap<Arc<str>, SessionId>,
    /// Number of sessions by the part of their client id before the first slash. Sessions without a
    /// slash are not counted.
    spaces: BTreeMap<Box<str>, u64>,
    /// Number of sessions by the hash of their user's name, and also by that of `SPACE\0NAME`.
    /// Never iterated.
    users: hash_maps::HashMap<u64, u64>,
    slots: Vec<Slot>,
    free: Vec<SessionId>,
    dirty: Vec<SessionId>,
    /// Records of sessions that ended since the last checkpoint.
    gone: Changes,
    will_bytes: u64,
    /// The sessions whose queue is long.
    long: BTreeSet<SessionId>,
    holders: Holders,
}

impl Sessions {
    pub(crate) fn find(&self, client: &str) -> Option<SessionId> {
        self.index.get(client).copied()
    }

    pub(crate) fn named(&self, client: &str) -> Option<&StoredSession> {
        self.get(self.find(client)?)
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&StoredSession> {
        self.entry(id).map(|(_, session)| session)
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<(&Arc<str>, &mut StoredSession)> {
        self.slots
            .get_mut(id.0 as usize)?
            .as_deref_mut()
            .map(|(client, session)| (&*client, session))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, SessionId, &StoredSession)> {
        self.names
            .iter()
            .filter_map(|(client, id)| Some((client, *id, self.get(*id)?)))
    }

    pub(crate) fn entry(&self, id: SessionId) -> Option<(&Arc<str>, &StoredSession)> {
        let (client, session) = self.slots.get(id.0 as usize)?.as_deref()?;
        Some((client, session))
    }

    /// Sessions after a client id, in order.
    pub(crate) fn after<'a>(
        &'a self,
        client: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, SessionId, &'a StoredSession)> + use<'a> {
        self.names
            .range::<str, _>((Bound::Excluded(client), Bound::Unbounded))
            .filter_map(|(client, id)| Some((client, *id, self.get(*id)?)))
    }

    pub(crate) fn in_space(&self, space: &str) -> u64 {
        self.spaces.get(space).copied().unwrap_or_default()
    }

    pub(crate) fn spaces(&self) -> &BTreeMap<Box<str>, u64> {
        &self.spaces
    }

    pub(crate) fn of_user(&self, user: &str) -> u64 {
        self.users.get(&hash_of(user)).copied().unwrap_or_default()
    }

    fn count_user(&mut self, client: &str, user: &str, change: i64) {
        let in_space = space_of(client).map(|space| hash_of(&format!("{space}\0{user}")));
        for key in in_space.into_iter().chain([hash_of(user)]) {
            let count = self.users.entry(key).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                self.users.remove(&key);
            }
        }
    }

    pub(crate) fn set_user(&mut self, id: SessionId, user: &str) {
        if let Some((client, session)) = self.get_mut(id).filter(|(_, session)| &*session.user != user) {
            let client = Arc::clone(client);
            let previous = std::mem::replace(&mut session.user, user.into());
            self.count_user(&client, &previous, -1);
            self.count_user(&client, user, 1);
        }
    }

    pub(crate) fn insert(&mut self, client: Arc<str>, session: StoredSession) -> SessionId {
        self.count_user(&client, &session.user, 1);
        self.will_bytes += session.will_bytes();
        let slot = Some(Box::new((Arc::clone(&client), session)));
        let id = match self.free.pop() {
            Some(id) => {
                self.slots[id.0 as usize] = slot;
                id
            }
            None => {
                self.slots.push(slot);
                SessionId((self.slots.len() - 1) as u32)
            }
        };
        if let Some(space) = space_of(&client) {
            count_in(&mut self.spaces, space);
        }
        self.index.insert(Arc::clone(&client), id);
        self.names.insert(client, id);
        id
    }

    pub(crate) fn remove(&mut self, id: SessionId) -> Option<(Arc<str>, StoredSession)> {
        let (client, session) = *self.slots.get_mut(id.0 as usize)?.take()?;
        self.names.remove(&client);
        self.index.remove(&client);
        if let Some(space) = space_of(&client) {
            count_out(&mut self.spaces, space);
        }
        self.count_user(&client, &session.user, -1);
        self.free.push(id);
        self.will_bytes -= session.will_bytes();
        self.long.remove(&id);
        if session.is_counted_holder {
            self.holders.remove(&client);
        }
        session.records(&client, true, &mut self.gone);
        Some((client, session))
    }

    /// Sets or removes a session's will, and returns the previous one.
    pub(crate) fn replace_will(&mut self, id: SessionId, will: Option<Will>) -> Option<Box<StoredWill>> {
        let (_, session) = self.get_mut(id)?;
        let removed = session.will_bytes();
        let previous = std::mem::replace(&mut session.will, will.map(StoredWill::encode));
        let added = session.will_bytes();
        self.will_bytes = self.will_bytes + added - removed;
        previous
    }

    pub(crate) fn will_bytes(&self) -> u64 {
        self.will_bytes
    }

    pub(crate) fn long(&self) -> &BTreeSet<SessionId> {
        &self.long
    }

    pub(crate) fn holders(&self) -> &Holders {
        &self.holders
    }

    pub(crate) fn len(&self) -> u64 {
        self.names.len() as u64
    }

    /// Updates `long` and `holders`, after a session, its queue or its limits changed.
    pub(crate) fn count_queue(&mut self, id: SessionId) {
        let Some((client, session)) = self.slots.get_mut(id.0 as usize).and_then(Option::as_deref_mut) else {
            return;
        };
        if session.is_long() != session.is_listed_long {
            session.is_listed_long = !session.is_listed_long;
            if session.is_listed_long {
                self.long.insert(id);
            } else {
                self.long.remove(&id);
            }
        }
        if session.is_holder() != session.is_counted_holder {
            session.is_counted_holder = !session.is_counted_holder;
            if session.is_counted_holder {
                self.holders.add(client);
            } else {
                self.holders.remove(client);
            }
        }
    }

    /// Records a change of the queue, or of the QoS 2 messages from the client.
    pub(crate) fn queue_changed(&mut self, id: SessionId) {
        self.count_queue(id);
        if let Some((_, session)) = self.get_mut(id)
            && !session.dirty.listed
        {
            session.dirty.listed = true;
            self.dirty.push(id);
        }
    }

    /// Records a change of the owner, the will or a deadline.
    pub(crate) fn session_changed(&mut self, id: SessionId) {
        self.queue_changed(id);
        if let Some((_, session)) = self.get_mut(id) {
            session.dirty.session = true;
        }
    }

    pub(crate) fn subscription_changed(&mut self, id: SessionId, filter: Arc<str>) {
        self.queue_changed(id);
        if let Some((_, session)) = self.get_mut(id) {
            session.dirty.filters.insert(filter, ());
        }
    }

    /// Records that subscriptions of an ending session were removed. Their deletions are encoded
    /// now, so that the last step of the end does not have to encode a long list.
    pub(crate) fn subscriptions_gone(&mut self, id: SessionId, filters: &[Arc<str>]) {
        let Some((client, session)) = self
            .slots
            .get_mut(id.0 as usize)
            .and_then(|slot| slot.as_deref_mut())
        else {
            return;
        };
        for filter in filters {
            if session.dirty.filters.remove(filter).is_some() {
                self.gone.insert(subscription_key(client, filter), None);
            }
        }
    }

    /// Takes the deletions of records of ended sessions. Apply them before other changes, because a
    /// new session may already use the same keys.
    pub(crate) fn take_gone(&mut self) -> Changes {
        std::mem::take(&mut self.gone)
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(id) = self.dirty.pop()
        {
            // The slot may have been reused for another session, which is then in the list again.
            if let Some((client, session)) = self.get_mut(id)
                && session.dirty.listed
                && !session.take_dirty(&Arc::clone(client), max, changes)
            {
                self.queue_changed(id);
            }
        }
        self.dirty.is_empty()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        for (client, _, session) in self.iter() {
            session.records(client, false, changes);
        }
    }
}
