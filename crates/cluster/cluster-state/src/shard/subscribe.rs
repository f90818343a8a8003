//! Subscriptions of persistent sessions. Plain ones are matched in the shard. Members of shared
//! subscriptions are known to all nodes, and the publisher's node selects one.
//!
//! A non-shared subscription above QoS 0 needs a *route*, which makes publishers send matching
//! messages to this shard. Its filter is *announced* once all nodes use the route, and the SUBACK
//! waits for that. QoS 0 messages are not queued, so they need no route to the shard.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use cluster_proto::{
    Epoch, ShardResponse, ShareMember, Subscribe, Subscribed, Subscription, Unsubscribe, rejected::Reason,
    shard_response::Response,
};
use mqtt_topic::{SubscriptionFilter, TopicFilter};

use super::session::{Options, SessionId, StoredSession};
use super::small_map::SmallMap;
use super::{ApplyContext, Effect, Outcome, ShardState, answer, record};

/// The subscriptions of one filter.
#[derive(Clone, Default, Debug)]
pub(crate) struct Subscribers {
    by_session: SmallMap<SessionId, Options>,
    /// Number of subscriptions above QoS 0, whose messages are queued.
    queueing: usize,
}

impl Subscribers {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (SessionId, &Options)> {
        self.by_session.iter().map(|(id, options)| (*id, options))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_session.len()
    }

    pub(crate) fn needs_route(&self) -> bool {
        self.queueing > 0
    }

    pub(crate) fn insert(&mut self, id: SessionId, options: Options) {
        self.remove(id);
        self.queueing += usize::from(options.qos > 0);
        self.by_session.insert(id, options);
    }

    fn remove(&mut self, id: SessionId) {
        let removed = self.by_session.remove(&id);
        self.queueing -= usize::from(removed.is_some_and(|(_, options)| options.qos > 0));
    }
}

impl ShardState {
    pub(super) fn subscribe(
        &mut self,
        context: &ApplyContext,
        command: &Subscribe,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.subscriber(&command.client, command.epoch)?;
        let subscriptions = parse_subscriptions(&command.subscriptions).ok_or(Reason::Malformed)?;
        let existed = subscriptions.iter().map(|(parsed, filter, options)| {
            self.add_subscription(context, id, parsed, filter, *options, effects)
        });
        let existed = existed.collect();
        Ok(self.subscribed(context, id, &subscriptions, existed))
    }

    /// Finds the session whose subscriptions a command may change. A connection must own it. An
    /// operator passes `Epoch::MAX`, and may change only a disconnected session.
    fn subscriber(&self, client: &str, epoch: u64) -> Result<SessionId, Reason> {
        if Epoch(epoch) != Epoch::MAX {
            return self.owned(client, epoch);
        }
        let id = self.sessions.find(client).ok_or(Reason::NoSession)?;
        match self.sessions.get(id) {
            Some(session) if session.is_only_will() => Err(Reason::NoSession),
            Some(session) if !session.connected => Ok(id),
            _ => Err(Reason::StaleEpoch),
        }
    }

    /// The answer to a subscription. Lists the filters that must be announced before the SUBACK.
    pub(super) fn subscribed(
        &self,
        context: &ApplyContext,
        id: SessionId,
        subscriptions: &[ParsedSubscription],
        existed: Vec<bool>,
    ) -> ShardResponse {
        let filters: BTreeSet<&Arc<str>> = subscriptions.iter().map(|(_, filter, _)| filter).collect();
        let unannounced = filters
            .into_iter()
            .filter(|filter| self.needs_announcement(id, filter));
        answer::of(Response::Subscribed(Subscribed {
            existed,
            unannounced: unannounced.map(ToString::to_string).collect(),
            index: context.index,
        }))
    }

