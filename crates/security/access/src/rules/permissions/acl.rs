//! The `acl` of a token or of an authentication service's response, in the two formats of EMQX.
//!
//! An `acl` is read completely or not at all: an unknown field might be a restriction.

use serde_json::{Map, Value};

use super::{Fallback, Filled, Modes, Permissions, mode};
use crate::Principal;
use crate::rules::template::{Style, Template};
use crate::rules::{Action, Effect};

const FIELDS: [&str; 6] = ["permission", "action", "topic", "topics", "qos", "retain"];
/// Maximum number of topic filters, after placeholders are filled in.
const FILTERS_MAX: usize = 4096;

/// An entry of an `acl`, without its topics.
struct Entry {
    position: u32,
    effect: Effect,
    action: Action,
    qos: Vec<u8>,
    /// `None`: both values.
    retain: Option<bool>,
}

impl Permissions {
    /// Reads an `acl`, and fills in the client's names. A list of entries leaves other topics to
    /// the broker's rules. Without rules it denies them, unless all its entries are denials. An
    /// object with `pub`, `sub` and `all` always denies them.
    ///
    /// # Errors
    /// The first part that is invalid or not supported.
    pub fn from_acl(acl: &Value, principal: &Principal) -> Result<Self, String> {
        let mut permissions = Self::default();
        match acl {
            Value::Array(entries) => {
                let is_deny_list =
                    !entries.is_empty() && entries.iter().all(|entry| entry["permission"] == "deny");
                permissions.fallback =
                    Fallback::BrokerRules(if is_deny_list { Effect::Allow } else { Effect::Deny });
                for (position, entry) in (1..).zip(entries) {
                    let added = permissions.add_entry(position, entry, principal);
                    added.map_err(|problem| format!("entry {position}: {problem}"))?;
                }
            }
            Value::Object(lists) => {
                for (position, (name, topics)) in (1..).zip(lists) {
                    let entry = Entry {
                        position,
                        effect: Effect::Allow,
                        action: action(name).ok_or_else(|| format!("unknown list {name:?}"))?,
                        qos: vec![0, 1, 2],
                        retain: None,
                    };
                    let added = permissions.add_topics(&entry, topics, principal);
                    added.map_err(|problem| format!("`{name}`: {problem}"))?;
                }
            }
            _ => {
                return Err(
                    "expected a list of entries, or an object with `pub`, `sub` and `all`".to_owned(),
                );
            }
        }
        Ok(permissions)
    }

    fn add_entry(&mut self, position: u32, fields: &Value, principal: &Principal) -> Result<(), String> {
        let fields = fields.as_object().ok_or("expected an object")?;
        let entry = Entry::read(position, fields)?;
        match (given(fields, "topic"), given(fields, "topics")) {
            (Some(topics), None) | (None, Some(topics)) => self.add_topics(&entry, topics, principal),
            _ => Err("expected either `topic` or `topics`".to_owned()),
        }
    }

    fn add_topics(&mut self, entry: &Entry, topics: &Value, principal: &Principal) -> Result<(), String> {
        for topic in one_or_more(topics) {
            let topic = topic.as_str().ok_or("a topic has to be a string")?;
            let (text, style) = match topic.strip_prefix("eq ") {
                Some(text) => (text, Style::Literal),
                None => (topic, Style::Own),
            };
            let filters = Template::parse(text, style)?.fill_each(principal, entry.effect);
            if filters.is_empty() && entry.effect == Effect::Deny {
                return Err(format!("the client has no value for a placeholder in `{text}`"));
            }
            for (filter, lookups) in filters {
                let filled = |retain| Filled {
                    in_acl: true,
                    lookups: lookups.clone(),
                    modes: entry.modes(retain),
                    is_literal: style == Style::Literal && filter.has_wildcards(),
                    ..Filled::new(entry.effect, entry.position, filter.clone())
                };
                // No message has a wildcard in its topic.
                let to_publish = Some(filled(entry.retain)).filter(|rule| !rule.is_literal);
                self.publish
                    .extend(to_publish.filter(|_| entry.action != Action::Subscribe));
                self.subscribe
                    .extend((entry.action != Action::Publish).then(|| filled(None)));
            }
            if self.publish.len().max(self.subscribe.len()) > FILTERS_MAX {
                return Err(format!("more than {FILTERS_MAX} topic filters"));
            }
        }
        Ok(())
    }
}

