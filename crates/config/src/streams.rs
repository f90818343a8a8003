//! `[[streams]]`: streams and groups that the node declares in its cluster.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use mqtt_topic::{SubscriptionFilter, TopicFilter, expand_queue};

use super::section::{Problem, Section};
use super::{ByteSize, StreamKey, TimeSpan};

const STREAMS_MAX: usize = 1000;
const FILTERS_MAX: usize = 16;
const PARTITIONS: RangeInclusive<u32> = 1..=16;
const DELIVERIES: RangeInclusive<u32> = 3..=1000;

section! {
    /// Declared streams, and declared groups of shared subscriptions: one `[[streams]]` block each,
    /// at most 1,000. The node declares them in the cluster when it is ready, and after each
    /// reload. Removing a block deletes nothing.
    pub struct Stream {
        /// Name of a stream, which clients read as `$stream/NAME`. The name of a group is its
        /// complete `$share/NAME/FILTER` or `$queue/FILTER`.
        name: String = String::new();
        /// Topic filters whose messages a stream stores, 1 to 16. A group has its filter in its
        /// name instead.
        filters: Vec<String> = Vec::new();
        /// Number of partitions, 1 to 16 and at most `storage.shards`. It cannot be changed later.
        /// Not set: 4, or the number of the existing stream.
        partitions: Option<u32> = None;
        /// Selects the partition of a message: the publisher's client id, or the topic. Messages
        /// with the same key keep their order. It cannot be changed later. Not set: the key of the
        /// existing stream. A new one gets `client`, or `topic` if it is a group and
        /// `mqtt.shared_strategy` is `hash-topic`.
        key: Option<StreamKey> = None;
        /// Age up to which messages are kept. A group keeps finished messages this long, for a
        /// rewind, and never drops unfinished ones by age. 0s: a stream has no age limit, and a
        /// group keeps no finished messages.
        keep_for: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_days(3650);
        /// Size of all partitions together. Beyond it, a stream loses its oldest messages, and a
        /// group does as `queues.when_full` says. 0B: only `queues.disk_bytes_max` limits it.
        bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1 << 20);
        /// Failed deliveries after which a message of a group becomes a dead letter, 3 to 1,000.
        /// Not set: 20.
        deliveries_max: Option<u32> = None;
        /// Whether a group gives stored QoS 0 messages with QoS 1 to members that have subscribed
        /// with QoS 1 or 2. Not set: a declared group keeps its value. Another one gets `true`,
        /// once all nodes run version 0.3.0 or later.
        raise_qos_0: Option<bool> = None;
    }
}

impl Stream {
    /// The name in the cluster, where `$queue/FILTER` is `$share/$queue/FILTER`.
    pub fn cluster_name(&self) -> String {
        expand_queue(&self.name)
    }

    fn is_group(&self) -> bool {
        self.cluster_name().starts_with("$share/")
    }

    fn check(&self, path: &str, shards: u16, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        let found = [
            ("name", self.name_problem()),
            ("filters", self.filters_problem()),
            ("partitions", self.partitions_problem(shards)),
            ("deliveries_max", self.deliveries_problem()),
        ];
        for (key, message) in found {
            problems.extend(message.map(|message| Problem::new(format!("{path}.{key}"), message)));
        }
    }

    fn name_problem(&self) -> Option<String> {
        let name = &self.name;
        if name.is_empty() {
            return Some("is missing: add `name = \"NAME\"`, or `name = \"$share/NAME/FILTER\"`".to_owned());
        }
        if self.is_group() {
            let error = SubscriptionFilter::parse(self.cluster_name().into()).err()?;
            return Some(format!("{name:?} is not a valid `$share/NAME/FILTER`: {error}"));
        }
        name.starts_with('$').then(|| {
            format!("{name:?} starts with `$`: remove it, or write `$share/NAME/FILTER` for a group")
        })
    }

