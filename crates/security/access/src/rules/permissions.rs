//! The permissions of a single client.

mod acl;

use std::borrow::Cow;

use mqtt_topic::{TopicFilter, TopicName, overlaps};

use super::condition::Condition;
use super::coverage::{Coverage, allows_part};
use super::lookup::Lookups;
use super::{Action, Effect, Feature, Rule};
use crate::Principal;

/// A set of combinations of QoS and retain flag, one bit for each.
type Modes = u8;
const ALL_MODES: Modes = 0b111_111;

fn mode(qos: u8, retain: bool) -> Modes {
    1 << (qos.min(2) + 3 * u8::from(retain))
}

/// A rule with the client's names filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filled {
    pub(super) effect: Effect,
    /// Line number in the rules file, or position in an `acl`.
    line: u32,
    in_cluster: bool,
    in_acl: bool,
    /// Whether this rule and all before it are checked before the client's `acl`.
    precedes_acl: bool,
    modes: Modes,
    /// Whether the rule applies only to a subscription of this very filter.
    is_literal: bool,
    pub(super) filter: TopicFilter,
    /// The values that the client needs beside a match of the filter.
    pub(super) lookups: Lookups,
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
    /// Whether the deciding rule is an entry of the client's `acl`. `line` is its position.
    pub in_acl: bool,
    /// Whether the deciding rule applies only to some QoS or retain values.
    is_conditional: bool,
    /// No rule matches, and the action is allowed only if the login service agrees.
    pub needs_service: bool,
}

/// The decision if no rule matches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fallback {
    #[default]
    Deny,
    Allow,
    /// Only for an `acl`: the broker's rules decide. This is the effect if it has none.
    BrokerRules(Effect),
}

/// The rules that apply to a client. Checking a topic does not allocate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permissions {
    pub(super) publish: Vec<Filled>,
    pub(super) subscribe: Vec<Filled>,
    features: Vec<(Feature, Filled)>,
    fallback: Fallback,
    /// The login service decides on what no rule matches.
    asks_to_publish: bool,
    asks_to_subscribe: bool,
}

impl Permissions {
    /// Permissions that allow everything. As an `acl`, they make a superuser.
    pub fn unrestricted() -> Self {
        Self {
            fallback: Fallback::Allow,
            ..Self::default()
        }
    }

    /// Whether any of its rules denies.
    pub fn has_denials(&self) -> bool {
        self.publish
            .iter()
            .chain(&self.subscribe)
            .any(|rule| rule.effect == Effect::Deny)
    }

    /// Whether decisions depend on the values of a claim, which may change at any time.
    pub fn has_lookups(&self) -> bool {
        let features = self.features.iter().map(|(_, rule)| rule);
        let mut rules = self.publish.iter().chain(&self.subscribe).chain(features);
        rules.any(|rule| !rule.lookups.is_empty())
    }

    /// Whether publishing to a topic is denied, and a rule for it depends on the values of a claim.
    pub fn lacks_value(&self, topic: &TopicName) -> bool {
        let depends =
            |rule: &Filled| !rule.lookups.is_empty() && rule.filter_for(topic.as_str()).matches(topic);
        self.publish.iter().any(depends) && !self.may_publish(topic)
    }

    /// Whether a rule for a filter depends on the values of a claim, and no other denial precedes it.
    pub fn depends_on_values(&self, filter: &TopicFilter) -> bool {
        let mut rules = self
            .subscribe
            .iter()
            .filter(|rule| overlaps(rule.filter_for(filter.as_str()).as_str(), filter.as_str()));
        let first = rules.find(|rule| rule.effect == Effect::Deny || !rule.lookups.is_empty());
        first.is_some_and(|rule| !rule.lookups.is_empty())
    }

    /// Whether this `acl` decides on all topics by itself.
    pub fn is_final(&self) -> bool {
        !matches!(self.fallback, Fallback::BrokerRules(_))
    }

    /// Leaves these actions to the login service if no rule matches.
    pub fn with_service(self, asks_to_publish: bool, asks_to_subscribe: bool) -> Self {
        Self {
            asks_to_publish,
            asks_to_subscribe,
            ..self
        }
    }

