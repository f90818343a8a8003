//! Converts the `acl.conf` of EMQX. Each rule becomes one or more rules; in both formats, the first
//! matching rule decides.

use std::path::Path;

use anyhow::anyhow;

use super::super::findings::{Findings, Severity, SourceLine};
use super::super::rules_text::{Action, RulesText, Unwritable};
use super::erlang::{self, Term};

/// Conditions of a rule, all of which have to be met.
type Conditions = Vec<(&'static str, String)>;

/// Converts the rules of a file and adds them to `rules`.
///
/// # Errors
/// The file cannot be read or parsed.
pub(super) fn read(path: &Path, rules: &mut RulesText, findings: &mut Findings) -> anyhow::Result<()> {
    let text = text_file::read(path)?;
    let terms =
        erlang::read(&text).map_err(|(line, problem)| anyhow!("{}:{line}: {problem}", path.display()))?;
    if terms.is_empty() {
        // Only `no_match` would decide then, and its default allows everything.
        findings.error(
            &SourceLine::new(path, 0),
            "",
            "contains no rules: write `{allow, all}.` to allow everything",
        );
    }
    for (line, term) in terms {
        let place = SourceLine::new(path, line);
        let allows =
            !matches!(&term, Term::Tuple(parts) if parts.first().is_some_and(|part| is_atom(part, "deny")));
        if let Err(problem) = add(&term, rules) {
            // Without an `allow` rule, clients can do less than before; without a `deny` rule,
            // more.
            let severity = if allows {
                Severity::Warning
            } else {
                Severity::Error
            };
            findings.add(severity, &place, "", format!("{problem}; the rule is left out"));
        }
    }
    Ok(())
}

fn add(rule: &Term, rules: &mut RulesText) -> Result<(), String> {
    let Term::Tuple(parts) = rule else {
        return Err("not a rule: write it like `{allow, all}.`".to_owned());
    };
    let allows = match parts.first() {
        Some(effect) if is_atom(effect, "allow") => true,
        Some(effect) if is_atom(effect, "deny") => false,
        _ => return Err("a rule has to begin with `allow` or `deny`".to_owned()),
    };
    let (who, action, topics) = match &parts[1..] {
        [who] if is_atom(who, "all") => (who, Action::Both, vec!["#".to_owned()]),
        [who, action, Term::List(filters)] => (who, read_action(action)?, read_topics(filters, allows)?),
        _ => {
            return Err(
                "a rule needs `allow` or `deny`, a client, an action and a list of topics".to_owned(),
            );
        }
    };
    let clients = read_who(who)?;
    for topic in &topics {
        for conditions in &clients {
            rules
                .rule(allows, action, topic, conditions)
                .map_err(|Unwritable(text)| {
                    format!("`{text}` contains characters that are not possible in a rule")
                })?;
        }
    }
    Ok(())
}

fn is_atom(term: &Term, name: &str) -> bool {
    matches!(term, Term::Atom(atom) if atom == name)
}

fn read_action(term: &Term) -> Result<Action, String> {
    match term {
        Term::Atom(name) if name == "publish" => Ok(Action::Publish),
        Term::Atom(name) if name == "subscribe" => Ok(Action::Subscribe),
        Term::Atom(name) if name == "all" => Ok(Action::Both),
        _ => Err("conditions on QoS and on the retain flag are not supported".to_owned()),
    }
}

fn read_topics(filters: &[Term], allows: bool) -> Result<Vec<String>, String> {
    let mut topics = Vec::new();
    for filter in filters {
        let (text, is_exact) = match filter {
            Term::Text(text) => match text.strip_prefix("eq ") {
                Some(text) => (text, true),
                None => (text.as_str(), false),
            },
            Term::Tuple(parts) => match &parts[..] {
                [eq, Term::Text(text)] if is_atom(eq, "eq") => (text.as_str(), true),
                _ => return Err("invalid topic: write \"a/b\" or {eq, \"a/b\"}".to_owned()),
            },
            _ => return Err("invalid topic: write \"a/b\" or {eq, \"a/b\"}".to_owned()),
        };
        // Denying exactly one filter with wildcards, but not equivalent ones, protects no topic.
        if is_exact && !allows && text.contains(['+', '#']) {
            continue;
        }
        let topic = text
            .replace("${clientid}", "${client}")
            .replace("${username}", "${user}");
        let mut places = topic.split("${").skip(1);
        let is_known = |place: &str| {
            ["client}", "user}", "cn}"]
                .iter()
                .any(|known| place.starts_with(known))
        };
        if let Some(unknown) = places.find(|place| !is_known(place)) {
            let name = unknown.split('}').next().unwrap_or_default();
            return Err(format!("the placeholder `${{{name}}}` is not supported"));
        }
        topics.push(topic);
    }
    Ok(topics)
}

/// Parses the clients of a rule. The result is a list of alternatives.
fn read_who(term: &Term) -> Result<Vec<Conditions>, String> {
    if is_atom(term, "all") {
        return Ok(vec![Vec::new()]);
    }
    let Term::Tuple(parts) = term else {
        return Err(
            "invalid client: write `all`, or a condition on `username`, `clientid` or `ipaddr`".to_owned(),
        );
    };
    match &parts[..] {
        [Term::Atom(key), Term::List(list)] if key == "and" => {
            let mut all: Vec<Conditions> = vec![Vec::new()];
            for one in list {
                let next = read_who(one)?;
                let with_each = |known: &Conditions| -> Vec<Conditions> {
                    next.iter().map(|more| [&known[..], more].concat()).collect()
                };
                all = all.iter().flat_map(with_each).collect();
            }
            Ok(all)
        }
        [Term::Atom(key), Term::List(list)] if key == "or" => {
            let lists: Result<Vec<_>, _> = list.iter().map(read_who).collect();
            Ok(lists?.concat())
        }
        [Term::Atom(key), Term::List(list)] if key == "ipaddrs" => {
            let address =
                |one: &Term| read_who(&Term::Tuple(vec![Term::Atom("ipaddr".to_owned()), one.clone()]));
            let lists: Result<Vec<_>, _> = list.iter().map(address).collect();
            Ok(lists?.concat())
        }
        [Term::Atom(key), value] => {
            let key = match key.as_str() {
                "user" | "username" => "user",
                "client" | "clientid" => "client",
                "ipaddr" => "address",
                other => return Err(format!("conditions on `{other}` are not supported")),
            };
            Ok(vec![vec![(key, read_name(value)?)]])
        }
        _ => Err(
            "invalid client: write `all`, or a condition on `username`, `clientid` or `ipaddr`".to_owned(),
        ),
    }
}

/// Parses a name. A regular expression is accepted if it matches only one name, such as `^anna$`.
fn read_name(term: &Term) -> Result<String, String> {
    match term {
        Term::Text(text) => Ok(text.clone()),
        Term::Tuple(parts) => {
            let whole = match &parts[..] {
                [re, Term::Text(text)] if is_atom(re, "re") => {
                    text.strip_prefix('^').and_then(|text| text.strip_suffix('$'))
                }
                _ => None,
            };
            let is_name = |text: &&str| !text.contains(|sign| "\\.+*?()[]{}|^$".contains(sign));
            let name = whole.filter(is_name).map(str::to_owned);
            name.ok_or_else(|| "regular expressions are not supported: list the names in a group".to_owned())
        }
        _ => Err("invalid name: write \"anna\"".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use access::rules::Rules;

    use super::*;

    fn import(text: &str) -> (String, String) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("acl.conf");
        std::fs::write(&path, text).unwrap();
        let (mut rules, mut findings) = (RulesText::default(), Findings::default());
        read(&path, &mut rules, &mut findings).unwrap();
        let text = rules.text("a test");
        Rules::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}\n{text}"));
        let lines = text.lines().skip(1).map(|line| format!("{line}\n"));
        (lines.collect(), findings.to_string())
    }

    #[test]
    fn default_rules_of_emqx_are_converted() {
        let (rules, findings) = import(
            "%% default\n\
             {allow, {username, {re, \"^dashboard$\"}}, subscribe, [\"$SYS/#\"]}.\n\
             {allow, {ipaddr, \"127.0.0.1\"}, all, [\"$SYS/#\", \"#\"]}.\n\
             {deny, all, subscribe, [\"$SYS/#\", {eq, \"#\"}]}.\n\
             {allow, all}.\n",
        );
        assert_eq!(
            rules,
            "allow subscribe $SYS/# user=dashboard\n\
             allow all $SYS/# address=127.0.0.1\n\
             allow all # address=127.0.0.1\n\
             deny subscribe $SYS/#\n\
             allow all #\n"
        );
        assert_eq!(findings, "");
    }

    #[test]
    fn combined_clients_and_placeholders_are_converted() {
        let (rules, _) = import(
            "{allow, {'and', [{user, \"anna\"}, {'or', [{clientid, \"a\"}, {ipaddrs, [\"10.0.0.0/8\"]}]}]}, publish, [\"u/${username}\"]}.\n\
             {allow, all, all, [<<\"c/${clientid}/#\">>]}.\n",
        );
        assert_eq!(
            rules,
            "allow publish u/${user} user=anna client=a\n\
             allow publish u/${user} user=anna address=10.0.0.0/8\n\
             allow all c/${client}/#\n"
        );
    }

    #[test]
    fn unsupported_denials_are_errors_and_permissions_warnings() {
        let rule = "all, {publish, [{qos, 0}]}, [\"a\"]}.\n{EFFECT, {username, {re, \"^dev\"}}, all, [\"b\"]}.\n\
                    {EFFECT, all, all, [\"${client_attrs.group}/#\"]}.\n";
        for (effect, severity) in [("allow", "warning"), ("deny", "error")] {
            let (rules, findings) = import(&format!("{{{effect}, {}", rule.replace("EFFECT", effect)));
            assert_eq!(
                (rules.as_str(), findings.matches(severity).count()),
                ("", 3),
                "{findings}"
            );
        }
    }
}
