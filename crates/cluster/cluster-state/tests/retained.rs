//! Retained messages: storing, expiry, quotas, and the search by filter.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::common::{Shard, message, text};
use bytestring::ByteString;
use cluster_proto::shard_command::Command;
use cluster_proto::{Original, Publication, Retain};
use mqtt_topic::{TopicFilter, TopicName};
use proptest::prelude::*;

impl Shard {
    fn retain(&mut self, publication: Publication) {
        self.apply(Command::Retain(Retain {
            publication: Some(publication),
            ..Retain::default()
        }));
    }

    /// Searches in parts. Returns the topics in the order in which they were found, and the number
    /// of parts.
    fn in_parts(&self, filter: &str, looks_max: usize) -> (Vec<String>, usize) {
        let mut found = Vec::new();
        let mut parts = 0;
        let mut from = Some(String::new());
        while let Some(place) = from {
            parts += 1;
            assert!(
                parts < 10_000,
                "{filter}: the search makes no progress at {place:?}"
            );
            let mut seen = 0;
            let mut visit = |publication: &Publication| {
                seen += 1;
                found.push(publication.topic.clone());
                ControlFlow::Continue(())
            };
            from = self
                .state
                .retained_part(filter, &place, self.now_ms, looks_max, &mut visit);
            // A topic that is found without a wildcard is not counted.
            assert!(seen <= looks_max + 1, "{filter}: {seen}");
        }
        (found, parts)
    }

    fn retained(&self, filter: &str) -> Vec<String> {
        let mut found = Vec::new();
        self.state
            .retained_matching(filter, self.now_ms, &mut |publication| {
                found.push(publication.topic.clone());
                ControlFlow::Continue(())
            });
        found
    }
}

#[test]
fn the_last_message_is_retained_and_an_empty_one_deletes_it() {
    let mut shard = Shard::new();
    shard.retain(message("a", "1", 1));
    shard.retain(message("a", "22", 1));
    let mut payloads = Vec::new();
    shard.state.retained_matching("a", 0, &mut |publication| {
        payloads.push(text(publication));
        ControlFlow::Continue(())
    });
    assert_eq!(payloads, ["22"]);
    assert_eq!(shard.state.totals().retained_bytes, 3);
    shard.restart();
    shard.retain(message("a", "", 1));
    assert!(shard.retained("#").is_empty());
    shard.restart();
    assert!(shard.retained("#").is_empty());
}

#[test]
fn expired_messages_are_hidden_at_once_and_removed_by_the_next_tick() {
    let mut shard = Shard::new();
    let expires_at_ms = shard.now_ms + 1000;
    shard.retain(Publication {
        expires_at_ms,
        ..message("a", "1", 1)
    });
    shard.restart();
    assert_eq!(shard.retained("a"), ["a"]);
    shard.now_ms += 1000;
    assert!(shard.retained("a").is_empty() && shard.retained("+").is_empty());
    shard.tick_after_s(0);
    assert_eq!(shard.state.totals().retained_messages, 0);
    shard.restart();
}

#[test]
fn a_retained_message_counts_against_the_quota_of_its_last_publisher() {
    let mut shard = Shard::new();
    let of = |owner: &str, topic, payload| Publication {
        owner: owner.into(),
        ..message(topic, payload, 1)
    };
    shard.retain(of("user:anna", "a", "12"));
    shard.retain(of("user:anna", "b", "1"));
    shard.retain(message("nobody's", "1", 1));
    assert_eq!(shard.state.retained_of("user:anna"), (2, 5));
    shard.retain(of("user:bob", "a", "123"));
    shard.restart();
    assert_eq!(shard.state.retained_of("user:anna"), (1, 2));
    assert_eq!(shard.state.retained_of("user:bob"), (1, 4));
    shard.retain(Publication {
        expires_at_ms: shard.now_ms + 1000,
        ..of("user:bob", "a", "1")
    });
    shard.tick_after_s(2);
    shard.retain(message("b", "", 1));
    for owner in ["user:anna", "user:bob", ""] {
        assert_eq!(shard.state.retained_of(owner), (0, 0), "{owner}");
    }
    shard.restart();
}

