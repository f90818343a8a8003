//! One or several `nats-server` processes with JetStream, on free loopback ports.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use crate::compare::three_ports;
use crate::step;
use crate::tools::{self, Program};

/// Debian installs the server in a folder that is not in the PATH of ordinary users.
const SERVER: Program = Program {
    name: "/usr/sbin/nats-server",
    probe: "--version",
    packages: &["nats-server"],
};
/// Clock ticks per second in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Installs the server if it is missing. Returns its name and version.
pub(crate) fn install() -> Result<String> {
    tools::debian_packages(&[SERVER])?;
    let version = step::output(SERVER.name, &[SERVER.probe])?;
    Ok(format!(
        "JetStream {}",
        version.trim_start_matches("nats-server: v")
    ))
}

/// Dropping it ends the servers and removes their directory.
pub(super) struct Servers {
    children: Vec<Child>,
    ports: Vec<u16>,
    directory: PathBuf,
}

impl Servers {
    /// Starts the servers with default settings, and does not wait for them.
    pub(super) fn start(count: usize) -> Result<Self> {
        let directory = step::target_dir().join("compare/jetstream");
        // An interrupted run may have left the directory. Usually it does not exist.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)?;
        let ports = (0..count).map(|_| three_ports()).collect::<Result<Vec<_>>>()?;
        let routes: Vec<_> = ports
            .iter()
            .map(|[_, peer, _]| format!("nats://127.0.0.1:{peer}"))
            .collect();
        let mut servers = Self {
            children: Vec::new(),
            ports: ports.iter().map(|[port, ..]| *port).collect(),
            directory,
        };
        for (number, [port, ..]) in ports.iter().enumerate() {
            let name = format!("server{number}");
            let log = fs::File::create(servers.directory.join(format!("{name}.log")))?;
            let mut command = Command::new(SERVER.name);
            command.args(["--jetstream", "--store_dir", &name, "--name", &name]);
            command.args(["--addr", "127.0.0.1", "--port", &port.to_string()]);
            if count > 1 {
                command.args(["--cluster_name", "compared", "--cluster", &routes[number]]);
                command.args(["--routes", &routes.join(",")]);
            }
            command.current_dir(&servers.directory);
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            servers
                .children
                .push(command.spawn().context("nats-server was not started")?);
        }
        Ok(servers)
    }

    /// The port for the client with this number.
    pub(super) fn port(&self, client: u64) -> u16 {
        self.ports[client as usize % self.ports.len()]
    }

    /// User and system time of all servers.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        let mut ticks = 0.0;
        for child in &self.children {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.id()))?;
            // `utime` and `stime`. The name of the program has no spaces.
            for field in stat.split(' ').skip(13).take(2) {
                ticks += field.parse::<f64>()?;
            }
        }
        Ok(ticks / TICKS_PER_SECOND)
    }

    /// The log of the first server.
    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.directory.join("server0.log")).unwrap_or_default()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Both calls fail only if the server has already ended.
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}