impl Entry {
    fn read(position: u32, fields: &Map<String, Value>) -> Result<Self, String> {
        if let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
            return Err(format!("the field {name:?} is not supported"));
        }
        let text = |name| given(fields, name).map(as_text);
        let effect = match text("permission").as_deref() {
            Some("allow") => Effect::Allow,
            Some("deny") => Effect::Deny,
            _ => return Err("`permission` has to be allow or deny".to_owned()),
        };
        let action = text("action").and_then(|name| action(&name));
        let retain = match text("retain").as_deref() {
            None | Some("all") => None,
            Some("true" | "1") => Some(true),
            Some("false" | "0") => Some(false),
            Some(_) => return Err("`retain` has to be true or false".to_owned()),
        };
        let qos = given(fields, "qos").map_or_else(|| Some(vec![0, 1, 2]), levels);
        Ok(Self {
            position,
            effect,
            action: action.ok_or("`action` has to be publish, subscribe or all")?,
            qos: qos.ok_or("`qos` has to be a list of 0, 1 and 2")?,
            retain,
        })
    }

    fn modes(&self, retain: Option<bool>) -> Modes {
        let of_qos = |qos: &u8| match retain {
            Some(retain) => mode(*qos, retain),
            None => mode(*qos, false) | mode(*qos, true),
        };
        self.qos.iter().map(of_qos).fold(0, |all, one| all | one)
    }
}

fn action(name: &str) -> Option<Action> {
    match name {
        "publish" | "pub" => Some(Action::Publish),
        "subscribe" | "sub" => Some(Action::Subscribe),
        "all" => Some(Action::Both),
        _ => None,
    }
}

/// Reads QoS levels: `1`, `[0, 1]` or `"0,1"`. An empty list is invalid.
fn levels(value: &Value) -> Option<Vec<u8>> {
    let texts: Vec<String> = one_or_more(value).iter().map(as_text).collect();
    let level = |text: &str| text.trim().parse().ok().filter(|qos| *qos <= 2);
    texts.join(",").split(',').map(level).collect()
}

/// A field, unless it is missing or `null`.
fn given<'a>(fields: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    fields.get(name).filter(|value| !value.is_null())
}

