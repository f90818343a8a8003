//! Compares a `[[streams]]` block with its earlier version, and with its stream in the cluster.

use std::collections::BTreeMap;

use api::ConfigDifference;
use broker::config::{ByteSize, Stream, StreamKey, TimeSpan};
use cluster::proto::{self, DeclareStream};
use toml::{Table, Value};

/// Blocks by the names that their streams have in the cluster.
pub(super) type Blocks = BTreeMap<String, Stream>;

pub(super) fn by_name(blocks: &[Stream]) -> Blocks {
    let named = blocks.iter().map(|block| (block.cluster_name(), block.clone()));
    named.collect()
}

pub(super) fn declaration(block: &Stream) -> DeclareStream {
    DeclareStream {
        filters: block.filters.clone(),
        partitions: block.partitions,
        is_keyed_by_topic: block.key.map(|key| key == StreamKey::Topic),
        keep_for_ms: u64::try_from(block.keep_for.get().as_millis()).unwrap_or(u64::MAX),
        bytes_max: block.bytes_max.get(),
        deliveries_max: block.deliveries_max.unwrap_or(0),
        raises_qos_0: block.raise_qos_0,
        in_flight_max: block.in_flight_max,
        ..DeclareStream::default()
    }
}

/// The declaration that applies the keys which have changed since the `earlier` block, if any have.
/// A stream that is missing, or that only its members have created, gets the whole block.
pub(super) fn due_declaration(
    block: &Stream,
    earlier: Option<&Stream>,
    present: Option<&proto::Stream>,
) -> Option<DeclareStream> {
    let new = declaration(block);
    let Some(present) = present.filter(|stream| stream.is_declared) else {
        return Some(new);
    };
    // An added block changes the keys that it sets.
    let old = earlier.map(declaration).unwrap_or_default();
    if new == old {
        return None;
    }
    let kept = declaration(&block_of(present));
    Some(DeclareStream {
        filters: changed(old.filters, new.filters).unwrap_or(kept.filters),
        keep_for_ms: changed(old.keep_for_ms, new.keep_for_ms).unwrap_or(kept.keep_for_ms),
        bytes_max: changed(old.bytes_max, new.bytes_max).unwrap_or(kept.bytes_max),
        deliveries_max: changed(old.deliveries_max, new.deliveries_max).unwrap_or(kept.deliveries_max),
        // The cluster keeps these if they are absent.
        partitions: changed(old.partitions, new.partitions).flatten(),
        is_keyed_by_topic: changed(old.is_keyed_by_topic, new.is_keyed_by_topic).flatten(),
        raises_qos_0: changed(old.raises_qos_0, new.raises_qos_0).flatten(),
        // Removing the key removes the limit.
        in_flight_max: changed(old.in_flight_max, new.in_flight_max).map(Option::unwrap_or_default),
        ..new
    })
}

fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
    (new != old).then_some(new)
}

/// The keys of a block whose values the stream does not have. Omitted keys count with their
/// default, unless they stand for the stream's present value.
pub(super) fn differences(block: &Stream, present: &proto::Stream) -> Vec<ConfigDifference> {
    let mut block = block.clone();
    block.name.clone_from(&present.name);
    if present.is_group() {
        block
            .deliveries_max
            .get_or_insert(proto::Stream::DELIVERIES_DEFAULT);
        block.in_flight_max.get_or_insert(0);
    }
    let keys_of = |block| Table::try_from(block).unwrap_or_default();
    let in_cluster = keys_of(block_of(present));
    let mut differences = Vec::new();
    for (key, value) in keys_of(block) {
        if let Some(other) = in_cluster.get(&key).filter(|other| **other != value) {
            differences.push(ConfigDifference {
                key,
                cluster: shown(other),
                file: shown(&value),
            });
        }
    }
    differences
}

