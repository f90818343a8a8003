//! Server processes that are started with a command of their own, such as another broker.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Process;
use nix::time::ClockId;
use nix::unistd::Pid;

/// Longest time for a server to become ready, and to stop.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running server. Dropping it stops the server.
pub(crate) struct Server {
    process: Option<Process>,
    pub(crate) pid: u32,
    pub(crate) log: PathBuf,
}

impl Server {
    /// Starts the server with `NAME.log` in the directory. If this process is killed, the server is
    /// killed too, and the directory is removed.
    pub(crate) fn start(name: &str, command: &mut Command, directory: &Path) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        let file = File::create(&log)?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command
            .spawn()
            .with_context(|| format!("starting {}", command.get_program().display()))?;
        Ok(Self {
            pid: child.id(),
            process: Some(Process::guarded(child, directory)?),
            log,
        })
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Ends the server without a normal stop.
    pub(crate) fn kill(mut self) {
        if let Some(process) = self.process.take() {
            process.ended(Duration::ZERO).ok();
        }
    }

    /// Repeats an attempt to use the server until it succeeds.
    pub(crate) fn wait_until<T>(&mut self, attempt: impl Fn() -> Result<T>) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = attempt() {
            ensure!(
                self.is_running() && Instant::now() < deadline,
                "the server is not ready: {error:#}; its log: {}",
                fs::read_to_string(&self.log).unwrap_or_default().trim()
            );
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let is_running = self.is_running();
        let Some(process) = self.process.take() else {
            return;
        };
        // A build that records a profile writes it only after a normal stop.
        if is_running {
            process.signal("TERM").ok();
        }
        process.ended(PATIENCE).ok();
    }
}

/// User and system time of these processes together. Their clocks are finer than the 10 ms of `/proc`.
pub(crate) fn cpu_seconds(pids: &[u32]) -> Result<f64> {
    let mut time = Duration::ZERO;
    for &pid in pids {
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?;
        time += Duration::from(clock.now()?);
    }
    Ok(time.as_secs_f64())
}
