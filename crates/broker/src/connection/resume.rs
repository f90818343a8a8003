//! The subscriptions of a resumed session. Those that the access rules deny are suspended: they
//! stay in the session, and deliver again once the rules allow them. So wrong rules do no lasting
//! harm to a client that relies on Session Present.

use std::time::Duration;

use access::rules::Coverage;
use cluster::proto::{self, Connected, RetainedPosition, StreamPosition, shard_command::Command};
use foldhash::HashMap;
use mqtt_codec::{QoS, RetainHandling, SubscriptionOptions};
use mqtt_session::{StreamChoice, Subscription};
use mqtt_topic::SubscriptionFilter;

use super::attachment::{Attachment, RoutedSubscription};
use super::{Connection, FILTERS_PER_BATCH, Stream};
use crate::auth::client_access::{ClientAccess, Denied};
use crate::limits::tenants::CountedSubscription;
use crate::routing::message::qos_of;

/// Subscriptions that have not got all their retained messages, and where the rest begins.
pub(super) type Unfinished = Vec<(Subscription, RetainedPosition)>;

/// A subscription with the positions that its session stores.
pub(super) struct StoredSubscription {
    subscription: Subscription,
    reader: Option<StreamPosition>,
    retained: Option<RetainedPosition>,
}

/// Denied shared subscriptions whose queued messages go to other members.
#[derive(Default)]
struct DeniedShares {
    suspended: Vec<String>,
    removed: Vec<String>,
}

impl Attachment {
    /// Enters a resumed session's subscriptions into this node's router, or suspends them.
    pub(super) async fn resume(&mut self, connected: &Connected, access: &ClientAccess) -> Unfinished {
        let positions = connected.retained.iter();
        let positions = positions.filter_map(|cursor| Some((cursor.filter.as_str(), cursor.next.clone()?)));
        let mut positions: HashMap<_, _> = positions.collect();
        let readers = connected.streams.iter();
        let readers: HashMap<_, _> = readers
            .map(|position| (position.subscription.as_str(), position))
            .collect();
        self.resumed_queue_end = connected.next_sequence;
        let (mut unfinished, mut shares) = (Vec::new(), DeniedShares::default());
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
            match access.coverage_of_entered(filter.filter(), stored.subscription.options.qos as u8) {
                Coverage::Nothing => {
                    self.node
                        .audit
                        .denied(access, Denied::Resume, &access.seen(filter));
                    self.suspend(stored, &mut shares);
                }
                coverage => {
                    if coverage == Coverage::Part {
                        access.filter_deliveries(&self.mailbox.receive_filter);
                    }
                    unfinished.extend(self.enter_stored(stored));
                }
            }
        }
        self.hand_over(shares.suspended, Vec::new(), connected.sent_before);
        self.hand_over(shares.removed.clone(), shares.removed, connected.sent_before);
        unfinished
    }

    fn enter_stored(&mut self, stored: StoredSubscription) -> Option<(Subscription, RetainedPosition)> {
        self.enter(&stored.subscription);
        if let Some(position) = stored.reader {
            self.read_from(position);
        }
        Some((stored.subscription, stored.retained?))
    }

    /// Keeps a subscription out of the router. Adds a shared one to `shares`, if other members can
    /// take its queued messages.
    fn suspend(&mut self, stored: StoredSubscription, shares: &mut DeniedShares) {
        let Subscription {
            name,
            filter,
            options,
            stream,
            ..
        } = &stored.subscription;
        let is_shared =
            filter.share().is_some() && options.qos > QoS::AtMostOnce && self.has_other_member(name, false);
        // Without a backlog, publishers would go on to fill this member's queue, and the group
        // would lose those messages.
        let cluster = &self.node.cluster;
        if is_shared && cluster.streams().find(name).is_none() || cluster.sessions().deletes_denied() {
            return shares.removed.push(name.to_string());
        }
        shares.suspended.extend(is_shared.then(|| name.to_string()));
        let name = name.clone();
        let suspended = RoutedSubscription {
            qos: options.qos as u8,
            filter: filter.clone(),
            from_shard: false,
            reads_stream: stream.is_some(),
            counted: self.tenant.as_ref().map(CountedSubscription::of),
            suspended: Some(Box::new(stored)),
        };
        self.subscriptions.insert(name, Box::new(suspended));
    }

    /// Passes the unsent messages of shared subscriptions on, and removes `filters`.
    fn hand_over(&self, hand_over: Vec<String>, filters: Vec<String>, sent_before: u64) {
        if hand_over.is_empty() {
            return;
        }
        let command = cluster::command(Command::Unsubscribe(proto::Unsubscribe {
            client: self.client.to_string(),
            epoch: self.epoch.0,
            filters,
            hand_over,
            sent_before,
        }));
        // If the command is lost, the next resume repeats it.
        let shards = self.node.cluster.shards();
        shards.propose_soon(self.shard, command, Duration::ZERO);
    }
}

impl<S: Stream> Connection<S> {
    /// Enters suspended subscriptions into the router.
    pub(super) fn reinstate(&mut self, allowed: Vec<bytestring::ByteString>) {
        let mut unfinished = Vec::new();
        for name in allowed {
            let suspended = self.attachment.subscriptions.remove(&name);
            if let Some(stored) = suspended.and_then(|known| known.suspended) {
                unfinished.extend(self.attachment.enter_stored(*stored));
            }
        }
        self.continue_retained(unfinished);
    }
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
