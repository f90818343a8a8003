//! The node of a storm: that of `compare`, with other users and a second listener.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Bystander, Client, LIMIT, free_address, wait_for};
use tempfile::TempDir;

use super::device::{PASSWORD, login, user};
use crate::compare::files;
use crate::compare::peer::Peer;
use crate::server::Server;

const BYSTANDER: &str = "bystander";

/// The password as `flotilla passwd` hashes it by default.
fn default_hash(flotilla: &Path) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let input = directory.path().join("password");
    let users = directory.path().join("users");
    fs::write(&input, PASSWORD)?;
    let mut passwd = Command::new(flotilla);
    passwd.arg("passwd").arg(&users).arg("device");
    let ended = passwd.stdin(File::open(input)?).output()?;
    ensure!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&ended.stderr)
    );
    let text = fs::read_to_string(users)?;
    let hash = text.lines().find_map(|line| line.strip_prefix("device:"));
    Ok(hash.context("`flotilla passwd` wrote no hash")?.to_owned())
}

/// A node, and the hash of its users' password.
pub(super) struct Setup {
    peer: Peer,
    hash: String,
}

impl Setup {
    pub(super) fn new(flotilla: &Path) -> Result<Self> {
        Ok(Self {
            peer: Peer::flotilla(flotilla),
            hash: default_hash(flotilla)?,
        })
    }

    /// Starts the broker with users for this many devices.
    pub(super) fn start(&self, devices: u32) -> Result<RunningBroker> {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        let tls_address = free_address()?;
        let plain_address = free_address()?;
        let placeholders = files::write(path, tls_address.port(), true)?;
        let names = (0..devices).map(user).chain([BYSTANDER.to_owned()]);
        let users = String::from_iter(names.map(|name| format!("{name}:{}\n", self.hash)));
        fs::write(path.join("users"), users)?;
        fs::write(path.join("rules"), "pattern readwrite %c/#\n")?;
        let mut config = File::options().append(true).open(path.join("flotilla.toml"))?;
        writeln!(config, "[[listeners]]\nname = 'plain'\nbind = '{plain_address}'")?;
        Ok(RunningBroker {
            server: self.peer.start_with(path, plain_address, &placeholders)?,
            tls_address,
            plain_address,
            _directory: directory,
        })
    }
}

pub(super) struct RunningBroker {
    pub(super) server: Server,
    pub(super) tls_address: SocketAddr,
    plain_address: SocketAddr,
    _directory: TempDir,
}

impl RunningBroker {
    /// Waits until the broker serves, and connects a bystander.
    pub(super) async fn bystander(&self) -> Result<Bystander> {
        let serves = async || {
            Client::connect(self.plain_address, login(BYSTANDER))
                .await
                .is_ok()
        };
        wait_for(serves, LIMIT)
            .await
            .context("the broker admits no client")?;
        Bystander::connect(self.plain_address, login(BYSTANDER), LIMIT).await
    }
}
