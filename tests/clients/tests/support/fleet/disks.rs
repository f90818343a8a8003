//! Disks that stall, by a library that is preloaded into the nodes.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::library::run;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/fleet/stalled_syncs.c");

/// The disks of all nodes that have the variables of `env`.
pub(super) struct Disks {
    files: TempDir,
}

impl Disks {
    pub(super) fn build() -> Result<Self> {
        let disks = Self {
            files: tempfile::tempdir()?,
        };
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", SOURCE, "-o"]);
        run(compiler.arg(disks.library()))?;
        Ok(disks)
    }

    /// Environment variables for the nodes.
    pub(super) fn env(&self) -> Vec<(String, String)> {
        vec![
            ("LD_PRELOAD".to_owned(), self.library().display().to_string()),
            ("STALL_FILE".to_owned(), self.stall_file().display().to_string()),
        ]
    }

    /// Holds all syncs for this long.
    pub(super) async fn stall(&self, length: Duration) -> Result<()> {
        std::fs::write(self.stall_file(), "")?;
        tokio::time::sleep(length).await;
        let held_syncs = std::fs::metadata(self.stall_file())?.len();
        std::fs::remove_file(self.stall_file())?;
        ensure!(held_syncs > 0, "the stall held no sync");
        Ok(())
    }

    fn library(&self) -> PathBuf {
        self.files.path().join("stalled_syncs.so")
    }

    fn stall_file(&self) -> PathBuf {
        self.files.path().join("stall")
    }
}
