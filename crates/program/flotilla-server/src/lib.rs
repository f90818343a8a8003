//! The process of a node: the sources of its configuration, its start, log, reloads and shutdown.

// These printing macros escape control characters, and replace those of `std`.
#[macro_use]
extern crate terminal;

mod arguments;
mod check_config;
mod config;
mod end_entities;
mod files_limit;
#[cfg(fuzzing)]
pub mod fuzz;
mod journal;
mod log;
mod metrics;
mod notify;
mod reload;
mod start;
mod streams;
mod tokens;
mod version;

use std::path::Path;

pub use arguments::{CheckConfigArguments, ConfigFlags};
pub use check_config::run as check_config;
pub use config::{Loaded, Mistakes, load as load_configuration};
pub use journal::print_error;
pub use start::run as start;
pub use version::long_version;

/// Validates the text of a configuration file, ignoring flags and environment.
pub fn check_configuration(path: &Path, text: &str) -> anyhow::Result<broker::config::Config> {
    Ok(config::from_text(path, text)?.config)
}
