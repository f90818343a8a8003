//! Enters a connection's subscriptions into this node's router, and withdraws them, also after the
//! connection has ended.
//!
//! The router matches messages to this node's clients. `add_subscriber` and `remove_subscriber`
//! tell the other nodes which messages to forward here. A subscription that reads a stream needs
//! neither.

use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto;
use mqtt_codec::QoS;
use mqtt_session::Subscription;
use smallvec::SmallVec;
use tokio::runtime::Handle;

use super::{RoutedSubscription, Subscriptions, stored_filters};
use crate::auth::client_access::ClientAccess;
use crate::connection::handle::SessionHandle;
use crate::connection::{Borrowing, FILTERS_PER_BATCH};
use crate::limits::tenants::CountedSubscription;
use crate::routing::mailbox::DeliveryOptions;
use crate::routing::router::Subscriber;
use crate::routing::share::{Leaving, LocalMember};

impl Subscriptions {
    /// Enters a subscription into the router, and announces it without waiting.
    pub(crate) fn enter(
        &mut self,
        handle: &SessionHandle,
        access: &ClientAccess,
        subscription: &Subscription,
    ) {
        let Subscription {
            name,
            filter,
            options,
            ..
        } = subscription;
        let identifier = (subscription.subscription_id != 0).then_some(subscription.subscription_id);
        let grant = Arc::new(DeliveryOptions {
            qos: options.qos,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            subscription_ids: SmallVec::from_iter(identifier),
        });
        if subscription.stream.is_some() || subscription.filter.share().is_some() {
            let new = || Borrowing::new(handle, self.resumed_queue_end);
            self.borrowing
                .get_or_insert_with(new)
                .add(subscription, Arc::clone(&grant));
        }
        let from_shard = handle.persistent && options.qos > QoS::AtMostOnce;
        let entered = RoutedSubscription {
            filter: filter.clone(),
            qos: options.qos as u8,
            from_shard,
            reads_stream: subscription.stream.is_some(),
            counted: access.tenant.as_ref().map(CountedSubscription::of),
            settled: None,
            suspended: None,
        };
        let previous = self.by_name.insert(name.clone(), Box::new(entered));
        if !handle.persistent && previous.is_none() {
            handle.node.sys.totals.subscribed();
        }
        let previous = previous.filter(|previous| previous.is_in_router());
        let router = &handle.node.dispatcher.router;
        let routes = handle.node.cluster.routes();
        if subscription.stream.is_some() {
            // It was an ordinary filter while the stream did not exist.
            if let Some(previous) = previous {
                router.unsubscribe(previous.filter.filter(), handle.mailbox.id);
                routes.remove_subscriber(name, previous.from_shard);
            }
            return;
        }
        if filter.share().is_some() {
            return join_share(handle, subscription, grant);
        }
        let subscriber = Subscriber {
            mailbox: Arc::clone(&handle.mailbox),
            grant,
            own_grant: None,
            persistent: handle.persistent,
        };
        router.subscribe(filter.filter(), subscriber);
        routes.add_subscriber(name, from_shard);
        if let Some(previous) = previous {
            routes.remove_subscriber(name, previous.from_shard);
        }
    }

    /// Withdraws all subscriptions of a connection that ends. `stays` is true if its session
    /// outlives it. Returns the shared subscriptions whose queued messages the shard has to hand
    /// over.
    pub(crate) fn withdraw_all(&mut self, handle: &SessionHandle, stays: bool) -> Vec<String> {
        // Readers of streams end first, because they store their positions in the session.
        self.borrowing = None;
        let leaving = if stays { Leaving::Away } else { Leaving::Ended };
        let hand_over = if stays {
            self.to_hand_over(handle)
        } else {
            Vec::new()
        };
        if handle.persistent && !stays {
            // The log entry that ends the session must stay small, so most filters are removed
            // first.
            let most: Vec<_> = self
                .names()
                .skip(FILTERS_PER_BATCH)
                .map(ToString::to_string)
                .collect();
            stored_filters::unsubscribe_soon(handle, &most);
        }
        let all = std::mem::take(&mut self.by_name).into_iter();
        let (shares, plain): (Vec<_>, Vec<_>) =
            all.partition(|(_, entered)| entered.filter.share().is_some());
        // Shared ones go at once, so that messages are handed over to other members.
        for (name, entered) in shares {
            entered.withdraw(handle, &name, leaving);
        }
        withdraw_in_batches(handle, plain, leaving);
        hand_over
    }

