//! Parser for rules files.

use super::condition::{Condition, WORDS};
use super::template::{Style, Template};
use super::words::{Word, words};
use super::{Action, Effect, Feature, RULES_MAX, Rule, Rules};
use crate::LineError;

pub(super) fn parse(text: &str) -> Result<Rules, Vec<LineError>> {
    let mut rules = Rules::default();
    let errors = LineError::of_lines(text, |number, line| read_line(number, &words(line)?, &mut rules));
    if errors.is_empty() { Ok(rules) } else { Err(errors) }
}

fn read_line(line: usize, words: &[Word], rules: &mut Rules) -> Result<(), String> {
    match words {
        [first, group, members @ ..] if first.text == "group" => read_group(group, members, rules),
        [effect, action, topics, conditions @ ..] => {
            let effect = read_effect(&effect.text)?;
            let action = read_action(&action.text)?;
            let topics = read_topics(topics, effect)?;
            let conditions = read_conditions(conditions, effect)?;
            let counts = conditions.iter().map(Vec::len);
            if counts.fold(topics.len(), usize::saturating_mul) > RULES_MAX - rules.len() {
                return Err(format!("more than {RULES_MAX} rules"));
            }
            for topics in &topics {
                for conditions in combined(&conditions) {
                    rules.push(Rule {
                        line: line as u32,
                        effect,
                        action,
                        topics: topics.clone(),
                        conditions,
                    });
                }
            }
            Ok(())
        }
        _ => Err("expected `allow publish TOPIC CONDITION...`".to_owned()),
    }
}

fn read_group(group: &Word, members: &[Word], rules: &mut Rules) -> Result<(), String> {
    const SIGNS: [char; 2] = [':', '='];
    let has_sign = |word: &Word| !word.is_quoted && word.text.ends_with(SIGNS);
    if members.is_empty()
        || has_sign(group)
        || members.first().is_some_and(|first| first.text.starts_with(SIGNS))
    {
        return Err("a group needs members, separated by blanks: `group NAME USER USER`".to_owned());
    }
    for member in members.iter().filter(|member| !member.is_quoted) {
        check_name(&member.text)?;
    }
    for group in names(group) {
        for member in members.iter().flat_map(names) {
            let groups = rules.groups_of.entry(member.to_owned()).or_default();
            groups.push(group.to_owned());
        }
    }
    Ok(())
}

/// Refuses names with wildcards or brackets, which would match no client.
fn check_name(name: &str) -> Result<(), String> {
    let is_other = name.contains('*') || name.starts_with(['[', '(', '<']) || name.starts_with("user=");
    if is_other {
        return Err(format!(
            "`{name}` is not a name: write plain names, as in `anna,dora`, and put names with special characters in double quotes"
        ));
    }
    Ok(())
}

/// The word itself as a name, and all names if it is a list.
fn names(word: &Word) -> impl Iterator<Item = &str> {
    std::iter::once(word.text.as_str()).chain(word.items())
}

/// Reads the topics of a rule. A topic may itself contain a comma. In a deny rule, a comma outside
/// quotes denies both readings: one topic, and a list of topics.
fn read_topics(word: &Word, effect: Effect) -> Result<Vec<Template>, String> {
    let items = match effect {
        Effect::Allow => Vec::new(),
        Effect::Deny => word.items(),
    };
    readings(&word.text, &items, |text| Template::parse(text, Style::Own))
}

/// Reads the conditions of a rule. Each is a list of alternatives, as in `user=anna,dora`.
pub(super) fn read_conditions(words: &[Word], effect: Effect) -> Result<Vec<Vec<Condition>>, String> {
    let mut lists: Vec<Word> = Vec::new();
    for word in words {
        let is_condition = WORDS.contains(&word.text.as_str()) || word.text.contains('=');
        match lists.last_mut() {
            Some(list) if !is_condition && list.list_continues(word) => list.append(word),
            _ => lists.push(word.clone()),
        }
    }
    let conditions: Vec<_> = lists
        .iter()
        .map(|word| read_alternatives(word, effect))
        .collect::<Result<_, _>>()?;
    for (index, one) in conditions.iter().enumerate() {
        if conditions[..index].iter().any(|other| are_exclusive(one, other)) {
            return Err(format!(
                "`{}` contradicts another condition: write `user=anna,dora` to match either of two users",
                lists[index].text
            ));
        }
    }
    Ok(conditions)
}