    /// The permissions by the cluster's rules, followed by those of a file.
    pub fn joined(mut cluster: Self, file: Self) -> Self {
        for rule in cluster.publish.iter_mut().chain(&mut cluster.subscribe) {
            rule.in_cluster = true;
        }
        for (_, rule) in &mut cluster.features {
            rule.in_cluster = true;
        }
        cluster.features.extend(file.features);
        cluster.publish.extend(file.publish);
        cluster.subscribe.extend(file.subscribe);
        cluster
    }

    /// The permissions by this `acl`, followed by those of the broker's rules. The rules up to a
    /// denial for `no-tenant` come first. Those for features apply to all but superusers.
    pub fn followed_by(&self, mut by_rules: Option<Self>) -> Self {
        let mut all = self.clone();
        if let Some(rules) = &mut by_rules {
            if *self != Self::unrestricted() {
                all.features = std::mem::take(&mut rules.features);
            }
            for (rules, all) in [
                (&mut rules.publish, &mut all.publish),
                (&mut rules.subscribe, &mut all.subscribe),
            ] {
                if let Some(last) = rules.iter().rposition(|rule| rule.precedes_acl) {
                    all.splice(..0, rules.drain(..=last));
                }
            }
        }
        match (all.fallback, by_rules) {
            (Fallback::BrokerRules(Effect::Allow), None) => all.fallback = Fallback::Allow,
            (Fallback::BrokerRules(Effect::Deny), None) => all.fallback = Fallback::Deny,
            (Fallback::BrokerRules(_), Some(rules)) => {
                all.publish.extend(rules.publish);
                all.subscribe.extend(rules.subscribe);
                all.fallback = rules.fallback;
            }
            (Fallback::Allow | Fallback::Deny, _) => {}
        }
        all
    }

