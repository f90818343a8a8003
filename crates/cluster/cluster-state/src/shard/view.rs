//! Read access to a shard's state, for delivery, start-up, metrics and operators.
//!
//! A session's *owner* is its connection. It is identified by its node, that node's incarnation
//! (which rises with each restart), and an epoch (which rises with each connection).

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use cluster_proto::{LastDisconnect, Owner, ShareMember, Subscription, Totals};

use super::session::StoredSession;
use super::{MessageId, ShardState, subscribe};

/// An unfinished delivery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueItem {
    /// The sequence number in the session. The packet id is 1 + sequence mod 65535.
    pub sequence: u64,
    /// The message's id.
    pub message: MessageId,
    /// The size of the message.
    pub bytes: u64,
    /// The effective QoS: 1 or 2.
    pub qos: u8,
    /// The RETAIN flag to send.
    pub retain: bool,
    /// The identifiers of the subscriptions that matched.
    pub subscription_ids: Vec<u32>,
    /// The PUBREC is committed, so only the PUBREL is to be sent.
    pub received: bool,
    /// Whether a shared subscription selected this session.
    pub from_share: bool,
    /// Whether its outcome is reported in a receipt.
    pub is_tracked: bool,
    /// Expiry time, after which the message must not be sent for the first time. 0: never.
    pub expires_at_ms: u64,
    /// The messages that the session has missed just before this one.
    pub missed: u64,
}

/// A summary of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionView {
    /// The current or last owner.
    pub owner: Owner,
    /// Whether the owner is connected.
    pub connected: bool,
    /// The user name that the client authenticated with.
    pub user: String,
    /// Whether the user has logged in with a password, if that is known.
    pub has_password: Option<bool>,
    /// Number of unfinished deliveries.
    pub queued_messages: u64,
    /// Bytes of the unfinished deliveries.
    pub queued_bytes: u64,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Expiry time, if the client is disconnected and the session expires.
    pub expires_at_ms: Option<u64>,
    /// Session Expiry Interval in seconds. 0: the session ends with its connection.
    pub expiry_s: u32,
    /// Deliveries below this number may have been sent before.
    pub sent_before: u64,
    /// The end of the latest connection that has ended.
    pub last_disconnect: Option<LastDisconnect>,
}

/// A session that a connection owns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnedSession {
    /// The client id.
    pub client: Arc<str>,
    /// The epoch of the connection.
    pub epoch: u64,
    /// Shared subscriptions, as complete filters (`$share/…`).
    pub shares: Vec<Arc<str>>,
    /// The topic of its will, if that is to be retained.
    pub retained_will: Option<String>,
}

impl SessionView {
    fn of(session: &StoredSession) -> Self {
        Self {
            owner: session.owner,
            connected: session.connected,
            user: session.user.to_string(),
            has_password: session.has_password,
            queued_messages: session.queue.len(),
            queued_bytes: session.queue.bytes(),
            subscriptions: session.subscriptions.len() as u64,
            expires_at_ms: session.ends_at_ms(),
            expiry_s: session.expiry_s,
            sent_before: session.queue.sent_before(),
            last_disconnect: session.last_disconnect,
        }
    }
}