/// Reads a condition, and all alternatives if it is a list.
fn read_alternatives(word: &Word, effect: Effect) -> Result<Vec<Condition>, String> {
    let Some((key, value)) = word.text.split_once('=') else {
        return Ok(vec![Condition::parse(&word.text)?]);
    };
    // A `*` in quotes is the name of a tenant.
    if word.text == "tenant=*" && !word.is_quoted {
        return Ok(vec![Condition::AnyTenant]);
    }
    let is_name = ["user", "client", "group", "tenant"].contains(&key) && !word.is_quoted;
    if is_name && word.text != "user=*" {
        check_name(value)?;
    }
    let prefix = format!("{key}=");
    let is_other = |item: &&&str| !item.starts_with(&prefix) && Condition::is_begun_by(item);
    if let Some(other) = word.items().iter().find(is_other) {
        return Err(format!(
            "`{other}` follows a comma: separate conditions by blanks, and put names with commas in double quotes"
        ));
    }
    let items = match effect {
        Effect::Allow => word.items(),
        // The quotes may enclose the whole list.
        Effect::Deny => word.possible_items(),
    };
    let whole = |item: &&str| {
        if item.starts_with(&prefix) {
            (*item).to_owned()
        } else {
            format!("{prefix}{item}")
        }
    };
    let items: Vec<String> = items.iter().map(whole).collect();
    let items: Vec<&str> = items.iter().map(String::as_str).collect();
    readings(&word.text, &items, Condition::parse)
}

/// Reads a text as one value and as a list of values, because a name may itself contain a comma.
fn readings<T>(
    text: &str,
    items: &[&str],
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let items = items.iter().map(|item| read(item));
    match read(text) {
        Ok(whole) => Ok(std::iter::once(whole).chain(items.flatten()).collect()),
        Err(message) if items.len() == 0 => Err(message),
        Err(_) => items.collect(),
    }
}

/// Whether no client can meet one condition of each list.
fn are_exclusive(one: &[Condition], other: &[Condition]) -> bool {
    one.iter()
        .all(|one| other.iter().all(|other| one.excludes(other)))
}

/// All combinations of one alternative from each list.
fn combined(lists: &[Vec<Condition>]) -> Vec<Vec<Condition>> {
    lists.iter().fold(vec![Vec::new()], |chosen, list| {
        let with_each = |chosen: &Vec<Condition>| -> Vec<Vec<Condition>> {
            let with = |next: &Condition| chosen.iter().chain([next]).cloned().collect();
            list.iter().map(with).collect()
        };
        chosen.iter().flat_map(with_each).collect()
    })
}

fn read_effect(word: &str) -> Result<Effect, String> {
    match word {
        "allow" => Ok(Effect::Allow),
        "deny" => Ok(Effect::Deny),
        _ => Err(format!("unknown keyword `{word}`: expected allow, deny or group")),
    }
}

fn read_action(word: &str) -> Result<Action, String> {
    match word {
        "publish" => Ok(Action::Publish),
        "subscribe" => Ok(Action::Subscribe),
        "all" => Ok(Action::Both),
        _ if let Some((_, feature)) = Feature::WORDS.iter().find(|(own, _)| *own == word) => {
            Ok(Action::Use(*feature))
        }
        _ => Err(format!(
            "unknown action `{word}`: expected publish, subscribe, all, share, replay, delay or retain"
        )),
    }
}

#[cfg(test)]
mod tests {
    use core::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::Principal;

    #[test]
    fn all_invalid_lines_are_reported_with_the_expected_syntax() {
        let text = "\
# comment
allow publish a/#
permit publish a
allow send a
allow publish a#
allow publish
allow all a/b color=red
allow all a/b address=10.0.0.0/99
group ops
allow all \"a b
allow all a user=
allow all a claim.=x
  deny subscribe \"a b/#\" user=\"anna b\" client='x y'
";
        let errors = parse(text).unwrap_err();
        let lines: Vec<usize> = errors.iter().map(|error| error.line).collect();
        assert_eq!(lines, [3, 4, 5, 6, 7, 8, 9, 10, 11, 12], "{errors:#?}");
        assert!(errors[4].message.contains("use user, client"), "{errors:#?}");
    }

