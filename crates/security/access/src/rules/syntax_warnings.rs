//! Finds rules that are valid, but look like the syntax of another system. Such a rule matches
//! other topics or clients than its author expects, and a deny rule then denies nothing.

use mqtt_topic::StreamFilter;

use super::words::{Word, words};
use crate::LineError;

/// Names that other systems use in placeholders.
const PLACEHOLDER_NAMES: [&str; 7] = [
    "user",
    "username",
    "client",
    "clientid",
    "client_id",
    "client-id",
    "cn",
];

/// Warnings about the lines of a rules file. A topic or a name in quotes is taken as it is written.
pub fn syntax_warnings(text: &str) -> impl Iterator<Item = LineError> {
    text.lines().zip(1..).filter_map(|(line, number)| {
        let words = words(line.trim()).ok()?;
        let [effect, _, topic, conditions @ ..] = words.as_slice() else {
            return None;
        };
        if !["allow", "deny"].contains(&effect.text.as_str()) {
            return None;
        }
        let warning = of_own_topic(topic, effect.text == "allow");
        let warning = warning.or_else(|| conditions.iter().find_map(of_condition))?;
        Some(LineError::new(number, warning))
    })
}

/// Warnings about the lines of an `acl_file` of mosquitto.
pub fn mosquitto_syntax_warnings(text: &str) -> impl Iterator<Item = LineError> {
    text.lines().zip(1..).filter_map(|(line, number)| {
        let mut words = line.split_whitespace();
        let (keyword, topic) = (words.next()?, words.last()?);
        let warning = match keyword {
            "topic" if topic.contains("%u") || topic.contains("%c") => {
                format!("`{topic}` has no placeholder in a `topic` line: begin the line with `pattern`")
            }
            "topic" | "pattern" if topic.contains("${") => {
                format!("`{topic}` has no placeholder in this format: write %u or %c in a `pattern` line")
            }
            "topic" | "pattern" => format!("`{topic}` {}", of_topic(topic)?),
            _ => return None,
        };
        Some(LineError::new(number, warning))
    })
}

fn of_own_topic(topic: &Word, allows: bool) -> Option<String> {
    let text = &topic.text;
    if text.contains("%u") || text.contains("%c") {
        return Some(format!(
            "`{text}` has mosquitto's %u or %c, which is replaced even within a word: write ${{user}} or ${{client}}"
        ));
    }
    let warning = if allows && topic.items().len() > 1 {
        "is one topic, and not a list: write one rule for each"
    } else {
        of_topic(text)?
    };
    (!topic.is_quoted).then(|| format!("`{text}` {warning}, or put it in double quotes if it is meant"))
}

fn of_topic(topic: &str) -> Option<&'static str> {
    let has_wildcard =
        |level: &str| level.contains('*') || level == ">" || level == "?" || level.ends_with(".>");
    Some(if topic.split('/').any(has_wildcard) {
        "has no wildcard: write + for one level and # for all below"
    } else if topic.starts_with('^') || topic.ends_with('$') {
        "is no regular expression: write + for one level and # for all below"
    } else if topic.split('/').any(is_other_placeholder) {
        "has a placeholder of another system, which is not replaced: see the manual for those that are"
    } else if topic.contains("//") || topic.ends_with('/') {
        "has an empty level, as when a shell replaces a placeholder: correct it"
    } else if topic.contains('\\') {
        "has a backslash: separate levels with /"
    } else if topic.starts_with("$queue/") || StreamFilter::parse(topic).is_some() {
        "is a subscription: name the topics of its messages"
    } else if topic.starts_with("$delayed/") {
        "does nothing for timers: name the topic that follows $delayed/SECONDS/"
    } else {
        return None;
    })
}

/// Whether a level is like `{device}`, `$user`, `:clientid` or `%U`.
fn is_other_placeholder(level: &str) -> bool {
    let is_enclosed = |(open, close)| level.starts_with(open) && level.ends_with(close);
    let name = level.strip_prefix(['$', ':', '%', '@']).unwrap_or_default();
    let name = name.trim_matches(['(', ')']).to_ascii_lowercase();
    [('{', '}'), ('<', '>'), ('[', ']')].into_iter().any(is_enclosed)
        || PLACEHOLDER_NAMES.contains(&name.as_str())
        || ["%U", "%C", "%a", "%d"].contains(&level)
}

fn of_condition(condition: &Word) -> Option<String> {
    let text = &condition.text;
    let (key, value) = text.split_once('=').filter(|_| !condition.is_quoted)?;
    let warning = if value.contains("${") || ["%u", "%c"].contains(&value) {
        "placeholders work only in topics"
    } else if !["user=*", "tenant=*"].contains(&text.as_str())
        && (value.contains('*') || ["#", "+"].contains(&value))
    {
        "conditions have no wildcards"
    } else if key.ends_with('!') || value.starts_with(['!', '=', '~']) {
        "conditions have no operator but ="
    } else if key == "user" && ["all", "$all", "any"].contains(&value) {
        "user=* stands for all users"
    } else {
        return None;
    };
    Some(format!(
        "`{text}` is compared letter by letter: {warning}. Put it in double quotes if it is meant"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Rules;

    fn warnings(rule: &str) -> Vec<String> {
        assert!(Rules::parse(rule).is_ok(), "{rule}");
        syntax_warnings(rule).map(|warning| warning.message).collect()
    }

    #[test]
    fn syntax_of_other_systems_is_named() {
        for (rules, expected) in [
            (
                "house/* house/** * house/lamp* house.> house/> house/?/a",
                "no wildcard",
            ),
            ("^house/ house/lamp$", "regular expression"),
            ("d/%u/# d/%clientid% 50%used", "%u or %c"),
            (
                "d/{user}/# d/{{id}} d/$user d/$(clientId) d/<name> d/:client_id d/%U",
                "another system",
            ),
            ("d//# d/", "empty level"),
            ("d\\a", "backslash"),
            ("$queue/a $stream/a", "subscription"),
            ("$delayed/# $delayed/+/door", "nothing for timers"),
            ("a,b", "not a list"),
        ] {
            for topic in rules.split(' ') {
                let found = warnings(&format!("allow all {topic}"));
                assert!(found.concat().contains(expected), "{topic}: {found:?}");
            }
        }
        for condition in [
            "user=${client}",
            "dns=*.example.com",
            "user=!anna",
            "user==anna",
            "user=all",
        ] {
            assert_eq!(
                warnings(&format!("deny all a {condition}")).len(),
                1,
                "{condition}"
            );
        }
    }

    #[test]
    fn own_syntax_comments_and_quoted_text_cause_no_warning() {
        for line in [
            "allow all devices/${user}/+/# user=*",
            "allow subscribe $SYS/#",
            "allow all /a/homie/$state/spBv1.0/100%",
            "allow all ${claim.site}/#",
            "deny all a,b",
            "deny all \"house/*\" cn=\"*.example.com\"",
            "# allow all house/*",
            "group a b c/",
        ] {
            assert_eq!(warnings(line), [""; 0], "{line}");
        }
    }

    #[test]
    fn mosquitto_placeholders_need_a_pattern_line() {
        let text = "user a*\ntopic read d/%u\npattern d/%u/#\npattern d/${user}\n# topic *\ntopic deny d/*";
        let lines: Vec<usize> = mosquitto_syntax_warnings(text).map(|found| found.line).collect();
        assert_eq!(lines, [2, 4, 6]);
    }
}
