//! Compares topic spaces with a model in which each tenant has its own broker.

use mqtt_topic::{SubscriptionFilter, TopicFilter, TopicName, TopicSpace};
use proptest::prelude::*;
use proptest::sample::select;

/// A mapping between a tenant's topics and those of the shared broker.
trait SpaceMapping {
    fn global(&self, topic: &TopicName) -> TopicName;
    fn global_filter(&self, filter: &SubscriptionFilter) -> SubscriptionFilter;
    fn local(&self, topic: &TopicName) -> Option<TopicName>;
}

impl SpaceMapping for TopicSpace {
    fn global(&self, topic: &TopicName) -> TopicName {
        self.to_global(topic).unwrap()
    }

    fn global_filter(&self, filter: &SubscriptionFilter) -> SubscriptionFilter {
        self.to_global_filter(filter).unwrap()
    }

    fn local(&self, topic: &TopicName) -> Option<TopicName> {
        self.to_local(topic)
    }
}

/// Faulty mapping: without a slash behind the name, tenants `a` and `ab` are not kept apart.
struct WithoutSlash(&'static str);

/// Faulty mapping: filters of shared subscriptions stay as they are.
struct SharesUnchanged(TopicSpace);

impl SpaceMapping for WithoutSlash {
    fn global(&self, topic: &TopicName) -> TopicName {
        TopicName::parse(format!("{}{topic}", self.0).into()).unwrap()
    }

    fn global_filter(&self, filter: &SubscriptionFilter) -> SubscriptionFilter {
        let text = format!("{}{}", self.0, filter.filter());
        SubscriptionFilter::parse(text.into()).unwrap_or_else(|_| filter.clone())
    }

    fn local(&self, topic: &TopicName) -> Option<TopicName> {
        TopicName::parse(topic.as_str().strip_prefix(self.0)?.into()).ok()
    }
}

impl SpaceMapping for SharesUnchanged {
    fn global(&self, topic: &TopicName) -> TopicName {
        self.0.global(topic)
    }

    fn global_filter(&self, filter: &SubscriptionFilter) -> SubscriptionFilter {
        match filter.share() {
            Some(_) => filter.clone(),
            None => self.0.global_filter(filter),
        }
    }

    fn local(&self, topic: &TopicName) -> Option<TopicName> {
        self.0.local(topic)
    }
}

/// Whether a message of one tenant reaches a subscription as it would if each tenant had its own
/// broker: unchanged within a tenant, and never between two.
fn is_isolated(
    publisher: &dyn SpaceMapping,
    subscriber: &dyn SpaceMapping,
    same: bool,
    topic: &TopicName,
    filter: &SubscriptionFilter,
) -> bool {
    let expected = (same && filter.filter().matches(topic)).then(|| topic.clone());
    let global = publisher.global(topic);
    let routed = subscriber.global_filter(filter).filter().matches(&global);
    let arrives = routed.then(|| subscriber.local(&global));
    // A message is leaked even if the receiver cannot convert its topic.
    arrives.map_or(expected.is_none(), |arrived| {
        arrived == expected && arrived.is_some()
    })
}

/// One name is a prefix of another, and both occur as topic levels.
const TENANTS: [&str; 3] = ["a", "ab", "b"];

fn topic() -> impl Strategy<Value = TopicName> {
    prop::collection::vec(select(vec!["", "a", "ab", "b", "x", "a$", "$x"]), 1..5)
        .prop_map(|levels| levels.join("/"))
        .prop_filter("a topic is not empty", |text| !text.is_empty())
        .prop_map(|text| TopicName::parse(text.into()).unwrap())
}

fn filter() -> impl Strategy<Value = SubscriptionFilter> {
    let levels = prop::collection::vec(select(vec!["", "a", "ab", "b", "x", "$x", "+"]), 0..4);
    (levels, any::<bool>(), any::<bool>())
        .prop_map(|(mut levels, all_below, shared)| {
            if all_below || levels.is_empty() {
                levels.push("#");
            }
            let filter = levels.join("/");
            if shared {
                format!("$share/g/{filter}")
            } else {
                filter
            }
        })
        .prop_filter("a filter is not empty", |text| {
            !text.is_empty() && text != "$share/g/"
        })
        .prop_map(|text| SubscriptionFilter::parse(text.into()).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    #[test]
    fn tenants_are_isolated_from_each_other(
        from in 0..3_usize,
        to in 0..3_usize,
        topic in topic(),
        filter in filter(),
    ) {
        let spaces = TENANTS.map(|name| TopicSpace::new(name).unwrap());
        prop_assert!(is_isolated(&spaces[from], &spaces[to], from == to, &topic, &filter), "{} {}", topic, filter);
    }

    #[test]
    fn topics_and_filters_survive_a_round_trip(topic in topic(), filter in filter()) {
        let space = TopicSpace::new("ab").unwrap();
        prop_assert_eq!(space.to_local(&space.to_global(&topic).unwrap()), Some(topic));
        let entered = space.to_global_filter(&filter).unwrap();
        let stored = SubscriptionFilter::parse(entered.to_string().into()).unwrap();
        prop_assert_eq!(stored.share(), filter.share());
        prop_assert_eq!(space.to_local_filter(stored.filter()), Some(filter.filter().clone()));
    }
}

/// Checks that the model detects both faulty mappings.
#[test]
fn faulty_mappings_are_detected() {
    let topics: Vec<TopicName> = ["b/x", "x", "a"]
        .map(|text| TopicName::parse(text.into()).unwrap())
        .into();
    let filters: Vec<SubscriptionFilter> = ["#", "+/x", "$share/g/#", "b/x"]
        .map(|text| SubscriptionFilter::parse(text.into()).unwrap())
        .into();
    let catches = |publisher: &dyn SpaceMapping, subscriber: &dyn SpaceMapping| {
        let mut pairs = topics
            .iter()
            .flat_map(|topic| filters.iter().map(move |filter| (topic, filter)));
        pairs.any(|(topic, filter)| !is_isolated(publisher, subscriber, false, topic, filter))
    };
    let [a, ab, _] = TENANTS.map(|name| TopicSpace::new(name).unwrap());
    assert!(!catches(&a, &ab) && !catches(&ab, &a), "they are apart");
    assert!(
        catches(&WithoutSlash("a"), &WithoutSlash("ab")) || catches(&WithoutSlash("ab"), &WithoutSlash("a"))
    );
    assert!(catches(&a, &SharesUnchanged(ab)));
}

/// A converted filter is a valid topic filter, so it cannot match anything outside its space.
#[test]
fn no_filter_of_a_space_matches_a_topic_outside_of_it() {
    let space = TopicSpace::new("a").unwrap();
    for text in ["#", "+", "+/#", "+/+", "/#", "a/#", "$SYS/#", "../#"] {
        let filter = SubscriptionFilter::parse(text.into()).unwrap();
        let entered: TopicFilter = space.to_global_filter(&filter).unwrap().filter().clone();
        for foreign in ["b", "b/a", "ab/x", "$SYS/x", "/a", "/a/x"] {
            let foreign = TopicName::parse(foreign.into()).unwrap();
            assert!(!entered.matches(&foreign), "{text} {foreign}");
        }
    }
}