#[test]
fn a_visit_can_be_stopped() {
    let mut shard = Shard::new();
    for topic in ["a/1", "a/2", "a/3", "b/1"] {
        shard.retain(message(topic, "x", 1));
    }
    for filter in ["#", "+/+", "a/+", "+/#", "a/#"] {
        let mut seen = 0;
        shard.state.retained_matching(filter, 0, &mut |_| {
            seen += 1;
            if seen == 2 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        assert_eq!(seen, 2, "{filter}");
    }
}

#[test]
fn a_wildcard_without_matches_checks_a_limited_number_of_topics() {
    let mut shard = Shard::new();
    for number in 0..100 {
        shard.retain(message(&format!("t/{number}/x"), "x", 1));
    }
    for (filter, parts) in [
        ("+/+/y", 10),
        ("t/+/y", 10),
        ("t/+/x/y", 10),
        ("#", 10),
        ("t/7/#", 1),
    ] {
        assert!(
            (parts..=parts + 2).contains(&shard.in_parts(filter, 10).1),
            "{filter}"
        );
    }
}

#[test]
fn a_retained_message_of_another_shard_is_stored_once() {
    let mut shard = Shard::new();
    let from = |source_number, payload| {
        let publication = Some(message("a", payload, 1));
        Command::Retain(Retain {
            publication,
            source_shard: Some(2),
            source_number,
            ..Retain::default()
        })
    };
    shard.apply(from(8, "new"));
    shard.apply(from(7, "late"));
    let found: Vec<_> = shard
        .state
        .records()
        .into_iter()
        .filter(|(key, _)| key == b"ra")
        .collect();
    assert!(found[0].1.windows(3).any(|part| part == b"new"));
}

#[test]
fn filters_with_very_many_levels_work() {
    let mut shard = Shard::new();
    let topic = vec!["l"; 200].join("/");
    shard.retain(message(&topic, "x", 1));
    assert_eq!(shard.retained(&vec!["+"; 200].join("/")), [topic]);
    assert!(shard.retained(&vec!["+"; 199].join("/")).is_empty());
}

fn level() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["", "a", "b", "ab", "a-", "a0", "$s", "é"]).prop_map(str::to_owned)
}

proptest! {
    #[test]
    fn the_search_finds_exactly_the_matching_topics(
        topics in prop::collection::btree_set(prop::collection::vec(level(), 1..5), 0..40),
        filter in prop::collection::vec(prop_oneof![2 => level(), 2 => Just("+".to_owned())], 0..4),
        multi in any::<bool>(),
    ) {
        let mut filter = filter;
        if multi || filter.is_empty() {
            filter.push("#".to_owned());
        }
        let filter = filter.join("/");
        prop_assume!(!filter.is_empty());
        let mut shard = Shard::new();
        let topics: BTreeSet<String> =
            topics.iter().map(|levels| levels.join("/")).filter(|topic| !topic.is_empty()).collect();
        for topic in &topics {
            shard.retain(message(topic, "x", 1));
        }
        let rule = TopicFilter::parse(ByteString::from(filter.as_str())).expect("valid");
        let matches = |topic: &&String| rule.matches(&TopicName::parse(ByteString::from(topic.as_str())).expect("valid"));
        let expected: Vec<String> = topics.iter().filter(matches).cloned().collect();
        prop_assert_eq!(&shard.retained(&filter), &expected, "{}", filter);
        // One more than the number of levels of any topic.
        prop_assert_eq!(&shard.in_parts(&filter, 5).0, &expected, "{}", filter);
    }
}

/// Retains a message on the topic `t`, restarts the shard, and returns the topic's value.
fn value_after(shard: &mut Shard, payload: &str, original: Option<Original>) -> String {
    shard.retain(Publication {
        original: original.map(Box::new),
        ..message("t", payload, 1)
    });
    shard.restart();
    let mut value = String::new();
    let mut visit = |publication: &Publication| {
        value = text(publication);
        ControlFlow::Continue(())
    };
    shard.state.retained_part("t", "", shard.now_ms, 10, &mut visit);
    value
}

#[test]
fn a_requeued_message_replaces_only_a_value_with_an_earlier_original() {
    let mut shard = Shard::new();
    let now_ms = shard.now_ms;
    let earlier_ms = now_ms - 100;
    for (payload, original, expected) in [
        ("stored late", Some((earlier_ms, 5, false)), "stored late"),
        ("lower offset", Some((earlier_ms, 4, true)), "stored late"),
        ("", Some((earlier_ms - 1, 9, true)), "stored late"),
        ("higher offset", Some((earlier_ms, 6, true)), "higher offset"),
        ("not requeued", Some((earlier_ms, 1, false)), "not requeued"),
        ("of a client", None, "of a client"),
        ("same time", Some((now_ms, 7, true)), "of a client"),
        ("later", Some((now_ms + 1, 8, true)), "later"),
    ] {
        let original = original.map(|(time_ms, offset, is_requeued)| Original {
            time_ms,
            offset,
            is_requeued,
        });
        assert_eq!(value_after(&mut shard, payload, original), expected);
    }
}
