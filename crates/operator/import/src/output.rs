//! The result of an import: a configuration with its password and rules files.

use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};

use access::password::{OWN_FILE_LINE, check_user_name};
use api::UserRequest;
use config::{ByteSize, Config, TimeSpan};
use toml::Value;

use super::Check;
use super::findings::{Findings, SourceLine};

/// The most integrations that a configuration can have.
pub(super) const INTEGRATIONS_MAX: usize = 100;
const INTEGRATION_NAME_BYTES_MAX: usize = 64;

/// The place of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// Standard output, which has no room for other files.
    Configuration,
    Folder,
    /// Users and rules are stored in a cluster, and the rest in a folder.
    Cluster,
}

/// A user with a hash as in a password file.
#[derive(Debug)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) hash: String,
    place: SourceLine,
}

impl User {
    pub(super) fn new(name: &str, hash: String, place: &SourceLine) -> Self {
        let (name, place) = (name.to_owned(), place.clone());
        Self { name, hash, place }
    }
}

/// A configuration with its password and rules files. Listeners are written first, then the other
/// sections in the order in which they were first used, then the integrations.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Description of the imported file, for comments.
    source: &'static str,
    sections: Vec<(&'static str, Lines)>,
    pub(super) listeners: Vec<Lines>,
    /// Integrations, with their names.
    pub(super) integrations: Vec<(String, Lines)>,
    /// Heads of the sections that are written as comments, because a node would refuse them.
    pub(super) commented: Vec<String>,
    /// Whether the configuration itself may contain secrets.
    pub(super) is_private: bool,
    /// The users and the text of the rules for all listeners, until they are placed.
    pub(super) users: Option<Vec<User>>,
    pub(super) rules: Option<String>,
    /// Files to write beside the configuration.
    pub(super) files: Vec<OwnFile>,
}

/// A file that the configuration names.
#[derive(Debug)]
pub(super) struct OwnFile {
    pub(super) name: String,
    pub(super) text: String,
}

/// The keys and values of one section. Setting a key again replaces its value.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Lines(Vec<(&'static str, String)>);

