//! Finds the deny rules that a change would lift, for any client that could ever connect. A finding
//! may be harmless, but no lifted denial is missed.

use std::borrow::Cow;

use hash_maps::HashMap;
use mqtt_topic::overlaps;

use super::condition::Condition;
use super::shadowing::covers;
use super::template::{Part, Template};
use super::{Action, Effect, Rule, Rules};

/// Changed deny rules that are compared with all allow rules. Further ones count as lifted.
const COMPARED_MAX: usize = 200;
/// Includes the state topics of bridges, to which clients may publish without a rule.
const BRIDGE_STATES: &str = "$SYS/broker/connection/#";

impl Rules {
    /// The line of a deny rule that keeps the members of a group from something that a later rule
    /// allows. `next` is the list that is checked after this one.
    pub fn denial_of_group(&self, group: &str, next: Option<&Self>) -> Option<u32> {
        let names_group =
            |condition: &Condition| matches!(condition, Condition::Group(name) if name == group);
        let mut denials = self.rules.iter().enumerate();
        let found = denials.find(|(index, rule)| {
            rule.effect == Effect::Deny
                && rule.conditions.iter().any(names_group)
                && (self.rules[*index..].iter().any(|later| holds_back(rule, later))
                    || holds_back_beyond(rule, next))
        });
        found.map(|(_, rule)| rule.line)
    }

    /// The lines whose deny rules `new` removes, narrows or moves, so that an allow rule decides in
    /// their place. `next` is the list that is checked after these.
    pub fn lifted_denials(&self, new: &Self, next: Option<&Self>) -> Vec<u32> {
        let (old_keys, new_keys) = (keys(self), keys(new));
        let (start, end) = super::common_ends(&old_keys, &new_keys);
        let first_index: HashMap<&String, usize> = old_keys
            .iter()
            .enumerate()
            .rev()
            .map(|(index, key)| (key, index))
            .collect();
        let is_lifted = |index: usize, denial: &Rule| {
            let successor = new.rules.iter().position(|rule| replaces(rule, denial));
            let ahead = new.rules.iter().zip(&new_keys);
            let mut ahead = ahead.take(successor.unwrap_or(usize::MAX));
            let was_ahead = |key| first_index.get(key).is_some_and(|first| *first < index);
            ahead.any(|(rule, key)| holds_back(denial, rule) && !was_ahead(key))
                || (successor.is_none() && holds_back_beyond(denial, next))
        };
        let changed = (start..self.rules.len() - end).map(|index| (index, &self.rules[index]));
        let denials = changed
            .filter(|(_, rule)| rule.effect == Effect::Deny)
            .enumerate();
        let lifted =
            denials.filter(|(count, (index, rule))| *count >= COMPARED_MAX || is_lifted(*index, rule));
        let mut lines: Vec<u32> = lifted.map(|(_, (_, rule))| rule.line).collect();
        lines.dedup();
        lines
    }

    /// The members of `group` lines that `new` does not have, as sorted pairs of group and user.
    pub fn lost_members(&self, new: &Self) -> Vec<(String, String)> {
        let mut lost = Vec::new();
        for (user, groups) in &self.groups_of {
            let is_kept = |group: &String| new.groups_of.get(user).is_some_and(|kept| kept.contains(group));
            let left = groups.iter().filter(|group| !is_kept(group));
            lost.extend(left.map(|group| (group.clone(), user.clone())));
        }
        lost.sort();
        lost.dedup();
        lost
    }

    /// The lines that a client can obtain or evade by choosing its client id.
    pub fn lines_trusting_client_ids(&self) -> Vec<u32> {
        let trusting = self.rules.iter().filter(|rule| trusts_client_id(rule));
        let mut lines: Vec<u32> = trusting.map(|rule| rule.line).collect();
        lines.sort_unstable();
        lines.dedup();
        lines
    }
}

fn trusts_client_id(rule: &Rule) -> bool {
    let parts = match &rule.topics {
        Template::Fixed(_) => [].iter().flatten(),
        Template::Places(levels) => levels.iter().flatten(),
    };
    let mut placeholders = parts.filter(|part| !matches!(part, Part::Text(_))).peekable();
    let is_id = |condition: &Condition| matches!(condition, Condition::Client(_));
    let is_open = |condition: &Condition| {
        is_id(condition)
            || matches!(
                condition,
                Condition::AnyUser | Condition::AnyTenant | Condition::NoTenant
            )
    };
    (placeholders.peek().is_some() && placeholders.all(|part| *part == Part::Client))
        || (rule.conditions.iter().any(is_id)
            && (rule.effect == Effect::Deny || rule.conditions.iter().all(is_open)))
}

