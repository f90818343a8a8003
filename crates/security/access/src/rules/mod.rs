//! Access rules for publishing and subscribing. The first rule that matches a topic decides.
//! Without a matching rule, access is denied.

mod auto_subscription;
mod condition;
mod coverage;
mod denials;
mod difference;
mod lookup;
mod mosquitto;
mod parse;
mod permissions;
mod shadowing;
mod syntax_warnings;
mod template;
mod tenants;
mod words;

use hash_maps::HashMap;
use mqtt_topic::TopicName;

use crate::{LineError, Principal};
use condition::Condition;
use template::Template;

pub use auto_subscription::AutoSubscription;
pub use coverage::Coverage;
pub use difference::{Topics, lost_topics};
pub use permissions::{Permissions, Verdict};
pub use syntax_warnings::{mosquitto_syntax_warnings, syntax_warnings};

/// Maximum number of rules in a file.
pub const RULES_MAX: usize = 100_000;

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Allow,
    Deny,
}

/// The actions that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Publish,
    Subscribe,
    Both,
    Use(Feature),
}

/// A way to use a topic that rules can deny to a client that has access to the topic. It is allowed
/// unless the first matching rule for this feature denies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Feature {
    /// Joining a shared subscription.
    Share,
    /// Reading a stream.
    Replay,
    /// Setting a timer.
    Delay,
    /// Setting or deleting a retained message.
    Retain,
}

impl Feature {
    const WORDS: [(&'static str, Self); 4] = [
        ("share", Self::Share),
        ("replay", Self::Replay),
        ("delay", Self::Delay),
        ("retain", Self::Retain),
    ];
}

impl Action {
    fn includes(self, other: Self) -> bool {
        self == other || (self == Self::Both && matches!(other, Self::Publish | Self::Subscribe))
    }
}

#[derive(Debug, Clone)]
struct Rule {
    /// Line number in the file, counted from 1.
    line: u32,
    effect: Effect,
    action: Action,
    topics: Template,
    /// All of them must hold.
    conditions: Vec<Condition>,
}

/// The rules of a file, in order.
#[derive(Debug, Default)]
pub struct Rules {
    rules: Vec<Rule>,
    /// Indexes of rules for a single user, by name. A login does not scan the whole file, even with
    /// a million users.
    of_user: HashMap<String, Vec<u32>>,
    of_anybody: Vec<u32>,
    /// The groups of each user.
    groups_of: HashMap<String, Vec<String>>,
}

impl Rules {
    /// Parses a rules file.
    ///
    /// Each line is a rule: `allow` or `deny`; an action, such as `publish`; a topic filter, in
    /// quotes if it contains blanks; and any conditions, such as `user=anna` or
    /// `address=10.0.0.0/8`. All conditions must hold. Commas separate alternatives, as in
    /// `user=anna,dora`. The line `group NAME MEMBER...` adds users to a group. Lines that begin
    /// with `#` are comments.
    ///
    /// # Errors
    /// All invalid lines. The file must not be used then.
    pub fn parse(text: &str) -> Result<Self, Vec<LineError>> {
        parse::parse(text)
    }

    /// Parses an `acl_file` of mosquitto 2.0 with `user`, `topic` and `pattern` lines
    /// (mosquitto.conf(5)).
    ///
    /// # Errors
    /// All invalid lines. The file must not be used then.
    pub fn parse_mosquitto(text: &str) -> Result<Self, Vec<LineError>> {
        mosquitto::parse(text)
    }

    /// Number of rules.
    pub fn len(&self) -> usize {
        self.rules.len()
    }

    /// Whether any rule has a feature or the condition `expired`, which version 0.7.0 cannot read.
    pub fn has_new_words(&self) -> bool {
        let is_new = |rule: &Rule| {
            matches!(rule.action, Action::Use(_)) || rule.conditions.contains(&Condition::Expired)
        };
        self.rules.iter().any(is_new)
    }

    /// The groups and the values of claims that conditions ask for.
    pub fn named_values(&self) -> impl Iterator<Item = &str> {
        let conditions = self.rules.iter().flat_map(|rule| &rule.conditions);
        conditions.filter_map(|condition| match condition {
            Condition::Group(value) | Condition::Claim { value, .. } => Some(value.as_str()),
            _ => None,
        })
    }