    /// The users that may not publish to `t`, if all others may.
    fn denied(rules: &str) -> Vec<&'static str> {
        let rules = parse(&format!("{rules}\nallow all #\n")).unwrap_or_else(|errors| panic!("{errors:?}"));
        let topic = mqtt_topic::TopicName::parse("t".into()).unwrap();
        let mut users = vec!["anna", "bob", "carl", "a b"];
        users.retain(|user| {
            let principal = Principal::named(*user, "c", IpAddr::V4(Ipv4Addr::LOCALHOST));
            !rules.permissions(&principal).may_publish(&topic)
        });
        users
    }

    #[test]
    fn quotes_and_lists_deny_the_intended_users() {
        for (condition, expected) in [
            ("user=bob", vec!["bob"]),
            ("user='bob'", vec!["bob"]),
            ("user=\"bob\"", vec!["bob"]),
            ("'user=bob'", vec!["bob"]),
            ("user='a b'", vec!["a b"]),
            ("user=anna,bob", vec!["anna", "bob"]),
            ("user=anna, bob", vec!["anna", "bob"]),
            ("user=anna ,bob address=127.0.0.1", vec!["anna", "bob"]),
            ("user=anna;bob;", vec!["anna", "bob"]),
            ("user='anna','a b'", vec!["anna", "a b"]),
            ("user=\"anna, bob\"", vec!["anna", "bob"]),
            ("user=anna,user=bob", vec!["anna", "bob"]),
            ("user=anna,bob group=g", vec!["bob"]),
            ("user=anna, address=10.0.0.0/8", vec![]),
            ("address=10.0.0.0/8,127.0.0.1", vec!["anna", "bob", "carl", "a b"]),
            ("group=g", vec!["bob", "carl"]),
            ("group=x,g", vec!["bob", "carl"]),
        ] {
            for group in [
                "bob carl",
                "bob, carl",
                "bob,carl",
                "'bob' , \"carl\"",
                "bob; carl;",
            ] {
                let rules = format!("deny all t {condition}\ngroup g {group}");
                assert_eq!(denied(&rules), expected, "{rules}");
            }
        }
        for topics in ["s,t", "'t'", "t,", "s/#,t"] {
            assert_eq!(
                denied(&format!("deny all {topics} user=bob")),
                ["bob"],
                "{topics}"
            );
        }
    }

    #[test]
    fn a_topic_in_quotes_is_one_topic() {
        assert_eq!(denied("deny all \"s,t\""), [""; 0]);
    }

    #[test]
    fn ambiguous_lines_are_refused() {
        for line in [
            "allow all t user=anna,group=ops",
            "allow all t user=anna,address=10.0.0.0/99",
            "allow all t address=10.0.0.1,x",
            "deny all t user=anna user=bob",
            "deny all t user=anna anonymous",
            "deny all t user=anna bob",
            "deny all s, t",
            "deny all t user='bob",
            "deny all t user=“bob”",
            "group guests: anna bob",
            "group guests = anna, bob",
            "group guests=anna,bob",
            "group guests [anna, bob]",
            "group guests user=anna user=bob",
            "deny all t user=[anna,bob]",
            "deny all t user=(anna|bob)",
            "deny all t user=an*",
            "deny all t client=*",
        ] {
            assert_eq!(parse(line).unwrap_err().len(), 1, "{line}");
        }
    }

    #[test]
    fn names_and_topics_with_commas_keep_their_meaning() {
        let rules =
            "allow all a,b user=\"Doe, John\"\nallow all c user=uid=doe,ou=people\nallow all c user='<*>'";
        let rules = parse(rules).unwrap();
        let may = |user: &str, topic: &str| {
            let principal = Principal::named(user, "c", IpAddr::V4(Ipv4Addr::LOCALHOST));
            let topic = mqtt_topic::TopicName::parse(topic.into()).unwrap();
            rules.permissions(&principal).may_publish(&topic)
        };
        assert!(may("Doe, John", "a,b") && !may("Doe, John", "a") && !may("John", "a,b"));
        assert!(may("uid=doe,ou=people", "c") && may("<*>", "c"));
    }
}
