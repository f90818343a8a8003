//! The brokers of a storm: those of `compare`, with other users, another key and a second listener.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Bystander, Certificate, Client, LIMIT, free_address, wait_for};
use tempfile::TempDir;

use super::device::{PASSWORD, login, user};
use crate::compare::files;
use crate::compare::peer::Peer;
use crate::programs::output;
use crate::server::Server;

/// The password with the default iterations of `mosquitto_passwd`.
const FAST_PBKDF2: &str = "$7$101$c3Rvcm0tZGV2aWNl$XY6zkxhArSrhd7iFkx+WVyaLUum1DiLuZGrbOgk/YHHWRVCYXJk6Xo+8/ipyF4fxhopan6kvrYAyaRS/wpynyg==";
/// The password with enough iterations to cost Mosquitto about as much as argon2id costs Flotilla.
pub(super) const SLOW_PBKDF2: &str = "$7$30000$c3Rvcm0tZGV2aWNl$vfiul0gCJvSB0fs8VLYaBUacN73a2XMluv94DMcxNfQpNwbCxSVH/cnqgjZecKLSBFipQIWd42MuC0oVSLq4EA==";
const BYSTANDER: &str = "bystander";

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(super) enum Load {
    /// Slow password hashes, and a cheap server key.
    Passwords,
    /// A costly server key, and fast password hashes.
    Handshakes,
}

impl Load {
    pub(super) fn hash(self, slow_hash: &str) -> &str {
        match self {
            Self::Passwords => slow_hash,
            Self::Handshakes => FAST_PBKDF2,
        }
    }

    /// Creates a directory with `cert.pem` and `key.pem`.
    pub(super) fn certificate(self, rsa_bits: u32) -> Result<TempDir> {
        let directory = tempfile::tempdir()?;
        if self == Self::Passwords {
            Certificate::create(directory.path())?;
        } else {
            let arguments = format!(
                "req -x509 -newkey rsa:{rsa_bits} -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
            );
            output(
                Command::new("openssl")
                    .args(arguments.split(' '))
                    .current_dir(&directory),
            )?;
        }
        Ok(directory)
    }
}

/// The password as `flotilla passwd` hashes it by default.
pub(super) fn default_hash(flotilla: &Path) -> Result<String> {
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

/// A broker with the certificate and the hash of one load.
pub(super) struct Setup<'a> {
    pub(super) peer: &'a Peer,
    pub(super) certificate: &'a Path,
    pub(super) hash: &'a str,
}

impl Setup<'_> {
    /// Starts the broker with users for this many devices.
    pub(super) fn start(&self, devices: u32) -> Result<RunningBroker> {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        let tls_address = free_address()?;
        let plain_address = free_address()?;
        let placeholders = files::write(path, tls_address.port(), true)?;
        for name in ["cert.pem", "key.pem"] {
            // A copy would keep the key's permissions, and Mosquitto runs as another user.
            fs::write(path.join(name), fs::read(self.certificate.join(name))?)?;
        }
        let names = (0..devices).map(user).chain([BYSTANDER.to_owned()]);
        let users = String::from_iter(names.map(|name| format!("{name}:{}\n", self.hash)));
        fs::write(path.join("users"), users)?;
        fs::write(path.join("rules"), "pattern readwrite %c/#\n")?;
        let append = |name| File::options().append(true).open(path.join(name));
        writeln!(
            append("flotilla.toml")?,
            "[[listeners]]\nname = 'plain'\nbind = '{plain_address}'"
        )?;
        writeln!(
            append("mosquitto.conf")?,
            "listener {} 127.0.0.1",
            plain_address.port()
        )?;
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
