//! The subscriptions of a resumed session. Those that the access rules deny are suspended: they
//! stay in the session, and deliver again once the rules allow them. So wrong rules do no lasting
//! harm to a client that relies on Session Present.
//!
//! One kind is removed instead: a shared subscription above QoS 0 that has other members, but no
//! *backlog* (a stream that stores the group's messages).

use access::rules::Coverage;
use bytestring::ByteString;
use cluster::fault;
use cluster::proto::{self, Connected, RetainedPosition, StreamPosition, shard_command::Command};
use hash_maps::HashMap;
use mqtt_codec::{QoS, RetainHandling, SubscriptionOptions};
use mqtt_session::{StreamChoice, Subscription};
use mqtt_topic::{FilterTree, SubscriptionFilter};

use super::{RoutedSubscription, Subscriptions};
use crate::auth::client_access::{ClientAccess, Denied};
use crate::connection::FILTERS_PER_BATCH;
use crate::connection::delivering::report_denied;
use crate::connection::handle::SessionHandle;
use crate::limits::tenants::CountedSubscription;
use crate::routing::message::qos_of;

/// Subscriptions that have not got all their retained messages, and where the rest begins.
type Unfinished = Vec<(Subscription, RetainedPosition)>;

/// A subscription with the positions that its session stores.
pub(super) struct StoredSubscription {
    subscription: Subscription,
    reader: Option<StreamPosition>,
    retained: Option<RetainedPosition>,
}

/// The subscriptions that were suspended at the resume, as far as they add to the queue.
#[derive(Default)]
pub(super) struct Suspension {
    /// The names of the suspended subscriptions. Some may have been allowed or removed since.
    names: FilterTree<Vec<ByteString>>,
    /// The time since which earlier connections have held back their messages.
    denied_since_ms: Option<u64>,
}

/// Denied shared subscriptions whose queued messages go to other members.
#[derive(Default)]
struct DeniedShares {
    suspended: Vec<String>,
    removed: Vec<String>,
}

impl Subscriptions {
    /// Enters a resumed session's subscriptions into this node's router, or suspends them.
    pub(crate) async fn resume(
        &mut self,
        handle: &SessionHandle,
        access: &ClientAccess,
        connected: &Connected,
    ) -> Unfinished {
        let positions = connected.retained.iter();
        let positions = positions.filter_map(|cursor| Some((cursor.filter.as_str(), cursor.next.clone()?)));
        let mut positions: HashMap<_, _> = positions.collect();
        let readers = connected.streams.iter();
        let readers: HashMap<_, _> = readers
            .map(|position| (position.subscription.as_str(), position))
            .collect();
        self.resumed_queue_end = connected.next_sequence;
        let mut unfinished = Vec::new();
        let mut shares = DeniedShares::default();
        let is_announced = connected.is_announced || handle.node.cluster.is_alone();
        for (number, stored) in (1..).zip(&connected.subscriptions) {
            if number % FILTERS_PER_BATCH == 0 {
                tokio::task::yield_now().await;
            }
            let reader = readers.get(stored.filter.as_str()).copied();
            let filter = reader.map_or(&stored.filter, |reader| &reader.filter);
            let Ok(filter) = SubscriptionFilter::parse(filter.as_str().into()) else {
                continue;
            };
            let stored = StoredSubscription {
                subscription: to_subscription(stored, filter, reader),
                reader: reader.cloned(),
                retained: positions.remove(stored.filter.as_str()),
            };
            let filter = &stored.subscription.filter;
            match access.coverage_of_entered(filter, stored.subscription.options.qos as u8, reader.is_some())
            {
                Coverage::Nothing => {
                    let denial = access
                        .seen_filter(filter)
                        .and_then(|seen| access.denial_to_read(&seen, reader.is_some()));
                    let audit = &handle.node.audit;
                    audit.denied_by(denial, access, Denied::Resume, &access.seen(filter));
                    self.suspend(handle, access, stored, &mut shares);
                }
                coverage => {
                    if coverage == Coverage::Part {
                        access.filter_deliveries(&handle.mailbox.receive_filter);
                    }
                    let settled = is_announced.then(|| stored.subscription.clone());
                    unfinished.extend(self.enter_stored(handle, access, stored));
                    if let Some(subscription) = settled {
                        self.settle(&subscription);
                    }
                }
            }
        }
        if let Some(suspension) = &mut self.suspension {
            suspension.denied_since_ms = connected.denied_since_ms;
        } else if connected.denied_since_ms.is_some() {
            report_denied(handle, false);
        }
        hand_over(handle, shares.suspended, Vec::new(), connected.sent_before);
        hand_over(
            handle,
            shares.removed.clone(),
            shares.removed,
            connected.sent_before,
        );
        unfinished
    }