/// A text for each rule that is equal for equal rules, on any line.
fn keys(rules: &Rules) -> Vec<String> {
    let key = |rule: &Rule| format!("{:?}", (rule.effect, rule.action, &rule.topics, &rule.conditions));
    rules.rules.iter().map(key).collect()
}

/// Whether a rule denies all that `denial` does.
fn replaces(rule: &Rule, denial: &Rule) -> bool {
    // A placeholder denies more than a wildcard in its place if the name is unfit.
    let is_comparable = matches!(denial.topics, Template::Fixed(_)) || rule.topics == denial.topics;
    rule.effect == Effect::Deny && is_comparable && covers(rule, denial, denial.action)
}

/// Whether `later` allows something that `denial` may deny to the same client.
fn holds_back(denial: &Rule, later: &Rule) -> bool {
    let excludes = |one: &Condition| later.conditions.iter().any(|other| one.excludes(other));
    later.effect == Effect::Allow
        && (denial.action.includes(later.action) || later.action.includes(denial.action))
        && !denial.conditions.iter().any(excludes)
        && reach(denial)
            .zip(reach(later))
            .is_none_or(|(one, other)| overlaps(&one, &other))
}

/// Whether something that `denial` may deny is allowed behind the end of its list.
fn holds_back_beyond(denial: &Rule, next: Option<&Rules>) -> bool {
    if matches!(denial.action, Action::Use(_)) {
        return true;
    }
    let denies_bridges = denial.action != Action::Subscribe
        && reach(denial).is_none_or(|topics| overlaps(&topics, BRIDGE_STATES));
    denies_bridges || next.is_some_and(|next| next.rules.iter().any(|later| holds_back(denial, later)))
}

/// A filter that includes the topics of a rule for every client. `None`: no filter does.
fn reach(rule: &Rule) -> Option<Cow<'_, str>> {
    let levels = match &rule.topics {
        Template::Fixed(filter) => return Some(filter.as_str().into()),
        Template::Places(levels) => levels,
    };
    let mut texts = Vec::new();
    for level in levels {
        match level.as_slice() {
            [] => texts.push(""),
            [Part::Text(text)] => texts.push(text),
            [Part::Text(text), ..] if texts.is_empty() && text.starts_with('$') => return None,
            _ if rule.effect == Effect::Allow => texts.push("+"),
            _ => {
                texts.push("#");
                break;
            }
        }
    }
    Some(texts.join("/").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Rules {
        Rules::parse(&text.replace("; ", "\n")).unwrap()
    }

    #[test]
    fn only_denials_that_give_way_to_an_allow_rule_are_lifted() {
        for (old, new, expected) in [
            ("deny all a/b; allow all a/#", "allow all a/#", vec![1]),
            (
                "deny all a/b; allow all a/#",
                "allow all a/#; deny all a/b",
                vec![1],
            ),
            (
                "deny all a/b; allow all a/#",
                "deny publish a/b; allow all a/#",
                vec![1],
            ),
            ("deny all $SYS/#", "", vec![1]),
            ("deny all f/x", "", vec![1]),
            ("deny share a/#", "", vec![1]),
            ("deny share a/#", "allow all a/#; deny share #", vec![]),
            (
                "deny all a/b; allow all a/#",
                "deny all a/+; allow all a/#",
                vec![],
            ),
            ("deny all a/b; allow all c/#", "allow all c/#", vec![]),
            (
                "deny all a user=x; allow all a user=y",
                "allow all a user=y",
                vec![],
            ),
            ("allow all a/#; deny all a/b", "allow all a/#", vec![]),
        ] {
            let lifted = rules(old).lifted_denials(&rules(new), Some(&rules("allow all f/#")));
            assert_eq!(lifted, expected, "{old} -> {new}");
        }
    }

    #[test]
    fn client_ids_are_trusted_unless_a_verified_name_limits_the_rule() {
        let trusting = "allow all d/${client}/#; allow all a client=c user=*; deny all a client=c user=u";
        let limited = "allow all ${user}/${client}; allow all a client=c user=u; allow all d/+";
        let all = rules(&format!("{trusting}; {limited}"));
        assert_eq!(all.lines_trusting_client_ids(), [1, 2, 3]);
    }
}
