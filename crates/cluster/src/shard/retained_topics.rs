//! Retained messages of many topics, read with one read index for each shard. A single SUBSCRIBE
//! may contain thousands of topics.

use std::collections::BTreeMap;

use cluster_proto::{Publication, ShardId};
use futures_util::future::join_all;

use super::Shards;
use super::reads::READ_TIMEOUT;
use crate::base::ProposeError;
use crate::time::Clock;

/// Number of topics looked up before other tasks may run.
const SLICE: usize = 1000;

/// The retained message of one topic.
type Found = Result<Option<Publication>, ProposeError>;

impl Shards {
    /// The retained message of each topic, in the order of `topics`.
    pub async fn retained_of_topics(&self, topics: Vec<String>) -> Vec<Found> {
        let mut found = vec![Ok(None); topics.len()];
        let mut by_shard: BTreeMap<ShardId, Vec<(usize, String)>> = BTreeMap::new();
        for (place, topic) in topics.into_iter().enumerate() {
            let shard = self.shard_of_topic(&topic);
            by_shard.entry(shard).or_default().push((place, topic));
        }
        let reading = by_shard
            .into_iter()
            .map(|(shard, topics)| self.read_topics(shard, topics));
        for (place, result) in join_all(reading).await.into_iter().flatten() {
            found[place] = result;
        }
        found
    }

    async fn read_topics(&self, shard: ShardId, topics: Vec<(usize, String)>) -> Vec<(usize, Found)> {
        let replica = self.slot(shard).and_then(|slot| slot.replica());
        let Some(replica) = replica else {
            return self.read_topics_remote(shard, topics).await;
        };
        let is_current = match self.read_index(shard, READ_TIMEOUT).await {
            Ok(index) => replica.wait_applied(index, READ_TIMEOUT).await,
            Err(_) => false,
        };
        let mut found = Vec::with_capacity(topics.len());
        for (number, (place, topic)) in topics.into_iter().enumerate() {
            if !is_current {
                found.push((place, Err(ProposeError::NoQuorum)));
                continue;
            }
            let mut message = Vec::new();
            replica
                .machine
                .retained_part(&topic, "", self.local.clock.now_ms(), 1, &mut message);
            found.push((place, Ok(message.pop())));
            if number % SLICE == SLICE - 1 {
                tokio::task::yield_now().await;
            }
        }
        found
    }

    /// Asks the leader of a shard that has no replica on this node.
    async fn read_topics_remote(&self, shard: ShardId, topics: Vec<(usize, String)>) -> Vec<(usize, Found)> {
        let mut found = Vec::with_capacity(topics.len());
        for slice in topics.chunks(SLICE / 10) {
            let reading = slice.iter().map(|(place, topic)| async move {
                let read = self.read_retained(shard, topic, "", 1).await;
                (*place, read.map(|mut messages| messages.pop()))
            });
            found.extend(join_all(reading).await);
        }
        found
    }
}
