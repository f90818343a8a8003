//! Unvalidated settings, collected from all sources. Each has its origin; a later source overwrites
//! an earlier one.

use std::collections::BTreeMap;

use broker::config::Protocol;
use toml::Value;

use super::keys::{self, INTEGRATIONS, LISTENERS, STREAMS};
use super::{Mistake, Origin};

/// A value with its origin.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) value: Value,
    pub(super) origin: Origin,
}

/// The settings of one listener, stream or integration, and the place that defined it first.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) keys: BTreeMap<&'static str, Setting>,
    pub(super) origin: Origin,
}

/// All settings and mistakes collected so far.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Settings by section and key, without those of blocks.
    pub(super) settings: BTreeMap<(&'static str, &'static str), Setting>,
    pub(super) listeners: Vec<Block>,
    pub(super) streams: Vec<Block>,
    pub(super) integrations: BTreeMap<String, Block>,
    pub(super) mistakes: Vec<Mistake>,
    /// Warnings about misspelled environment variables and ambiguous paths.
    pub(super) warnings: Vec<String>,
    /// Additions to the message of a mistake, by the path of its key.
    pub(super) hints: BTreeMap<String, String>,
    /// Directories whose files may be missing.
    pub(super) pending: Vec<String>,
}

/// The section or block that a key belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    Section(&'a str),
    /// Index in `Draft::listeners`.
    Listener(usize),
    /// Index in `Draft::streams`.
    Stream(usize),
    /// Name in `Draft::integrations`.
    Integration(&'a str),
}

impl Target<'_> {
    fn section(&self) -> &str {
        match self {
            Self::Section(name) => name,
            Self::Listener(_) => LISTENERS,
            Self::Stream(_) => STREAMS,
            Self::Integration(_) => INTEGRATIONS,
        }
    }

    /// The path of a key for messages, such as `listeners[0].bind`.
    pub(super) fn path(&self, key: &str) -> String {
        match self {
            Self::Section(name) => format!("{name}.{key}"),
            Self::Integration(name) => format!("{INTEGRATIONS}.{name}.{key}"),
            Self::Listener(index) | Self::Stream(index) => format!("{}[{index}].{key}", self.section()),
        }
    }
}

impl Draft {
    /// Records a mistake.
    pub(super) fn mistake(&mut self, origin: Origin, path: impl Into<String>, message: impl Into<String>) {
        self.mistakes.push(Mistake {
            origin,
            path: path.into(),
            message: message.into(),
        });
    }

    /// Sets a key, or records a mistake if the section, the key or the value is invalid. `read`
    /// parses the value for a section and key; if it fails, it returns the text to show in the
    /// message.
    pub(super) fn set(
        &mut self,
        target: Target<'_>,
        key: &str,
        origin: Origin,
        read: impl FnOnce(&str, &str) -> Result<Value, String>,
    ) {
        let section = match keys::section(target.section()) {
            Ok(section) => section,
            Err(message) => return self.mistake(origin, target.section(), message),
        };
        let known = match keys::key(section, key) {
            Ok(known) => known,
            Err(message) => return self.mistake(origin, target.path(key), message),
        };
        let value = match read(section.name, known.name) {
            Ok(value) => value,
            Err(shown) => {
                return self.mistake(origin, target.path(key), keys::unsuitable(known, &shown));
            }
        };
        let setting = Setting { value, origin };
        match target {
            Target::Section(_) => self.settings.insert((section.name, known.name), setting),
            Target::Listener(index) => self.listeners[index].keys.insert(known.name, setting),
            Target::Stream(index) => self.streams[index].keys.insert(known.name, setting),
            Target::Integration(name) => self
                .integration(name, &setting.origin)
                .keys
                .insert(known.name, setting),
        };
    }

    /// Sets a key from a flag or environment variable.
    pub(super) fn set_text(&mut self, target: Target<'_>, key: &str, text: &str, origin: Origin) {
        self.set(target, key, origin, |section, key| {
            keys::read_text(section, key, text).ok_or_else(|| format!("`{text}`"))
        });
    }

    /// The blocks of a section. Empty unless the section is a list.
    pub(super) fn blocks(&self, section: &str) -> &[Block] {
        match section {
            LISTENERS => &self.listeners,
            STREAMS => &self.streams,
            _ => &[],
        }
    }

    /// Adds an empty listener, and returns its index.
    pub(super) fn add_listener(&mut self, origin: Origin) -> usize {
        self.listeners.push(Block::new(origin));
        self.listeners.len() - 1
    }

    /// Adds an empty stream, and returns its index.
    pub(super) fn add_stream(&mut self, origin: Origin) -> usize {
        self.streams.push(Block::new(origin));
        self.streams.len() - 1
    }

    /// The integration with this name, which is created if there is none.
    pub(super) fn integration(&mut self, name: &str, origin: &Origin) -> &mut Block {
        self.integrations
            .entry(name.to_owned())
            .or_insert_with(|| Block::new(origin.clone()))
    }

    /// Returns the index of the listener with this name, and creates it if there is none. The name
    /// determines the protocol of a new listener: `wss` and `wss-2` become MQTT over WebSocket with
    /// TLS.
    pub(super) fn listener_named(&mut self, name: &str, origin: &Origin) -> usize {
        if let Some(index) = self.listeners.iter().position(|listener| listener.is_named(name)) {
            return index;
        }
        let index = self.add_listener(origin.clone());
        self.set_text(Target::Listener(index), "name", name, origin.clone());
        let protocol = ALL_PROTOCOLS.iter().find(|protocol| {
            let usual = protocol.default_listener_name();
            name == usual || name.strip_prefix(usual).is_some_and(|rest| rest.starts_with('-'))
        });
        if let Some(protocol) = protocol {
            self.set_text(
                Target::Listener(index),
                "protocol",
                protocol.as_str(),
                origin.clone(),
            );
        }
        index
    }
}

const ALL_PROTOCOLS: [Protocol; 4] = [Protocol::Tcp, Protocol::Tls, Protocol::Ws, Protocol::Wss];

impl Block {
    fn new(origin: Origin) -> Self {
        Self {
            keys: BTreeMap::new(),
            origin,
        }
    }

    /// The origin of a key's value, or else of the block.
    pub(super) fn origin_of(&self, key: &str) -> &Origin {
        self.keys.get(key).map_or(&self.origin, |setting| &setting.origin)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.keys.get(key)?.value.as_str()
    }

    /// Whether the protocol set so far uses TLS.
    pub(super) fn is_encrypted(&self) -> bool {
        matches!(self.text("protocol"), Some("tls" | "wss"))
    }

    /// Whether the listener has this name. Without a name, it has the default name of its protocol.
    fn is_named(&self, name: &str) -> bool {
        match self.text("name") {
            Some(own) => own == name || own.replace('-', "_").eq_ignore_ascii_case(name),
            None => {
                let protocol = self.text("protocol").unwrap_or("tcp");
                let usual = ALL_PROTOCOLS.iter().find(|known| known.as_str() == protocol);
                usual.is_some_and(|usual| usual.default_listener_name() == name)
            }
        }
    }
}
