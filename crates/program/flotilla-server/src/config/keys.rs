//! The known configuration keys, the types of their values, and messages for invalid ones.

use std::sync::LazyLock;

use broker::config::{Config, Form, Integration, Key, Listener, SectionReference, Stream};
use serde::Deserialize;
use toml::{Table, Value};

use super::{foreign_keys, suggest};

pub(super) const LISTENERS: &str = "listeners";
pub(super) const STREAMS: &str = "streams";
/// The section whose blocks have names: `[integrations.NAME]`.
pub(super) const INTEGRATIONS: &str = "integrations";
/// The sections that are lists of blocks.
pub(super) const LISTS: [&str; 2] = [LISTENERS, STREAMS];

static SECTIONS: LazyLock<Vec<SectionReference>> = LazyLock::new(Config::reference);

/// All sections, in the order of the reference.
pub(super) fn sections() -> &'static [SectionReference] {
    &SECTIONS
}

/// Finds a section by its name. The error is a message with a suggestion.
pub(super) fn section(name: &str) -> Result<&'static SectionReference, String> {
    let found = sections().iter().find(|section| section.name == name);
    found.ok_or_else(|| {
        let nearest = suggest::nearest(name, sections().iter().map(|section| section.name));
        if nearest.is_none()
            && let Some(advice) = foreign_keys::advice("", name)
        {
            return format!("unknown key; {advice}");
        }
        match (nearest, section_of_key(name)) {
            (_, Some(owner)) => format!("is a key of {owner}: move it below that line"),
            (Some(nearest), None) => format!("unknown section; did you mean `{nearest}`?"),
            (None, None) => {
                let names: Vec<_> = sections().iter().map(|section| section.name).collect();
                format!("unknown section; the sections are {}", names.join(", "))
            }
        }
    })
}

/// Finds a key of a section by its name. The error is a message with a suggestion.
pub(super) fn key(section: &'static SectionReference, name: &str) -> Result<&'static Key, String> {
    let found = section.keys.iter().find(|key| key.name == name);
    found.ok_or_else(|| {
        if let Some(advice) = foreign_keys::advice(section.name, name) {
            return format!("unknown key; {advice}");
        }
        let names = section.keys.iter().map(|key| key.name);
        match (section_of_key(name), suggest::nearest(name, names)) {
            (Some(owner), None) => format!("unknown key; it belongs to {owner}"),
            (Some(owner), Some(nearest)) => {
                format!("unknown key; did you mean `{nearest}`, or the key of {owner}?")
            }
            (None, Some(nearest)) => format!("unknown key; did you mean `{nearest}`?"),
            (None, None) => "unknown key".to_owned(),
        }
    })
}

/// Whether a reload applies a changed key, such as `limits.connections_max` or `streams[0].name`.
pub(crate) fn is_reloadable(path: &str) -> bool {
    let Some((block, name)) = path.rsplit_once('.') else {
        return false;
    };
    let section_name = match block.split_once(['[', '.']) {
        Some((outer @ (LISTENERS | STREAMS | INTEGRATIONS), _)) => outer,
        _ => block,
    };
    let found = section(section_name).and_then(|section| key(section, name));
    found.is_ok_and(Key::is_reloadable)
}

/// Names the sections that have a key. The keys of integrations are common words, which more likely
/// are mistakes for other keys.
fn section_of_key(name: &str) -> Option<String> {
    let owners: Vec<String> = sections()
        .iter()
        .filter(|section| section.name != INTEGRATIONS && section.keys.iter().any(|key| key.name == name))
        .map(|section| super::foreign_keys::heading(section.name))
        .collect();
    (!owners.is_empty()).then(|| owners.join(" or "))
}

/// Whether a value has the right type for its key. Bounds are checked later, with the whole
/// configuration.
pub(super) fn has_right_type(section: &str, key: &str, value: &Value) -> bool {
    let single = Table::from_iter([(key.to_owned(), value.clone())]);
    match section {
        LISTENERS => Listener::deserialize(single).is_ok(),
        STREAMS => Stream::deserialize(single).is_ok(),
        INTEGRATIONS => Integration::deserialize(single).is_ok(),
        _ => {
            let mut whole = Table::new();
            *section_of(&mut whole, section) = single;
            Config::deserialize(whole).is_ok()
        }
    }
}

/// The table of a section, created if it is missing. `cluster.tls` is nested in `cluster`.
pub(super) fn section_of<'a>(whole: &'a mut Table, section: &str) -> &'a mut Table {
    section.split('.').fold(whole, |table, name| {
        let entry = table.entry(name).or_insert_with(|| Value::Table(Table::new()));
        match entry {
            Value::Table(inner) => inner,
            _ => unreachable!("a section is a table"),
        }
    })
}

