//! Parses `SELECT fields FROM topics`, and converts templates that refer to those fields.

use std::cell::Cell;
use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};

use crate::emqx::placeholders;

/// The fields of a message in EMQX, with their placeholders here.
const FIELDS: [(&str, &str); 9] = [
    ("id", "id"),
    ("clientid", "client"),
    ("username", "user"),
    ("topic", "topic"),
    ("qos", "qos"),
    ("payload", "payload"),
    ("timestamp", "time_ms"),
    ("publish_received_at", "time_ms"),
    ("flags.retain", "retain"),
];
const ONLY_PLAIN: &str = "only `SELECT fields FROM topics` is supported, without WHERE or functions";

/// The statement of a rule.
#[derive(Default)]
pub(super) struct Select {
    pub(super) filters: Vec<String>,
    /// Placeholders by the names that the statement gives them.
    fields: BTreeMap<String, String>,
    has_all: bool,
    has_sent_all: Cell<bool>,
}

impl Select {
    pub(super) fn parse(sql: &str) -> Result<Self> {
        let (head, topics) = sql.split_at(sql.find(['"', '\'']).context(ONLY_PLAIN)?);
        let head = head.replace(',', " , ");
        let words: Vec<&str> = head.split_whitespace().collect();
        let [first, list @ .., last] = &words[..] else {
            bail!(ONLY_PLAIN)
        };
        ensure!(
            first.eq_ignore_ascii_case("select") && last.eq_ignore_ascii_case("from"),
            ONLY_PLAIN
        );
        let mut select = Self::default();
        for topic in topics.split(',').map(str::trim) {
            let filter = topic
                .strip_prefix(['"', '\''])
                .and_then(|rest| rest.strip_suffix(['"', '\'']));
            let filter = filter
                .filter(|filter| !filter.contains(['"', '\'']))
                .context(ONLY_PLAIN)?;
            ensure!(
                !filter.starts_with('$'),
                "events and other `$` topics are not supported"
            );
            select.filters.push(filter.to_owned());
        }
        let all = BTreeMap::from(FIELDS.map(|(name, own)| (name.to_owned(), own.to_owned())));
        for item in list.split(|word| *word == ",") {
            let (field, name) = match item {
                ["*"] => {
                    select.has_all = true;
                    select.fields.extend(all.clone());
                    continue;
                }
                [field] => (field, field),
                [field, word, name] if word.eq_ignore_ascii_case("as") => (field, name),
                _ => bail!(ONLY_PLAIN),
            };
            ensure!(is_path(field) && is_path(name), ONLY_PLAIN);
            select.fields.insert((*name).to_owned(), look_up(&all, field)?);
        }
        Ok(select)
    }

    /// Converts the placeholders of a text.
    pub(super) fn template(&self, text: &str) -> Result<String> {
        let is_json = text.trim_start().starts_with(['{', '[']);
        placeholders::replace(text, |name, before| {
            let is_json_value = is_json && !ends_in_string(before);
            let name = name.strip_prefix('.').unwrap_or(name);
            if name.is_empty() && (is_json_value || text.trim() == "${.}") {
                return self.as_json();
            }
            match look_up(&self.fields, name)?.as_str() {
                // EMQX inserts the payload as it is, where `${payload}` would add quotes.
                "payload" if is_json_value => Ok("${payload_json}".to_owned()),
                own => Ok(format!("${{{own}}}")),
            }
        })
    }

    /// Whether a template has asked for all fields of a message, some of which do not exist here.
    pub(super) fn has_sent_all(&self) -> bool {
        self.has_sent_all.get()
    }

    /// The template for an object with the selected fields.
    fn as_json(&self) -> Result<String> {
        let mut members = Vec::new();
        if self.has_all {
            self.has_sent_all.set(true);
            members.push(r#""event":"message.publish""#.to_owned());
        }
        for (name, own) in &self.fields {
            if name == "flags.retain" {
                members.push(format!(r#""flags":{{"retain":${{{own}}}}}"#));
            } else {
                ensure!(!name.contains('.'), "`{name}` needs a plain name with AS");
                members.push(format!(r#""{name}":${{{own}}}"#));
            }
        }
        Ok(format!("{{{}}}", members.join(",")))
    }
}

/// The placeholder for a field, or for a part of the payload below it.
fn look_up(fields: &BTreeMap<String, String>, path: &str) -> Result<String> {
    for (name, own) in fields {
        let Some(rest) = path.strip_prefix(name) else {
            continue;
        };
        if rest.is_empty() || (own.starts_with("payload") && rest.starts_with('.') && is_path(rest)) {
            return Ok(format!("{own}{rest}"));
        }
    }
    bail!("the field `{path}` is not selected or not supported")
}

/// Whether a text has only names and dots.
pub(super) fn is_path(text: &str) -> bool {
    text.chars()
        .all(|sign| sign.is_alphanumeric() || "_.".contains(sign))
}

fn ends_in_string(json: &str) -> bool {
    json.replace("\\\\", "").replace("\\\"", "").matches('"').count() % 2 == 1
}
