//! Finds the complete routes for a batch of messages.
//!
//! Not every node knows every route. The routes of many similar filters, such as
//! `devices/17/command`, are "keyed": a hash assigns each to a few nodes, its holders, which the
//! others have to ask.

use std::sync::Arc;

use hash_maps::{HashMap, HashSet};
use mqtt_topic::TopicName;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::router::Route;

/// The result of one look-up. It is valid only for messages that arrived before the look-up, since
/// a client may have subscribed after it.
#[derive(Debug)]
pub(crate) struct LookedUp(HashMap<TopicName, Arc<Route>>);

impl LookedUp {
    /// Returns a topic's route, or `None` if no holder has answered or a stream is still switching.
    pub(crate) fn get(&self, topic: &TopicName) -> Option<Arc<Route>> {
        self.0.get(topic).cloned()
    }
}

/// Finds the routes of topics. It waits only if other nodes have to be asked, or while a stream
/// switches to more partitions.
pub(crate) async fn look_up(dispatcher: &Dispatcher, topics: impl AsRef<[TopicName]>) -> LookedUp {
    loop {
        let mut routes = look_up_once(dispatcher, topics.as_ref()).await;
        let count = routes.0.len();
        routes.0.retain(|_, route| !route.is_paused_for_growth());
        if routes.0.len() == count || !dispatcher.cluster.streams().await_growth_pauses().await {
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
