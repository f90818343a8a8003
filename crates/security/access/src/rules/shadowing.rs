//! Finds rules that never decide on their topics, because earlier rules do.

use mqtt_topic::TopicFilter;

use super::condition::Condition;
use super::template::{Part, Template, joined};
use super::{Action, Rule, Rules};

impl Rules {
    /// The first of the earlier lines that cover all topics, actions and clients of a line. `None`
    /// if they may leave something to it. Group members are not considered, since they change.
    pub fn shadowed_by(&self, line: u32) -> Option<u32> {
        let mut deciding = Vec::new();
        for rule in self.rules.iter().filter(|rule| rule.line == line) {
            let actions = match rule.action {
                Action::Both => vec![Action::Publish, Action::Subscribe],
                single => vec![single],
            };
            for action in actions {
                let mut before = self.rules.iter().take_while(|earlier| earlier.line < line);
                let first = before.find(|earlier| covers(earlier, rule, action))?;
                deciding.push(first.line);
            }
        }
        deciding.into_iter().min()
    }
}

/// Whether `wide` applies to an action for all topics and clients of `rule`.
pub(super) fn covers(wide: &Rule, rule: &Rule, action: Action) -> bool {
    let filters = || comparable(&wide.topics).zip(comparable(&rule.topics));
    wide.action.includes(action)
        && wide.conditions.iter().all(|condition| implies(rule, condition))
        && filters().is_some_and(|(wide, topics)| wide.covers(&topics))
}

/// Whether every client that a rule applies to meets a condition.
fn implies(rule: &Rule, condition: &Condition) -> bool {
    rule.conditions.iter().any(|own| {
        own == condition
            || matches!(
                (own, condition),
                (Condition::User(_), Condition::AnyUser) | (Condition::Tenant(_), Condition::AnyTenant)
            )
    })
}

/// The filter with a unique text for each placeholder. Only a wildcard or the same placeholder
/// covers that text, because the plain text of a rule cannot contain `${`.
fn comparable(template: &Template) -> Option<TopicFilter> {
    let levels = match template {
        Template::Fixed(filter) => return Some(filter.clone()),
        Template::Places(levels) => levels,
    };
    let text = joined(levels, |part| match part {
        // The name of a claim may contain slashes and wildcards.
        Part::Claim(name) => format!("<${{{:?}}}>", name.as_bytes()),
        other => format!("<${{{other:?}}}>"),
    });
    TopicFilter::parse(text.into()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completely_covered_line_is_shadowed() {
        for (text, expected) in [
            ("allow all #\ndeny all safe", Some(1)),
            ("# note\nallow all a\ndeny all b/#\nallow publish b/+", Some(3)),
            ("allow publish #\nallow subscribe #\ndeny all a", Some(1)),
            ("allow all # user=*\ndeny all a user=anna client=c", Some(1)),
            ("allow all # user=anna,bob\ndeny all a user=bob", Some(1)),
            ("allow all #\ndeny all ${user}/a", Some(1)),
            ("allow all d/${user}/#\ndeny all d/%u/safe", Some(1)),
            ("allow all d/+\nallow all d/${claim.a/b}", Some(1)),
            ("deny share #\nallow share a", Some(1)),
            ("allow all #\ndeny share #", None),
            ("deny all safe\nallow all #", None),
            ("allow all #\ndeny all $SYS/#", None),
            ("allow publish #\ndeny all a", None),
            ("allow all # group=staff\ndeny all a", None),
            ("allow all # user=anna\ndeny all a user=anna,bob", None),
            ("allow all ${user}/#\ndeny all ${client}/a", None),
            ("allow all ${user}\ndeny all x", None),
            ("allow all #\ngroup staff anna", None),
        ] {
            let last = text.lines().count() as u32;
            assert_eq!(Rules::parse(text).unwrap().shadowed_by(last), expected, "{text}");
        }
    }
}
