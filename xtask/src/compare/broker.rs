//! Starts a broker in an empty directory on a free loopback port, and stops it.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use super::files;
use super::peer::Peer;
use crate::step;

/// Longest time for a broker to start answering, and to stop.
const PATIENCE: Duration = Duration::from_secs(20);

/// A running broker with its directory. Dropping it ends the broker and removes the directory.
pub(crate) struct Running {
    child: Child,
    address: String,
    directory: PathBuf,
}

impl Running {
    /// Starts the broker and waits until it listens.
    pub(crate) fn start(peer: &Peer, is_secured: bool) -> Result<Self> {
        let port = free_port()?;
        let directory = step::target_dir().join(format!("compare/{port}"));
        // An interrupted run may have left the directory. Usually it does not exist.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)?;
        let values = files::write(&directory, port, is_secured)?;
        let filled = |word: &String| {
            let fill =
                |word: String, (placeholder, value): &(String, String)| word.replace(placeholder, value);
            values.iter().fold(word.clone(), fill)
        };
        let mut command = Command::new(&peer.command[0]);
        command.args(peer.command[1..].iter().map(filled));
        let log = fs::File::create(directory.join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command
            .spawn()
            .with_context(|| format!("{} was not started", peer.name))?;
        let mut running = Self {
            child,
            address: format!("127.0.0.1:{port}"),
            directory,
        };
        running
            .wait_until_listening()
            .with_context(|| format!("{} does not listen", peer.name))?;
        Ok(running)
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Stops the broker, and kills it after a while.
    pub(crate) fn stop(mut self) {
        // If the signal did not arrive, the broker does not end, which is noticed below.
        let _ = Command::new("kill").arg(self.child.id().to_string()).status();
        let deadline = Instant::now() + PATIENCE;
        while self.is_alive() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn wait_until_listening(&mut self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while TcpStream::connect(&self.address).is_err() {
            let log = || fs::read_to_string(self.directory.join("log")).unwrap_or_default();
            ensure!(
                matches!(self.child.try_wait(), Ok(None)),
                "the broker ended: {}",
                log().trim()
            );
            ensure!(
                Instant::now() < deadline,
                "no answer at {}: {}",
                self.address,
                log().trim()
            );
            thread::sleep(Duration::from_millis(20));
        }
        // Work directly after the start is not part of the measurement.
        thread::sleep(Duration::from_millis(500));
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls fail only if the broker has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
