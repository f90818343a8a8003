//! The backlogs of shared subscriptions in a sample of the history.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::Census;
use cluster::proto::Stream;

/// Groups that a sample names, and the bytes of their names. Both bound the history file.
const GROUPS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 1024;

/// Unfinished messages at one time.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Backlogs {
    /// `None` if a partition did not answer.
    pub(super) total: Option<u64>,
    /// The largest backlogs that are known and not empty, by group.
    pub(super) largest: BTreeMap<String, u64>,
}

impl Backlogs {
    pub(super) fn in_census(streams: &[Arc<Stream>], census: &Census) -> Self {
        let groups = streams.iter().filter(|stream| stream.is_group());
        let mut groups: Vec<_> = groups.map(|group| (&group.name, census.backlog(group))).collect();
        groups.sort_by_key(|(_, backlog)| Reverse(*backlog));
        let mut largest = BTreeMap::new();
        let mut name_bytes = 0;
        for (name, backlog) in groups.iter().take(GROUPS_MAX) {
            if let Some(backlog @ 1..) = *backlog
                && name_bytes + name.len() <= NAME_BYTES_MAX
            {
                name_bytes += name.len();
                largest.insert((*name).clone(), backlog);
            }
        }
        Self {
            total: groups.iter().map(|(_, backlog)| *backlog).sum(),
            largest,
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::proto::{PartitionBacklog, ShardCounts};

    use super::*;

    /// The name of a group, and the backlogs of its partitions. `None`: the shard did not answer.
    type GroupBacklogs = (String, Vec<Option<u64>>);

    fn group(name: &str, backlogs: &[Option<u64>]) -> GroupBacklogs {
        (format!("$share/{name}/jobs"), backlogs.to_vec())
    }

    /// Gives each partition a shard of its own.
    fn backlogs_of(groups: &[GroupBacklogs]) -> Backlogs {
        let (mut streams, mut shards) = (Vec::new(), Vec::new());
        for (id, (name, backlogs)) in (0..).zip(groups) {
            let numbers = (0..backlogs.len() as u32).map(|partition| id * 10 + partition);
            let stream = Stream {
                id: id.into(),
                name: name.clone(),
                shards: numbers.collect(),
                ..Stream::default()
            };
            shards.extend(stream.shards.iter().zip(backlogs).filter_map(|(shard, backlog)| {
                let (stream, messages) = (stream.id, (*backlog)?);
                Some(ShardCounts {
                    shard: *shard,
                    backlogs: vec![PartitionBacklog { stream, messages }],
                    ..ShardCounts::default()
                })
            }));
            streams.push(Arc::new(stream));
        }
        let census = Census {
            at: tokio::time::Instant::now(),
            members: Vec::new(),
            shards,
        };
        Backlogs::in_census(&streams, &census)
    }

    #[test]
    fn partition_without_an_answer_leaves_a_gap() {
        let backlogs = backlogs_of(&[group("a", &[Some(1), Some(2)]), group("b", &[Some(5), None])]);
        assert_eq!(backlogs.total, None);
        assert_eq!(backlogs.largest, [("$share/a/jobs".to_owned(), 3)].into());
    }

    #[test]
    fn only_the_largest_backlogs_with_short_names_are_listed() {
        let mut groups = Vec::from_iter((0..20).map(|size| group(&size.to_string(), &[Some(size)])));
        let backlogs = backlogs_of(&groups);
        assert_eq!((backlogs.total, backlogs.largest.len()), (Some(190), GROUPS_MAX));
        assert_eq!(backlogs.largest.values().min(), Some(&4));

        groups.splice(2.., [group(&"x".repeat(NAME_BYTES_MAX), &[Some(9)])]);
        let backlogs = backlogs_of(&groups);
        assert_eq!(backlogs.total, Some(10));
        assert_eq!(Vec::from_iter(backlogs.largest.keys()), ["$share/1/jobs"]);
    }
}
