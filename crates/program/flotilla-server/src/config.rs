//! Loads the configuration from flags, environment, file and defaults, in this order of precedence.
//!
//! Every value keeps its origin. All mistakes are collected and reported together. The keys
//! themselves are defined in `broker::config`.

mod certs;
mod discovery;
mod draft;
mod environment;
mod file;
mod finish;
mod flags;
mod foreign_keys;
mod keys;
mod paths;
mod shared;
mod show;
mod suggest;
mod times;

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use broker::config::{Config, Limits};

use crate::arguments::ConfigFlags;
use draft::Draft;

pub(crate) use discovery::{file_to_read, system_file_hint};
pub(crate) use keys::is_reloadable;
pub(crate) use shared::shared_values;
pub(crate) use show::reference;

/// The source of a value. Mistakes are listed in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Default,
    File {
        path: PathBuf,
        line: usize,
    },
    /// The name of the variable.
    Environment(String),
    /// The flag with its dashes.
    Flag(&'static str),
}

/// A mistake in the configuration. `path` is the key, such as `limits.connections_max`; empty if it
/// is about none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mistake {
    origin: Origin,
    path: String,
    message: String,
}

/// All mistakes of a configuration, sorted by origin.
#[derive(Debug, PartialEq, Eq)]
pub struct Mistakes(Vec<Mistake>);

/// A valid configuration, with the origin of its values.
#[derive(Debug)]
pub struct Loaded {
    /// The effective values.
    pub config: Config,
    /// The configuration file that was read.
    pub file: Option<PathBuf>,
    /// The limits before they have grown with this machine's memory.
    written_limits: Limits,
    draft: Draft,
}

impl Loaded {
    /// The configuration as it would be on any machine.
    pub(crate) fn as_written(&self) -> Config {
        Config {
            limits: self.written_limits.clone(),
            ..self.config.clone()
        }
    }

    /// The limits that are set, and would otherwise grow with the memory budget.
    pub(crate) fn fixed_limits(&self) -> Vec<&'static str> {
        let mut grown = Limits::default();
        grown.grow_with_budget(u64::MAX, |key| !self.is_set("limits", key));
        broker::config::Section::keys_unlike(&grown, &Limits::default())
    }

    /// Whether any source sets a key, even if to its default value.
    pub(crate) fn is_set(&self, section: &'static str, key: &'static str) -> bool {
        self.draft.settings.contains_key(&(section, key))
    }

    /// Warnings about misspelled environment variables, ambiguous paths, and keys without effect.
    pub fn warnings(&self) -> &[String] {
        &self.draft.warnings
    }
}

/// Loads the configuration from the flags, the environment, and the file that is named or found.
/// Limits that are not set follow from the memory budget on this machine.
pub fn load(flags: &ConfigFlags) -> Result<Loaded, Mistakes> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())));
    let mut loaded = load_with(flags, variables)?;
    let is_set = |key| loaded.draft.settings.contains_key(&("limits", key));
    let unset = Limits::OF_CLUSTER.into_iter().filter(|key| !is_set(*key));
    loaded.config.growing_limits = unset.collect();
    if let Some(budget) = broker::lowest_budget(loaded.config.overload.memory_max.get()) {
        loaded.config.limits.grow_with_budget(budget, is_set);
    }
    Ok(loaded)
}

fn load_with(
    flags: &ConfigFlags,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Mistakes> {
    let mut draft = Draft {
        pending: flags.pending.clone(),
        ..Draft::default()
    };
    let file = file_to_read(flags);
    let was_found = flags.config.is_none();
    if let Some(path) = &file {
        file::read(path, was_found, &mut draft);
    }
    environment::apply(variables, &mut draft);
    flags::apply(flags, &mut draft);
    if let Some(path) = &file {
        paths::resolve(path, &mut draft);
        draft
            .warnings
            .extend(paths::data_dir_warning(path, was_found, &draft));
    }
    finish::finish(draft).map(|loaded| Loaded { file, ..loaded })
}

/// Parses the text of a configuration file, ignoring flags and environment.
pub(crate) fn from_text(path: &std::path::Path, text: &str) -> Result<Loaded, Mistakes> {
    let mut draft = Draft::default();
    file::parse(path, text, &mut draft);
    finish::finish(draft)
}

impl Mistakes {
    fn new(mut mistakes: Vec<Mistake>) -> Self {
        mistakes.sort_by(|a, b| a.origin.cmp(&b.origin));
        Self(mistakes)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Environment(name) => f.write_str(name),
            Self::Flag(name) => f.write_str(name),
        }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.origin != Origin::Default {
            write!(f, "{}: ", self.origin)?;
        }
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)
    }
}

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            1 => f.write_str("1 mistake in the configuration")?,
            count => write!(f, "{count} mistakes in the configuration")?,
        }
        for mistake in &self.0 {
            write!(f, "\n  {mistake}")?;
        }
        Ok(())
    }
}

impl Error for Mistakes {}

#[cfg(test)]
mod tests;
