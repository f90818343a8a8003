//! Removes a connection's subscriptions from this node's router, also after the connection has
//! ended.

use std::sync::Arc;

use bytestring::ByteString;
use tokio::runtime::Handle;

use super::FILTERS_PER_BATCH;
use super::attachment::{Attachment, RoutedSubscription};
use crate::node::Node;
use crate::routing::mailbox::Mailbox;
use crate::routing::share::Leaving;

/// A connection whose subscriptions are removed, and the reason.
pub(super) struct Withdrawal {
    node: Arc<Node>,
    client: ByteString,
    mailbox: Arc<Mailbox>,
    durable: bool,
    leaving: Leaving,
}

impl Attachment {
    pub(super) fn withdrawal(&self, leaving: Leaving) -> Withdrawal {
        Withdrawal {
            node: Arc::clone(&self.node),
            client: self.client.clone(),
            mailbox: Arc::clone(&self.mailbox),
            durable: self.durable,
            leaving,
        }
    }
}

impl Withdrawal {
    /// Removes a subscription and tells the cluster.
    pub(super) fn withdraw(&self, name: &ByteString, entered: &RoutedSubscription) {
        let (router, cluster, filter) = (
            &self.node.dispatcher.router,
            &self.node.cluster,
            entered.filter.filter(),
        );
        if !self.durable {
            self.node.sys.totals.unsubscribed();
        }
        if !entered.is_in_router() {
            return;
        }
        if entered.filter.share().is_none() {
            router.unsubscribe(filter, self.mailbox.id);
            cluster.routes().unwant(name, entered.from_shard);
            return;
        }
        // A newer connection of the client keeps the membership.
        if router.leave(name, filter, &self.mailbox, self.leaving, cluster.node_id()) {
            cluster
                .routes()
                .leave_share(name, &self.client, self.leaving == Leaving::Away);
        }
    }

    /// Removes all subscriptions of a connection. Shared ones are gone when this returns, so that
    /// messages are handed over to other members. A long list of plain ones is removed by a task;
    /// the mailbox takes no messages for them.
    pub(super) fn withdraw_all(
        self,
        subscriptions: impl IntoIterator<Item = (ByteString, Box<RoutedSubscription>)>,
    ) {
        let subscriptions = subscriptions.into_iter();
        let (shares, plain): (Vec<_>, Vec<_>) =
            subscriptions.partition(|(_, entered)| entered.filter.share().is_some());
        for (name, entered) in shares {
            self.withdraw(&name, &entered);
        }
        let mut rest = plain.into_iter();
        self.withdraw_some(&mut rest);
        if rest.len() == 0 {
            return;
        }
        // Free the tenant's quota now: the client may reconnect at once.
        for (_, entered) in rest.as_mut_slice() {
            entered.counted = None;
        }
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(async move {
                while rest.len() > 0 {
                    tokio::task::yield_now().await;
                    self.withdraw_some(&mut rest);
                }
            })),
            Err(_) => rest.for_each(|(name, entered)| self.withdraw(&name, &entered)),
        }
    }

    fn withdraw_some(&self, rest: &mut impl Iterator<Item = (ByteString, Box<RoutedSubscription>)>) {
        for (name, entered) in rest.take(FILTERS_PER_BATCH) {
            self.withdraw(&name, &entered);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mqtt_codec::{ProtocolVersion, QoS, RetainHandling, SubscriptionOptions};
    use mqtt_session::Subscription;
    use mqtt_topic::SubscriptionFilter;

    use super::*;
    use crate::connection::testing::connect;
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
            connection.attachment.enter(&Subscription {
                stream: None,
                filter: SubscriptionFilter::parse(name.as_str().into()).unwrap(),
                name: name.into(),
                options: SubscriptionOptions {
                    qos: QoS::AtMostOnce,
                    no_local: false,
                    retain_as_published: false,
                    retain_handling: RetainHandling::DoNotSend,
                },
                subscription_id: 0,
            });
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
