//! One or several `nats-server` processes with JetStream, on free loopback ports.

use std::process::Command;

use anyhow::Result;
use harness::free_address;
use tempfile::TempDir;

use crate::programs;
use crate::server::{self, Server};

fn nats_server() -> Result<Command> {
    Ok(Command::new(programs::installed("nats-server")?))
}

/// The name and version of the installed server.
pub(crate) fn version() -> Result<String> {
    let version = programs::output(nats_server()?.arg("--version"))?;
    Ok(version.replace("nats-server: v", "JetStream "))
}

/// Dropping it ends the servers and removes their directory.
pub(super) struct Servers {
    pub(super) running: Vec<Server>,
    ports: Vec<u16>,
    _directory: TempDir,
}

impl Servers {
    /// Starts the servers with default settings, and does not wait for them.
    pub(super) fn start(count: usize) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut ports = Vec::new();
        let mut routes = Vec::new();
        for _ in 0..count {
            ports.push(free_address()?.port());
            routes.push(format!("nats://{}", free_address()?));
        }
        let mut running = Vec::new();
        for (number, port) in ports.iter().enumerate() {
            let name = format!("server{number}");
            let mut command = nats_server()?;
            command.args(["--jetstream", "--store_dir", &name, "--name", &name]);
            command.args(["--addr", "127.0.0.1", "--port", &port.to_string()]);
            if count > 1 {
                command.args(["--cluster_name", "compared", "--cluster", &routes[number]]);
                command.args(["--routes", &routes.join(",")]);
            }
            running.push(Server::start(
                &name,
                command.current_dir(&directory),
                directory.path(),
            )?);
        }
        Ok(Self {
            running,
            ports,
            _directory: directory,
        })
    }

    /// The port for the client with this number.
    pub(super) fn port(&self, client: u64) -> u16 {
        self.ports[client as usize % self.ports.len()]
    }

    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        server::cpu_seconds(&Vec::from_iter(self.running.iter().map(|server| server.pid)))
    }
}
