//! A server program that runs beside the broker under test, with its log in a file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::wait_for;

/// Longest time for a daemon to start, to stop, or to log an expected line.
const DAEMON_LIMIT: Duration = Duration::from_secs(30);

/// A running daemon. Dropping it kills it.
pub struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts the program with its output in a new log file.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        let program = command.get_program().to_string_lossy().into_owned();
        let output = File::create(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("{program} did not start"))?;
        Ok(Self {
            child,
            log: log.to_owned(),
        })
    }

    /// Output since the start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains this text at least `times` times.
    pub async fn logged(&self, text: &str, times: usize) -> Result<()> {
        wait_for(async || self.log().matches(text).count() >= times, DAEMON_LIMIT)
            .await
            .with_context(|| format!("the log does not contain {text:?} {times} times:\n{}", self.log()))
    }

    /// Stops the process (SIGTERM) and waits for its end.
    pub async fn stop(mut self) -> Result<()> {
        let id = self.child.id().to_string();
        let sent = Command::new("sh")
            .args(["-c", "kill -TERM \"$1\"", "sh", &id])
            .status()?;
        ensure!(sent.success(), "SIGTERM could not be sent");
        let ended = async || matches!(self.child.try_wait(), Ok(Some(_)));
        wait_for(ended, DAEMON_LIMIT)
            .await
            .context("the process did not end after SIGTERM")
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
