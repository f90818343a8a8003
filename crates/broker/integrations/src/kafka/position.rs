//! A consumer's position in one partition, in the form in which Kafka and the cluster keep it.

use cluster::proto::ConsumerOffset;

use crate::consume::{Partition, Record};

/// The first word of the metadata of this program's commits.
pub(super) const METADATA_MARK: &str = "flotilla";

#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(super) struct Position {
    /// The offset of the first unfinished record.
    pub(super) offset: u64,
    /// The last finished record. Markers of transactions may follow it.
    pub(super) last: Option<Fingerprint>,
    /// The topic that the offset is meant for, if there is no `last` to tell it.
    pub(super) origin: Origin,
}

/// The facts by which a consumed record is recognized. Times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Fingerprint {
    pub(super) offset: u64,
    pub(super) own_ms: u64,
    pub(super) read_ms: u64,
    /// `None`: version 0.7.0 has committed it. `offset` may then be that of a marker.
    pub(super) origin: Option<Origin>,
}

/// Hashes of the ids of a topic and its cluster. 0: the servers have not told it.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(super) struct Origin {
    pub(super) cluster: u64,
    pub(super) topic: u64,
}

impl Origin {
    /// Whether the topic was deleted and created again, and is now this one.
    pub(super) fn is_replaced_by(self, now: Self) -> bool {
        self.cluster == now.cluster && self.topic != now.topic && self.topic != 0 && now.topic != 0
    }

    fn parse(offset: u64, metadata: &str) -> Option<Self> {
        let words = metadata.strip_prefix(&format!("{METADATA_MARK} {offset} in "))?;
        let (cluster, topic) = words.split_once(' ')?;
        Some(Self {
            cluster: cluster.parse().ok()?,
            topic: topic.parse().ok()?,
        })
    }
}

impl Fingerprint {
    /// `None`: the record has no time.
    pub(super) fn of(record: &Record, origin: Origin) -> Option<Self> {
        Some(Self {
            offset: record.offset(),
            own_ms: record.time_ms?,
            read_ms: record.read_ms,
            origin: Some(origin),
        })
    }

    /// Later records are newer than this time. A producer's clock may be ahead.
    pub(super) fn passed_ms(self) -> u64 {
        self.own_ms.min(self.read_ms)
    }

    fn parse(next: u64, metadata: &str) -> Option<Self> {
        // A mirror may copy the metadata to another offset, where it means nothing.
        let words = metadata.strip_prefix(&format!("{METADATA_MARK} {next} "))?;
        let numbers: Option<Vec<u64>> = words.split(' ').map(|word| word.parse().ok()).collect();
        let (own_ms, read_ms, offset, origin) = match numbers?[..] {
            [own, read] => (own, read, next.checked_sub(1)?, None),
            [own, read, offset, cluster, topic, ..] => (own, read, offset, Some(Origin { cluster, topic })),
            _ => return None,
        };
        (offset < next).then_some(Self {
            offset,
            own_ms,
            read_ms,
            origin,
        })
    }
}

impl Position {
    /// A position that has no record to compare.
    pub(super) fn at(offset: u64) -> Self {
        Self {
            offset,
            ..Self::default()
        }
    }

    pub(super) fn parse(offset: u64, metadata: &str) -> Self {
        let last = Fingerprint::parse(offset, metadata);
        let origin = Origin::parse(offset, metadata).unwrap_or_default();
        Self { offset, last, origin }
    }

    /// The position in a partition, if the list has one.
    pub(super) fn find(list: &[ConsumerOffset], (topic, partition): &Partition) -> Option<Self> {
        let is_own = |one: &&ConsumerOffset| one.partition == *partition as u32 && *one.topic == **topic;
        let found = list.iter().find(is_own)?;
        Some(Self::parse(found.offset, &found.metadata))
    }

    /// The offset at which a new consumer begins to fetch.
    pub(super) fn first_fetched(self) -> u64 {
        self.last.map_or(self.offset, |last| last.offset)
    }

    pub(super) fn metadata(self) -> String {
        let mut text = format!("{METADATA_MARK} {}", self.offset);
        if let Some(last) = self.last {
            text += &format!(" {} {}", last.own_ms, last.read_ms);
            if let Some(Origin { cluster, topic }) = last.origin {
                text += &format!(" {} {cluster} {topic}", last.offset);
            }
        } else if self.origin.topic != 0 {
            text += &format!(" in {} {}", self.origin.cluster, self.origin.topic);
        }
        text
    }

    pub(super) fn saved(self, (topic, partition): &Partition) -> ConsumerOffset {
        ConsumerOffset {
            topic: topic.to_string(),
            partition: *partition as u32,
            offset: self.offset,
            metadata: self.metadata(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_of_this_and_the_last_version_is_kept() {
        for (metadata, last) in [("flotilla 10 500 900", 9), ("flotilla 10 500 900 7 1 2", 7)] {
            let position = Position::parse(10, metadata);
            assert_eq!(
                (position.first_fetched(), &*position.metadata()),
                (last, metadata)
            );
        }
    }

    #[test]
    fn a_position_without_a_record_keeps_its_topic() {
        let position = Position {
            origin: Origin { cluster: 1, topic: 2 },
            ..Position::at(10)
        };
        assert_eq!(Position::parse(10, &position.metadata()), position);
        assert_eq!(Position::parse(12, &position.metadata()), Position::at(12));
    }

    #[test]
    fn offsets_of_others_are_taken_as_they_are() {
        for metadata in [
            "",
            "flotilla 12 500 900",
            "flotilla 10 500 900 10 1 2",
            "flotilla 10 x y",
        ] {
            assert_eq!(Position::parse(10, metadata), Position::at(10));
        }
    }

    #[test]
    fn a_record_from_the_future_hides_no_later_one() {
        let position = Position::parse(10, "flotilla 10 9000 1000 9 1 2");
        assert_eq!(position.last.unwrap().passed_ms(), 1000);
    }

    #[test]
    fn only_another_known_id_in_the_same_cluster_is_a_new_topic() {
        let origin = |cluster, topic| Origin { cluster, topic };
        assert!(origin(1, 2).is_replaced_by(origin(1, 3)));
        for now in [origin(1, 2), origin(4, 3), origin(1, 0)] {
            assert!(!origin(1, 2).is_replaced_by(now) && !now.is_replaced_by(origin(1, 2)));
        }
    }
}
