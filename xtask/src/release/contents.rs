//! The parts of a release that are the same for all architectures.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::binary::Binary;
use crate::step;

/// The source tree, and the texts that the broker prints about itself.
pub(super) struct Contents {
    pub(super) source: PathBuf,
    pub(super) version: String,
    pub(super) man_page: String,
    pub(super) bash: String,
    pub(super) zsh: String,
    pub(super) fish: String,
}

impl Contents {
    /// Asks a binary that runs on this machine.
    pub(super) fn read(source: PathBuf, program: &Path) -> Result<Self> {
        let print = |arguments: &[&str]| {
            step::output_of(Command::new(program).args(arguments)).map(|text| text + "\n")
        };
        let wrong = "--program must be a flotilla binary that runs on this machine";
        let printed = print(&["--version"]).context(wrong)?;
        let version = printed
            .strip_prefix("flotilla ")
            .and_then(|rest| rest.split_whitespace().next());
        Ok(Self {
            source,
            version: version.context(wrong)?.to_owned(),
            man_page: print(&["man"])?,
            bash: print(&["completions", "bash"])?,
            zsh: print(&["completions", "zsh"])?,
            fish: print(&["completions", "fish"])?,
        })
    }

    /// File name without an extension, such as `flotilla-0.6.0-x86_64-unknown-linux-gnu`.
    pub(super) fn name(&self, binary: &Binary) -> String {
        format!("flotilla-{}-{}", self.version, binary.target())
    }
}
