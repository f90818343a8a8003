//! A mosquitto broker with a bridge to the broker under test.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Daemon, free_address};
use tempfile::TempDir;

/// Part of a log line of mosquitto: the other broker has acknowledged the bridge's SUBSCRIBE, or
/// its UNSUBSCRIBE for a topic in one direction.
const ACKNOWLEDGED: &str = "SUBACK from local.";

/// A mosquitto on loopback, bridged to another broker. Its sessions and retained messages survive
/// `stop`.
pub(crate) struct MosquittoBridge {
    files: TempDir,
    address: SocketAddr,
    daemon: Option<Daemon>,
}

impl MosquittoBridge {
    /// Starts mosquitto and waits until the bridge is connected. `settings` are lines of the
    /// bridge's configuration; everything else has its default.
    pub(crate) async fn start(remote: SocketAddr, settings: &str) -> Result<Self> {
        let files = TempDir::with_prefix("mosquitto-test-")?;
        let address = free_address()?;
        let data = files.path().display();
        // `user root` keeps mosquitto from dropping its privileges, after which it could not write
        // here.
        let config = format!(
            "user root\nlistener {} {}\nallow_anonymous true\npersistence true\npersistence_location {data}/\n\
             log_dest stderr\nlog_type all\nconnection site\naddress {remote}\n{settings}\n",
            address.port(),
            address.ip(),
        );
        std::fs::write(files.path().join("mosquitto.conf"), config)?;
        let mut bridge = Self {
            files,
            address,
            daemon: None,
        };
        bridge.resume().await?;
        Ok(bridge)
    }

    /// Restarts mosquitto after `stop` or `kill9`, and waits until the bridge is connected.
    pub(crate) async fn resume(&mut self) -> Result<()> {
        let mut command = Command::new("mosquitto");
        command.arg("-c").arg(self.files.path().join("mosquitto.conf"));
        self.daemon = Some(Daemon::start(&mut command, &self.files.path().join("log"))?);
        self.connected(1).await
    }

    /// Waits until the bridge has connected `times` times since mosquitto started.
    pub(crate) async fn connected(&self, times: usize) -> Result<()> {
        let daemon = self.daemon.as_ref().context("mosquitto is not running")?;
        daemon.logged(ACKNOWLEDGED, times).await
    }

    /// Stops mosquitto, which writes its data first.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        self.daemon
            .take()
            .context("mosquitto is not running")?
            .stop()
            .await
    }

    /// Kills mosquitto, so that the bridge sends no DISCONNECT.
    pub(crate) fn kill9(&mut self) {
        self.daemon = None;
    }

    /// Output since mosquitto last started.
    pub(crate) fn log(&self) -> String {
        self.daemon.as_ref().map(Daemon::log).unwrap_or_default()
    }

    /// Address of mosquitto's own listener.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}
