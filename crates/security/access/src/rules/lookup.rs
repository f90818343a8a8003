//! The parts of a rule that are looked up in a claim at each check, so that the check takes the same
//! time for any number of values.
//!
//! With a stored claim, `pumps/${claim.pumps}/#` becomes the filter `pumps/+/#`, and a lookup of the
//! second level of the topic.

use std::borrow::Cow;

use claim_values::ClaimValues;
use mqtt_topic::TopicFilter;

/// Maximum number of filters that `expand` gives for one rule.
const EXPANDED_MAX: usize = 65_536;

/// A value that a claim must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lookup {
    pub(super) claim: ClaimValues,
    pub(super) place: Place,
}

/// The place of the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// A topic level, between two fixed texts.
    Level {
        index: usize,
        before: String,
        after: String,
    },
    /// Any first level that begins with this text. The text is the value.
    Prefix(String),
    /// The condition `claim.NAME=VALUE`.
    Condition(String),
}

impl Lookup {
    /// The value that a topic or filter has in this place.
    fn value_in<'a>(&'a self, topic: &'a str) -> Option<&'a str> {
        match &self.place {
            Place::Level { index, before, after } => {
                let level = topic.split('/').nth(*index)?;
                level.strip_prefix(before.as_str())?.strip_suffix(after.as_str())
            }
            Place::Prefix(text) => topic.starts_with(text.as_str()).then_some(text.as_str()),
            Place::Condition(value) => Some(value),
        }
    }

    /// Whether the lookup succeeds for any topic of a filter that overlaps the rule's filter.
    fn matches_part(&self, filter: &str) -> bool {
        if let Place::Level { index, .. } = self.place
            && matches!(filter.split('/').nth(index), None | Some("+" | "#"))
        {
            return self.claim.count() > 0;
        }
        self.value_in(filter)
            .is_some_and(|value| self.claim.since_ms(value).is_some())
    }
}

/// The lookups of one rule: those of topic levels, then those of conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lookups(pub(super) Box<[Lookup]>);

