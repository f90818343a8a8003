//! Advice in the overview: restarts that are due, and ways to let the cluster carry more.

use std::sync::Arc;

use cluster::Census;
use cluster::proto::Stream;

/// One suggestion for each node whose file has changes that need a restart.
pub(crate) fn restarts(pending: &[api::PendingKeys]) -> Vec<String> {
    let texts = pending.iter().map(|pending| {
        let keys = access_lists::some_of(pending.keys.iter(), crate::alarms::KEYS_SHOWN);
        format!("Restart {} to apply {keys}.", pending.node)
    });
    texts.collect()
}

/// Names the busy worker groups that have fewer partitions than the cluster has nodes, and the
/// streams that wait for their new ones.
pub(crate) fn more_partitions(streams: &[Arc<Stream>], census: &Census) -> Vec<String> {
    let nodes: Vec<_> = census.members.iter().flat_map(|(_, numbers)| numbers).collect();
    let is_busy = |group: &&Arc<Stream>| {
        group.is_shared() && nodes.iter().any(|node| node.busy_groups.contains(&group.id))
    };
    let suggest = |group: &Arc<Stream>| {
        let present = group.shards.len();
        let better = better_count(present, nodes.len(), census.shards.len())?;
        Some(format!(
            "At most {present} of {} nodes carry the busy group {}. Declare it with {better} partitions.",
            nodes.len(),
            group.name
        ))
    };
    let waiting = streams.iter().filter(|stream| stream.is_growing()).map(|stream| {
        format!(
            "The new partitions of {} are not in use yet. They need a leader for each shard.",
            stream.name
        )
    });
    waiting
        .chain(streams.iter().filter(is_busy).filter_map(suggest))
        .collect()
}

/// The partitions after the doublings that give every node one, if a third of the nodes has none.
fn better_count(partitions: usize, nodes: usize, shards: usize) -> Option<usize> {
    let mut better = partitions;
    while better < nodes && 2 * better <= shards.min(cluster::PARTITIONS_MAX as usize) {
        better *= 2;
    }
    (better > partitions && 3 * partitions <= 2 * nodes).then_some(better)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_partitions_are_suggested_if_nodes_and_shards_can_use_them() {
        let suggested = [3, 5, 6, 9, 40].map(|nodes| better_count(4, nodes, 64));
        assert_eq!(suggested, [None, None, Some(8), Some(16), Some(16)]);
        assert_eq!(better_count(4, 9, 6), None);
        assert_eq!(better_count(16, 40, 64), None);
    }
}