    /// Whether the client may publish to a topic with at least one QoS and retain value.
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        self.publish_in(ALL_MODES, Effect::Allow, topic).is_allowed
    }

    /// Whether the client may publish this message, with the deciding rule.
    pub fn publish_as(&self, topic: &TopicName, qos: u8, retain: bool) -> Verdict {
        self.publish_in(mode(qos, retain), Effect::Allow, topic)
    }

    /// Whether the client may publish to a topic with every QoS and retain value, with the deciding
    /// rule.
    pub fn publish(&self, topic: &TopicName) -> Verdict {
        self.publish_in(ALL_MODES, Effect::Deny, topic)
    }

    /// The state topic of mosquitto bridges is allowed without a rule, because bridges use it for
    /// their will by default. A rule can deny it.
    fn publish_in(&self, modes: Modes, preferred: Effect, topic: &TopicName) -> Verdict {
        let rules = self.publish.iter().filter(|rule| rule.matches(topic));
        let verdict = self
            .decide(rules, modes, preferred)
            .or_service(self.asks_to_publish);
        Verdict {
            is_allowed: verdict.is_allowed || (verdict.line.is_none() && topic.is_bridge_state()),
            ..verdict
        }
    }

    /// Whether the client may receive messages of a topic.
    pub fn may_receive(&self, topic: &TopicName) -> bool {
        self.receive(topic).is_allowed
    }

    /// Whether the client may receive messages of a topic, with the deciding rule.
    pub fn receive(&self, topic: &TopicName) -> Verdict {
        self.receive_from(topic, u64::MAX)
    }

    /// Like `receive`, for a message that was stored at a time of the cluster. A value of a
    /// claim allows nothing from before it was given.
    pub fn receive_from(&self, topic: &TopicName, stored_at_ms: u64) -> Verdict {
        let had_values = |rule: &Filled| {
            rule.lookups
                .since_ms(topic.as_str())
                .is_some_and(|ms| ms <= stored_at_ms)
        };
        let applies = |rule: &&Filled| match rule.effect {
            // Denying the very filter `#` leaves its topics to other subscriptions.
            Effect::Deny => !rule.is_literal && rule.matches(topic),
            Effect::Allow => rule.filter_for(topic.as_str()).matches(topic) && had_values(rule),
        };
        self.decide(self.subscribe.iter().filter(applies), ALL_MODES, Effect::Allow)
            .or_service(self.asks_to_subscribe)
    }

    /// Whether the client may subscribe to a filter with at least one QoS. For a shared
    /// subscription, check the filter behind the share name.
    ///
    /// The filter must be covered by one allow rule, and no deny rule before it may overlap. Two
    /// allow rules that only cover the filter together are not enough.
    pub fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        self.subscribe_in(ALL_MODES, Effect::Allow, filter).is_allowed
    }

    /// Whether the client may subscribe to a filter with every QoS, with the deciding rule.
    pub fn subscribe(&self, filter: &TopicFilter) -> Verdict {
        self.subscribe_in(ALL_MODES, Effect::Deny, filter)
    }

    fn subscribe_in(&self, modes: Modes, preferred: Effect, filter: &TopicFilter) -> Verdict {
        let applies = |rule: &&Filled| rule.decides_on(filter);
        self.decide(self.subscribe.iter().filter(applies), modes, preferred)
            .or_service(self.asks_to_subscribe)
    }

    /// Whether the client may subscribe to a filter with this QoS.
    /// The verdict names the deciding rule.
    pub fn subscribe_at(&self, filter: &TopicFilter, qos: u8) -> Verdict {
        self.subscribe_in(mode(qos, false), Effect::Allow, filter)
    }

    /// The part of a filter that the client may receive. It is the whole filter if `may_subscribe`
    /// is true.
    pub fn coverage(&self, filter: &TopicFilter) -> Coverage {
        if self.may_subscribe(filter) {
            return Coverage::Whole;
        }
        // The service is not asked about the single messages of a wide subscription.
        if self.asks_to_subscribe {
            return Coverage::Nothing;
        }
        // The check of a single message knows neither the filter nor the QoS of its subscription.
        let is_conditional = |rule: &Filled| rule.is_literal || rule.modes != ALL_MODES;
        let has_part = match self.fallback {
            _ if self.subscribe.iter().any(is_conditional) => false,
            Fallback::Allow => {
                let rest = Filled::new(Effect::Allow, 0, filter.clone());
                allows_part(&[&self.subscribe[..], &[rest]].concat(), filter)
            }
            Fallback::Deny | Fallback::BrokerRules(_) => allows_part(&self.subscribe, filter),
        };
        if has_part {
            Coverage::Part
        } else {
            Coverage::Nothing
        }
    }

    /// The decision of the rule that denies retaining or delaying this message, if any.
    pub fn denial_to_store(&self, topic: &TopicName, retain: bool, is_timer: bool) -> Option<Verdict> {
        let used = [(Feature::Retain, retain), (Feature::Delay, is_timer)];
        self.denial(&used, |rule| rule.matches(topic))
    }

    /// The decision of the rule that denies sharing or replaying a part of this filter, if any.
    pub fn denial_to_read(
        &self,
        filter: &TopicFilter,
        is_shared: bool,
        reads_stream: bool,
    ) -> Option<Verdict> {
        let used = [(Feature::Share, is_shared), (Feature::Replay, reads_stream)];
        self.denial(&used, |rule| rule.decides_on(filter))
    }

    /// The actions that rules deny for a topic apart from plain access, each with its decision.
    pub fn denied_features(&self, topic: &TopicName) -> Vec<(&'static str, Verdict)> {
        let denied = |(word, feature): (&'static str, Feature)| {
            Some((word, self.denial(&[(feature, true)], |rule| rule.matches(topic))?))
        };
        Feature::WORDS.into_iter().filter_map(denied).collect()
    }

    fn denial(&self, used: &[(Feature, bool)], applies: impl Fn(&Filled) -> bool) -> Option<Verdict> {
        let first_rule = |feature| {
            self.features
                .iter()
                .find(|(own, rule)| *own == feature && applies(rule))
        };
        let used = used.iter().copied().filter(|(_, is_used)| *is_used);
        let mut verdicts = used.filter_map(|(feature, _)| Some(Verdict::of(&first_rule(feature)?.1)));
        verdicts.find(|verdict| !verdict.is_allowed)
    }

    /// Each mode is decided by the first rule that applies to it. If the decisions differ, the one
    /// with the preferred effect is returned.
    fn decide<'a>(
        &self,
        rules: impl Iterator<Item = &'a Filled>,
        mut undecided: Modes,
        preferred: Effect,
    ) -> Verdict {
        for rule in rules {
            let decided = rule.modes & undecided;
            undecided &= !decided;
            if decided != 0 && (undecided == 0 || rule.effect == preferred) {
                return Verdict::of(rule);
            }
        }
        Verdict {
            is_allowed: self.fallback == Fallback::Allow,
            ..Verdict::default()
        }
    }

    pub(super) fn add(&mut self, rule: &Rule, principal: &Principal) {
        for (filter, of_levels) in rule.topics.fill_each(principal, rule.effect) {
            let of_conditions = rule
                .conditions
                .iter()
                .filter_map(|condition| condition.lookup(principal));
            // An `acl` for one tenant's topics must not open all tenants if its token names none.
            let filled = Filled {
                precedes_acl: rule.effect == Effect::Deny && rule.conditions.contains(&Condition::NoTenant),
                lookups: Lookups(of_levels.0.into_iter().chain(of_conditions).collect()),
                ..Filled::new(rule.effect, rule.line, filter)
            };
            match rule.action {
                Action::Publish => self.publish.push(filled),
                Action::Subscribe => self.subscribe.push(filled),
                Action::Use(feature) => self.features.push((feature, filled)),
                Action::Both => {
                    self.publish.push(filled.clone());
                    self.subscribe.push(filled);
                }
            }
        }
    }
}

