//! Parses the `acl.conf` of EMQX 4 to 6. As in Flotilla, the first matching rule decides.

use std::path::Path;

use anyhow::anyhow;

use super::super::findings::{Findings, SourceLine};
use super::super::rules_text::Action;
use super::erlang::{self, Term};

/// Maximum number of alternatives that the `and` and `or` of one rule expand to.
const ALTERNATIVES_MAX: usize = 10_000;
/// The problem of a term that may mean anything, so that not even a permission can be left out.
const UNKNOWN_TERM: &str = "unknown term, so it may restrict clients: write rules such as \
    `{allow, {username, \"anna\"}, publish, [\"a/#\", {eq, \"b\"}]}.`";

/// Conditions of a rule, all of which have to be met.
pub(super) type Conditions = Vec<(&'static str, String)>;

/// A rule with one topic and no alternatives.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) allows: bool,
    pub(super) action: Action,
    pub(super) topic: Topic,
    pub(super) conditions: Conditions,
    pub(super) place: SourceLine,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Topic {
    /// All topics, also those that begin with `$`.
    All,
    /// A topic filter with Flotilla's placeholders.
    Filter(String),
    /// A subscription with exactly this filter, which has wildcards. Only denied.
    Exact(String),
}

impl Rule {
    pub(super) fn for_everything(allows: bool, conditions: Conditions, place: SourceLine) -> Self {
        Self {
            allows,
            action: Action::Both,
            topic: Topic::All,
            conditions,
            place,
        }
    }

    pub(super) fn decides_everything(&self) -> bool {
        self.topic == Topic::All && self.action == Action::Both && self.conditions.is_empty()
    }
}

/// Converts a file. `profile` is the name of the security profile, if it is known.
///
/// # Errors
/// The file cannot be read or parsed.
pub(super) fn convert(
    path: &Path,
    is_version_4: bool,
    profile: Option<&str>,
    findings: &mut Findings,
) -> anyhow::Result<Vec<Rule>> {
    let terms = erlang::read(&text_file::read(path)?)
        .map_err(|(line, problem)| anyhow!("{}:{line}: {problem}", path.display()))?;
    if terms.is_empty() {
        // Only `no_match` would decide then, and may allow everything.
        let text = "contains no rules: write `{allow, all}.` to allow everything";
        findings.error(&SourceLine::new(path, 0), "", text);
    }
    // Only EMQX 4 knows the action `pubsub`.
    let has_pubsub =
        |term: &Term| matches!(term, Term::Tuple(parts) if parts.iter().any(|part| is_atom(part, "pubsub")));
    let is_version_4 = is_version_4 || terms.iter().any(|(_, term)| has_pubsub(term));
    let mut rules = Vec::new();
    for (line, term) in terms {
        let place = SourceLine::new(path, line);
        let (allows, parts) = match &term {
            Term::Tuple(parts) if is_tuple(&term, "allow") => (true, &parts[1..]),
            Term::Tuple(parts) if is_tuple(&term, "deny") => (false, &parts[1..]),
            _ => {
                findings.error(&place, "", "not a rule: write it like `{allow, all}.`");
                continue;
            }
        };
        let reader = Reader {
            allows,
            is_version_4,
            profile,
            place,
        };
        match reader.rules(parts, findings) {
            Ok(more) => rules.extend(more),
            Err(problem) => leave_out(allows, &reader.place, &problem, findings),
        }
    }
    Ok(rules)
}

/// Reports a rule that cannot be converted. Without an `allow` rule, clients can do less than
/// before; without a `deny` rule, more.
pub(super) fn leave_out(allows: bool, place: &SourceLine, problem: &str, findings: &mut Findings) {
    if allows && problem != UNKNOWN_TERM {
        findings.warning(place, "", format!("{problem}; the permission is left out"));
    } else {
        findings.error(place, "", problem);
    }
}

/// The context of one rule.
struct Reader<'a> {
    allows: bool,
    is_version_4: bool,
    profile: Option<&'a str>,
    place: SourceLine,
}

