//! Access rules in the `acl_file` format of mosquitto 2.0 (mosquitto.conf(5)).
//!
//! The lines of the client's user name apply first, or the lines before the first `user` if it has
//! none. Patterns follow. In both groups, deny lines take precedence.
//!
//! One rule is stricter than in mosquitto, which accepts every SUBSCRIBE and filters the messages:
//! here the client must be allowed to read all topics that its filter matches.

use super::condition::Condition;
use super::template::{Style, Template};
use super::{Action, Effect, RULES_MAX, Rule, Rules};
use crate::LineError;

/// The clients that a line applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Anonymous,
    User(String),
    Pattern,
}

pub(super) fn parse(text: &str) -> Result<Rules, Vec<LineError>> {
    let mut found: Vec<(Owner, Rule)> = Vec::new();
    let mut owner = Owner::Anonymous;
    let mut errors = LineError::of_lines(text, |number, line| {
        let (word, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        match (word, rest.trim()) {
            (_, "") => return Err(format!("`{word}` has no value")),
            ("user", name) => owner = Owner::User(name.to_owned()),
            ("topic", rest) => found.push(read_rule(number, rest, Style::Literal, owner.clone())?),
            ("pattern", rest) => found.push(read_rule(number, rest, Style::Mosquitto, Owner::Pattern)?),
            _ => {
                return Err(format!(
                    "unknown keyword `{word}`: expected user, topic or pattern"
                ));
            }
        }
        Ok(())
    });
    if found.len() > RULES_MAX {
        errors.push(LineError::new(1, format!("more than {RULES_MAX} rules")));
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    // Patterns come last, and deny lines first. Apart from that the order of the file is kept.
    found.sort_by_key(|(owner, rule)| (*owner == Owner::Pattern, rule.effect != Effect::Deny));
    let mut rules = Rules::default();
    for (_, rule) in found {
        rules.push(rule);
    }
    Ok(rules)
}

fn read_rule(line: usize, text: &str, style: Style, owner: Owner) -> Result<(Owner, Rule), String> {
    let (effect, action, topic) = match text.split_once([' ', '\t']) {
        None => (Effect::Allow, Action::Both, text),
        Some((access, topic)) => {
            let (effect, action) = match access {
                "read" => (Effect::Allow, Action::Subscribe),
                "write" => (Effect::Allow, Action::Publish),
                "readwrite" => (Effect::Allow, Action::Both),
                "deny" => (Effect::Deny, Action::Both),
                _ => {
                    return Err(format!(
                        "unknown access `{access}`: expected read, write, readwrite or deny"
                    ));
                }
            };
            (effect, action, topic.trim())
        }
    };
    let conditions = match &owner {
        Owner::Anonymous => vec![Condition::Anonymous],
        Owner::User(name) => vec![Condition::User(name.clone())],
        Owner::Pattern => Vec::new(),
    };
    let rule = Rule {
        line: line as u32,
        effect,
        action,
        topics: Template::parse(topic, style)?,
        conditions,
    };
    Ok((owner, rule))
}
