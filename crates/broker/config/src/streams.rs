//! `[[streams]]`: streams and groups that the node declares in its cluster.
//!
//! The limits of a declaration are those of the cluster, which `server` applies to each block.

use std::collections::HashSet;

use mqtt_topic::expand_queue;

use super::section::{Problem, Section};
use super::{ByteSize, StreamKey, TimeSpan};

section! {
    /// Declared streams, and declared groups of shared subscriptions: one `[[streams]]` block each,
    /// at most 1,000. The node declares them in the cluster before it is ready, and after each
    /// reload. An existing stream gets only the keys that have changed in its block. Removing a
    /// block deletes nothing.
    #[marks(Reloadable)]
    pub struct Stream {
        /// Name of a stream, which clients read as `$stream/NAME`. The name of a group is its
        /// complete `$share/NAME/FILTER` or `$queue/FILTER`.
        #[marks(Required)]
        name: String = String::new();
        /// Topic filters whose messages a stream stores, 1 to 16. A group has its filter in its
        /// name instead.
        #[marks(Filters(16))]
        filters: Vec<String> = Vec::new();
        /// Number of partitions, 1 to 16 and at most `storage.shards`. It can be multiplied later.
        /// Not set: 4, or the number of the existing stream.
        #[marks(Between(1, 16))]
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
        #[marks(Between(3, 1000))]
        deliveries_max: Option<u32> = None;
        /// Whether a group gives stored QoS 0 messages with QoS 1 to members that have subscribed
        /// with QoS 1 or 2. Not set: a declared group keeps its value. Another one gets `true`.
        raise_qos_0: Option<bool> = None;
        /// Unacknowledged messages that each member of a group may have, up to 65,535. Not set or
        /// 0: only the client's own window applies.
        #[marks(Between(0, 65_535))]
        in_flight_max: Option<u32> = None;
    }
}

impl Stream {
    /// The name in the cluster, where `$queue/FILTER` is `$share/$queue/FILTER`.
    pub fn cluster_name(&self) -> String {
        expand_queue(&self.name)
    }

    fn check(&self, path: &str, shards: u16, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        let mut report =
            |key: &str, message: String| problems.push(Problem::new(format!("{path}.{key}"), message));
        let name = self.cluster_name();
        if name.is_empty() {
            report(
                "name",
                "is missing: add `name = \"NAME\"`, or `name = \"$share/NAME/FILTER\"`".to_owned(),
            );
        } else if name.starts_with('$') && !name.starts_with("$share/") {
            report(
                "name",
                format!("{name:?} starts with `$`: remove it, or write `$share/NAME/FILTER` for a group"),
            );
        }
        if let Some(partitions) = self.partitions
            && partitions > shards.into()
        {
            report(
                "partitions",
                format!("{partitions} is more than `storage.shards` ({shards})"),
            );
        }
        if self.deliveries_max == Some(0) {
            report(
                "deliveries_max",
                "0 is too few: raise it, or remove this key".to_owned(),
            );
        }
    }
}

/// Checks each block, and that no name occurs twice.
pub(super) fn check_all(streams: &[Stream], shards: u16, problems: &mut Vec<Problem>) {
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
    fn partitions_are_limited_by_the_shards() {
        let group = |partitions| Stream {
            partitions: Some(partitions),
            ..named("$share/workers/jobs/#")
        };
        assert_eq!(problems(&[group(8)], 8), [""; 0]);
        assert_eq!(
            problems(&[group(9)], 8),
            ["streams[0].partitions: 9 is more than `storage.shards` (8)"]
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
