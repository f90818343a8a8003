//! The result of an import: a configuration with its password and rules files.

use std::fmt::Write as _;
use std::path::Path;

use config::{ByteSize, Config, TimeSpan};
use toml::Value;

/// A configuration with its password and rules files. Listeners are written first, then the other
/// sections in the order in which they were first used.
#[derive(Debug)]
pub(super) struct Output {
    /// Description of the imported file, for comments.
    source: &'static str,
    sections: Vec<(&'static str, Lines)>,
    pub(super) listeners: Vec<Lines>,
    /// Files to write beside the configuration.
    pub(super) files: Vec<OwnFile>,
}

/// A file that the configuration names.
#[derive(Debug)]
pub(super) struct OwnFile {
    pub(super) name: &'static str,
    /// Section and key of the configuration that name the file.
    pub(super) key: (&'static str, &'static str),
    pub(super) text: String,
}

/// The keys and values of one section. Setting a key again replaces its value.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Lines(Vec<(&'static str, String)>);

impl Lines {
    pub(super) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        let value = value.into().to_string();
        match self.0.iter_mut().find(|(known, _)| *known == key) {
            Some((_, old)) => *old = value,
            None => self.0.push((key, value)),
        }
    }

    pub(super) fn path(&mut self, key: &'static str, path: &Path) {
        self.set(key, path.display().to_string());
    }

    pub(super) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Whether all keys except one have the same values.
    pub(super) fn are_alike_but_for(&self, key: &str, other: &Self) -> bool {
        let others = |lines: &Self| -> Vec<_> {
            let lines = lines.0.iter().filter(|(name, _)| *name != key);
            lines.cloned().collect()
        };
        others(self) == others(other)
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| *name == key);
        found.map(|(_, value)| value.as_str())
    }
}

impl Output {
    pub(super) fn new(source: &'static str) -> Self {
        Self {
            source,
            sections: Vec::new(),
            listeners: Vec::new(),
            files: Vec::new(),
        }
    }

    /// Keeps the behaviour of other brokers for filters that match more than a client may read: the
    /// SUBSCRIBE is accepted, and only permitted messages are delivered.
    fn keep_wide_subscriptions(&mut self) {
        let rules = ["rules", "mosquitto_acl"];
        let common = self.sections.iter().filter(|(name, _)| *name == "access");
        let mut all = common.map(|(_, lines)| lines).chain(&self.listeners);
        let has_rules = all.any(|lines| rules.iter().any(|key| lines.get(key).is_some()));
        if has_rules {
            self.section("auth").set("wide_subscriptions", "filter");
        }
    }

    pub(super) fn section(&mut self, name: &'static str) -> &mut Lines {
        let index = match self.sections.iter().position(|(known, _)| *known == name) {
            Some(index) => index,
            None => {
                self.sections.push((name, Lines::default()));
                self.sections.len() - 1
            }
        };
        &mut self.sections[index].1
    }

    /// Sets a number, limited to the bounds of its key. `u64::MAX` stands for the maximum. Returns
    /// the value set, if it differs from the requested one.
    pub(super) fn number(&mut self, section: &'static str, key: &'static str, value: u64) -> Option<String> {
        let (within, is_limited) = nearest(section, key, value, |text| text.parse().ok());
        self.section(section).set(key, within as i64);
        is_limited.then(|| within.to_string())
    }

    /// Sets a number of bytes like `number`.
    pub(super) fn bytes(&mut self, section: &'static str, key: &'static str, value: u64) -> Option<String> {
        let read = |text: &str| text.parse().ok().map(|size: ByteSize| size.get());
        let (within, is_limited) = nearest(section, key, value, read);
        let text = ByteSize::from_bytes(within).to_string();
        self.section(section).set(key, text.as_str());
        is_limited.then_some(text)
    }

    /// Sets a number of seconds like `number`.
    pub(super) fn seconds(&mut self, section: &'static str, key: &'static str, value: u64) -> Option<String> {
        let read = |text: &str| text.parse().ok().map(|span: TimeSpan| span.get().as_secs());
        let (within, is_limited) = nearest(section, key, value, read);
        let text = format!("{within}s");
        self.section(section).set(key, text.as_str());
        is_limited.then_some(text)
    }

    /// The text of the configuration, with its other files in `folder`.
    pub(super) fn configuration(&mut self, folder: &Path) -> String {
        for file in std::mem::take(&mut self.files) {
            let (section, key) = file.key;
            self.section(section).path(key, &folder.join(file.name));
            self.files.push(file);
        }
        self.keep_wide_subscriptions();
        let mut text = format!("# Converted from {} by `flotilla import`.\n", self.source);
        let listeners = self
            .listeners
            .iter()
            .map(|lines| ("[[listeners]]".to_owned(), lines));
        let sections = self
            .sections
            .iter()
            .map(|(name, lines)| (format!("[{name}]"), lines));
        for (head, lines) in listeners.chain(sections) {
            // Writing to a String cannot fail.
            let _ = write!(text, "\n{head}\n");
            for (key, value) in &lines.0 {
                let _ = writeln!(text, "{key} = {value}");
            }
        }
        text
    }
}

/// The nearest value within the bounds of a key, and whether it differs from the requested one.
fn nearest(section: &str, key: &str, value: u64, read: impl Fn(&str) -> Option<u64>) -> (u64, bool) {
    let (min, max) = bounds(section, key, read);
    let within = value.clamp(min, max);
    (within, within != value && value != u64::MAX)
}

/// The bounds of a key, from the configuration reference.
fn bounds(section: &str, key: &str, read: impl Fn(&str) -> Option<u64>) -> (u64, u64) {
    let sections = Config::reference()
        .into_iter()
        .filter(|known| known.name == section);
    let mut keys = sections.flat_map(|section| section.keys);
    let bounds = keys.find(|known| known.name == key).and_then(|key| key.bounds);
    let read = |text: &String, otherwise| read(text).unwrap_or(otherwise);
    bounds.map_or((0, u64::MAX), |(min, max)| (read(&min, 0), read(&max, u64::MAX)))
}