impl Reader<'_> {
    fn rules(&self, parts: &[Term], findings: &mut Findings) -> Result<Vec<Rule>, String> {
        let all = [Term::Atom("all".to_owned())];
        let (who, action, filters) = match parts {
            [who] if *who == all[0] || is_tuple(who, "security_profile") => (who, Action::Both, &all[..]),
            [who, action, Term::List(filters)] => (who, read_action(action)?, &filters[..]),
            [who, action, _] => (who, read_action(action)?, &parts[2..]),
            _ => return Err(UNKNOWN_TERM.to_owned()),
        };
        let clients = read_who(who, self.profile)?;
        let mut rules = Vec::new();
        for filter in filters {
            match self.topic(filter, action) {
                Ok(Some(topic)) => rules.extend(clients.iter().map(|conditions| Rule {
                    allows: self.allows,
                    action,
                    topic: topic.clone(),
                    conditions: conditions.clone(),
                    place: self.place.clone(),
                })),
                Ok(None) => {}
                Err(problem) => leave_out(self.allows, &self.place, &problem, findings),
            }
        }
        Ok(rules)
    }

    /// Parses a topic. `None`: it matches no operation.
    fn topic(&self, filter: &Term, action: Action) -> Result<Option<Topic>, String> {
        let exact = match filter {
            Term::Atom(all) if all == "all" => return Ok(Some(Topic::All)),
            Term::Text(text) => match text.strip_prefix("eq ").filter(|_| !self.is_version_4) {
                Some(exact) => exact,
                None => {
                    return self
                        .with_placeholders(text)
                        .map(|filter| Some(Topic::Filter(filter)));
                }
            },
            Term::Tuple(parts) => match &parts[..] {
                [eq, Term::Text(text)] if is_atom(eq, "eq") => text,
                _ => return Err(UNKNOWN_TERM.to_owned()),
            },
            _ => return Err(UNKNOWN_TERM.to_owned()),
        };
        check_literal(exact)?;
        if !exact.contains(['+', '#']) {
            Ok(Some(Topic::Filter(exact.to_owned())))
        } else if action == Action::Publish {
            // The topic of a message has no wildcards.
            Ok(None)
        } else if self.allows {
            Err(format!(
                "`{{eq, \"{exact}\"}}` cannot be allowed without the filters within it: write \"{exact}\" for all of them"
            ))
        } else {
            Ok(Some(Topic::Exact(exact.to_owned())))
        }
    }

    /// Replaces the placeholders of EMQX by those of Flotilla.
    fn with_placeholders(&self, filter: &str) -> Result<String, String> {
        const NAMES: [(&str, &str); 3] = [
            ("${username}", "${user}"),
            ("${clientid}", "${client}"),
            ("${cert_common_name}", "${cn}"),
        ];
        if filter.starts_with("$share/") || filter.starts_with("$queue/") {
            return Err(
                "rules also apply to shared subscriptions: leave out `$share/NAME/` and `$queue/`".to_owned(),
            );
        }
        let level = |level: &str| match level {
            "%u" if self.is_version_4 => Ok("${user}".to_owned()),
            "%c" if self.is_version_4 => Ok("${client}".to_owned()),
            _ if self.is_version_4 => check_literal(level).map(|()| level.to_owned()),
            _ => {
                check_literal(
                    &NAMES
                        .iter()
                        .fold(level.to_owned(), |text, (name, _)| text.replace(name, "x")),
                )?;
                Ok(NAMES
                    .iter()
                    .fold(level.to_owned(), |text, (name, own)| text.replace(name, own)))
            }
        };
        let levels: Result<Vec<String>, String> = filter.split('/').map(level).collect();
        Ok(levels?.join("/"))
    }
}

/// Refuses text that would be a placeholder in Flotilla, but is none or another one in EMQX.
fn check_literal(text: &str) -> Result<(), String> {
    if ["${", "%u", "%c"].iter().any(|begin| text.contains(begin)) {
        return Err(format!(
            "the placeholder in `{text}` is not supported here: except in `eq`, EMQX 5 has `${{username}}`, \
             `${{clientid}}` and `${{cert_common_name}}`; `%u` and `%c` need the `--conf` of EMQX 4"
        ));
    }
    Ok(())
}

fn is_atom(term: &Term, name: &str) -> bool {
    matches!(term, Term::Atom(atom) if atom == name)
}

/// Whether a term is a tuple that begins with this atom.
fn is_tuple(term: &Term, name: &str) -> bool {
    matches!(term, Term::Tuple(parts) if parts.first().is_some_and(|first| is_atom(first, name)))
}

