//! A `flotilla` process of a test: signals, its end, and a guard that kills it if the test process
//! dies.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Pause between two checks of a condition.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);
const LOG_TAIL_BYTES: usize = 4096;

/// The broker's process, and the guard that kills it if the test process dies.
#[derive(Debug)]
pub struct Process {
    child: Child,
    guard: Child,
    guard_input: Option<ChildStdin>,
}

impl Process {
    /// Starts the guard, a shell that waits for the end of a pipe from this process. A broker
    /// shared by all tests lives in a static, which is never dropped: the guard kills it and
    /// removes its files.
    pub fn guarded(mut child: Child, files: &Path) -> Result<Process> {
        let guard = Command::new("sh")
            .args([
                "-c",
                "cat >/dev/null; kill -9 \"$1\" 2>/dev/null; sleep 0.3; rm -rf \"$2\"",
                "sh",
            ])
            .arg(child.id().to_string())
            .arg(files)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C and a closed terminal must not end the guard.
            .process_group(0)
            .spawn();
        match guard {
            Ok(mut guard) => {
                let guard_input = guard.stdin.take();
                Ok(Process {
                    child,
                    guard,
                    guard_input,
                })
            }
            Err(error) => {
                child.kill().ok();
                child.wait().ok();
                Err(error).context("starting the guard of the broker")
            }
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the process is alive.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The exit status, if the process has ended with a failure.
    pub(crate) fn failure(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok()?.filter(|status| !status.success())
    }

    /// Sends a signal by name: `TERM`, `STOP`, `CONT`.
    pub fn signal(&self, name: &str) -> Result<()> {
        let sent = Command::new("sh")
            .args(["-c", "kill -\"$1\" \"$2\"", "sh", name, &self.pid().to_string()])
            .status()?;
        ensure!(sent.success(), "could not send SIG{name} to the broker");
        if name == "STOP" {
            self.wait_until_stopped()?;
        }
        Ok(())
    }

    /// The other threads go on until the one that gets the signal has had its turn.
    fn wait_until_stopped(&self) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?.contains("(stopped)") {
            ensure!(Instant::now() < deadline, "the broker did not stop");
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Waits until the process has ended. After the limit it is killed, and the result is `None`.
    pub fn ended(mut self, limit: Duration) -> Result<Option<ExitStatus>> {
        let deadline = Instant::now() + limit;
        let mut status = self.child.try_wait()?;
        while status.is_none() && Instant::now() < deadline {
            std::thread::sleep(PAUSE);
            status = self.child.try_wait()?;
        }
        self.kill();
        Ok(status)
    }

    /// Kills the process with SIGKILL, which also ends a paused one.
    pub(crate) fn kill(mut self) {
        self.guard.kill().ok();
        self.guard.wait().ok();
        drop(self.guard_input.take());
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The end of a log, for an error message.
pub(crate) fn tail(log: &str) -> &str {
    let mut start = log.len().saturating_sub(LOG_TAIL_BYTES);
    while !log.is_char_boundary(start) {
        start += 1;
    }
    &log[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeping(files: &Path) -> Process {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        Process::guarded(child, files).unwrap()
    }

    #[test]
    fn a_process_ends_on_sigterm_and_a_paused_one_is_killed() {
        let files = tempfile::tempdir().unwrap();
        let mut process = sleeping(files.path());
        assert!(process.is_running());
        process.signal("TERM").unwrap();
        let status = process.ended(Duration::from_secs(20)).unwrap().unwrap();
        assert!(!status.success());

        let stopped = sleeping(files.path());
        stopped.signal("STOP").unwrap();
        assert!(stopped.ended(Duration::ZERO).unwrap().is_none());
    }
}