    /// Shared subscriptions whose messages are handed over to another connected member while this
    /// client is away. There are none if `shared_prefer_connected` is off, or the node is draining
    /// or has no lease.
    fn to_hand_over(&self, handle: &SessionHandle) -> Vec<String> {
        let node = &handle.node;
        let goes = node.drain.is_asking() || !node.cluster.may_acknowledge();
        if goes || !node.config.mqtt.shared_prefer_connected {
            return Vec::new();
        }
        self.by_name
            .iter()
            .filter(|(name, entered)| entered.filter.share().is_some() && handle.has_other_member(name, true))
            .map(|(name, _)| name.to_string())
            .collect()
    }
}

fn join_share(handle: &SessionHandle, subscription: &Subscription, grant: Arc<DeliveryOptions>) {
    let Subscription { name, filter, .. } = subscription;
    let shard = handle.persistent.then_some(handle.shard);
    let member = proto::ShareMember {
        client: handle.client().to_string(),
        qos: u32::from(grant.qos as u8),
        shard: shard.map(u32::from),
        node: handle.node.cluster.node_id().0,
        no_local: grant.no_local,
        epoch: handle.epoch.0,
    };
    handle.node.cluster.routes().join_share(name, member);
    let here = LocalMember {
        mailbox: Arc::clone(&handle.mailbox),
        grant,
        shard,
    };
    handle.node.dispatcher.router.join(name, filter.filter(), here);
}

impl RoutedSubscription {
    /// Removes the subscription from the router, and tells the cluster.
    pub(super) fn withdraw(&self, handle: &SessionHandle, name: &ByteString, leaving: Leaving) {
        let router = &handle.node.dispatcher.router;
        let cluster = &handle.node.cluster;
        let filter = self.filter.filter();
        if !handle.persistent {
            handle.node.sys.totals.unsubscribed();
        }
        if !self.is_in_router() {
            return;
        }
        if self.filter.share().is_none() {
            router.unsubscribe(filter, handle.mailbox.id);
            cluster.routes().remove_subscriber(name, self.from_shard);
            // A lingering route would count as a receiver, and commands would get no receipt.
            if !self.from_shard && handle.node.dispatcher.tracked.concerns(filter) {
                cluster.routes().end_lingering(name);
            }
            return;
        }
        // A newer connection of the client keeps the membership.
        if router.leave(name, filter, &handle.mailbox, leaving, cluster.node_id()) {
            cluster
                .routes()
                .leave_share(name, handle.client(), leaving == Leaving::Away);
        }
    }
}

/// Withdraws non-shared subscriptions. A task takes the rest of a long list; the mailbox takes no
/// messages for them.
fn withdraw_in_batches(
    handle: &SessionHandle,
    plain: Vec<(ByteString, Box<RoutedSubscription>)>,
    leaving: Leaving,
) {
    let mut rest = plain.into_iter();
    for (name, entered) in rest.by_ref().take(FILTERS_PER_BATCH) {
        entered.withdraw(handle, &name, leaving);
    }
    if rest.len() == 0 {
        return;
    }
    // Free the tenant's quota now: the client may reconnect at once.
    for (_, entered) in rest.as_mut_slice() {
        entered.counted = None;
    }
    let Ok(runtime) = Handle::try_current() else {
        return rest.for_each(|(name, entered)| entered.withdraw(handle, &name, leaving));
    };
    let handle = handle.clone();
    runtime.spawn(async move {
        for (number, (name, entered)) in rest.enumerate() {
            if number % FILTERS_PER_BATCH == 0 {
                tokio::task::yield_now().await;
            }
            entered.withdraw(&handle, &name, leaving);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mqtt_codec::ProtocolVersion;

    use super::*;
    use crate::connection::testing::{connect, enter};
    use crate::testing::node;

    #[tokio::test]
    async fn a_client_with_many_filters_leaves_them_a_part_at_a_time() {
        const FILTERS: usize = 10 * FILTERS_PER_BATCH;
        const SHARES: usize = 5;
        let (_files, node) = node().await;
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
        let before = node.dispatcher.router.filters();
        let plain = (0..FILTERS).map(|number| format!("t/{number}"));
        for name in plain.chain((0..SHARES).map(|number| format!("$share/g/s/{number}"))) {
            enter(&mut connection, &name, QoS::AtMostOnce);
        }
        assert_eq!(node.dispatcher.router.filters(), before + FILTERS + SHARES);

        drop(connection);

        assert_eq!(
            node.dispatcher.router.filters(),
            before + FILTERS - FILTERS_PER_BATCH
        );
        assert_eq!(
            node.dispatcher.router.groups(),
            0,
            "others get what was shared at once"
        );
        let is_gone = async {
            while node.dispatcher.router.filters() > before {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), is_gone)
            .await
            .expect("the rest goes, too");
    }
}
