//! The measured node, on loopback and with its own folder. Dropping it ends the node and removes
//! the folder.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::http;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Memory and disk space count as settled when neither has decreased for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// Raises the limits that would stop the growth. Checkpoints are frequent, so that each load
/// includes some.
const CONFIG: &str = "\
[limits]
sessions_max = 0
retained_messages_max = 0
retained_bytes_max = \"0B\"

[storage]
checkpoint_interval = \"10s\"
";

/// Memory and disk space of a node in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Use {
    pub(super) memory: u64,
    pub(super) disk: u64,
}

pub(super) struct Node {
    child: Child,
    folder: PathBuf,
    mqtt: SocketAddr,
}

impl Node {
    /// Starts the node and waits until it serves clients.
    pub(super) fn start(program: &Path, folders: &Path) -> Result<Self> {
        let folder = folders.join(std::process::id().to_string());
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("flotilla.toml"), CONFIG)?;
        let mut child = Command::new(program)
            .args(["start", "--mqtt", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
            .args(["--config", "flotilla.toml", "--data-dir", "data"])
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(folder.join("log"))?)
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        let stdout = child.stdout.take();
        let mut node = Self {
            child,
            folder,
            mqtt: SocketAddr::from(([127, 0, 0, 1], 0)),
        };
        let (told, listeners) = mpsc::sync_channel(16);
        thread::spawn(move || {
            // This thread reads on after the addresses are known, or the node would block on a full
            // pipe.
            for line in BufReader::new(stdout.into_iter().next()?)
                .lines()
                .map_while(Result::ok)
            {
                let _ = told.send(line);
            }
            Some(())
        });
        let [mqtt, admin] = addresses(["mqtt", "admin"], &listeners).with_context(|| node.log())?;
        node.mqtt = mqtt;
        node.wait_until_ready(admin.port())?;
        Ok(node)
    }

    pub(super) fn mqtt(&self) -> SocketAddr {
        self.mqtt
    }

    /// Resident memory, and the size of the data folder.
    pub(super) fn usage(&self) -> Result<Use> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kilobytes = resident.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
        Ok(Use {
            memory: kilobytes.with_context(|| format!("the node has ended: {}", self.log()))? * 1024,
            disk: size(&self.folder.join("data")),
        })
    }

    /// Like `usage`, after both values have settled or the time is over.
    pub(super) fn usage_when_settled(&self, within: Duration) -> Result<Use> {
        let deadline = Instant::now() + within;
        let (mut least, mut since) = (self.usage()?, Instant::now());
        while since.elapsed() < SETTLED_AFTER && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            let now = self.usage()?;
            // Changes below one percent are noise.
            if now.memory < least.memory / 100 * 99 || now.disk < least.disk / 100 * 99 {
                (least, since) = (now, Instant::now());
            }
        }
        self.usage()
    }

    fn wait_until_ready(&mut self, admin: u16) -> Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while !http::is_ready(admin) {
            ensure!(
                matches!(self.child.try_wait(), Ok(None)),
                "the node ended: {}",
                self.log()
            );
            ensure!(Instant::now() < deadline, "the node is not ready: {}", self.log());
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both calls fail only if the node has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Addresses of these listeners. The node prints `listening NAME PROTOCOL ADDRESS` for each of its
/// listeners.
fn addresses<const N: usize>(names: [&str; N], lines: &mpsc::Receiver<String>) -> Result<[SocketAddr; N]> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut found = [None; N];
    while found.contains(&None) {
        let left = deadline.saturating_duration_since(Instant::now());
        let line = lines
            .recv_timeout(left)
            .context("the node printed no listening address")?;
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["listening", listener, _, address, ..] = words[..]
            && let Some(place) = names.iter().position(|name| *name == listener)
        {
            found[place] = Some(address.parse()?);
        }
    }
    Ok(found.map(|address| address.expect("the loop ends when all are found")))
}

/// Disk space of all files below a folder. Files that disappear meanwhile count as empty.
fn size(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}