    fn filters_problem(&self) -> Option<String> {
        match (self.is_group(), self.filters.len()) {
            (true, 0) => None,
            (true, _) => Some(format!(
                "{:?} has no effect, since a group has its filter in its name: remove this key",
                self.filters
            )),
            // It is not known whether a stream or a group was meant.
            (false, 0) if self.name_problem().is_some() => None,
            (false, 0) => {
                Some("is missing: add topic filters, such as `filters = [\"sensors/#\"]`".to_owned())
            }
            (false, 1..=FILTERS_MAX) => self.filters.iter().find_map(|filter| {
                let error = TopicFilter::parse(filter.as_str().into()).err()?;
                Some(format!("{filter:?} is not a valid topic filter: {error}"))
            }),
            (false, count) => Some(format!(
                "{count} filters are more than {FILTERS_MAX}: combine some with wildcards"
            )),
        }
    }

    fn partitions_problem(&self, shards: u16) -> Option<String> {
        let partitions = self.partitions?;
        out_of_range(partitions, PARTITIONS).or_else(|| {
            (partitions > shards.into())
                .then(|| format!("{partitions} is more than `storage.shards` ({shards})"))
        })
    }

    fn deliveries_problem(&self) -> Option<String> {
        let deliveries = self.deliveries_max?;
        match self.is_group() {
            true => out_of_range(deliveries, DELIVERIES),
            false => Some(format!(
                "{deliveries} has no effect, since only groups have dead letters: remove this key"
            )),
        }
    }
}

fn out_of_range(value: u32, range: RangeInclusive<u32>) -> Option<String> {
    let (min, max) = (range.start(), range.end());
    (!range.contains(&value)).then(|| format!("{value} is out of range ({min} to {max})"))
}

/// Checks each block, and that no name occurs twice.
pub(super) fn check_all(streams: &[Stream], shards: u16, problems: &mut Vec<Problem>) {
    if streams.len() > STREAMS_MAX {
        let message = format!("{} streams and groups are more than {STREAMS_MAX}", streams.len());
        problems.push(Problem::new("streams", message));
    }
    let mut names = HashSet::new();
    for (index, stream) in streams.iter().enumerate() {
        let path = format!("streams[{index}]");
        stream.check(&path, shards, problems);
        if !names.insert(stream.cluster_name()) && !stream.name.is_empty() {
            let message = format!("{:?} is declared twice: remove one of the blocks", stream.name);
            problems.push(Problem::new(format!("{path}.name"), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(streams: &[Stream], shards: u16) -> Vec<String> {
        let mut problems = Vec::new();
        check_all(streams, shards, &mut problems);
        problems.iter().map(Problem::to_string).collect()
    }

    fn named(name: &str) -> Stream {
        Stream {
            name: name.to_owned(),
            ..Stream::default()
        }
    }

    #[test]
    fn numbers_are_accepted_up_to_their_bounds() {
        let group = |partitions, deliveries| Stream {
            partitions: Some(partitions),
            deliveries_max: Some(deliveries),
            ..named("$share/workers/jobs/#")
        };
        for (partitions, deliveries, mistakes) in [(1, 3, 0), (16, 1000, 0), (0, 2, 2), (17, 1001, 2)] {
            let found = problems(&[group(partitions, deliveries)], 32);
            assert_eq!(found.len(), mistakes, "{found:?}");
        }
        assert_eq!(
            problems(&[group(9, 3)], 8),
            ["streams[0].partitions: 9 is more than `storage.shards` (8)"]
        );
    }

    #[test]
    fn filters_and_blocks_are_accepted_up_to_their_limits() {
        let stream = |count| Stream {
            filters: (0..count).map(|number| format!("site/{number}/#")).collect(),
            ..named("sites")
        };
        assert_eq!(problems(&[stream(16)], 16), [""; 0]);
        assert!(problems(&[stream(17)], 16)[0].starts_with("streams[0].filters: 17 filters"));
        let groups = Vec::from_iter((0..1001).map(|number| named(&format!("$queue/{number}"))));
        assert_eq!(problems(&groups[..1000], 16), [""; 0]);
        assert_eq!(
            problems(&groups, 16),
            ["streams: 1001 streams and groups are more than 1000"]
        );
    }

    #[test]
    fn both_spellings_of_a_queue_are_one_group() {
        let found = problems(&[named("$share/$queue/jobs"), named("$queue/jobs")], 16);
        assert_eq!(
            found,
            ["streams[1].name: \"$queue/jobs\" is declared twice: remove one of the blocks"]
        );
    }
}