fn shown(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The block that describes a stream as it is.
fn block_of(stream: &proto::Stream) -> Stream {
    let key = if stream.is_keyed_by_topic {
        StreamKey::Topic
    } else {
        StreamKey::Client
    };
    let mut block = Stream {
        name: stream.name.clone(),
        partitions: Some(stream.shards.len() as u32),
        key: Some(key),
        keep_for: TimeSpan::from_millis(stream.keep_for_ms),
        bytes_max: ByteSize::from_bytes(stream.bytes_max),
        ..Stream::default()
    };
    if stream.is_group() {
        block.deliveries_max = Some(stream.deliveries_max);
        block.raise_qos_0 = Some(stream.raises_qos_0);
        block.in_flight_max = Some(stream.in_flight_max);
    } else {
        block.filters.clone_from(&stream.filters);
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "partitions = 2\nbytes_max = '1MiB'\nraise_qos_0 = true\n";

    fn block(keys: &str) -> Stream {
        toml::from_str(&format!("name = '$queue/jobs'\n{keys}")).unwrap()
    }

    /// The group of `KEYS`, after an operator has changed all its settings.
    fn changed_group() -> proto::Stream {
        proto::Stream {
            name: "$share/$queue/jobs".to_owned(),
            filters: vec!["jobs".to_owned()],
            shards: vec![0, 1, 2, 3],
            is_declared: true,
            keep_for_ms: 1000,
            bytes_max: 8 << 20,
            deliveries_max: 5,
            ..proto::Stream::default()
        }
    }

    #[test]
    fn removing_in_flight_max_from_a_block_removes_the_limit() {
        let limited = block("in_flight_max = 2");
        let due = |new, old| due_declaration(new, Some(old), Some(&changed_group())).unwrap();
        let (plain, kept_longer) = (block(""), block("in_flight_max = 2\nkeep_for = '1h'"));
        assert_eq!(due(&limited, &plain).in_flight_max, Some(2));
        assert_eq!(due(&kept_longer, &limited).in_flight_max, None);
        assert_eq!(due(&plain, &limited).in_flight_max, Some(0));
    }

    #[test]
    fn an_unchanged_block_declares_only_a_missing_or_undeclared_stream() {
        let block = block(KEYS);
        let due = |present| due_declaration(&block, Some(&block), present);
        let declared = changed_group();
        let undeclared = proto::Stream {
            is_declared: false,
            ..changed_group()
        };
        assert_eq!(due(Some(&declared)), None);
        assert_eq!(due(Some(&undeclared)), Some(declaration(&block)));
        assert_eq!(due(None), Some(declaration(&block)));
    }

    #[test]
    fn only_added_changed_and_removed_keys_are_applied() {
        for (earlier, keys, expected) in [
            (Some(KEYS), format!("{KEYS}keep_for = '2s'"), (2000, 8 << 20, 5)),
            (Some(KEYS), KEYS.replace("1MiB", "2MiB"), (1000, 2 << 20, 5)),
            (
                Some("bytes_max = '1MiB'\ndeliveries_max = 3"),
                String::new(),
                (1000, 0, 0),
            ),
            (None, "deliveries_max = 3".to_owned(), (1000, 8 << 20, 3)),
        ] {
            let due = due_declaration(&block(&keys), earlier.map(block).as_ref(), Some(&changed_group()));
            let (keep_for_ms, bytes_max, deliveries_max) = expected;
            let expected = DeclareStream {
                keep_for_ms,
                bytes_max,
                deliveries_max,
                ..DeclareStream::default()
            };
            assert_eq!(due, Some(expected), "{keys}");
        }
    }

    #[test]
    fn differences_name_each_key_with_both_values() {
        let group = changed_group();
        let found = differences(&block(KEYS), &group).into_iter();
        let mut found: Vec<_> = found.map(|one| [one.key, one.cluster, one.file]).collect();
        found.sort();
        let expected = [
            ["bytes_max", "8MiB", "1MiB"],
            ["deliveries_max", "5", "20"],
            ["keep_for", "1s", "0s"],
            ["partitions", "4", "2"],
            ["raise_qos_0", "false", "true"],
        ];
        assert_eq!(found, expected);
        let same = block("keep_for = '1s'\nbytes_max = '8MiB'\ndeliveries_max = 5");
        assert_eq!(differences(&same, &group), []);
    }
}
