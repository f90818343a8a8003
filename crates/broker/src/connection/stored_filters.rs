//! Stores the filters of one packet in the session's shard. Long lists are split into several
//! commands, because the whole shard waits while a command is applied.

use std::time::Duration;

use cluster::proto::{self, shard_command::Command, shard_response::Response};
use cluster::{Cluster, Epoch, ShardId};
use foldhash::HashSet;

use super::attachment::Attachment;

/// Maximum number of filters in one command. Applying so many takes a few milliseconds.
const FILTERS_MAX: usize = 1_000;

/// Changes the subscriptions that a shard stores for the session of one connection.
pub(super) struct StoredFilters {
    cluster: Cluster,
    shard: ShardId,
    client: String,
    epoch: Epoch,
}

impl Attachment {
    pub(super) fn stored_filters(&self) -> StoredFilters {
        StoredFilters {
            cluster: self.node.cluster.clone(),
            shard: self.shard,
            client: self.client.to_string(),
            epoch: self.epoch,
        }
    }
}

impl StoredFilters {
    /// Stores subscriptions. `None`: none of them is stored.
    pub(super) async fn subscribe(
        self,
        subscriptions: Vec<proto::Subscription>,
    ) -> Option<proto::Subscribed> {
        let mut stored = proto::Subscribed::default();
        for part in parts(&subscriptions) {
            let command = Command::Subscribe(proto::Subscribe {
                client: self.client.clone(),
                epoch: self.epoch.0,
                subscriptions: part.to_vec(),
            });
            let Some(Response::Subscribed(subscribed)) = self.ask(command).await else {
                self.take_back(&subscriptions, &stored.existed);
                return None;
            };
            stored.existed.extend(subscribed.existed);
            stored.unannounced.extend(subscribed.unannounced);
            stored.index = subscribed.index;
        }
        Some(stored)
    }

    /// Removes filters. `hand_over`: shared subscriptions among them whose messages go to other
    /// members.
    ///
    /// # Errors
    /// The number of filters that were removed before it failed.
    pub(super) async fn unsubscribe(
        self,
        filters: Vec<String>,
        hand_over: HashSet<String>,
        sent_before: u64,
    ) -> Result<(), usize> {
        let mut out = 0;
        for part in parts(&filters) {
            let to_others = part.iter().filter(|filter| hand_over.contains(*filter));
            let command = Command::Unsubscribe(proto::Unsubscribe {
                client: self.client.clone(),
                epoch: self.epoch.0,
                filters: part.to_vec(),
                hand_over: to_others.cloned().collect(),
                sent_before,
            });
            if !matches!(self.ask(command).await, Some(Response::Done(_))) {
                return Err(out);
            }
            out += part.len();
        }
        Ok(())
    }

    /// Removes filters without waiting for the answer.
    pub(super) fn unsubscribe_soon(&self, filters: &[String]) {
        for part in filters.chunks(FILTERS_MAX) {
            let command = Command::Unsubscribe(proto::Unsubscribe {
                client: self.client.clone(),
                epoch: self.epoch.0,
                filters: part.to_vec(),
                ..proto::Unsubscribe::default()
            });
            let command = cluster::command(command);
            self.cluster
                .shards()
                .propose_soon(self.shard, command, Duration::ZERO);
        }
    }

    /// Removes new subscriptions again after a failure: the client is told that it has none of
    /// them.
    fn take_back(&self, subscriptions: &[proto::Subscription], existed: &[bool]) {
        let stored = subscriptions.iter().zip(existed);
        let new = stored.filter(|(_, existed)| !**existed);
        let new: Vec<String> = new.map(|(subscription, _)| subscription.filter.clone()).collect();
        self.unsubscribe_soon(&new);
    }

    async fn ask(&self, command: Command) -> Option<Response> {
        let command = cluster::command(command);
        let answered = self.cluster.shards().request(self.shard, command).await;
        answered.ok()?.response
    }
}

/// Splits filters into commands. There is always at least one: its answer also tells whether the
/// session still belongs to this connection.
fn parts<T>(all: &[T]) -> impl Iterator<Item = &[T]> {
    let first = all.len().min(FILTERS_MAX);
    let (first, rest) = all.split_at(first);
    std::iter::once(first).chain(rest.chunks(FILTERS_MAX))
}
