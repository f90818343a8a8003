//! Compares `FilterTree` with `TopicFilter::matches`: after any inserts and removals both find the
//! same filters.

use std::collections::BTreeMap;

use mqtt_topic::{FilterChanges, FilterTree, TopicFilter, TopicName};
use proptest::prelude::*;

fn level() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("a"), Just("b"), Just(""), Just("$x"), Just("c")]
}

fn any_filter() -> impl Strategy<Value = TopicFilter> {
    let level = prop_oneof![3 => level(), 1 => Just("+")];
    (prop::collection::vec(level, 0..5), prop::bool::weighted(0.3)).prop_filter_map(
        "it has a character",
        |(mut levels, multi)| {
            if multi {
                levels.push("#");
            }
            TopicFilter::parse(levels.join("/").into()).ok()
        },
    )
}

fn any_topic() -> impl Strategy<Value = TopicName> {
    prop::collection::vec(level(), 1..5).prop_filter_map("it has a character", |levels| {
        TopicName::parse(levels.join("/").into()).ok()
    })
}

fn found(tree: &FilterTree<TopicFilter>, topic: &TopicName) -> Vec<TopicFilter> {
    let mut found = Vec::new();
    tree.for_each_match(topic.as_str(), |filter| found.push(filter.clone()));
    found
}

fn sorted(mut filters: Vec<TopicFilter>) -> Vec<TopicFilter> {
    filters.sort();
    filters
}

/// A sequence of filters to insert (`true`) or to remove.
fn any_changes() -> impl Strategy<Value = Vec<(TopicFilter, bool)>> {
    prop::collection::vec((any_filter(), prop::bool::weighted(0.6)), 1..80)
}

/// Applies a sequence to a tree and to a plain map.
fn replay(
    changes: Vec<(TopicFilter, bool)>,
) -> (FilterTree<TopicFilter>, BTreeMap<TopicFilter, TopicFilter>) {
    let (mut tree, mut plain) = (FilterTree::new(), BTreeMap::new());
    for (filter, insert) in changes {
        if insert {
            tree.get_or_insert_with(&filter, || filter.clone());
            plain.insert(filter.clone(), filter);
        } else {
            assert_eq!(tree.remove(&filter), plain.remove(&filter));
        }
    }
    (tree, plain)
}

proptest! {
    #[test]
    fn a_change_outdates_every_topic_that_its_filter_matches(
        filters in prop::collection::vec(any_filter(), 1..20),
        topic in any_topic(),
    ) {
        let changes = FilterChanges::default();
        for filter in filters {
            let mut stamp = changes.stamp(topic.as_str());
            changes.note(filter.as_str());
            prop_assert!(!(filter.matches(&topic) && changes.renew(&mut stamp, topic.as_str())), "{filter:?}");
        }
    }

    #[test]
    fn the_tree_finds_the_filters_that_match(
        changes in any_changes(),
        topics in prop::collection::vec(any_topic(), 1..10),
    ) {
        let (tree, plain) = replay(changes);
        prop_assert_eq!(tree.len(), plain.len());
        for topic in topics {
            let expected: Vec<_> = plain.keys().filter(|filter| filter.matches(&topic)).cloned().collect();
            prop_assert_eq!(sorted(found(&tree, &topic)), expected);
        }
    }

    #[test]
    fn the_order_of_matches_does_not_depend_on_removed_filters(changes in any_changes(), topic in any_topic()) {
        let (tree, plain) = replay(changes);
        let mut fresh = FilterTree::new();
        for filter in plain.keys() {
            fresh.get_or_insert_with(filter, || filter.clone());
        }
        prop_assert_eq!(found(&tree, &topic), found(&fresh, &topic));
    }

    #[test]
    fn iteration_and_lookup_agree_with_a_map(changes in any_changes(), filter in any_filter()) {
        let (mut tree, mut plain) = replay(changes);
        prop_assert_eq!(tree.get(&filter), plain.get(&filter));
        prop_assert_eq!(tree.get_mut(&filter), plain.get_mut(&filter));
        let mut listed: Vec<_> = tree.iter().map(|(text, value)| (text, value.to_string())).collect();
        listed.sort();
        let expected: Vec<_> = plain.keys().map(|filter| (filter.to_string(), filter.to_string())).collect();
        prop_assert_eq!(listed, expected);
    }
}
