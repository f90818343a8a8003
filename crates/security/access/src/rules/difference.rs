//! Computes the topics that a client loses when its permissions change.

use mqtt_topic::TopicFilter;

use super::coverage::{common, matches_undenied_topic};
use super::permissions::Filled;
use super::{Effect, Permissions};

/// The topics of a filter, except those of other filters. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topics {
    /// The filter.
    pub filter: TopicFilter,
    /// Parts of it that are not meant.
    pub except: Vec<TopicFilter>,
}

/// The topics to which `before` lets a client publish and `after` does not, and those that it may
/// no longer receive. `None` stands for a cluster without rules.
///
/// The time can grow with the cube of the number of rules. So each list ends after `count_max`
/// entries, or as soon as `is_late` returns `true`.
pub fn lost_topics(
    before: Option<&Permissions>,
    after: Option<&Permissions>,
    count_max: usize,
    is_late: &dyn Fn() -> bool,
) -> [Vec<Topics>; 2] {
    let all = TopicFilter::parse("#".into()).expect("# is a filter");
    let lists: [fn(&Permissions) -> &[Filled]; 2] = [|rules| &rules.publish, |rules| &rules.subscribe];
    lists.map(|list| {
        let [before, after] = [before, after].map(|permissions| match permissions.map(list) {
            Some(rules) => rules.iter().flat_map(expanded).collect(),
            None => vec![(Effect::Allow, all.clone())],
        });
        lost(&before, &after, count_max, is_late)
    })
}

fn expanded(rule: &Filled) -> impl Iterator<Item = (Effect, TopicFilter)> {
    let filters = rule.lookups.expand(&rule.filter);
    filters.into_iter().map(|filter| (rule.effect, filter))
}

fn lost(
    before: &[(Effect, TopicFilter)],
    after: &[(Effect, TopicFilter)],
    count_max: usize,
    is_late: &dyn Fn() -> bool,
) -> Vec<Topics> {
    // A decision can only change for topics that a changed rule matches.
    let (start, end) = super::common_ends(before, after);
    let changed = [before, after].map(|rules| &rules[start..rules.len() - end]);
    let mut found = Vec::new();
    for (_, scope) in changed.into_iter().flatten().take_while(|_| !is_late()) {
        let [before, mut after] = [before, after].map(|rules| {
            let within = |(effect, filter): &(Effect, TopicFilter)| Some((*effect, common(filter, scope)?));
            rules.iter().filter_map(within).collect::<Vec<_>>()
        });
        after.push((Effect::Deny, scope.clone()));
        for (allowed, denied_earlier) in deciding(&before, Effect::Allow) {
            for (denied, allowed_earlier) in deciding(&after, Effect::Deny) {
                if found.len() == count_max || is_late() {
                    return found;
                }
                let except = denied_earlier.clone().chain(allowed_earlier);
                let topics = common(allowed, denied).and_then(|filter| Topics::new(filter, except));
                let is_new = |topics: &Topics| !found.iter().any(|known| topics.is_within(known, is_late));
                found.extend(topics.filter(is_new));
            }
        }
    }
    found
}

/// The filter of each rule with this effect, and those of the earlier rules with the other one.
fn deciding(
    rules: &[(Effect, TopicFilter)],
    effect: Effect,
) -> impl Iterator<Item = (&TopicFilter, impl Iterator<Item = &TopicFilter> + Clone)> {
    let own = rules.iter().enumerate().filter(move |(_, rule)| rule.0 == effect);
    own.map(move |(index, (_, filter))| {
        let others = rules[..index].iter().filter(move |rule| rule.0 != effect);
        (filter, others.map(|(_, filter)| filter))
    })
}

impl Topics {
    /// `None` if the exceptions leave nothing.
    fn new<'a>(filter: TopicFilter, except: impl Iterator<Item = &'a TopicFilter>) -> Option<Self> {
        let mut except: Vec<TopicFilter> = except.filter_map(|other| common(other, &filter)).collect();
        except.dedup();
        matches_undenied_topic(&filter, &except.iter().collect::<Vec<_>>()).then_some(Self { filter, except })
    }

    fn is_within(&self, other: &Self, is_late: &dyn Fn() -> bool) -> bool {
        let is_excepted = |except: &TopicFilter| {
            common(except, &self.filter).is_none_or(|part| self.except.iter().any(|own| own.covers(&part)))
        };
        other.filter.covers(&self.filter)
            && other
                .except
                .iter()
                .all(|except| !is_late() && is_excepted(except))
    }
}

#[cfg(test)]
mod tests {
    use mqtt_topic::TopicName;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::Principal;
    use crate::rules::Rules;

    const FILTERS: [&str; 8] = ["#", "a", "a/#", "a/+", "a/b", "+/b", "a/+/#", "b/#"];
    /// Sample topics: at least one for each combination of the filters.
    const TOPICS: [&str; 10] = ["a", "b", "c", "a/a", "a/b", "b/a", "b/b", "c/b", "a/b/c", "b/b/c"];

    fn permissions() -> impl Strategy<Value = Option<Permissions>> {
        let rule = (select(&["allow", "deny"][..]), select(&FILTERS[..]));
        prop::option::of(prop::collection::vec(rule, 0..5).prop_map(|rules| {
            let lines: Vec<_> = rules
                .iter()
                .map(|(effect, filter)| format!("{effect} all {filter}"))
                .collect();
            let client = Principal::anonymous("c", [127, 0, 0, 1].into());
            Rules::parse(&lines.join("\n")).unwrap().permissions(&client)
        }))
    }

    #[test]
    fn comparison_ends_at_its_limits() {
        let text: Vec<String> = (0..100).map(|number| format!("allow all a/{number}")).collect();
        let client = Principal::anonymous("c", [127, 0, 0, 1].into());
        let before = Rules::parse(&text.join("\n")).unwrap().permissions(&client);
        let count = |count_max, checks_max| {
            let checks = std::cell::Cell::new(0);
            let is_late = || checks.replace(checks.get() + 1) >= checks_max;
            let after = Permissions::default();
            lost_topics(Some(&before), Some(&after), count_max, &is_late).map(|lost| lost.len())
        };
        assert_eq!(count(usize::MAX, usize::MAX), [100, 100]);
        assert_eq!(count(3, usize::MAX), [3, 3]);
        assert!(matches!(count(usize::MAX, 10), [1..=10, 0]));
    }

    proptest! {
        #[test]
        fn exactly_the_topics_that_become_denied_are_lost(before in permissions(), after in permissions()) {
            let [lost, _] = lost_topics(before.as_ref(), after.as_ref(), usize::MAX, &|| false);
            let topics = TOPICS.map(|topic| TopicName::parse(topic.into()).unwrap());
            let has = |part: &Topics, topic: &TopicName| {
                part.filter.matches(topic) && !part.except.iter().any(|except| except.matches(topic))
            };
            for topic in &topics {
                let may = |rules: &Option<Permissions>| rules.as_ref().is_none_or(|rules| rules.may_publish(topic));
                let is_listed = lost.iter().any(|part| has(part, topic));
                prop_assert_eq!(is_listed, may(&before) && !may(&after), "{} in {:?}", topic, lost);
            }
            prop_assert!(lost.iter().all(|part| topics.iter().any(|topic| has(part, topic))));
        }
    }
}