fn read_action(term: &Term) -> Result<Action, String> {
    let is_option = |option: &Term| is_tuple(option, "qos") || is_tuple(option, "retain");
    match term {
        Term::Atom(name) if name == "publish" => Ok(Action::Publish),
        Term::Atom(name) if name == "subscribe" => Ok(Action::Subscribe),
        Term::Atom(name) if name == "all" || name == "pubsub" => Ok(Action::Both),
        Term::Tuple(parts) if matches!(&parts[..], [_, Term::List(list)] if list.iter().all(is_option)) => {
            read_action(&parts[0])?;
            Err("conditions on QoS and on the retain flag are not supported".to_owned())
        }
        _ => Err(UNKNOWN_TERM.to_owned()),
    }
}

/// Parses the clients of a rule. The result is a list of alternatives.
fn read_who(term: &Term, profile: Option<&str>) -> Result<Vec<Conditions>, String> {
    let (key, value) = match term {
        Term::Atom(all) if all == "all" => return Ok(vec![Vec::new()]),
        Term::Tuple(parts) => match &parts[..] {
            [Term::Atom(key), value] => (key.as_str(), value),
            [Term::Atom(key), _, value] if key == "client_attr" => (key.as_str(), value),
            _ => return Err(UNKNOWN_TERM.to_owned()),
        },
        _ => return Err(UNKNOWN_TERM.to_owned()),
    };
    let each = |key: &'static str, value: &Term| -> Result<Vec<Conditions>, String> {
        Ok(read_names(value)?
            .into_iter()
            .map(|name| vec![(key, name)])
            .collect())
    };
    let any = |lists: Result<Vec<Vec<Conditions>>, String>| Ok(lists?.concat());
    match (key, value) {
        ("and", Term::List(list)) => list.iter().try_fold(vec![Vec::new()], |all, one| {
            combine(&all, &read_who(one, profile)?)
        }),
        ("or", Term::List(list)) => any(list.iter().map(|one| read_who(one, profile)).collect()),
        ("ipaddrs", Term::List(list)) => any(list.iter().map(|one| each("address", one)).collect()),
        ("ipaddr", _) => each("address", value),
        ("user" | "client", _) if is_atom(value, "all") => Ok(vec![Vec::new()]),
        ("user" | "username", _) => each("user", value),
        ("client" | "clientid", _) => each("client", value),
        ("security_profile", _) if is_atom(value, "legacy") || is_atom(value, "hardened") => match profile {
            Some(name) if is_atom(value, name) => Ok(vec![Vec::new()]),
            Some(_) => Ok(Vec::new()),
            None => Err("the security profile is not known: pass `--conf` and `--from-version`".to_owned()),
        },
        ("client_attr" | "zone" | "listener", _) => Err(format!("conditions on `{key}` are not supported")),
        _ => Err(UNKNOWN_TERM.to_owned()),
    }
}

/// The alternatives that meet one of each list.
fn combine(first: &[Conditions], second: &[Conditions]) -> Result<Vec<Conditions>, String> {
    if first.len() * second.len() > ALTERNATIVES_MAX {
        return Err(format!(
            "more than {ALTERNATIVES_MAX} combinations of conditions: split the rule"
        ));
    }
    let pairs = first
        .iter()
        .flat_map(|one| second.iter().map(move |other| [&one[..], other].concat()));
    Ok(pairs.collect())
}

/// Parses a name, or a regular expression that lists names: `^anna$`, `^(anna|dora)$`.
fn read_names(term: &Term) -> Result<Vec<String>, String> {
    let unsupported = || "regular expressions are not supported: list the names in a group".to_owned();
    let pattern = match term {
        Term::Text(text) => return Ok(vec![text.clone()]),
        Term::Tuple(parts) => match &parts[..] {
            [re, Term::Text(pattern)] if is_atom(re, "re") => pattern,
            _ => return Err(UNKNOWN_TERM.to_owned()),
        },
        _ => return Err(UNKNOWN_TERM.to_owned()),
    };
    let between = |begin, end| pattern.strip_prefix(begin)?.strip_suffix(end);
    let names: Vec<&str> = match (between("^(", ")$"), between("^", "$")) {
        (Some(list), _) => list.split('|').collect(),
        (None, Some(name)) => vec![name],
        (None, None) => return Err(unsupported()),
    };
    if names
        .iter()
        .any(|name| name.contains(|sign| "\\.+*?()[]{}|^$".contains(sign)))
    {
        return Err(unsupported());
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}
