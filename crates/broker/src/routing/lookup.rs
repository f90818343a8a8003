//! Routes for a batch of messages. Keyed routes may have to be looked up on other nodes.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use mqtt_topic::TopicName;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::router::Route;

/// The routes of messages that had arrived before they were looked up. They are not valid for later
/// messages.
#[derive(Debug)]
pub(crate) struct LookedUp(HashMap<TopicName, Arc<Route>>);

impl LookedUp {
    /// The route of a topic. `None`: no holder of its keyed routes has answered.
    pub(crate) fn get(&self, topic: &TopicName) -> Option<Arc<Route>> {
        self.0.get(topic).cloned()
    }
}

/// Finds the routes of topics. It waits only if other nodes have to be asked, or while a stream
/// switches to more partitions.
pub(crate) async fn look_up(dispatcher: &Dispatcher, topics: Vec<TopicName>) -> LookedUp {
    loop {
        let mut routes = look_up_once(dispatcher, &topics).await;
        let count = routes.0.len();
        routes.0.retain(|_, route| !route.has_switching_stream());
        if routes.0.len() == count || !dispatcher.cluster.streams().await_switches().await {
            return routes;
        }
    }
}

async fn look_up_once(dispatcher: &Dispatcher, topics: &[TopicName]) -> LookedUp {
    let router = &dispatcher.router;
    let cluster = &dispatcher.cluster;
    let mut seen = HashSet::default();
    let topics: Vec<&TopicName> = topics.iter().filter(|topic| seen.insert(*topic)).collect();
    let names: Vec<&str> = topics.iter().map(|topic| topic.as_str()).collect();
    let found = topics.into_iter().zip(cluster.routes().look_up(&names).await);
    let routes = found
        .filter(|(_, found)| found.is_complete())
        .map(|(topic, found)| {
            (
                topic.clone(),
                Arc::new(router.route_to(topic.as_str(), found, cluster)),
            )
        });
    LookedUp(routes.collect())
}