impl ShardState {
    /// The session's deliveries from a sequence number on, up to both limits, and the number at
    /// which to continue. Returns at least one delivery if there is any. Empty for an unknown
    /// client.
    pub fn queue_from(
        &self,
        client: &str,
        from_sequence: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> (Vec<QueueItem>, u64) {
        let Some(session) = self.sessions.named(client) else {
            return (Vec::new(), from_sequence);
        };
        let mut items = Vec::new();
        let mut bytes = 0usize;
        for (sequence, delivery) in session.queue.from(from_sequence) {
            let Some(stored) = self.messages.get(delivery.message()) else {
                continue;
            };
            bytes = bytes.saturating_add(stored.size as usize);
            if items.len() >= messages_max || (bytes > bytes_max && !items.is_empty()) {
                return (items, sequence);
            }
            items.push(QueueItem {
                sequence,
                message: delivery.message(),
                bytes: stored.size,
                qos: delivery.qos(),
                retain: delivery.retain(),
                subscription_ids: session.queue.subscription_ids(delivery),
                received: delivery.received(),
                from_share: delivery.is_from_share(),
                is_tracked: delivery.is_tracked(),
                expires_at_ms: stored.expires_at_ms,
                missed: session.queue.missed_before(sequence),
            });
        }
        (items, session.queue.next_sequence().max(from_sequence))
    }

    /// The sequence number of a session's next message. 0 for an unknown client.
    pub fn queue_end(&self, client: &str) -> u64 {
        let session = self.sessions.named(client);
        session.map_or(0, |session| session.queue.next_sequence())
    }

    /// Counts the non-shared subscriptions that match a topic, without visiting each of them.
    pub fn fan_out(&self, topic: &str) -> usize {
        let mut count = 0;
        self.filters
            .for_each_match(topic, |subscribers| count += subscribers.len());
        count
    }

    /// Whether a connection with this epoch owns the session.
    pub fn is_owner(&self, client: &str, epoch: u64) -> bool {
        self.owned(client, epoch).is_ok()
    }

    /// The session of a client.
    pub fn session(&self, client: &str) -> Option<SessionView> {
        self.sessions.named(client).map(SessionView::of)
    }

    /// Visits the sessions after a client id, in order, until `visit` breaks.
    pub fn sessions_after(
        &self,
        client: &str,
        visit: &mut dyn FnMut(&Arc<str>, SessionView) -> ControlFlow<()>,
    ) {
        for (client, _, session) in self.sessions.after(client) {
            if visit(client, SessionView::of(session)).is_break() {
                return;
            }
        }
    }

    /// A session's subscriptions, ordered by filter. Empty for an unknown client.
    pub fn subscriptions(&self, client: &str) -> Vec<Subscription> {
        let session = self.sessions.named(client);
        let subscriptions = session
            .into_iter()
            .flat_map(|session| session.subscriptions.iter());
        subscriptions
            .map(|(filter, options)| options.with_filter(filter))
            .collect()
    }

    /// Visits the sessions whose non-shared subscriptions queue messages of this topic. A session
    /// may be visited several times.
    pub fn keepers(&self, topic: &str, visit: &mut dyn FnMut(&Arc<str>)) {
        self.filters.for_each_match(topic, |subscribers| {
            for (id, _) in subscribers.iter().filter(|(_, options)| options.qos > 0) {
                if let Some((client, _)) = self.sessions.entry(id) {
                    visit(client);
                }
            }
        });
    }

    /// Number of sessions whose client id has this part before the first slash: the sessions of a
    /// tenant.
    pub fn sessions_in(&self, space: &str) -> u64 {
        self.sessions.in_space(space)
    }

    /// Number of the sessions of a user. `TENANT\0NAME` counts those in one tenant.
    pub fn sessions_of_user(&self, user: &str) -> u64 {
        self.sessions.of_user(user)
    }

    /// The client ids of all sessions, in order.
    pub fn clients(&self) -> impl Iterator<Item = &Arc<str>> {
        self.sessions.iter().map(|(client, ..)| client)
    }

    /// Up to `max` connections owned by a node's incarnations up to this one.
    pub fn connections_of(&self, node: u64, incarnation: u64, max: usize) -> Vec<OwnedSession> {
        let on_node = self.owners.range((node, 0, Arc::from(""))..);
        let on_node = on_node
            .take_while(|(owner, owner_incarnation, _)| *owner == node && *owner_incarnation <= incarnation);
        let view = |(.., client): &(u64, u64, Arc<str>)| {
            let session = self.sessions.named(client)?;
            let from_shares = session.subscriptions.iter_from("$share/");
            let shares = from_shares.map(|(filter, _)| filter);
            let will = session.will.as_ref().and_then(|will| will.decode().publication);
            Some(OwnedSession {
                retained_will: will.filter(|will| will.retain).map(|will| will.topic),
                client: Arc::clone(client),
                epoch: session.owner.epoch,
                shares: shares
                    .take_while(|filter| filter.starts_with("$share/"))
                    .cloned()
                    .collect(),
            })
        };
        on_node.filter_map(view).take(max).collect()
    }

    /// Nodes that own connections, each once, with the earliest incarnation that does.
    pub fn connected_nodes(&self) -> impl Iterator<Item = (u64, u64)> {
        let first_from = |node: u64| self.owners.range((node, 0, Arc::from(""))..).next();
        let firsts = std::iter::successors(first_from(0), move |(node, ..)| first_from(node.checked_add(1)?));
        firsts.map(|(node, incarnation, _)| (*node, *incarnation))
    }

    /// Whether a client has no session that would outlast its connection, and no will.
    pub fn keeps_nothing_for(&self, client: &str) -> bool {
        let session = self.sessions.named(client);
        session.is_none_or(|session| {
            session.connected
                && session.expiry_s == 0
                && session.will.is_none()
                && session.subscriptions.is_empty()
                && session.queue.len() == 0
        })
    }

    /// Whether any session has a plain (not shared) subscription.
    pub fn has_filters(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Whether the shard has a non-shared subscription above QoS 0 that matches this topic.
    pub fn has_route_for(&self, topic: &str) -> bool {
        let mut found = false;
        self.filters
            .for_each_match(topic, |subscribers| found |= subscribers.needs_route());
        found
    }

    /// Filters with non-shared subscriptions above QoS 0. `Effect::RoutesChanged` reports the
    /// changes.
    pub fn routes(&self) -> impl Iterator<Item = String> {
        self.filters
            .iter()
            .filter(|(_, subscribers)| subscribers.needs_route())
            .map(|(filter, _)| filter)
    }

    /// Members of shared subscriptions with the complete filter, in the form that the meta group
    /// stores. `shard` is the number of this shard. `Effect::SharedMember` reports changed
    /// subscriptions.
    pub fn shared_members(&self, shard: u16) -> impl Iterator<Item = (&Arc<str>, ShareMember)> {
        self.shares.iter().flat_map(move |(filter, members)| {
            members.iter().filter_map(move |id| {
                let (client, session) = self.sessions.entry(*id)?;
                let options = session.subscriptions.get(filter)?;
                Some((filter, subscribe::share_member(shard, client, session, options)))
            })
        })
    }

    /// Shared subscriptions after `after` (`$share/…`), in order, with their number of members.
    pub fn shares_after(&self, after: &str) -> impl Iterator<Item = (&Arc<str>, usize)> {
        let shares = self
            .shares
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        shares.map(|(filter, members)| (filter, members.len()))
    }

    /// Number and bytes of the retained messages of a quota owner, with those in timers.
    pub fn retained_of(&self, owner: &str) -> (u64, u64) {
        let (count, bytes) = self.retained.of_owner(owner);
        let later = self.timers.of_owner(owner, true);
        (count + later.count, bytes + later.bytes)
    }

    /// Messages up to this log index that are still referred to. Their bodies must be saved before
    /// the log is truncated.
    pub fn live_messages_up_to(&self, index: u64) -> impl Iterator<Item = MessageId> {
        self.messages.up_to(index)
    }

    /// Messages after this one that are still referred to, in order.
    pub fn live_messages_after(&self, message: MessageId) -> impl Iterator<Item = MessageId> {
        self.messages.after(message)
    }

    /// The size of all messages that are still referred to.
    pub fn live_bytes(&self) -> u64 {
        self.messages.bytes()
    }

    /// The size of the messages after this log index that are still referred to.
    pub fn live_bytes_after(&self, index: u64) -> u64 {
        self.messages.bytes_after(index)
    }

    /// The latest message that is still referred to.
    pub fn last_live_message(&self) -> Option<MessageId> {
        self.messages.last()
    }

    /// Whether this message is still referred to.
    pub fn is_live(&self, message: MessageId) -> bool {
        self.messages.get(message).is_some()
    }

    /// Time of the next deadline, when a `Tick` is needed.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines = [
            self.deadlines.next_ms(),
            self.messages.digests.next_ms(),
            self.keys.next_ms(),
            self.next_timer().map(|timer| timer.due_ms),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The log position of the last applied command.
    pub fn applied(&self) -> MessageId {
        self.applied
    }

    /// Totals for metrics.
    pub fn totals(&self) -> Totals {
        Totals {
            retained_messages: self.retained.len() as u64,
            retained_bytes: self.retained.bytes(),
            timers: self.timers.all.count,
            timer_bytes: self.timers.all.bytes,
            retaining_timers: self.timers.retaining.count,
            retaining_timer_bytes: self.timers.retaining.bytes,
            pending_receipts: self.outbox.receipts() + self.deferred.receipts(),
            ..self.totals
        }
    }

    /// Size of the clients' data that always stays in memory: retained messages, wills and filters.
    pub fn pinned_bytes(&self) -> u64 {
        self.retained.bytes() + self.sessions.will_bytes() + self.filter_bytes
    }
}
