//! Writes a file for `access.rules`.

use std::fmt::Write as _;

use access::rules::Rules;

/// The text of a rules file. Groups are written before the rules.
#[derive(Debug, Default)]
pub(super) struct RulesText {
    groups: String,
    rules: String,
}

/// The action that a rule allows or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Publish,
    Subscribe,
    Both,
}

/// The reason why a rule cannot be written.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
pub(super) struct Unwritable(String);

impl RulesText {
    /// Adds a rule: `allow publish TOPIC KEY=VALUE...`. The condition `anonymous` has no value.
    pub(super) fn rule(
        &mut self,
        allows: bool,
        action: Action,
        topic: &str,
        conditions: &[(&str, String)],
    ) -> Result<(), Unwritable> {
        let effect = if allows { "allow" } else { "deny" };
        let action = match action {
            Action::Publish => "publish",
            Action::Subscribe => "subscribe",
            Action::Both => "all",
        };
        let mut line = format!("{effect} {action} {}", word(topic, "/+#$%{}:")?);
        for (key, value) in conditions {
            match (*key, value.as_str()) {
                ("anonymous", _) => line.extend([" ", key]),
                ("user", "*") => {
                    return Err(Unwritable(
                        "the name `*` would stand for all users in a rule".to_owned(),
                    ));
                }
                (_, value) => line.extend([" ", key, "=", &word(value, "/:")?]),
            }
        }
        if let Err(errors) = Rules::parse(&line) {
            return Err(Unwritable(
                errors.into_iter().map(|error| error.message).collect(),
            ));
        }
        line.push('\n');
        // An immediate repetition has no effect.
        if !self.rules.ends_with(&line) {
            self.rules.push_str(&line);
        }
        Ok(())
    }

    /// Adds a comment above the next rule.
    pub(super) fn comment(&mut self, text: &str) {
        self.rules
            .extend(["# ", &text.replace(char::is_control, " "), "\n"]);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Adds a group of users.
    pub(super) fn group(&mut self, name: &str, members: &[&str]) -> Result<(), Unwritable> {
        let members: Vec<String> = members
            .iter()
            .map(|member| word(member, ""))
            .collect::<Result<_, _>>()?;
        // Writing to a String cannot fail.
        let _ = writeln!(self.groups, "group {} {}", word(name, "")?, members.join(" "));
        Ok(())
    }

    pub(super) fn text(&self, source: &str) -> String {
        format!(
            "# Converted from {source} by `flotilla import`. The first matching rule decides.\n{}{}",
            self.groups, self.rules
        )
    }
}

/// A denied filter, and its variants for `$SYS` and the other `$` topics that are `allowed` later.
/// In several versions of both brokers, a wildcard at the start of a rule includes those.
pub(super) fn with_dollar_topics<'a>(
    filter: &str,
    allowed: impl Iterator<Item = &'a str>,
) -> std::vec::IntoIter<String> {
    let mut filters = vec![filter.to_owned()];
    let rest = if filter == "#" {
        Some("/#")
    } else {
        filter.strip_prefix('+')
    };
    if let Some(rest) = rest {
        let roots = allowed.filter_map(|filter| filter.split('/').next());
        let roots = roots.filter(|root| root.starts_with('$') && !root.starts_with("${"));
        filters.extend(roots.chain(["$SYS"]).map(|root| format!("{root}{rest}")));
        filters[1..].sort();
        filters.dedup();
    }
    filters.into_iter()
}

/// Formats a word of a rule. It is quoted if it is empty or contains characters other than letters,
/// digits, `_-.@` and those in `plain`.
fn word(text: &str, plain: &str) -> Result<String, Unwritable> {
    if text.contains(['"', '\n', '\r']) {
        return Err(Unwritable(format!(
            "`{text}` contains characters that are not possible in a rule"
        )));
    }
    let is_plain = |sign: char| sign.is_alphanumeric() || "_-.@".contains(sign) || plain.contains(sign);
    Ok(if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("\"{text}\"")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_rules_can_be_parsed() {
        let mut rules = RulesText::default();
        rules.group("the staff", &["anna b", "dora"]).unwrap();
        rules
            .rule(true, Action::Both, "a b/#", &[("group", "the staff".to_owned())])
            .unwrap();
        rules
            .rule(false, Action::Publish, "#", &[("anonymous", String::new())])
            .unwrap();
        assert_eq!(Rules::parse(&rules.text("a test")).unwrap().len(), 2);
        for (topic, user) in [("a\"b", "anna"), ("a/#/b", "anna"), ("a", "*"), ("a", "")] {
            let written = rules.rule(true, Action::Both, topic, &[("user", user.to_owned())]);
            assert!(written.is_err(), "{topic} {user}");
        }
    }
}