impl Filled {
    #[inline]
    pub(super) fn filter_for(&self, topic: &str) -> Cow<'_, TopicFilter> {
        self.lookups.filter_for(&self.filter, topic)
    }

    fn decides_on(&self, filter: &TopicFilter) -> bool {
        let own = self.filter_for(filter.as_str());
        match self.effect {
            _ if self.is_literal => self.filter == *filter,
            Effect::Deny => {
                overlaps(own.as_str(), filter.as_str()) && self.lookups.match_part(filter.as_str())
            }
            Effect::Allow => own.covers(filter) && self.lookups.match_all(filter.as_str()),
        }
    }

    fn new(effect: Effect, line: u32, filter: TopicFilter) -> Self {
        Self {
            effect,
            line,
            in_cluster: false,
            in_acl: false,
            precedes_acl: false,
            modes: ALL_MODES,
            is_literal: false,
            filter,
            lookups: Lookups::default(),
        }
    }

    fn matches(&self, topic: &TopicName) -> bool {
        self.filter_for(topic.as_str()).matches(topic) && self.lookups.match_all(topic.as_str())
    }
}

impl Verdict {
    fn of(rule: &Filled) -> Self {
        Self {
            is_allowed: rule.effect == Effect::Allow,
            line: Some(rule.line),
            in_cluster: rule.in_cluster,
            in_acl: rule.in_acl,
            is_conditional: rule.modes != ALL_MODES,
            needs_service: false,
        }
    }

    fn or_service(mut self, asks: bool) -> Self {
        self.needs_service = asks && self.line.is_none();
        self.is_allowed |= self.needs_service;
        self
    }

    /// The decision in words, with the rule that made it.
    pub fn reason(&self) -> String {
        let (line, effect) = match (self.line, self.is_allowed) {
            (Some(line), true) => (line, "allowed"),
            (Some(line), false) => (line, "denied"),
            (None, true) if self.needs_service => return "only if the login service agrees".to_owned(),
            (None, false) if self.needs_service => return "denied by the login service".to_owned(),
            (None, true) => return "the access rules allow it".to_owned(),
            (None, false) => return "no access rule allows it".to_owned(),
        };
        match (self.in_acl, self.in_cluster) {
            (true, _) if self.is_conditional => {
                format!("{effect} for some QoS or retain values by entry {line} of the client's acl")
            }
            (true, _) => format!("{effect} by entry {line} of the client's acl"),
            (false, true) => format!("{effect} by line {line} of the cluster's rules"),
            (false, false) => format!("{effect} by line {line} of the access rules"),
        }
    }
}
