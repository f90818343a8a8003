//! An entry of the configuration after its checks, with the contents of its files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{DeclareStream, Stream};
use config::{Integration, IntegrationKind, OrderBy, Problem};
use parking_lot::Mutex;

use crate::bridge::Dial;
use crate::condition::When;
use crate::consume::{self, Log};
use crate::hints::Hints;
use crate::message::{Message, short_hash};
use crate::target::Target;
use crate::template::{Each, Field, Template};
use crate::{bridge, http, postgres, republish, secrets};

/// Makes a new target, which is not connected yet.
pub(crate) type Open = Box<dyn Fn() -> Box<dyn Target> + Send + Sync>;

/// A mistake in an entry: its key, and a description.
pub(crate) type Mistake = (&'static str, String);

/// The error for a mistake in the key of an entry.
pub(crate) fn mistake<T>(key: &'static str, text: impl Into<String>) -> Result<T, Mistake> {
    Err((key, text.into()))
}

/// An integration that is ready to run.
pub struct Definition {
    pub(crate) name: String,
    pub(crate) kind: IntegrationKind,
    /// The target's address, without secrets.
    pub(crate) address: String,
    pub(crate) declaration: DeclareStream,
    /// All publishers share one order, so that the copy of a retained message ends with its value.
    pub(crate) has_one_order: bool,
    /// It publishes in this cluster. Every bridge does, at least its state.
    pub(crate) is_source: bool,
    /// Its backlog has only requeued dead letters, which `when` and `each` may have shaped already.
    pub(crate) is_consumer: bool,
    pub(crate) consumed_topics: Vec<String>,
    pub(crate) order_by: OrderBy,
    pub(crate) batch_wait: Duration,
    pub(crate) messages_per_second_max: u32,
    pub(crate) timeout: Duration,
    when: When,
    /// The target gets the deletions of retained messages.
    passes_deletions: bool,
    pub(crate) each: Each,
    pub(crate) hints: Mutex<Hints>,
    /// A hash of the entry and its files. A change restarts the integration.
    pub(crate) fingerprint: u64,
    pub(crate) open: Open,
}

impl Definition {
    /// Checks all entries, and reads their files. Blocks.
    ///
    /// # Errors
    /// The first mistake of each entry that has one.
    pub fn read_all(entries: &BTreeMap<String, Integration>) -> Result<Vec<Self>, Vec<Problem>> {
        let mut definitions = Vec::new();
        let mut problems = Vec::new();
        for (name, entry) in entries {
            match Self::read(name, entry) {
                Ok(definition) => definitions.push(definition),
                Err((key, message)) => {
                    problems.push(Problem::new(format!("integrations.{name}.{key}"), message))
                }
            }
        }
        if problems.is_empty() {
            Ok(definitions)
        } else {
            Err(problems)
        }
    }

    fn read(name: &str, entry: &Integration) -> Result<Self, Mistake> {
        // Read before they are used: a file that changes in between causes another restart.
        let mut contents = serde_json::to_vec(entry).unwrap_or_default();
        for (key, file) in entry.files() {
            let bytes = text_file::read_bytes(file).map_err(|error| (key, error.to_string()))?;
            // A client of Kafka takes a new token while it runs.
            if (entry.kind, key) != (Some(IntegrationKind::Kafka), "token_file") {
                contents.extend(bytes);
            }
        }
        let mut resolved = entry.clone();
        if let Some(file) = &entry.url_file {
            resolved.url = secrets::line("url_file", file)?;
        }
        let (address, open) = prepare(name, &resolved).map_err(|(key, message)| match &entry.url_file {
            Some(file) if key == "url" => ("url_file", format!("{}: {message}", file.display())),
            _ => (key, message),
        })?;
        Ok(Self {
            each: Each::of(entry)?,
            hints: Mutex::new(Hints::new(name, &resolved)),
            when: When::of(entry)?,
            ..Self::new(name, entry, address, short_hash(&contents), open)
        })
    }

    /// An integration with a target of the caller's, for the simulation.
    pub fn with_target(
        name: &str,
        entry: &Integration,
        open: Box<dyn Fn() -> Box<dyn Target> + Send + Sync>,
    ) -> Self {
        let fingerprint = short_hash(&serde_json::to_vec(entry).unwrap_or_default());
        Self::new(name, entry, String::new(), fingerprint, open)
    }

    /// A consumer of the caller's log, for the simulation.
    ///
    /// # Errors
    /// The key and the description of a mistake in the entry.
    pub fn with_log(name: &str, entry: &Integration, log: Arc<dyn Log>) -> Result<Self, Mistake> {
        Ok(Self::with_target(
            name,
            entry,
            consume::prepare(name, entry, log)?,
        ))
    }

    /// A bridge to the caller's broker, for the simulation.
    ///
    /// # Errors
    /// The key and the description of a mistake in the entry.
    pub fn with_remote(name: &str, entry: &Integration, dial: Dial) -> Result<Self, Mistake> {
        Ok(Self::with_target(
            name,
            entry,
            bridge::prepare(name, entry, Some(dial))?.1,
        ))
    }

    fn new(name: &str, entry: &Integration, address: String, fingerprint: u64, open: Open) -> Self {
        let kind = entry.kind.unwrap_or(IntegrationKind::Http);
        let has_one_order = matches!(kind, IntegrationKind::Mqtt | IntegrationKind::Republish);
        Self {
            name: name.to_owned(),
            kind,
            address,
            declaration: DeclareStream {
                filters: entry.from.clone(),
                partitions: if has_one_order || !entry.consume.is_empty() {
                    Some(1)
                } else {
                    Some(entry.partitions).filter(|count| *count > 0)
                },
                is_keyed_by_topic: (entry.order_by == OrderBy::Topic).then_some(true),
                keep_for_ms: entry.keep_for.get().as_millis() as u64,
                bytes_max: entry.bytes_max.get(),
                ..DeclareStream::default()
            },
            has_one_order,
            is_source: has_one_order || !entry.consume.is_empty(),
            is_consumer: !entry.consume.is_empty(),
            consumed_topics: entry.consume.clone(),
            order_by: entry.order_by,
            batch_wait: entry.batch_wait.get(),
            messages_per_second_max: entry.messages_per_second_max,
            timeout: entry.timeout.get(),
            when: When::default(),
            passes_deletions: kind == IntegrationKind::Mqtt || has_one_order && entry.passes_retain(),
            each: Each::default(),
            hints: Mutex::default(),
            fingerprint,
            open,
        }
    }

    /// Whether a message has rows and meets `when`, and would start no loop.
    pub(crate) fn selects(&self, message: &Message) -> bool {
        if self.is_consumer || self.kind == IntegrationKind::Mqtt && bridge::is_incoming(message) {
            return true;
        }
        let may_loop = self.kind == IntegrationKind::Republish && republish::is_own(message);
        !may_loop && !self.each.is_empty_in(message) && self.when.holds(message, self.passes_deletions)
    }

    /// Shows a message of the backlog to the hints.
    pub(crate) fn observe(&self, message: &Message, is_selected: bool) {
        if !self.is_consumer {
            self.hints.lock().observe(message, &self.each, is_selected);
        }
    }

    pub(crate) fn stream_name(&self) -> String {
        format!("{}{}", Stream::INTEGRATION_PREFIX, self.name)
    }

    /// Whether a stream has the settings of this entry.
    pub(crate) fn fits(&self, stream: &Stream) -> bool {
        let own = &self.declaration;
        (&own.filters, own.keep_for_ms, own.bytes_max)
            == (&stream.filters, stream.keep_for_ms, stream.bytes_max)
    }
}

/// Checks the keys of an entry's kind. Returns the address for display, and the maker of targets.
fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    refuse_stray_fields(entry)?;
    match entry.kind.ok_or(("kind", "is missing".to_owned()))? {
        IntegrationKind::Mqtt => bridge::prepare(name, entry, None),
        IntegrationKind::Http => http::prepare(entry),
        IntegrationKind::Postgres => postgres::prepare(name, entry),
        IntegrationKind::Kafka => prepare_kafka(name, entry),
        IntegrationKind::Republish => republish::prepare(name, entry),
    }
}

