//! Writes a file for `access.rules`.

use std::fmt::Write as _;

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

/// A text with characters that are not possible in a rule.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unwritable(pub(super) String);

impl RulesText {
    /// Adds a rule: `allow publish TOPIC KEY=VALUE...`. A condition without a value is written as
    /// its key alone.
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
            match value.as_str() {
                "" => line.extend([" ", key]),
                value => line.extend([" ", key, "=", &word(value, "/:")?]),
            }
        }
        line.push('\n');
        // An immediate repetition has no effect.
        if !self.rules.ends_with(&line) {
            self.rules.push_str(&line);
        }
        Ok(())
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

/// Formats a word of a rule. It is quoted if it is empty or contains characters other than letters,
/// digits, `_-.@` and those in `plain`.
fn word(text: &str, plain: &str) -> Result<String, Unwritable> {
    if text.contains(['"', '\n', '\r']) {
        return Err(Unwritable(text.to_owned()));
    }
    let is_plain = |sign: char| sign.is_alphanumeric() || "_-.@".contains(sign) || plain.contains(sign);
    Ok(match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("\"{text}\""),
    })
}

#[cfg(test)]
mod tests {
    use access::rules::Rules;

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
        let unwritable = rules.rule(true, Action::Both, "a\"b", &[]);
        assert_eq!(unwritable, Err(Unwritable("a\"b".to_owned())));
    }
}
