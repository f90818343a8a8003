//! A broker with a listener for each scheme. It has its default settings, but room for long queues.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use harness::{Certificate, free_address};
use tempfile::TempDir;

use crate::compare::peer::Peer;
use crate::server::Server;

pub(super) struct Broker {
    pub(super) plain: SocketAddr,
    tls: SocketAddr,
    _server: Server,
    directory: TempDir,
}

impl Broker {
    pub(super) fn start(peer: &Peer) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        Certificate::create(directory.path())?;
        let addresses = [free_address()?, free_address()?];
        let folder = directory.path().display().to_string();
        let mut placeholders = Vec::new();
        for (name, text) in [
            ("flotilla.toml", flotilla(&folder, addresses)),
            ("mosquitto.conf", mosquitto(&folder, addresses)),
        ] {
            fs::write(directory.path().join(name), text)?;
            placeholders.push((format!("{{{name}}}"), format!("{folder}/{name}")));
        }
        let [plain, tls] = addresses;
        Ok(Self {
            plain,
            tls,
            _server: peer.start_with(directory.path(), plain, &placeholders)?,
            directory,
        })
    }

    pub(super) fn port(&self, scheme: &str) -> u16 {
        match scheme {
            "mqtts" => self.tls.port(),
            _ => self.plain.port(),
        }
    }

    /// The directory with `cert.pem`.
    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }
}

fn flotilla(folder: &str, [plain, tls]: [SocketAddr; 2]) -> String {
    let listener = "[[listeners]]\nallow_anonymous = true";
    let keys = format!("cert = '{folder}/cert.pem'\nkey = '{folder}/key.pem'");
    format!(
        "[node]\ndata_dir = '{folder}/data'\n[admin]\nbind = '127.0.0.1:0'\n\
         {listener}\nbind = '{plain}'\n\
         {listener}\nbind = '{tls}'\nprotocol = 'tls'\n{keys}\n"
    )
}

fn mosquitto(folder: &str, addresses: [SocketAddr; 2]) -> String {
    let [plain, tls] = addresses.map(|address| address.port());
    let keys = format!("certfile {folder}/cert.pem\nkeyfile {folder}/key.pem");
    format!(
        "user root\nallow_anonymous true\nmax_queued_messages 100000\n\
         listener {plain}\n\
         listener {tls}\n{keys}\n"
    )
}
