//! The permissions of a single client.

use mqtt_topic::{TopicFilter, TopicName};

use super::coverage::{Coverage, allows_part};
use super::{Action, Effect, Rule};
use crate::Principal;

/// A rule with the client's names filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filled {
    pub(super) effect: Effect,
    /// Line number in the rules file.
    line: u32,
    in_cluster: bool,
    pub(super) filter: TopicFilter,
}

/// The decision of the access rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the action is allowed.
    pub is_allowed: bool,
    /// Line number of the deciding rule, counted from 1. `None` if no rule matched.
    pub line: Option<u32>,
    /// Whether the deciding rule is stored in the cluster, and not in a file.
    pub in_cluster: bool,
}

/// The rules that apply to a client. Checking them does not allocate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permissions {
    publish: Vec<Filled>,
    subscribe: Vec<Filled>,
}

impl Permissions {
    /// The permissions by the cluster's rules, followed by those of a file.
    pub fn joined(mut cluster: Self, file: Self) -> Self {
        for rule in cluster.publish.iter_mut().chain(&mut cluster.subscribe) {
            rule.in_cluster = true;
        }
        cluster.publish.extend(file.publish);
        cluster.subscribe.extend(file.subscribe);
        cluster
    }

    /// Whether the client may publish to a topic.
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        self.publish(topic).is_allowed
    }

    /// Whether the client may receive messages of a topic.
    pub fn may_receive(&self, topic: &TopicName) -> bool {
        self.receive(topic).is_allowed
    }

    /// Whether the client may receive messages of a topic, with the deciding rule.
    pub fn receive(&self, topic: &TopicName) -> Verdict {
        first(&self.subscribe, topic)
    }

    /// Whether the client may publish to a topic, with the deciding rule.
    ///
    /// The state topic of mosquitto bridges is allowed without a rule, because bridges use it for
    /// their will by default. A rule can deny it.
    pub fn publish(&self, topic: &TopicName) -> Verdict {
        let verdict = first(&self.publish, topic);
        Verdict {
            is_allowed: verdict.is_allowed || (verdict.line.is_none() && topic.is_bridge_state()),
            ..verdict
        }
    }

    /// Whether the client may subscribe to a filter. For a shared subscription, check the filter
    /// behind the share name.
    ///
    /// The filter must be covered by one allow rule, and no deny rule before it may overlap. Two
    /// allow rules that only cover the filter together are not enough.
    pub fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        self.subscribe(filter).is_allowed
    }

    /// Like `may_subscribe`, with the deciding rule.
    pub fn subscribe(&self, filter: &TopicFilter) -> Verdict {
        let decides = |rule: &&Filled| match rule.effect {
            Effect::Deny => overlaps(rule.filter.as_str(), filter.as_str()),
            Effect::Allow => rule.filter.covers(filter),
        };
        Verdict::of(self.subscribe.iter().find(decides))
    }

    /// The part of a filter that the client may receive. It is the whole filter if `may_subscribe`
    /// is true.
    pub fn coverage(&self, filter: &TopicFilter) -> Coverage {
        match self.may_subscribe(filter) {
            true => Coverage::Whole,
            false if allows_part(&self.subscribe, filter) => Coverage::Part,
            false => Coverage::Nothing,
        }
    }

    pub(super) fn add(&mut self, rule: &Rule, principal: &Principal) {
        let Some(filter) = rule.topics.fill(principal, rule.effect) else {
            return;
        };
        let filled = Filled {
            effect: rule.effect,
            line: rule.line,
            in_cluster: false,
            filter,
        };
        if rule.action != Action::Subscribe {
            self.publish.push(filled.clone());
        }
        if rule.action != Action::Publish {
            self.subscribe.push(filled);
        }
    }
}

impl Verdict {
    fn of(rule: Option<&Filled>) -> Self {
        Self {
            is_allowed: rule.is_some_and(|rule| rule.effect == Effect::Allow),
            line: rule.map(|rule| rule.line),
            in_cluster: rule.is_some_and(|rule| rule.in_cluster),
        }
    }

    /// The decision in words, with the rule that made it.
    pub fn reason(&self) -> String {
        let rules = if self.in_cluster {
            "cluster's rules"
        } else {
            "access rules"
        };
        match (self.line, self.is_allowed) {
            (Some(line), true) => format!("allowed by line {line} of the {rules}"),
            (Some(line), false) => format!("denied by line {line} of the {rules}"),
            (None, true) => "the access rules allow it".to_owned(),
            (None, false) => "no access rule allows it".to_owned(),
        }
    }
}

fn first(rules: &[Filled], topic: &TopicName) -> Verdict {
    Verdict::of(rules.iter().find(|rule| rule.filter.matches(topic)))
}

/// Whether any topic matches both filters.
pub(super) fn overlaps(one: &str, other: &str) -> bool {
    // Leading wildcards do not match topics that begin with `$`. [MQTT-4.7.2-1]
    let is_wild = |filter: &str| filter.starts_with(['+', '#']);
    if (one.starts_with('$') && is_wild(other)) || (other.starts_with('$') && is_wild(one)) {
        return false;
    }
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some("+"), Some(_)) | (Some(_), Some("+")) => {}
            (Some(one), Some(other)) if one == other => {}
            _ => return false,
        }
    }
}
