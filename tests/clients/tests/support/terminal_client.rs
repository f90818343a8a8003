//! A running `flotilla pub` or `flotilla sub`, with its output in files.

use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// A running client. Dropping it kills it.
pub(crate) struct TerminalClient {
    line: String,
    child: Child,
    files: TempDir,
}

impl TerminalClient {
    /// Starts `flotilla` with the words of `line`.
    pub(crate) fn start(line: &str) -> Result<Self> {
        Self::start_with(line, |command| command)
    }

    /// Starts `flotilla` after `change` has adjusted its environment or streams.
    pub(crate) fn start_with(line: &str, change: impl FnOnce(&mut Command) -> &mut Command) -> Result<Self> {
        let files = TempDir::with_prefix("terminal-client-")?;
        let mut command = Command::new(harness::program()?);
        command
            .args(line.split_whitespace())
            .stdin(Stdio::piped())
            .stdout(File::create(files.path().join("output"))?)
            .stderr(File::create(files.path().join("errors"))?);
        Ok(Self {
            line: line.to_owned(),
            child: change(&mut command).spawn()?,
            files,
        })
    }

    /// Starts `flotilla sub` and waits for its SUBACK.
    pub(crate) fn subscribed(flags: &str) -> Result<Self> {
        let mut client = Self::start(&format!("sub -d {flags}"))?;
        client.reports("received SUBACK")?;
        Ok(client)
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn run(line: &str) -> Result<String> {
        Self::start(line)?.exits(0, "")
    }

    /// Writes to standard input.
    pub(crate) fn feed(&mut self, bytes: impl AsRef<[u8]>) -> Result<&mut Self> {
        self.child
            .stdin
            .as_mut()
            .context("the input is closed")?
            .write_all(bytes.as_ref())?;
        Ok(self)
    }

    /// Sends SIGINT, as Ctrl-C does, and waits for the end.
    pub(crate) fn interrupt(&mut self) -> Result<&mut Self> {
        Command::new("sh")
            .args(["-c", &format!("kill -INT {}", self.child.id())])
            .status()?;
        self.wait_until("the end", Self::has_ended)?;
        Ok(self)
    }

    /// Standard output so far.
    pub(crate) fn output(&self) -> Vec<u8> {
        std::fs::read(self.files.path().join("output")).unwrap_or_default()
    }

    /// Standard error so far.
    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(self.files.path().join("errors")).unwrap_or_default()
    }

    /// Waits for a text on standard error.
    pub(crate) fn reports(&mut self, text: &str) -> Result<()> {
        self.wait_until(text, |client| client.errors().contains(text))
    }

    /// Waits for a text on standard output.
    pub(crate) fn prints(&mut self, text: &str) -> Result<()> {
        self.wait_until(text, |client| {
            String::from_utf8_lossy(&client.output()).contains(text)
        })
    }

    /// Ends the input, expects an exit code and a text on standard error, and returns the output.
    pub(crate) fn exits(&mut self, code: i32, error: &str) -> Result<String> {
        self.child.stdin = None;
        self.wait_until("the end", Self::has_ended)?;
        let (status, errors) = (self.child.wait()?, self.errors());
        ensure!(
            status.code() == Some(code) && errors.contains(error),
            "{}: expected {code} and {error:?}, found {status}:\n{errors}",
            self.line
        );
        Ok(String::from_utf8_lossy(&self.output()).into_owned())
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    fn wait_until(&mut self, expected: &str, holds: impl Fn(&mut Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + LIMIT;
        loop {
            let is_last_chance = self.has_ended() || Instant::now() > deadline;
            if holds(self) {
                return Ok(());
            }
            ensure!(
                !is_last_chance,
                "{}: expected {expected:?}:\n{}",
                self.line,
                self.errors()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for TerminalClient {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
