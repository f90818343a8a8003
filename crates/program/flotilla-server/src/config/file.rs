//! Reads the configuration file (TOML), with the line number of each value.

use std::ops::Range;
use std::path::Path;

use serde::Deserialize;
use toml::Value;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::draft::{Draft, Target};
use super::keys::{self, INTEGRATIONS, LISTENERS, LISTS};
use super::{Origin, foreign_keys};

/// Reads a file into the draft, and records its mistakes there. `was_found`: the user did not name
/// the file.
pub(super) fn read(path: &Path, was_found: bool, draft: &mut Draft) {
    match text_file::read(path) {
        Ok(text) => parse(path, &text, draft),
        Err(error) if was_found => {
            let message = format!("{error}; name another file with --config, or use none with --no-config");
            draft.mistake(Origin::Default, "", message);
        }
        Err(error) => draft.mistake(Origin::Flag("--config"), "", error.to_string()),
    }
}

/// Parses the text of a file into the draft.
pub(super) fn parse(path: &Path, text: &str, draft: &mut Draft) {
    let (document, errors) = DeTable::parse_recoverable(text);
    let source = Source { path, text };
    for error in &errors {
        let origin = source.origin(error.span().unwrap_or_default());
        draft.mistake(origin, "", error.message().trim());
    }
    if !errors.is_empty()
        && let Some(advice) = foreign_keys::advice_for_file(text)
    {
        draft.mistake(source.origin(0..0), "", advice);
    }
    // After a syntax error, the parser guesses the rest, which could cause misleading messages.
    if !errors.is_empty() {
        return;
    }
    for (name, value) in document.get_ref() {
        let origin = source.origin(name.span());
        match (name.get_ref().as_ref(), value.get_ref()) {
            (LISTENERS, DeValue::Array(items)) if items.is_empty() => draft.warnings.push(format!(
                "{origin}: `listeners = []` has no effect: a node without listeners uses the default ones on 127.0.0.1"
            )),
            (section, DeValue::Array(items)) if LISTS.contains(&section) => {
                for item in items.iter() {
                    read_block(
                        &source,
                        section,
                        item.get_ref(),
                        source.origin(item.span()),
                        draft,
                    );
                }
            }
            (section, _) if LISTS.contains(&section) => {
                draft.mistake(origin, section, format!("must be a list: write `[[{section}]]`"));
            }
            (INTEGRATIONS, value) => read_integrations(&source, value, origin, draft),
            (section, DeValue::Table(table)) => match keys::section(section) {
                Ok(_) => read_keys(&source, table, Target::Section(section), draft),
                Err(message) => draft.mistake(origin, section, message),
            },
            (section, _) => {
                let message = keys::section(section).err();
                let message = message.unwrap_or_else(|| format!("must be a section: write `[{section}]`"));
                draft.mistake(origin, section, message);
            }
        }
    }
}

fn read_block(source: &Source<'_>, section: &str, item: &DeValue<'_>, origin: Origin, draft: &mut Draft) {
    let DeValue::Table(table) = item else {
        let message = format!("must be a list of sections: write `[[{section}]]`");
        return draft.mistake(origin, section, message);
    };
    let target = match section {
        LISTENERS => Target::Listener(draft.add_listener(origin)),
        _ => Target::Stream(draft.add_stream(origin)),
    };
    read_keys(source, table, target, draft);
}

fn read_integrations(source: &Source<'_>, all: &DeValue<'_>, origin: Origin, draft: &mut Draft) {
    let advice = "each integration needs a section with its name: write `[integrations.NAME]`";
    let DeValue::Table(all) = all else {
        return draft.mistake(origin, INTEGRATIONS, advice);
    };
    for (name, value) in all {
        let origin = source.origin(name.span());
        let DeValue::Table(table) = value.get_ref() else {
            return draft.mistake(origin, INTEGRATIONS, advice);
        };
        draft.integration(name.get_ref(), &origin);
        read_keys(source, table, Target::Integration(name.get_ref()), draft);
    }
}

fn read_keys(source: &Source<'_>, table: &DeTable<'_>, target: Target<'_>, draft: &mut Draft) {
    for (key, value) in table {
        if let DeValue::Table(inner) = value.get_ref() {
            let section = target.path(key.get_ref());
            if keys::section(&section).is_ok() {
                read_keys(source, inner, Target::Section(&section), draft);
                continue;
            }
        }
        let origin = source.origin(key.span());
        draft.set(target, key.get_ref(), origin, |section, key| {
            let parsed = Value::deserialize(ValueDeserializer::from(value.clone())).ok();
            match parsed {
                Some(parsed) if keys::has_right_type(section, key, &parsed) => Ok(parsed),
                _ if value.get_ref().is_table() => Err("a section".to_owned()),
                _ => Err(source.slice(value.span()).to_owned()),
            }
        });
    }
}

struct Source<'a> {
    path: &'a Path,
    text: &'a str,
}

impl Source<'_> {
    fn slice(&self, span: Range<usize>) -> &str {
        self.text.get(span).unwrap_or_default()
    }

    fn origin(&self, span: Range<usize>) -> Origin {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        Origin::File {
            path: self.path.to_owned(),
            line: before.matches('\n').count() + 1,
        }
    }
}
