//! Route patterns: which are found, and which filters they cover.

use cluster_proto::meta_command::Command;
use cluster_proto::route_change::Destination;
use cluster_proto::{ChangeRoutes, RaiseProtocol, RouteChange, RoutePattern};
use cluster_state::meta::{FILTERS_MIN, SAMPLE_MAX};
use mqtt_topic::{TopicFilter, TopicName};
use proptest::prelude::*;

use crate::common::meta::Meta;

fn pattern(filter: &str, keys: u32) -> RoutePattern {
    RoutePattern {
        filter: filter.to_owned(),
        keys,
        is_retiring: false,
    }
}

fn add(meta: &mut Meta, filter: &str, keys: u32) -> bool {
    meta.apply(Command::AddPattern(pattern(filter, keys)))
}

/// Adds the patterns of some filters. Returns all patterns.
fn discover(meta: &mut Meta, filters: impl Iterator<Item = String>) -> Vec<String> {
    let mut sample: Vec<String> = filters.collect();
    loop {
        let patterns = meta.state.patterns().clone();
        sample.retain(|filter| !patterns.is_keyed(filter));
        match patterns.discover(&sample) {
            Some(pattern) => assert!(meta.apply(Command::AddPattern(pattern.encode()))),
            None => return patterns.all().iter().map(ToString::to_string).collect(),
        }
    }
}

/// The patterns of devices that have each of these filters, with their number for `N`.
fn found_for(devices: usize, forms: &[&str]) -> Vec<String> {
    let of_device = |number: usize| {
        forms
            .iter()
            .map(move |form| form.replace('N', &number.to_string()))
    };
    discover(&mut Meta::new(), (0..devices).flat_map(of_device))
}

#[test]
fn levels_in_which_many_filters_differ_become_keys() {
    for (form, pattern) in [
        ("devices/N/command", "devices/{key}/command"),
        ("N", "{key}"),
        ("/N//x", "/{key}//x"),
        ("devices/N/#", "devices/{key}/#"),
        ("+/sn-N/+/set", "+/{key}/+/set"),
        ("sites/N/devices/N", "sites/{key}/devices/{key}"),
        ("$aws/things/N/shadow/#", "$aws/things/{key}/shadow/#"),
    ] {
        assert_eq!(
            found_for(FILTERS_MIN, &[form, "#", "devices/+/report"]),
            [pattern]
        );
        assert_eq!(found_for(FILTERS_MIN - 1, &[form]), [""; 0]);
    }
}

#[test]
fn server_topics_and_very_long_filters_have_no_pattern() {
    let (deep, long) = ("N/".repeat(32), "x".repeat(600) + "/N");
    assert_eq!(found_for(100, &["$SYS/broker/N", "$N/x", &deep, &long]), [""; 0]);
}

/// `devices/{key}/{key}` would make each report cost a look-up.
#[test]
fn few_kinds_of_filters_stay_constants_while_a_fleet_comes_online() {
    let forms = ["devices/N/command", "devices/N/config", "devices/N/firmware"];
    assert_eq!(found_for(FILTERS_MIN - 1, &forms), [""; 0]);
    assert_eq!(
        found_for(FILTERS_MIN, &forms),
        forms.map(|form| form.replace('N', "{key}"))
    );
}

#[test]
fn a_fleet_that_comes_online_site_by_site_needs_few_patterns() {
    let mut meta = Meta::new();
    for site in 0..500 {
        discover(
            &mut meta,
            (0..100).map(|device| format!("sites/{site}/{device}/set")),
        );
    }
    let patterns = meta.state.patterns().all();
    assert_eq!(patterns.len(), 16);
    assert_eq!(patterns[15].to_string(), "sites/{key}/{key}/set");
}

#[test]
fn patterns_get_wider_at_their_limit_and_spare_the_reports() {
    for (site, kinds) in [("site-N", 5), ("site-N", 12), ("city-N/street-N", 5)] {
        let mut meta = Meta::new();
        let version = cluster_state::protocol::PATTERN_RETIREMENT;
        assert!(meta.apply(Command::RaiseProtocol(RaiseProtocol { version })));
        let mut all = Vec::new();
        for number in 0..40 {
            let site = site.replace('N', &number.to_string());
            let filter = |at: usize| format!("acme/{site}/meter-{}/kind-{}", at / kinds, at % kinds);
            discover(&mut meta, (0..70 * kinds).map(filter));
            all.extend((0..kinds).map(filter));
            let patterns = meta.state.patterns();
            assert!(all.iter().all(|filter| patterns.is_keyed(filter)), "{site}");
            assert!(
                patterns
                    .filters_for(&format!("acme/{site}/meter-1/report"))
                    .is_empty()
            );
        }
    }
}