/// The texts of an entry that may have placeholders, with their keys.
pub(crate) fn templates(entry: &Integration) -> Vec<(&'static str, &String)> {
    let mut texts = vec![("url", &entry.url), ("key", &entry.key)];
    texts.extend(entry.topic.iter().map(|text| ("topic", text)));
    texts.extend(entry.when.iter().map(|text| ("when", text)));
    texts.extend(entry.headers.values().map(|text| ("headers", text)));
    texts.extend(entry.body.iter().map(|text| ("body", text)));
    texts.extend(entry.columns.values().map(|text| ("columns", text)));
    texts
}

/// Refuses `${item}`, `${index}` and `${key}` where they would never have a value.
fn refuse_stray_fields(entry: &Integration) -> Result<(), Mistake> {
    for (key, text) in templates(entry) {
        // A template that does not parse is reported by its kind.
        let template = Template::parse(text).unwrap_or_default();
        let has_items = entry.each.is_some() && matches!(key, "topic" | "body" | "columns");
        if !has_items && template.fields().any(Field::needs_item) {
            let message = "${item} and ${index} need `each`, and exist only in `topic`, `body` and `columns`";
            return mistake(key, message);
        }
        if entry.consume.is_empty() && template.fields().any(|field| *field == Field::Key) {
            return mistake(key, "${key} is the key of a record, and needs `consume`");
        }
    }
    Ok(())
}

#[cfg(feature = "kafka")]
use crate::kafka::prepare as prepare_kafka;

#[cfg(not(feature = "kafka"))]
fn prepare_kafka(_: &str, _: &Integration) -> Result<(String, Open), Mistake> {
    let advice = "this build has no Kafka: use a published build, or install cmake, g++, make and libssl-dev \
                  and run `cargo build --release -p flotilla --features kafka`";
    mistake("kind", advice)
}

/// A number of the configuration, where 0 stands for the default.
pub(crate) fn or_default(value: impl Into<u32>, default: usize) -> usize {
    match value.into() {
        0 => default,
        value => value as usize,
    }
}

/// Parses the keys of an entry.
#[cfg(test)]
pub(crate) fn entry(text: &str) -> Integration {
    toml::from_str(text).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_url_file(kind: &str, content: &str) -> Result<Definition, Mistake> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        Definition::read(
            "out",
            &entry(&format!("kind = '{kind}'\nurl_file = {:?}", file.path())),
        )
    }

    #[test]
    fn an_address_from_a_file_is_used_and_its_secret_is_not_shown() {
        for (kind, url) in [
            ("http", "http://host:1/hooks/sesame"),
            ("postgres", "postgres://app:sesame@host:1/db"),
            ("mqtt", "mqtt://edge:sesame@host:1"),
        ] {
            let address = with_url_file(kind, &format!("\u{feff}{url} \r\n\r\n"))
                .unwrap()
                .address;
            assert!(
                address.contains("host:1") && !address.contains("sesame"),
                "{address}"
            );
            for wrong in [
                url.replace(":1", ":x"),
                format!("x{url}"),
                format!("{url}\n{url}"),
            ] {
                let (key, message) = with_url_file(kind, &wrong).err().unwrap();
                assert!(
                    key == "url_file" && !message.contains("sesame"),
                    "{key}: {message}"
                );
            }
        }
    }
}