    fn enter_stored(
        &mut self,
        handle: &SessionHandle,
        access: &ClientAccess,
        stored: StoredSubscription,
    ) -> Option<(Subscription, RetainedPosition)> {
        self.enter(handle, access, &stored.subscription);
        if let Some(position) = stored.reader
            && let Some(borrowing) = &mut self.borrowing
        {
            borrowing.read_from(position);
        }
        Some((stored.subscription, stored.retained?))
    }

    /// Keeps a subscription out of the router. Adds a shared one to `shares`, if other members can
    /// take its queued messages.
    fn suspend(
        &mut self,
        handle: &SessionHandle,
        access: &ClientAccess,
        stored: StoredSubscription,
        shares: &mut DeniedShares,
    ) {
        let Subscription {
            name,
            filter,
            options,
            stream,
            ..
        } = &stored.subscription;
        let is_shared =
            filter.share().is_some() && options.qos > QoS::AtMostOnce && handle.has_other_member(name, false);
        // Without a backlog, publishers would go on to fill this member's queue, and the group
        // would lose those messages.
        let cluster = &handle.node.cluster;
        fault!(cluster.faults(), deletes_denied => return shares.removed.push(name.to_string()));
        // A subscription from before tenants were turned on would keep queueing others' messages.
        let is_foreign = access
            .tenant
            .as_ref()
            .is_some_and(|tenant| !tenant.space.owns_subscription(name));
        if is_foreign || is_shared && cluster.streams().find(name).is_none() {
            return shares.removed.push(name.to_string());
        }
        if is_shared {
            shares.suspended.push(name.to_string());
        }
        if options.qos > QoS::AtMostOnce && stream.is_none() {
            let names = &mut self.suspension.get_or_insert_default().names;
            names
                .get_or_insert_with(filter.filter(), Vec::new)
                .push(name.clone());
        }
        let name = name.clone();
        let suspended = RoutedSubscription {
            qos: options.qos as u8,
            filter: filter.clone(),
            from_shard: false,
            settled: None,
            reads_stream: stream.is_some(),
            counted: access.tenant.as_ref().map(CountedSubscription::of),
            suspended: Some(Box::new(stored)),
        };
        self.by_name.insert(name, Box::new(suspended));
    }

    pub(super) fn is_suspended(&self, name: &str) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|known| known.suspended.is_some())
    }

    /// Whether a suspended subscription matches a topic in the cluster's view.
    pub(crate) fn is_suspended_for(&self, topic: &str) -> bool {
        let mut is_found = false;
        if let Some(suspension) = &self.suspension {
            suspension.names.for_each_match(topic, |names| {
                is_found |= names.iter().any(|name| self.is_suspended(name));
            });
        }
        is_found
    }

    pub(crate) fn take_denied_since_ms(&mut self) -> Option<u64> {
        self.suspension.as_mut()?.denied_since_ms.take()
    }

    /// Enters suspended subscriptions into the router.
    pub(crate) fn reinstate(
        &mut self,
        handle: &SessionHandle,
        access: &ClientAccess,
        allowed: Vec<ByteString>,
    ) -> Unfinished {
        let mut unfinished = Vec::new();
        for name in allowed {
            if let Some(stored) = self.by_name.remove(&name).and_then(|known| known.suspended) {
                unfinished.extend(self.enter_stored(handle, access, *stored));
            }
        }
        unfinished
    }
}

/// Passes the unsent messages of shared subscriptions on, and removes `filters`. A command with
/// filters hands over only those, so suspended subscriptions need one of their own.
fn hand_over(handle: &SessionHandle, hand_over: Vec<String>, filters: Vec<String>, sent_before: u64) {
    if hand_over.is_empty() {
        return;
    }
    // If the command is lost, the next resume repeats it.
    handle.propose_soon(Command::Unsubscribe(proto::Unsubscribe {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        filters,
        hand_over,
        sent_before,
    }));
}

fn to_subscription(
    stored: &proto::Subscription,
    filter: SubscriptionFilter,
    reader: Option<&proto::StreamPosition>,
) -> Subscription {
    let retain_handling = match stored.retain_handling {
        0 => RetainHandling::SendAtSubscribe,
        1 => RetainHandling::SendIfNew,
        _ => RetainHandling::DoNotSend,
    };
    Subscription {
        name: stored.filter.as_str().into(),
        filter,
        options: SubscriptionOptions {
            qos: qos_of(reader.map_or(stored.qos, |reader| reader.qos)),
            no_local: stored.no_local,
            retain_as_published: stored.retain_as_published,
            retain_handling,
        },
        subscription_id: stored.subscription_id,
        stream: reader.map(|reader| {
            Box::new(StreamChoice {
                name: reader.stream_name.clone(),
                is_filtered: reader.is_filtered,
                from_ms: Some(reader.from_ms),
            })
        }),
    }
}
