//! Gives groups with persistent members a backlog, and deletes the backlogs of groups that have
//! ended. SUBSCRIBE does the same at once. This task covers upgrades, restores and expired
//! sessions.
//!
//! A group is a shared subscription, and its backlog is a replicated stream from which the members
//! take their messages. One node does this work for the cluster. Backlogs that an operator has
//! declared are never deleted here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{GroupLimit, ShareStrategy, StreamError, StreamPolicy};
use config::SharedStrategy;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use crate::node::Node;
use crate::routing::backlog::opening;

const INTERVAL: Duration = Duration::from_secs(1);
/// A backlog is deleted after this time without members. Members that only their shard knows take a
/// few seconds to become known. Meanwhile the backlog gets no messages.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two warnings about groups without a backlog.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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
    }
}

pub(crate) async fn run(node: Arc<Node>) {
    let mut abandoned = Abandoned::new();
    let mut next_warning = Instant::now();
    loop {
        sleep_until(cluster::next_tick(INTERVAL)).await;
        let streams = node.cluster.streams();
        if !streams.are_managed_here() {
            abandoned.clear();
            continue;
        }
        let lacking = without_backlog(&node);
        if Instant::now() >= next_warning && warn_of_limits(&lacking) {
            next_warning = Instant::now() + WARNING_INTERVAL;
        }
        let opened = open(&node, &lacking).await;
        if let Err(error) = opened.and(close(&node, &mut abandoned).await) {
            debug!(%error, "changing the backlog of a group failed: trying again");
        }
    }
}

/// The groups that should have a backlog and have none, each with the limit that prevents it.
pub(crate) fn without_backlog(node: &Node) -> Vec<(Arc<str>, Option<GroupLimit>)> {
    let streams = node.cluster.streams();
    if !node.dispatcher.share_policy.prefer_connected {
        return Vec::new();
    }
    let mut groups = node.dispatcher.router.all_groups();
    groups.retain(|group| streams.find(&group.name).is_none() && group.persistent() > 0);
    if groups.is_empty() {
        return Vec::new();
    }
    groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let room = streams.group_room();
    groups
        .iter()
        .map(|group| {
            let quota = node.tenants().streams_max_for(&group.name);
            (group.name.clone(), room.limit_for(&group.name, quota))
        })
        .collect()
}

/// Logs the first group that a limit keeps from its backlog. Returns false if there is none.
fn warn_of_limits(lacking: &[(Arc<str>, Option<GroupLimit>)]) -> bool {
    let mut limited = lacking
        .iter()
        .filter_map(|(group, limit)| Some((group, (*limit)?)));
    let Some((group, limit)) = limited.next() else {
        return false;
    };
    let others = limited.count();
    warn!(
        ?group,
        others,
        limit = limit.as_str(),
        "a group gets no backlog: its messages wait in its members' sessions"
    );
    true
}

async fn open(node: &Node, lacking: &[(Arc<str>, Option<GroupLimit>)]) -> Result<(), StreamError> {
    let streams = node.cluster.streams();
    for (group, _) in lacking.iter().filter(|(_, limit)| limit.is_none()) {
        let mut open = opening(&node.dispatcher, 0);
        open.tenant_streams_max = node.tenants().streams_max_for(group);
        streams.open_group(group, open).await?;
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