/// Parses a value from the environment or a flag. The first form that has the right type wins: a
/// TOML value, the text itself, or a list separated by commas.
pub(super) fn read_text(section: &str, key: &str, text: &str) -> Option<Value> {
    let as_toml = toml::de::ValueDeserializer::parse(text)
        .ok()
        .and_then(|toml| Value::deserialize(toml).ok());
    let as_text = Value::String(text.to_owned());
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let as_list = Value::Array(parts.map(|part| Value::String(part.to_owned())).collect());
    as_toml
        .into_iter()
        .chain([as_text, as_list])
        .find(|value| has_right_type(section, key, value))
}

/// The message for a value of the wrong type.
pub(super) fn unsuitable(key: &Key, value: &str) -> String {
    let value = if is_secret(key.name) { MASK } else { value };
    let hint = match key.form {
        Form::Duration => ", such as \"30s\" or \"1h30m\"",
        Form::Size => ", such as \"64KiB\" or \"1MiB\"",
        Form::Address => ", such as \"127.0.0.1:1883\" or \"[::1]:1883\"",
        Form::Kinds => {
            ", each with the lists `groups` and `listeners`, and only the limits that the reference names"
        }
        _ => "",
    };
    let bounds = key
        .bounds
        .as_ref()
        .map(|(min, max)| format!(" between {min} and {max}"))
        .unwrap_or_default();
    let kind = key.form.to_string().replace('`', "");
    format!("{value} is not valid; expected: {kind}{bounds}{hint}")
}

/// The text shown in place of a secret.
pub(super) const MASK: &str = "\"***\"";

/// Formats a value for display, with secrets masked. A list of secrets shows only their number.
pub(super) fn shown(key: &str, value: &Value) -> String {
    match value {
        _ if !is_secret(key) => value.to_string(),
        Value::Array(secrets) => format!("[{}]", vec![MASK; secrets.len()].join(", ")),
        _ => MASK.to_owned(),
    }
}

/// Like `shown`. Integrations and the login service may also have secrets in their requests.
pub(super) fn shown_in(section: &str, key: &str, value: &Value) -> String {
    match (section, key, value) {
        (INTEGRATIONS, "url" | "oauth_url", Value::String(url)) => {
            Value::from(integrations::without_secrets(url)).to_string()
        }
        ("auth.http", "body" | "topic_body" | "superuser_body", _) => MASK.to_owned(),
        ("auth.http", _, Value::String(url))
            if key.ends_with("url")
                && let Some((path, _)) = url.split_once('?') =>
        {
            Value::from(format!("{path}?***")).to_string()
        }
        (INTEGRATIONS | "auth.http", "headers" | "options" | "oauth_parameters", Value::Table(table)) => {
            Value::Table(table.keys().map(|name| (name.clone(), "***".into())).collect()).to_string()
        }
        _ => shown(key, value),
    }
}

/// Whether the value of a key is a secret. The name of a file that holds a secret is not.
pub(super) fn is_secret(key: &str) -> bool {
    ["password", "secret", "token", "tokens"]
        .iter()
        .any(|word| key.ends_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_their_key() {
        assert!(
            is_secret("password")
                && is_secret("admin_token")
                && is_secret("join_secret")
                && is_secret("read_tokens")
        );
        assert!(
            !is_secret("key")
                && !is_secret("password_file")
                && !is_secret("read_token_file")
                && !is_secret("cert")
        );
    }

    #[test]
    fn secrets_are_masked() {
        let list = Value::Array(vec!["abc".into(), "def".into()]);
        assert_eq!(shown("read_tokens", &list), r#"["***", "***"]"#);
        assert_eq!(shown("read_tokens", &Value::Array(Vec::new())), "[]");
        assert_eq!(shown("password", &"abc".into()), MASK);
        assert_eq!(shown("name", &"abc".into()), r#""abc""#);
    }

    #[test]
    fn text_is_converted_to_the_type_of_the_key() {
        assert_eq!(
            read_text("limits", "receive_maximum", "7"),
            Some(Value::Integer(7))
        );
        assert_eq!(read_text("limits", "receive_maximum", "seven"), None);
        assert_eq!(read_text("node", "name", "7"), Some(Value::String("7".into())));
        assert_eq!(
            read_text("mqtt", "retain_available", "false"),
            Some(Value::Boolean(false))
        );
        assert_eq!(
            read_text("limits", "connect_timeout", "3s"),
            Some(Value::String("3s".into()))
        );
        let seeds = Value::Array(vec!["a:1".into(), "b:2".into()]);
        assert_eq!(read_text("cluster", "seeds", "a:1, b:2"), Some(seeds.clone()));
        assert_eq!(read_text("cluster", "seeds", "[\"a:1\",\"b:2\"]"), Some(seeds));
    }
}