impl Lookups {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rule's filter, to be compared with a topic or filter. `+` matches no first level that begins
    /// with `$`. So the rule has `$` for such a lookup, and this puts the topic's level in its place.
    #[inline]
    pub(super) fn filter_for<'a>(&self, filter: &'a TopicFilter, topic: &str) -> Cow<'a, TopicFilter> {
        if let Some(lookup) = self.0.first()
            && matches!(lookup.place, Place::Level { index: 0, .. } | Place::Prefix(_))
            && let Some(rest) = filter.as_str().strip_prefix('$')
            && let Some(level) = topic.split('/').next().filter(|level| level.starts_with('$'))
            && let Ok(filled) = TopicFilter::parse(format!("{level}{rest}").into())
        {
            return Cow::Owned(filled);
        }
        Cow::Borrowed(filter)
    }

    /// The time since which the client has all values of a topic, or of every topic of a filter.
    /// Returns `None` if it lacks one.
    pub(super) fn since_ms(&self, topic: &str) -> Option<u64> {
        let mut since_ms = 0;
        for (number, lookup) in self.0.iter().enumerate() {
            let value = lookup.value_in(topic)?;
            // A claim that stands in two levels has the same value in both.
            let differs = |earlier: &Lookup| {
                earlier.claim.name() == lookup.claim.name() && earlier.value_in(topic) != Some(value)
            };
            if matches!(lookup.place, Place::Level { .. }) && self.0[..number].iter().any(differs) {
                return None;
            }
            since_ms = since_ms.max(lookup.claim.since_ms(value)?);
        }
        Some(since_ms)
    }

    /// Whether the client has all values of a topic, or of every topic of a filter.
    #[inline]
    pub(super) fn match_all(&self, topic: &str) -> bool {
        self.is_empty() || self.since_ms(topic).is_some()
    }

    /// Whether the client has the values of any topic of a filter that overlaps the rule's filter.
    pub(super) fn match_part(&self, filter: &str) -> bool {
        if !filter.contains(['+', '#']) {
            return self.match_all(filter);
        }
        self.0.iter().all(|lookup| lookup.matches_part(filter))
    }

    /// The rule's filter, once for each combination of the present values.
    pub(super) fn expand(&self, filter: &TopicFilter) -> Vec<TopicFilter> {
        let mut filters = vec![filter.to_string()];
        for lookup in &self.0 {
            let Place::Level { index, before, after } = &lookup.place else {
                continue;
            };
            let values = lookup.claim.to_vec();
            let mut expanded = Vec::new();
            for filter in &filters {
                let mut levels: Vec<String> = filter.split('/').map(str::to_owned).collect();
                for (value, _) in values.iter().take(EXPANDED_MAX - expanded.len()) {
                    levels[*index] = format!("{before}{value}{after}");
                    expanded.push(levels.join("/"));
                }
            }
            filters = expanded;
        }
        filters.retain(|filter| self.match_all(filter));
        let parse = |filter: String| TopicFilter::parse(filter.into()).ok();
        filters.into_iter().filter_map(parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use mqtt_topic::TopicName;
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};

    use super::*;
    use crate::Principal;
    use crate::rules::{Coverage, Permissions, Rules, lost_topics};

    const TEMPLATES: [&str; 11] = [
        "#",
        "1/+",
        "${claim.a}/#",
        "+/${claim.b}",
        "${claim.a}/${claim.a}",
        "${claim.a}/${claim.b}",
        "x${claim.a}/${claim.b}y",
        "+/2 claim.a=1",
        "$d1/+",
        "$d${claim.a}/#",
        "$d${claim.a}/${claim.b}",
    ];
    const LEVELS: [&str; 8] = ["1", "2", "3", "x1", "2y", "$d1", "$d2", "+"];

    fn anna() -> Principal {
        Principal::named("anna", "c", [127, 0, 0, 1].into())
    }

    fn stored(name: &str, values: &[&str]) -> ClaimValues {
        let claim = ClaimValues::new(name);
        values.iter().for_each(|value| claim.insert(value, 100));
        claim
    }

    fn permissions(rules: &str, principal: &Principal) -> Permissions {
        Rules::parse(rules).unwrap().permissions(principal)
    }

    fn topic(text: &str) -> TopicName {
        TopicName::parse(text.into()).unwrap()
    }

    #[test]
    fn permissions_follow_a_stored_claim_that_replaces_the_tokens() {
        let (mut anna, pumps) = (anna(), stored("pumps", &[]));
        anna.claims
            .insert("pumps".to_owned(), vec!["7".to_owned(), "8".to_owned()]);
        anna.stored_claims = [pumps.clone()].into();
        let rules = permissions(
            "allow all pumps/${claim.pumps}/#\nallow all x claim.pumps=7",
            &anna,
        );
        let allowed = || ["pumps/7/set", "x"].map(|text| rules.may_publish(&topic(text)));
        assert_eq!(allowed(), [false; 2]);
        assert!(rules.lacks_value(&topic("pumps/7/set")) && !rules.lacks_value(&topic("other")));
        pumps.insert("7", 100);
        assert_eq!(allowed(), [true; 2]);
        pumps.remove("7");
        assert_eq!(allowed(), [false; 2]);
    }

    #[test]
    fn a_client_that_is_gone_might_have_had_any_group_but_only_its_stored_values() {
        let text = "allow all pumps/${claim.pumps}/# group=owners\nallow all x claim.pumps=8";
        let rules = Rules::parse(text).unwrap();
        let mut anna = anna();
        let might = |anna: &Principal| {
            ["pumps/7/set", "pumps/8/set", "x"].map(|text| rules.might_publish(anna, &topic(text)))
        };
        assert_eq!(might(&anna), [true; 3]);
        anna.stored_claims = [stored("pumps", &["7"])].into();
        assert_eq!(might(&anna), [true, false, false]);
    }

    #[test]
    fn a_value_opens_no_earlier_message_unless_another_rule_does() {
        let mut anna = anna();
        anna.stored_claims = [stored("pumps", &["7"])].into();
        let text = "allow all pumps/${claim.pumps}/#\nallow all x claim.pumps=7\nallow all pumps/+/model";
        let rules = permissions(text, &anna);
        let allowed = |at_ms| {
            ["pumps/7/state", "x", "pumps/7/model"]
                .map(|text| rules.receive_from(&topic(text), at_ms).is_allowed)
        };
        assert_eq!(allowed(99), [false, false, true]);
        assert_eq!(allowed(100), [true; 3]);
    }

    #[test]
    fn a_long_list_of_a_token_allows_and_denies_exactly_its_values() {
        let mut anna = anna();
        let values = (0..1000).map(|number| number.to_string()).chain(["+".to_owned()]);
        anna.claims.insert("pumps".to_owned(), values.collect());
        let rules = permissions("allow all pumps/${claim.pumps}/#", &anna);
        assert!(rules.may_publish(&topic("pumps/999/set")) && !rules.may_publish(&topic("pumps/1000/set")));
        assert!(!rules.may_subscribe(&TopicFilter::parse("pumps/+/set".into()).unwrap()));
        let denial = "deny all pumps/${claim.pumps}/#\nallow all #";
        assert!(
            !permissions(denial, &anna).may_publish(&topic("pumps/1000")),
            "`+` could mean any pump"
        );
        anna.claims.get_mut("pumps").unwrap().pop();
        let rules = permissions(denial, &anna);
        assert!(rules.may_publish(&topic("pumps/1000")) && !rules.may_publish(&topic("pumps/999")));
    }

    #[test]
    fn permissions_are_equal_with_the_same_long_list_but_not_with_another_stored_claim() {
        let of = |client: &Principal| permissions("allow all pumps/${claim.pumps}/#", client);
        let mut anna = anna();
        let values = (0..1000).map(|number| number.to_string());
        anna.claims.insert("pumps".to_owned(), values.collect());
        let first = of(&anna);
        assert_eq!(of(&anna), first);
        anna.claims.get_mut("pumps").unwrap().pop();
        assert_ne!(of(&anna), first);
        anna.stored_claims = [stored("pumps", &["7"])].into();
        let first = of(&anna);
        anna.stored_claims = [stored("pumps", &["7"])].into();
        assert_ne!(of(&anna), first, "only the new claim gets later changes");
    }

    #[test]
    fn a_stored_claim_applies_in_a_first_level_that_begins_with_a_dollar() {
        let mut anna = anna();
        anna.stored_claims = [stored("x", &["1"])].into();
        let allowed = |text| {
            let rules = permissions(text, &anna);
            ["$dev1/a", "$dev2/a", "dev1/a"].map(|text| rules.may_publish(&topic(text)))
        };
        assert_eq!(allowed("allow all $dev${claim.x}/#"), [true, false, false]);
        let denial = "deny all $dev${claim.x}/#\nallow all $dev1/#\nallow all $dev2/#\nallow all #";
        assert_eq!(allowed(denial), [false, true, true]);
    }

    #[test]
    fn an_unfit_or_unknown_name_is_widened_within_the_dollar_topics_of_its_rule() {
        let unfit = Principal::named("a/b", "c", [127, 0, 0, 1].into());
        let rules = permissions("deny all $dev%u/#\nallow all $dev1/#\nallow all $x/#", &unfit);
        assert!(!rules.may_publish(&topic("$dev1/a")) && rules.may_publish(&topic("$x/a")));
        assert!(!rules.may_subscribe(&TopicFilter::parse("$dev1/#".into()).unwrap()));
        let rules = Rules::parse("allow all $dev${cn}/a").unwrap();
        let might = ["$dev1/a", "$dev1/b", "$x/a"].map(|text| rules.might_publish(&anna(), &topic(text)));
        assert_eq!(might, [true, false, false]);
    }

    proptest! {
        #[test]
        fn a_stored_claim_decides_like_the_same_claim_of_a_token(
            lines in prop::collection::vec((select(&["allow", "deny"][..]), select(&TEMPLATES[..])), 1..4),
            a in subsequence(&LEVELS[..3], 0..=3),
            b in subsequence(&LEVELS[..3], 0..=3),
        ) {
            let text: Vec<_> = lines.iter().map(|(effect, rest)| format!("{effect} all {rest}")).collect();
            let (mut by_token, mut by_cluster) = (anna(), anna());
            for (name, values) in [("a", &a), ("b", &b)] {
                by_token.claims.insert(name.to_owned(), values.iter().map(ToString::to_string).collect());
            }
            by_cluster.stored_claims = [stored("a", &a), stored("b", &b)].into();
            let [expected, found] = [by_token, by_cluster].map(|client| permissions(&text.join("\n"), &client));
            for text in LEVELS.iter().flat_map(|first| LEVELS.map(|second| format!("{first}/{second}"))) {
                let filter = TopicFilter::parse(text.as_str().into()).unwrap();
                prop_assert!(!found.may_subscribe(&filter) || expected.may_subscribe(&filter), "{}", text);
                prop_assert!(found.coverage(&filter) != Coverage::Nothing || expected.coverage(&filter) == Coverage::Nothing, "{}", text);
                if let Ok(topic) = TopicName::parse(text.as_str().into()) {
                    prop_assert_eq!(found.publish(&topic), expected.publish(&topic), "{}", text);
                    prop_assert_eq!(found.receive(&topic), expected.receive(&topic), "{}", text);
                    prop_assert_eq!(found.may_subscribe(&filter), expected.may_subscribe(&filter), "{}", text);
                }
            }
            let [lost, _] = lost_topics(Some(&expected), Some(&found), usize::MAX, &|| false);
            prop_assert_eq!(lost, []);
        }
    }
}
