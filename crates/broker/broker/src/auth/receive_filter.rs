//! Filters the messages of subscriptions that the access rules allow only in part. For example, a
//! client subscribes to `#`, but may read only `a/#`.
//!
//! The router applies the filter when it builds a route, the cached list of a topic's receivers. So
//! the filter adds no cost per message.

use std::sync::{Arc, OnceLock};

use access::rules::Permissions;
use arc_swap::ArcSwapOption;
use mqtt_topic::TopicName;

use crate::limits::tenants::Tenant;

/// The topics that a client may read. `contains` takes a topic with its tenant's prefix.
#[derive(Debug)]
pub(crate) struct ReadableTopics {
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) tenant: Option<Arc<Tenant>>,
}

impl ReadableTopics {
    fn contains(&self, topic: &TopicName) -> bool {
        match &self.tenant {
            None => self.permissions.may_receive(topic),
            Some(tenant) => {
                let seen = tenant.leave_topic(topic);
                seen.is_some_and(|topic| self.permissions.may_receive(&topic))
            }
        }
    }
}

/// Filter of a connection; not set if the rules allow all of its subscriptions completely.
#[derive(Default, Debug)]
pub(crate) struct ReceiveFilter(OnceLock<ArcSwapOption<ReadableTopics>>);

impl ReceiveFilter {
    /// Sets or replaces the readable topics. Existing routes are not updated.
    pub(crate) fn set(&self, topics: ReadableTopics) {
        self.0.get_or_init(Default::default).store(Some(Arc::new(topics)));
    }

    /// Allows all topics again. Existing routes are not updated.
    pub(crate) fn clear(&self) {
        self.0.get_or_init(Default::default).store(None);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.get().is_some_and(|topics| topics.load().is_some())
    }

    /// Whether the connection may receive messages on a topic.
    pub(crate) fn allows(&self, topic: &TopicName) -> bool {
        let Some(topics) = self.0.get() else { return true };
        topics.load().as_ref().is_none_or(|topics| topics.contains(topic))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use access::Principal;
    use access::rules::Rules;
    use cluster::proto::ForwardMessage;
    use mqtt_codec::QoS;

    use super::*;
    use crate::routing::incoming::receive;
    use crate::routing::mailbox::Mailbox;
    use crate::testing::{grant, message, node, received, subscribe};

    fn allow(mailbox: &Mailbox, rules: &str) {
        let principal = Principal::anonymous("c", IpAddr::V4(Ipv4Addr::LOCALHOST));
        let permissions = Rules::parse(rules).unwrap().permissions(&principal);
        mailbox.receive_filter.set(ReadableTopics {
            permissions: Arc::new(permissions),
            tenant: None,
        });
    }

    fn payloads(mailbox: &Mailbox) -> Vec<String> {
        received(mailbox)
            .into_iter()
            .map(|(payload, _)| payload)
            .collect()
    }

    #[tokio::test]
    async fn forwarded_messages_follow_the_current_rules() {
        let (_files, node) = node().await;
        let wide = subscribe(&node, "wide", "#", grant(QoS::AtLeastOnce), false);
        let whole = subscribe(&node, "whole", "#", grant(QoS::AtLeastOnce), false);
        let both = || vec![message("p", "a", "a", 1), message("p", "b", "b", 1)];
        for (rules, expected) in [("allow all a", ["a"]), ("deny all a\nallow all #", ["b"])] {
            allow(&wide, rules);
            node.dispatcher.router.renew_routes();
            receive(&node.dispatcher, cluster::NodeId(2), both());
            assert_eq!(payloads(&wide), expected, "{rules}");
            assert_eq!(payloads(&whole), ["a", "b"]);
        }
    }

    #[tokio::test]
    async fn shared_message_goes_to_a_member_that_may_read_it() {
        let (_files, node) = node().await;
        let [first, second] = ["first", "second"]
            .map(|client| subscribe(&node, client, "$share/g/#", grant(QoS::AtLeastOnce), false));
        allow(&first, "allow all a");
        let chosen = |topic: &str| ForwardMessage {
            only_client: "first".into(),
            share_filter: "$share/g/#".into(),
            ..message("p", topic, topic, 1)
        };
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![chosen("b"), chosen("a")],
        );
        let mut others = payloads(&second);
        while others.is_empty() {
            tokio::task::yield_now().await;
            others = payloads(&second);
        }
        assert_eq!(
            (payloads(&first), others),
            (vec!["a".to_owned()], vec!["b".to_owned()])
        );
    }
}