    /// Adds or replaces a subscription. Returns whether it existed. Queued messages are unchanged.
    /// [MQTT-3.8.4-3]
    pub(super) fn add_subscription(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        parsed: &SubscriptionFilter,
        filter: &str,
        options: Options,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return false;
        };
        let filter = &self.announcements.intern(filter);
        let existed = session
            .subscriptions
            .insert(Arc::clone(filter), options)
            .is_some();
        // Retained messages with QoS 0 do not pass the queue, so nothing would advance the cursor.
        let loses_cursor = options.qos == 0 && session.retained.remove(filter).is_some();
        match parsed {
            SubscriptionFilter::Plain(plain) => {
                let subscribers = self.filters.get_or_insert_with(plain, Subscribers::default);
                let before = subscribers.needs_route();
                subscribers.insert(id, options);
                let after = subscribers.needs_route();
                self.route_changed(before, after, filter, effects);
            }
            SubscriptionFilter::Shared { .. } => {
                effects.push(Effect::SharedMember {
                    filter: Arc::clone(filter),
                    member: share_member(context.shard, client, session, &options),
                    added: true,
                    version: context.index,
                });
                self.shares.entry(Arc::clone(filter)).or_default().insert(id);
            }
        }
        if !existed {
            self.totals.subscriptions += 1;
            self.filter_bytes += filter.len() as u64;
        }
        if loses_cursor {
            self.sessions.queue_changed(id);
        }
        self.sessions.subscription_changed(id, Arc::clone(filter));
        existed
    }

    /// Whether a new subscription needs an announcement before its SUBACK.
    fn needs_announcement(&self, id: SessionId, filter: &str) -> bool {
        let wants = |session: &StoredSession| session.subscriptions.get(filter).map(|options| options.qos);
        self.announcements.is_missing(filter) && self.sessions.get(id).and_then(wants) > Some(0)
    }

    pub(super) fn unsubscribe(
        &mut self,
        context: &ApplyContext,
        command: &Unsubscribe,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.subscriber(&command.client, command.epoch)?;
        let existed = command
            .filters
            .iter()
            .map(|filter| self.remove_subscription(context, id, filter, effects))
            .collect();
        let wanted = |share: &str| {
            let is_it = |filter: &String| filter == share;
            command.hand_over.iter().any(is_it)
                && (command.filters.is_empty() || command.filters.iter().any(is_it))
        };
        if !command.hand_over.is_empty() {
            self.hand_over(id, command.sent_before..u64::MAX, wanted, effects);
        }
        Ok(answer::existed(existed))
    }

    pub(super) fn remove_subscription(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        filter: &str,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return false;
        };
        let Some((filter, options)) = session.subscriptions.remove(filter) else {
            return false;
        };
        session.retained.remove(&filter);
        session.streams.remove(&filter);
        match parse(&filter) {
            Some(SubscriptionFilter::Plain(plain)) => {
                if let Some(subscribers) = self.filters.get_mut(&plain) {
                    let before = subscribers.needs_route();
                    subscribers.remove(id);
                    let after = subscribers.needs_route();
                    if subscribers.by_session.is_empty() {
                        self.filters.remove(&plain);
                    }
                    self.route_changed(before, after, &filter, effects);
                }
            }
            Some(SubscriptionFilter::Shared { .. }) => {
                effects.push(Effect::SharedMember {
                    filter: Arc::clone(&filter),
                    member: share_member(context.shard, client, session, &options),
                    added: false,
                    version: context.index,
                });
                self.leave_share(id, &filter);
            }
            None => {}
        }
        self.totals.subscriptions -= 1;
        self.filter_bytes -= filter.len() as u64;
        self.sessions.subscription_changed(id, filter);
        true
    }

    fn leave_share(&mut self, id: SessionId, filter: &str) {
        if let Some(members) = self.shares.get_mut(filter) {
            members.remove(&id);
            if members.is_empty() {
                self.shares.remove(filter);
            }
        }
    }

    /// Restores a subscription from a checkpoint. Returns false if the filter is invalid.
    pub(super) fn restore_subscription(&mut self, id: SessionId, filter: &str, options: Options) -> bool {
        let Some(parsed) = parse(filter) else { return false };
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return false;
        };
        let filter = self.announcements.intern(filter);
        session.subscriptions.insert(Arc::clone(&filter), options);
        self.filter_bytes += filter.len() as u64;
        match parsed {
            SubscriptionFilter::Plain(plain) => {
                let subscribers = self.filters.get_or_insert_with(&plain, Subscribers::default);
                subscribers.insert(id, options);
                let needs_route = subscribers.needs_route();
                self.announcements.route_changed(&filter, needs_route);
            }
            SubscriptionFilter::Shared { .. } => {
                self.shares.entry(filter).or_default().insert(id);
            }
        }
        self.totals.subscriptions += 1;
        true
    }

    fn route_changed(&mut self, before: bool, after: bool, filter: &Arc<str>, effects: &mut Vec<Effect>) {
        if before != after {
            self.announcements.route_changed(filter, after);
            effects.push(Effect::RoutesChanged {
                filter: Arc::clone(filter),
                added: after,
            });
        }
    }
}

/// A requested subscription: its filter, parsed and as sent, and its options.
pub(super) type ParsedSubscription = (SubscriptionFilter, Arc<str>, Options);

/// Parses subscriptions. Returns `None` if any of them is invalid.
pub(super) fn parse_subscriptions(subscriptions: &[Subscription]) -> Option<Vec<ParsedSubscription>> {
    let parse_one = |subscription: &Subscription| {
        let filter = parse(&subscription.filter)?;
        let options = Options::of(subscription)?;
        Some((filter, Arc::from(subscription.filter.as_str()), options))
    };
    subscriptions.iter().map(parse_one).collect()
}

/// Parses a filter, shared or plain. Returns `None` if it is invalid.
pub(super) fn parse(filter: &str) -> Option<SubscriptionFilter> {
    if filter.len() > record::NAME_BYTES_MAX {
        return None;
    }
    SubscriptionFilter::parse(ByteString::from(filter)).ok()
}

/// Parses a plain topic filter.
pub(super) fn parse_plain(filter: &str) -> Option<TopicFilter> {
    TopicFilter::parse(ByteString::from(filter)).ok()
}

/// A member of a shared subscription, in the form that the meta group stores.
pub(super) fn share_member(
    shard: u16,
    client: &str,
    session: &StoredSession,
    options: &Options,
) -> ShareMember {
    ShareMember {
        client: client.to_owned(),
        qos: options.qos.into(),
        shard: Some(shard.into()),
        node: if session.connected { session.owner.node } else { 0 },
        no_local: options.no_local,
        epoch: session.owner.epoch,
    }
}