#[test]
fn a_pattern_retires_before_it_is_removed_and_a_late_move_takes_no_route() {
    let route = |added, version| ChangeRoutes {
        changes: vec![RouteChange {
            filter: "a/b".to_owned(),
            destination: Some(Destination::Shard(0)),
            added,
            version,
            qos_0_only: false,
        }],
        ..ChangeRoutes::default()
    };
    let mut meta = Meta::new();
    assert!(add(&mut meta, "a/+", 0b10));
    assert!(!meta.apply(Command::RemovePattern(pattern("a/+", 0b10))));
    assert!(meta.apply(Command::RetirePattern(pattern("a/+", 0b10))));
    meta.restart();
    assert!(meta.state.patterns().is_keyed("a/b") && meta.state.patterns().is_in_meta("a/b"));
    assert!(meta.apply(Command::ChangeRoutes(route(true, 1))));
    assert!(meta.apply(Command::RemoveMovedRoutes(route(false, 2))));
    assert!(meta.apply(Command::RemovePattern(pattern("a/+", 0b10))));
    assert!(!meta.state.patterns().is_keyed("a/b") && meta.state.destinations("a/b").is_some());
}

/// Each of the 100 groups is too small in any one sample.
#[test]
fn less_than_a_sample_of_a_fleet_with_many_small_groups_stays_without_a_pattern() {
    let filter = |number: usize| format!("fleet/{}/{}/{number}", number % 10, number / 10 % 10);
    let (mut meta, mut left) = (Meta::new(), Vec::from_iter((0..3 * SAMPLE_MAX).map(filter)));
    while left.len() >= SAMPLE_MAX {
        let before = left.len();
        discover(&mut meta, left.iter().take(SAMPLE_MAX).cloned());
        left.retain(|filter| !meta.state.patterns().is_keyed(filter));
        assert!(left.len() < before, "no pattern for {before} filters");
    }
}

#[test]
fn one_tenant_cannot_use_up_the_patterns_of_others() {
    let mut meta = Meta::new();
    let added = (0..100).filter(|number| add(&mut meta, &format!("acme/{number}/+"), 0b100));
    assert_eq!(added.count(), 64);
    assert!(add(&mut meta, "other/+", 0b10));
}

#[test]
fn only_valid_patterns_are_added_and_survive_a_restart() {
    let mut meta = Meta::new();
    for (filter, keys) in [
        ("a/+", 0),
        ("a/+", 0b1),
        ("a/+", 0b110),
        ("a/#/+", 0b100),
        ("$SYS/+", 0b10),
    ] {
        assert!(!add(&mut meta, filter, keys), "{filter} {keys}");
    }
    assert!(add(&mut meta, "a/+/+", 0b10));
    assert!(!add(&mut meta, "a/+/+", 0b10), "it exists");
    meta.restart();
    assert!(meta.state.patterns().is_keyed("a/b/+"));
    assert!(!meta.state.patterns().is_keyed("a/b/c"));
}

fn path(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(levels), 1..4).prop_map(|levels| levels.join("/"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_topic_names_exactly_the_keyed_filters_that_match_it(
        patterns in prop::collection::vec((path(&["a", "$a", "+", "+", "+", "#"]), 1..8u32), 0..30),
        filters in prop::collection::vec(path(&["a", "b", "", "$a", "+", "#"]), 50),
        topic in path(&["a", "b", "", "$a"]),
    ) {
        let mut meta = Meta::new();
        for (filter, keys) in patterns {
            add(&mut meta, &filter, keys);
        }
        let Ok(name) = TopicName::parse(topic.as_str().into()) else { return Ok(()) };
        let patterns = meta.state.patterns();
        let named = patterns.filters_for(&topic);
        for filter in filters.iter().chain(&named) {
            let matches = TopicFilter::parse(filter.as_str().into()).is_ok_and(|filter| filter.matches(&name));
            prop_assert_eq!(matches && patterns.is_keyed(filter), named.contains(filter), "{}", filter);
        }
    }
}
