//! Node-RED with a flow that uses the broker under test. It opens no port and installs nothing.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result};
use harness::Daemon;
use tempfile::TempDir;
use test_tools::tool;

use crate::support::programs::script;

/// Disables the editor, HTTP endpoints, telemetry and the palette.
const SETTINGS: &str = "module.exports = {
  httpAdminRoot: false,
  httpNodeRoot: false,
  telemetry: { enabled: false },
  externalModules: { autoInstall: false, palette: { allowInstall: false, allowUpdate: false } },
};
";

/// A running Node-RED. Dropping it kills it.
pub(crate) struct NodeRed {
    daemon: Daemon,
    _files: TempDir,
}

impl NodeRed {
    /// Starts Node-RED with the flow `scripts/thermostat.json`, whose nodes have their default
    /// settings.
    pub(crate) fn start(broker: SocketAddr) -> Result<Self> {
        let flow = std::fs::read_to_string(script("thermostat.json")).context("reading the flow")?;
        Self::with_flow(broker, &flow)
    }

    /// Starts Node-RED with a flow that has the broker at `${BROKER_HOST}` and `${BROKER_PORT}`.
    pub(crate) fn with_flow(broker: SocketAddr, flow: &str) -> Result<Self> {
        let program = tool("node-red");
        let files = TempDir::with_prefix("node-red-test-")?;
        std::fs::write(files.path().join("settings.js"), SETTINGS)?;
        std::fs::write(files.path().join("flows.json"), flow)?;
        let mut command = Command::new("node");
        command
            .arg(program)
            .arg("--userDir")
            .arg(files.path())
            .arg("flows.json")
            .env("BROKER_HOST", broker.ip().to_string())
            .env("BROKER_PORT", broker.port().to_string());
        let daemon = Daemon::start(&mut command, &files.path().join("log"))?;
        Ok(Self {
            daemon,
            _files: files,
        })
    }

    /// Stops Node-RED.
    pub(crate) async fn stop(self) -> Result<()> {
        self.daemon.stop().await
    }

    /// Kills Node-RED, so that it sends no DISCONNECT.
    pub(crate) fn kill9(self) {}

    /// Waits until the log contains this text.
    pub(crate) async fn logged(&self, text: &str) -> Result<()> {
        self.daemon.logged(text, 1).await
    }

    /// Output since the start.
    pub(crate) fn log(&self) -> String {
        self.daemon.log()
    }
}
