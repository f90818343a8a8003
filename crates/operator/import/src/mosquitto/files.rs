//! Takes over the password files and ACL files of mosquitto. They are only read: a node changes its
//! password file, so it gets a copy.

use std::path::{Path, PathBuf};

use access::LineError;
use access::password::{OWN_FILE_LINE, PasswordFile};
use access::rules::Rules;

use super::super::findings::{Findings, SourceLine};
use super::super::output::{Output, User};
use super::super::rules_text::{Action, RulesText};

/// Adds a copy of a password file to the output, and returns its name. `None`: it is unusable.
pub(super) fn copy_passwords(path: &Path, output: &mut Output, findings: &mut Findings) -> Option<PathBuf> {
    let text = read_passwords(path, findings)?;
    let note = "copied: later changes to this file do not reach Flotilla. For several nodes, use \
                `--to-cluster` or a copy for each: upgrading a hash in a shared file disconnects its user once";
    findings.note(&SourceLine::new(path, 0), "", note);
    Some(output.add_file("users", format!("{OWN_FILE_LINE}\n{text}")))
}

fn read_passwords(path: &Path, findings: &mut Findings) -> Option<String> {
    let check = |text: &str| PasswordFile::parse(text, [0; 32]).map(drop);
    read(path, check, findings)
}

/// The users of a password file.
pub(super) fn users(path: &Path, findings: &mut Findings) -> Option<Vec<User>> {
    let text = read_passwords(path, findings)?;
    let user = |(number, line): (usize, &str)| {
        let (name, hash) = line
            .split_once(':')
            .filter(|_| !line.trim_start().starts_with('#'))?;
        Some(User::new(
            name.trim(),
            hash.trim().to_owned(),
            &SourceLine::new(path, number),
        ))
    };
    Some(text_file::lines(&text).filter_map(user).collect())
}

/// Converts an ACL file to the text of a rules file.
pub(super) fn rules(path: &Path, findings: &mut Findings) -> Option<String> {
    let text = read(path, |text| Rules::parse_mosquitto(text).map(drop), findings)?;
    let mut owner = vec![("anonymous", String::new())];
    let mut found = Vec::new();
    for (number, line) in text_file::lines(&text) {
        let (word, rest) = first_word(line);
        match word {
            "user" => owner = vec![("user", rest.to_owned())],
            "topic" => found.push((false, access(rest), owner.clone(), number)),
            "pattern" => found.push((true, access(rest), Vec::new(), number)),
            _ => {}
        }
    }
    // In mosquitto, patterns come last, and deny lines first.
    found.sort_by_key(|(is_pattern, (allows, ..), ..)| (*is_pattern, *allows));
    let mut rules = RulesText::default();
    for (is_pattern, (allows, action, topic), conditions, number) in found {
        let place = SourceLine::new(path, number);
        let has_names = topic.contains("%u") || topic.contains("%c");
        if topic.contains("${") || (has_names && !is_pattern) {
            let text = "the topic is literal in mosquitto, but would have a placeholder in a stored rule";
            findings.error(&place, "", text);
        } else if let Err(problem) = rules.rule(allows, action, topic, &conditions) {
            findings.error(&place, "", problem.to_string());
        }
    }
    if rules.is_empty() {
        return Some("deny all #\n".to_owned());
    }
    Some(rules.text("an acl_file"))
}

/// The topic of a `pattern` line.
pub(super) fn pattern(line: &str) -> Option<&str> {
    let (word, rest) = first_word(line);
    (word == "pattern").then(|| access(rest).2)
}

/// Whether `%u` or `%c` shares a topic level with other text.
pub(super) fn has_name_within_level(topic: &str) -> bool {
    topic
        .split('/')
        .any(|level| level.len() > 2 && (level.contains("%u") || level.contains("%c")))
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.trim().split_once([' ', '\t']).unwrap_or((text.trim(), ""));
    (word, rest.trim())
}

/// Parses `[read|write|readwrite|deny] TOPIC`: whether it allows, its action, and its topic.
fn access(text: &str) -> (bool, Action, &str) {
    match first_word(text) {
        (topic, "") => (true, Action::Both, topic),
        ("read", topic) => (true, Action::Subscribe, topic),
        ("write", topic) => (true, Action::Publish, topic),
        (access, topic) => (access == "readwrite", Action::Both, topic),
    }
}

/// Reads a file that `check` accepts, or reports why not.
fn read(
    path: &Path,
    check: fn(&str) -> Result<(), Vec<LineError>>,
    findings: &mut Findings,
) -> Option<String> {
    let text = text_file::read(path)
        .map_err(|error| findings.error(&SourceLine::new(path, 0), "", error.to_string()));
    let text = text.ok()?;
    let errors = check(&text).err().unwrap_or_default();
    for error in &errors {
        findings.error(&SourceLine::new(path, error.line), "", error.message.clone());
    }
    errors.is_empty().then_some(text)
}