impl fmt::Display for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))
    }
}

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

    /// Fails if a node would refuse these lines as the only section of its configuration.
    pub(super) fn validate(&self, section: &str, check: Check) -> anyhow::Result<()> {
        let Err(mistakes) = check(Path::new(""), &format!("[{section}]\n{self}")) else {
            return Ok(());
        };
        // The first mistake from its key on, since its line number is in no file.
        let text = mistakes.to_string();
        let first = text.lines().find_map(|line| Some(&line[line.find(section)?..]));
        anyhow::bail!("{}", first.unwrap_or(&text))
    }

    /// Puts a folder before the names of the import's own files.
    fn locate(&mut self, files: &[OwnFile], folder: &Path) {
        for key in ["password_file", "rules", "token_file", "jwt_keys"] {
            let Some(mut value) = self.get(key).and_then(|text| text.parse::<Value>().ok()) else {
                continue;
            };
            let names = match &mut value {
                Value::Array(names) => &mut names[..],
                name => std::slice::from_mut(name),
            };
            for name in names {
                if let Some(file) = files.iter().find(|file| name.as_str() == Some(&file.name)) {
                    *name = folder.join(&file.name).display().to_string().into();
                }
            }
            self.set(key, value);
        }
    }

    /// Whether all keys except one have the same values.
    fn are_alike_but_for(&self, key: &str, other: &Self) -> bool {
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
            ..Self::default()
        }
    }

    /// Adds a listener. `listener 1883 0.0.0.0` and `listener 1883 ::` are merged, since `::` also
    /// accepts IPv4.
    pub(super) fn add_listener(&mut self, lines: Lines) {
        let bind = |lines: &Lines| lines.get("bind").unwrap_or_default().trim_matches('"').to_owned();
        let port = |lines: &Lines| {
            let bind = bind(lines);
            let port = bind
                .strip_prefix("0.0.0.0:")
                .or_else(|| bind.strip_prefix("[::]:"));
            port.map(str::to_owned)
        };
        let is_twin = |known: &&mut Lines| {
            port(known).is_some() && port(known) == port(&lines) && known.are_alike_but_for("bind", &lines)
        };
        match self.listeners.iter_mut().find(is_twin) {
            Some(twin) if bind(&lines).starts_with('[') => *twin = lines,
            Some(_) => {}
            None => self.listeners.push(lines),
        }
    }

    /// Adds a file, and returns the name that stands for it in the configuration. A different file
    /// of the same kind gets a number.
    pub(super) fn add_file(&mut self, kind: &str, text: String) -> PathBuf {
        let mut name = kind.to_owned();
        for number in 2.. {
            match self.files.iter().find(|file| file.name == name) {
                Some(known) if known.text == text => return name.into(),
                Some(_) => name = format!("{kind}-{number}"),
                None => break,
            }
        }
        let path = PathBuf::from(&name);
        self.files.push(OwnFile { name, text });
        path
    }

    /// A valid name that resembles `wanted`, and that no integration has.
    pub(super) fn integration_name(&self, wanted: &str) -> String {
        let plain = wanted.replace(|sign: char| !sign.is_ascii_alphanumeric() && sign != '_', "-");
        let with = |suffix: &str| format!("{plain:.*}{suffix}", INTEGRATION_NAME_BYTES_MAX - suffix.len());
        let mut name = with("");
        for number in 2.. {
            if self.integrations.iter().all(|(known, _)| *known != name) {
                break;
            }
            name = with(&format!("-{number}"));
        }
        name
    }

    /// Puts the users and rules into files, unless the cluster stores them. Users whose names are
    /// not possible there are reported.
    pub(super) fn place_access(&mut self, destination: Destination, findings: &mut Findings) {
        let is_stored = destination == Destination::Cluster;
        let mut is_possible = |user: &User| {
            let checked = if is_stored {
                access_lists::users::check(&UserRequest {
                    name: user.name.clone(),
                    ..UserRequest::default()
                })
                .map_err(|error| error.to_string())
            } else {
                check_user_name(&user.name).map_err(str::to_owned)
            };
            let reported = checked.map_err(|problem| {
                findings.warning(
                    &user.place,
                    &user.name,
                    format!("{problem}; the user is left out"),
                )
            });
            reported.is_ok()
        };
        if let Some(users) = &mut self.users {
            users.retain(&mut is_possible);
        }
        if let Some(users) = self.users.take_if(|_| !is_stored) {
            let lines: String = users
                .iter()
                .map(|user| format!("{}:{}\n", user.name, user.hash))
                .collect();
            let file = self.add_file("users", format!("{OWN_FILE_LINE}\n{lines}"));
            self.section("auth").path("password_file", &file);
        }
        let asks_service = self
            .sections
            .iter()
            .any(|(_, lines)| lines.get("publish_url").is_some());
        let text = if !is_stored {
            self.rules.take()
        } else if asks_service {
            // A denial of the rest would decide before the login service.
            None
        } else {
            // Without this file, a node of a cluster that lacks the rules would allow everything.
            self.rules.as_ref().map(|_| {
                "# The rules are stored in the cluster: see `flotilla ctl rules`.\ndeny all #\n".to_owned()
            })
        };
        if let Some(text) = text {
            let file = self.add_file("rules", text);
            self.section("access").path("rules", &file);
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
        let sections = self.sections.iter_mut().map(|(_, lines)| lines);
        let integrations = self.integrations.iter_mut().map(|(_, lines)| lines);
        for lines in sections.chain(&mut self.listeners).chain(integrations) {
            lines.locate(&self.files, folder);
        }
        let mut text = format!("# Converted from {} by `flotilla import`.\n", self.source);
        let listeners = self
            .listeners
            .iter()
            .map(|lines| ("[[listeners]]".to_owned(), lines));
        let sections = self
            .sections
            .iter()
            .map(|(name, lines)| (format!("[{name}]"), lines));
        let integrations = self
            .integrations
            .iter()
            .map(|(name, lines)| (format!("[integrations.{name}]"), lines));
        for (head, lines) in listeners.chain(sections).chain(integrations) {
            let prefix = if self.commented.contains(&head) { "# " } else { "" };
            text.push('\n');
            for line in format!("{head}\n{lines}").lines() {
                // Writing to a String cannot fail.
                let _ = writeln!(text, "{prefix}{line}");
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
