//! Routes for filters with any number of subscribers.

use mqtt_codec::QoS::{AtLeastOnce, AtMostOnce};

use super::subscribers::FEW_MAX;
use super::*;
use crate::limits::queue_memory::QueueReservation;
use crate::routing::message::from_stored;
use crate::routing::publisher::Publisher;
use crate::testing::{grant, message, node, received};

const FLEET: u64 = 2 * FEW_MAX as u64;

fn filter(text: &str) -> TopicFilter {
    TopicFilter::parse(text.into()).unwrap()
}

fn device(id: u64, qos: QoS) -> Subscriber {
    Subscriber {
        mailbox: Mailbox::new(id, "c".into(), 10_000, 100_000, &QueueReservation::unlimited()),
        grant: Arc::new(grant(qos)),
        own_grant: None,
        persistent: true,
    }
}

#[test]
fn subscriptions_are_added_replaced_and_removed_at_any_size() {
    let router = Router::default();
    for count in [1, 2, 3, FLEET] {
        for id in (0..count).rev() {
            assert!(router.subscribe(&filter("t"), device(id, AtLeastOnce)));
            assert!(!router.subscribe(&filter("t"), device(id, AtMostOnce)));
        }
        let listed = router.route_here("t").subscribers;
        assert!(listed.iter().map(|one| one.mailbox.id).eq(0..count));
        for id in 0..count {
            assert!(router.unsubscribe(&filter("t"), id));
            assert!(!router.unsubscribe(&filter("t"), id));
        }
        assert_eq!(router.filters(), 0);
    }
}

#[test]
fn a_route_lists_only_those_of_a_fleet_that_have_another_subscription() {
    let router = Router::default();
    for id in 0..FLEET {
        router.subscribe(&filter("t"), device(id, AtLeastOnce));
    }
    router.subscribe(&filter("#"), device(7, AtMostOnce));
    let listed = router.route_here("t").subscribers;
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].grant.qos, AtLeastOnce);
}

#[tokio::test]
async fn a_persistent_fleet_is_listed_only_for_qos_0() {
    let (_files, node) = node().await;
    let dispatcher = &node.dispatcher;
    let fleet: Vec<_> = (0..FLEET).map(|id| device(id, AtLeastOnce)).collect();
    for device in &fleet {
        dispatcher.router.subscribe(&filter("t"), device.clone());
    }
    let mut publisher = Publisher::<()>::new("p".into());
    for qos in [1, 0] {
        let message = from_stored(&message("p", "t", "x", qos).publication.unwrap()).unwrap();
        let route = publisher.route(dispatcher, message.publication.topic());
        publisher.publish(dispatcher, (message, Arc::clone(&route)), (), None);
        publisher.flush(dispatcher);
        assert_eq!(route.with_fleets.as_ref().unwrap().get().is_some(), qos == 0);
    }
    for device in &fleet {
        assert_eq!(received(&device.mailbox), [("x".to_owned(), AtMostOnce)]);
    }
}
