//! Gives groups with persistent members a backlog, and deletes the backlogs of groups that have
//! ended. SUBSCRIBE does the same at once. This task covers upgrades, restores and expired
//! sessions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{STREAMS_MAX, ShareStrategy, StreamError, StreamPolicy};
use config::{SharedStrategy, WhenFull};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info};

use crate::node::Node;
use crate::routing::backlog::opening;

const INTERVAL: Duration = Duration::from_secs(1);
/// A backlog is deleted after this time without members. Members that a restore has added take a
/// few seconds to become known. Meanwhile the backlog gets no messages.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(10);

/// The time since which each group has been without members, by the version of its stream.
type Abandoned = BTreeMap<u64, Instant>;

pub(crate) fn policy(node: &Node) -> StreamPolicy {
    let queues = &node.live().queues;
    StreamPolicy {
        strategy: match node.dispatcher.share_policy.strategy {
            SharedStrategy::RoundRobin => ShareStrategy::RoundRobin,
            SharedStrategy::Random => ShareStrategy::Random,
            SharedStrategy::Sticky => ShareStrategy::Sticky,
            SharedStrategy::HashClient => ShareStrategy::HashClient,
            SharedStrategy::HashTopic => ShareStrategy::HashTopic,
        },
        bytes_max: queues.disk_bytes_max.get(),
        refuses: queues.when_full == WhenFull::DropNew,
    }
}

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let rounds = async {
        let mut abandoned = Abandoned::new();
        loop {
            sleep_until(cluster::next_tick(INTERVAL)).await;
            let streams = node.cluster.streams();
            if !streams.are_managed_here() {
                abandoned.clear();
            } else if let Err(error) = open(&node).await.and(close(&node, &mut abandoned).await) {
                debug!(%error, "changing the backlog of a group failed: trying again");
            }
        }
    };
    node.stopping.run_until_cancelled(rounds).await;
}

async fn open(node: &Node) -> Result<(), StreamError> {
    let streams = node.cluster.streams();
    let dispatcher = &node.dispatcher;
    if !dispatcher.share_policy.prefer_connected {
        return Ok(());
    }
    let room = STREAMS_MAX.saturating_sub(streams.all().len());
    let groups = dispatcher.router.all_groups().into_iter();
    let lacking = groups.filter(|group| group.persistent() > 0 && streams.find(&group.name).is_none());
    for group in lacking.take(room) {
        streams.open_group(&group.name, opening(dispatcher, 0)).await?;
    }
    Ok(())
}

async fn close(node: &Node, abandoned: &mut Abandoned) -> Result<(), StreamError> {
    let streams = node.cluster.streams();
    let before = std::mem::take(abandoned);
    // The version is read before the members: one that joins later changes it.
    for stream in streams.all() {
        if stream.is_declared || node.dispatcher.router.group(&stream.name).is_some() {
            continue;
        }
        let since = before.get(&stream.version).copied().unwrap_or_else(Instant::now);
        abandoned.insert(stream.version, since);
        if since.elapsed() >= ABANDONED_TIMEOUT {
            streams.close(&stream).await?;
            info!(group = ?stream.name, "backlog deleted: the group has no members");
        }
    }
    Ok(())
}
