//! `[limits.kinds.NAME]`: other limits for the clients of some user groups or listeners.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::section::{Problem, Section};
use super::{ByteSize, Limits, Listener, Rate, TimeSpan};

/// A kind of clients, with the limits that replace those of `[limits]` for them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientKind {
    /// The client is in one of these user groups. Empty: any client.
    groups: Vec<String>,
    /// The client has connected to one of these listeners. Empty: any listener.
    listeners: Vec<String>,
    publish_messages_per_second_max: Option<Rate>,
    publish_bytes_per_second_max: Option<ByteSize>,
    deliver_messages_per_second_max: Option<Rate>,
    deliver_bytes_per_second_max: Option<ByteSize>,
    subscriptions_per_client_max: Option<u32>,
    connections_per_user_max: Option<u32>,
    sessions_per_user_max: Option<u32>,
    session_expiry_max: Option<TimeSpan>,
}

impl ClientKind {
    fn includes(&self, groups: &[String], listener: &str) -> bool {
        let has_group = self.groups.iter().any(|group| groups.contains(group));
        let has_listener = self.listeners.iter().any(|name| name == listener);
        (has_group || self.groups.is_empty()) && (has_listener || self.listeners.is_empty())
    }
}

impl Limits {
    /// The limits of a client with these user groups on a listener. Each comes from the most
    /// specific of its kinds that sets it.
    pub fn of_client(&self, groups: &[String], listener: &str) -> Self {
        let mut kinds = Vec::from_iter(self.kinds.values().filter(|kind| kind.includes(groups, listener)));
        kinds.sort_by_key(|kind| (kind.groups.is_empty(), kind.listeners.is_empty()));
        let common = self.with(&ClientKind::default());
        kinds.iter().rfold(common, |limits, kind| limits.with(kind))
    }

    fn with(&self, kind: &ClientKind) -> Self {
        let mut own = Self {
            session_expiry_max: kind.session_expiry_max.or(self.session_expiry_max),
            kinds: BTreeMap::new(),
            ..*self
        };
        macro_rules! take {
            ($($key:ident),*) => { $(own.$key = kind.$key.unwrap_or(own.$key);)* };
        }
        take!(publish_messages_per_second_max, publish_bytes_per_second_max);
        take!(deliver_messages_per_second_max, deliver_bytes_per_second_max);
        take!(connections_per_user_max, sessions_per_user_max);
        take!(subscriptions_per_client_max);
        own
    }

    pub(super) fn check_kinds(&self, listeners: &[Listener], problems: &mut Vec<Problem>) {
        for (name, kind) in &self.kinds {
            let path = format!("limits.kinds.{name}");
            Self::default().with(kind).check_bounds(&path, problems);
            let is_unknown = |name: &&String| !listeners.iter().any(|listener| listener.name == **name);
            if let Some(unknown) = kind.listeners.iter().find(is_unknown) {
                let message = format!("there is no listener {unknown:?}: use the `name` of one");
                problems.push(Problem::new(format!("{path}.listeners"), message));
            }
            // The cluster applies the common limit to all stored sessions.
            if self.with(kind).session_expiry_max_s() > self.session_expiry_max_s() {
                let message =
                    "is above `limits.session_expiry_max`: raise that, and lower it for other kinds";
                problems.push(Problem::new(format!("{path}.session_expiry_max"), message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(groups: &[&str], listeners: &[&str], subscriptions: Option<u32>) -> ClientKind {
        ClientKind {
            groups: groups.iter().map(ToString::to_string).collect(),
            listeners: listeners.iter().map(ToString::to_string).collect(),
            subscriptions_per_client_max: subscriptions,
            ..ClientKind::default()
        }
    }

    fn limits_with(kinds: impl IntoIterator<Item = ClientKind>) -> Limits {
        Limits {
            kinds: ('a'..).map(String::from).zip(kinds).collect(),
            ..Limits::default()
        }
    }

    #[test]
    fn each_limit_comes_from_the_most_specific_kind_that_sets_it() {
        let limits = limits_with([
            kind(&[], &["ws"], Some(1)),
            kind(&["apps", "staff"], &[], Some(2)),
            kind(&["apps", "beta"], &[], Some(3)),
            kind(&["staff"], &["ws"], Some(4)),
            kind(&["guests"], &["ws"], None),
        ]);
        for (group, listener, expected) in [
            ("other", "mqtt", 100_000),
            ("other", "ws", 1),
            ("apps", "ws", 2),
            ("beta", "mqtt", 3),
            ("staff", "mqtt", 2),
            ("staff", "ws", 4),
            ("guests", "ws", 1),
        ] {
            let own = limits.of_client(&[group.to_owned()], listener);
            assert_eq!(
                own.subscriptions_per_client_max, expected,
                "{group} on {listener}"
            );
        }
    }

    #[test]
    fn mistakes_in_a_kind_are_reported_with_its_name() {
        let lasting = |days| ClientKind {
            session_expiry_max: Some(TimeSpan::from_days(days)),
            ..ClientKind::default()
        };
        let mut limits = limits_with([
            kind(&[], &["ws"], Some(1)),
            kind(&[], &["web"], Some(0)),
            lasting(7),
            lasting(8),
        ]);
        limits.session_expiry_max = Some(TimeSpan::from_days(7));
        let mut problems = Vec::new();
        limits.check_kinds(&Listener::defaults(), &mut problems);
        assert_eq!(
            Vec::from_iter(problems.iter().map(|problem| &problem.path)),
            [
                "limits.kinds.b.subscriptions_per_client_max",
                "limits.kinds.b.listeners",
                "limits.kinds.d.session_expiry_max"
            ]
        );
    }
}
