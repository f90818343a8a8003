//! The backlogs of shared subscriptions in a sample of the history.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cluster::StreamStatus;
use tokio::time::timeout;

use crate::node::Node;

/// Groups that a sample names, and the bytes of their names. Both bound the history file.
const GROUPS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 1024;
/// Shorter than the interval between samples, so that a slow node does not cost the whole sample.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// Unfinished messages at one time.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Backlogs {
    /// `None` if a partition did not answer.
    pub(super) total: Option<u64>,
    /// The largest backlogs that are known and not empty, by group.
    pub(super) largest: BTreeMap<String, u64>,
}

impl Backlogs {
    /// Asks all nodes, unless there is no group.
    pub(super) async fn current(node: &Node) -> Self {
        let Ok(operator) = node.ready() else {
            return Self::default();
        };
        let streams = operator.cluster().streams();
        if !streams.all().iter().any(|stream| stream.is_group()) {
            return Self::of(&[]);
        }
        let status = timeout(STATUS_TIMEOUT, streams.status()).await;
        status.map_or_else(|_| Self::default(), |status| Self::of(&status))
    }

    fn of(status: &[StreamStatus]) -> Self {
        let backlog = |group: &StreamStatus| -> Option<u64> {
            let partitions = group.partitions.iter();
            partitions.map(|facts| Some(facts.as_ref()?.backlog)).sum()
        };
        let groups = status.iter().filter(|status| status.stream.is_group());
        let mut groups: Vec<_> = groups.map(|group| (&group.stream.name, backlog(group))).collect();
        groups.sort_by_key(|(_, backlog)| Reverse(*backlog));
        let (mut largest, mut name_bytes) = (BTreeMap::new(), 0);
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
    use std::sync::Arc;

    use cluster::proto::{PartitionFacts, Stream};

    use super::*;

    fn group(name: &str, backlogs: &[Option<u64>]) -> StreamStatus {
        let facts = |backlog| PartitionFacts {
            backlog,
            ..PartitionFacts::default()
        };
        StreamStatus {
            stream: Arc::new(Stream {
                name: format!("$share/{name}/jobs"),
                ..Stream::default()
            }),
            partitions: backlogs.iter().map(|backlog| backlog.map(facts)).collect(),
        }
    }

    #[test]
    fn partition_without_an_answer_leaves_a_gap() {
        let backlogs = Backlogs::of(&[group("a", &[Some(1), Some(2)]), group("b", &[Some(5), None])]);
        assert_eq!(backlogs.total, None);
        assert_eq!(backlogs.largest, [("$share/a/jobs".to_owned(), 3)].into());
    }

    #[test]
    fn only_the_largest_backlogs_with_short_names_are_listed() {
        let mut groups = Vec::from_iter((0..20).map(|size| group(&size.to_string(), &[Some(size)])));
        let backlogs = Backlogs::of(&groups);
        assert_eq!((backlogs.total, backlogs.largest.len()), (Some(190), GROUPS_MAX));
        assert_eq!(backlogs.largest.values().min(), Some(&4));

        groups.splice(2.., [group(&"x".repeat(NAME_BYTES_MAX), &[Some(9)])]);
        let backlogs = Backlogs::of(&groups);
        assert_eq!(backlogs.total, Some(10));
        assert_eq!(Vec::from_iter(backlogs.largest.keys()), ["$share/1/jobs"]);
    }
}