fn one_or_more(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Services that read from a database often send numbers and booleans as strings.
fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use mqtt_topic::{TopicFilter, TopicName};
    use serde_json::json;

    use super::*;
    use crate::rules::{Coverage, Rules};

    fn anna() -> Principal {
        let mut anna = Principal::named("anna", "c-1", [127, 0, 0, 1].into());
        anna.claims
            .insert("client_attrs.site".to_owned(), vec!["7".to_owned()]);
        anna
    }

    fn permissions(acl: &Value, rules: Option<&str>) -> Permissions {
        let by_rules = rules.map(|rules| Rules::parse(rules).unwrap().permissions(&anna()));
        Permissions::from_acl(acl, &anna()).unwrap().followed_by(by_rules)
    }

    fn entry(permission: &str, action: &str, topic: &str) -> Value {
        json!({"permission": permission, "action": action, "topic": topic})
    }

    fn topic(text: &str) -> TopicName {
        TopicName::parse(text.into()).unwrap()
    }

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::parse(text.into()).unwrap()
    }

    #[test]
    fn a_list_decides_first_and_leaves_other_topics_to_the_rules() {
        let acl = json!([
            entry("deny", "all", "valves/#"),
            entry(
                "allow",
                "publish",
                "own/${username}/${clientid}/${client_attrs.site}"
            ),
        ]);
        let ruled = permissions(&acl, Some("deny all own/#\nallow all valves/#\nallow all news"));
        for (name, is_allowed) in [
            ("valves/1", false),
            ("own/anna/c-1/7", true),
            ("news", true),
            ("other", false),
        ] {
            assert_eq!(ruled.may_publish(&topic(name)), is_allowed, "{name}");
        }
    }

    #[test]
    fn without_rules_an_allow_list_denies_other_topics() {
        for acl in [
            json!([]),
            json!([entry("allow", "subscribe", "own/#")]),
            json!([entry("allow", "all", "${client_attrs.floor}/#")]),
            json!([entry("allow", "all", "own/#"), entry("deny", "all", "#")]),
        ] {
            let client = permissions(&acl, None);
            assert!(
                !client.may_publish(&topic("other")) && !client.may_receive(&topic("other")),
                "{acl}"
            );
            assert_eq!(client.coverage(&filter("$SYS/#")), Coverage::Nothing, "{acl}");
        }
    }

    #[test]
    fn without_rules_a_deny_list_allows_other_topics() {
        let open = permissions(&json!([entry("deny", "all", "valves/#")]), None);
        assert!(open.may_publish(&topic("other")));
        assert_eq!(
            open.publish(&topic("valves/1")).reason(),
            "denied by entry 1 of the client's acl"
        );
        assert_eq!(open.coverage(&filter("#")), Coverage::Part);
        assert_eq!(open.coverage(&filter("valves/+")), Coverage::Nothing);
        assert_eq!(open.coverage(&filter("$SYS/#")), Coverage::Whole);
        assert!(!open.may_receive(&topic("valves/1")) && open.may_receive(&topic("news")));
    }

    #[test]
    fn an_object_denies_all_that_it_does_not_list() {
        let acl = json!({"pub": ["up/%u", "eq raw/${username}"], "sub": ["down/#"], "all": ["both"]});
        for rules in [None, Some("allow all #")] {
            let client = permissions(&acl, rules);
            let may = |name| {
                (
                    client.may_publish(&topic(name)),
                    client.may_subscribe(&filter(name)),
                )
            };
            assert_eq!([may("up/anna"), may("raw/${username}")], [(true, false); 2]);
            assert_eq!([may("down/1"), may("both")], [(false, true), (true, true)]);
            assert_eq!([may("other"), may("raw/anna")], [(false, false); 2]);
            assert!(!permissions(&json!({}), rules).may_publish(&topic("both")));
        }
    }

    #[test]
    fn qos_and_retain_narrow_an_entry() {
        let acl = json!([
            {"permission": "deny", "action": "publish", "topic": "t", "retain": true},
            {"permission": "allow", "action": "all", "topics": ["t"], "qos": "0,1"},
            entry("deny", "all", "t"),
        ]);
        let client = permissions(&acl, None);
        for qos in 0..=2 {
            assert_eq!(client.publish_as(&topic("t"), qos, false).is_allowed, qos < 2);
            assert!(!client.publish_as(&topic("t"), qos, true).is_allowed);
            assert_eq!(client.subscribe_at(&filter("t"), qos).is_allowed, qos < 2);
        }
        assert!(client.may_publish(&topic("t")) && client.may_receive(&topic("t")));
        assert!(
            client
                .publish(&topic("t"))
                .reason()
                .starts_with("denied for some QoS or retain")
        );
        assert_eq!(client.coverage(&filter("#")), Coverage::Nothing);
    }

    #[test]
    fn eq_applies_to_the_very_filter() {
        let client = permissions(&json!([entry("allow", "all", "eq t/#")]), Some(""));
        assert!(client.may_subscribe(&filter("t/#")) && client.may_receive(&topic("t/x")));
        assert!(!client.may_subscribe(&filter("t/x")) && !client.may_publish(&topic("t/x")));
        let client = permissions(&json!([entry("deny", "all", "eq #")]), None);
        assert_eq!(client.coverage(&filter("#")), Coverage::Nothing);
        assert!(client.may_subscribe(&filter("t/#")) && client.may_receive(&topic("t/x")));
        assert!(client.may_publish(&topic("t/x")));
    }

    #[test]
    fn anything_unknown_is_an_error() {
        let with = |name: &str, value: Value| {
            let mut changed = entry("deny", "all", "t");
            changed[name] = value;
            json!([entry("allow", "all", "a"), changed])
        };
        for (acl, expected) in [
            (json!("t/#"), "expected a list"),
            (json!(["t/#"]), "entry 1: expected an object"),
            (json!({"deny": ["t"]}), "unknown list"),
            (json!({"pub": [7]}), "`pub`: a topic"),
            (
                with("ipaddr", json!("10.0.0.0/8")),
                "entry 2: the field \"ipaddr\"",
            ),
            (with("permission", json!("Deny")), "`permission`"),
            (with("action", json!("read")), "`action`"),
            (with("qos", json!([3])), "`qos`"),
            (with("qos", json!([])), "`qos`"),
            (with("retain", json!("yes")), "`retain`"),
            (with("topics", json!(["u"])), "either"),
            (with("topic", json!(null)), "either"),
            (with("topic", json!("a/#/b")), "not a topic filter"),
            (with("topic", json!("${zone}/#")), "is unknown"),
            (with("topic", json!("${client_attrs.floor}/#")), "no value"),
        ] {
            let error = Permissions::from_acl(&acl, &anna()).unwrap_err();
            assert!(error.contains(expected), "{acl}: {error}");
        }
    }
}
