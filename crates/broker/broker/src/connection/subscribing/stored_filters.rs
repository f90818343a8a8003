//! Stores the filters of one packet in the session's shard. Long lists are split into several
//! commands, because the whole shard waits while a command is applied.

use cluster::proto::{self, shard_command::Command, shard_response::Response};
use hash_maps::HashSet;

use crate::connection::handle::SessionHandle;

/// Maximum number of filters in one command. Applying this many takes a few milliseconds.
const FILTERS_MAX: usize = 1_000;

/// Stores subscriptions. Returns `None` if none of them is stored.
pub(super) async fn subscribe(
    handle: SessionHandle,
    subscriptions: Vec<proto::Subscription>,
) -> Option<proto::Subscribed> {
    let mut stored = proto::Subscribed::default();
    for part in parts(&subscriptions) {
        let command = Command::Subscribe(proto::Subscribe {
            client: handle.client().to_string(),
            epoch: handle.epoch.0,
            subscriptions: part.to_vec(),
        });
        let Some(Response::Subscribed(subscribed)) = ask(&handle, command).await else {
            take_back(&handle, &subscriptions, &stored.existed);
            return None;
        };
        stored.existed.extend(subscribed.existed);
        stored.unannounced.extend(subscribed.unannounced);
        stored.index = subscribed.index;
    }
    Some(stored)
}

/// Removes filters. `hand_over` names the shared subscriptions among them whose messages go to
/// other members.
///
/// # Errors
/// The number of filters that were removed before it failed.
pub(super) async fn unsubscribe(
    handle: SessionHandle,
    filters: Vec<String>,
    hand_over: HashSet<String>,
    sent_before: u64,
) -> Result<(), usize> {
    let mut removed = 0;
    for part in parts(&filters) {
        let to_others = part.iter().filter(|filter| hand_over.contains(*filter));
        let command = Command::Unsubscribe(proto::Unsubscribe {
            client: handle.client().to_string(),
            epoch: handle.epoch.0,
            filters: part.to_vec(),
            hand_over: to_others.cloned().collect(),
            sent_before,
        });
        if !matches!(ask(&handle, command).await, Some(Response::Done(_))) {
            return Err(removed);
        }
        removed += part.len();
    }
    Ok(())
}

/// Removes filters without waiting for the answer.
pub(super) fn unsubscribe_soon(handle: &SessionHandle, filters: &[String]) {
    for part in filters.chunks(FILTERS_MAX) {
        let command = Command::Unsubscribe(proto::Unsubscribe {
            client: handle.client().to_string(),
            epoch: handle.epoch.0,
            filters: part.to_vec(),
            ..proto::Unsubscribe::default()
        });
        handle.propose_soon(command);
    }
}

/// Removes new subscriptions again after a failure: the client is told that it has none of
/// them.
fn take_back(handle: &SessionHandle, subscriptions: &[proto::Subscription], existed: &[bool]) {
    let stored = subscriptions.iter().zip(existed);
    let new = stored.filter(|(_, existed)| !**existed);
    let new: Vec<String> = new.map(|(subscription, _)| subscription.filter.clone()).collect();
    unsubscribe_soon(handle, &new);
}

async fn ask(handle: &SessionHandle, command: Command) -> Option<Response> {
    let answered = handle
        .shards()
        .request(handle.shard, cluster::command(command))
        .await;
    answered.ok()?.response
}

/// Splits filters into commands. There is always at least one: its answer also tells whether the
/// session still belongs to this connection.
fn parts<T>(all: &[T]) -> impl Iterator<Item = &[T]> {
    let first = all.len().min(FILTERS_MAX);
    let (first, rest) = all.split_at(first);
    std::iter::once(first).chain(rest.chunks(FILTERS_MAX))
}