    /// Whether there are no rules, so that everything is denied.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether a client that has disconnected might be allowed to publish to a topic. Only its user
    /// name, tenant and client id are known, so this returns `false` only if no address, token or
    /// certificate could change the decision. Used for delayed wills.
    pub fn might_publish(&self, principal: &Principal, topic: &TopicName) -> bool {
        self.might_allow(principal, topic)
            .unwrap_or_else(|| topic.is_bridge_state())
    }

    /// Like `might_publish`, but `None` if no rule decides.
    pub fn might_allow(&self, principal: &Principal, topic: &TopicName) -> Option<bool> {
        let groups = self.groups(principal);
        for rule in self
            .about(principal)
            .filter(|rule| rule.action.includes(Action::Publish))
        {
            let held: Vec<_> = rule
                .conditions
                .iter()
                .map(|condition| condition.held(principal, &groups))
                .collect();
            if held.contains(&Some(false)) {
                continue;
            }
            let filled = rule.topics.fill_unknown(principal, rule.effect, topic.as_str());
            let Some(((filter, lookups), is_exact)) = filled else {
                continue;
            };
            let filter = lookups.filter_for(&filter, topic.as_str());
            let is_certain = is_exact && !held.contains(&None);
            match rule.effect {
                _ if !filter.matches(topic) || !lookups.match_all(topic.as_str()) => {}
                Effect::Allow => return Some(true),
                Effect::Deny if is_certain => return Some(false),
                Effect::Deny => {}
            }
        }
        None
    }

    /// The permissions of a client: the rules that apply to it, with its names filled in.
    pub fn permissions(&self, principal: &Principal) -> Permissions {
        let groups = self.groups(principal);
        let mut permissions = Permissions::default();
        for rule in self.about(principal) {
            let may_hold = |condition: &Condition| {
                condition.lookup(principal).is_some() || condition.holds(principal, &groups)
            };
            if rule.conditions.iter().all(may_hold) {
                permissions.add(rule, principal);
            }
        }
        permissions
    }

    /// The client's own groups, and its groups in this file.
    pub fn groups<'a>(&'a self, principal: &'a Principal) -> Vec<&'a str> {
        let found = principal.user.as_ref().and_then(|user| self.groups_of.get(user));
        let all = principal.groups.iter().chain(found.into_iter().flatten());
        all.map(String::as_str).collect()
    }

    /// The rules that may apply to a client, in the order of the file.
    fn about(&self, principal: &Principal) -> impl Iterator<Item = &Rule> {
        let own = principal.user.as_ref().and_then(|user| self.of_user.get(user));
        let own = own.map_or(&[][..], Vec::as_slice);
        merged(own, &self.of_anybody).map(|index| &self.rules[index as usize])
    }

    fn push(&mut self, rule: Rule) {
        let index = self.rules.len() as u32;
        let user = rule.conditions.iter().find_map(|condition| match condition {
            Condition::User(user) => Some(user.clone()),
            _ => None,
        });
        match user {
            Some(user) => self.of_user.entry(user).or_default().push(index),
            None => self.of_anybody.push(index),
        }
        self.rules.push(rule);
    }
}

/// The numbers of equal items at the start and at the end of two lists. The two parts do not
/// overlap.
fn common_ends<T: PartialEq>(one: &[T], other: &[T]) -> (usize, usize) {
    let is_equal = |(one, other): &(&T, &T)| one == other;
    let start = one.iter().zip(other).take_while(is_equal).count();
    let from_end = one[start..].iter().rev().zip(other[start..].iter().rev());
    (start, from_end.take_while(is_equal).count())
}

/// Merges two sorted lists.
fn merged<'a>(mut one: &'a [u32], mut other: &'a [u32]) -> impl Iterator<Item = u32> + 'a {
    std::iter::from_fn(move || {
        let from_one = match (one.first(), other.first()) {
            (Some(a), Some(b)) => a < b,
            (first, _) => first.is_some(),
        };
        let list = if from_one { &mut one } else { &mut other };
        let (first, rest) = list.split_first()?;
        *list = rest;
        Some(*first)
    })
}
