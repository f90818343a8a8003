//! The brokers in a comparison. Each is a command, with placeholders for its port and its files.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::files;
use crate::programs;
use crate::server::Server;

/// Pause for work that a broker does directly after its start.
const SETTLE: Duration = Duration::from_millis(500);

/// The kind of a broker, which decides how its cluster is set up.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Product {
    /// A broker that is given by its command. In a cluster, it is a version of Flotilla.
    Custom,
    RabbitMq,
    Nats,
}

/// A broker, and how to start it.
#[derive(Clone)]
pub(crate) struct Peer {
    /// The heading of its column.
    pub(crate) name: String,
    pub(super) program: PathBuf,
    pub(super) product: Product,
    arguments: String,
}

impl Peer {
    pub(crate) fn flotilla(program: &Path) -> Self {
        Self::new("Flotilla", program, "start --config {flotilla.toml}")
    }

    pub(crate) fn mosquitto(program: &Path) -> Result<Self> {
        // Mosquitto prints its version only with its help, and then exits with an error.
        let help = String::from_utf8(Command::new(program).arg("-h").output()?.stdout)?;
        let name = format!("Mosquitto {}", help.split_whitespace().nth(2).unwrap_or_default());
        Ok(Self::new(&name, program, "-c {mosquitto.conf}"))
    }

    /// Reads the value of `--peer`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        if text == "mosquitto" {
            return Self::mosquitto(&programs::installed(text)?);
        }
        if text == "rabbitmq" {
            let program = programs::installed(text)?;
            let version = rabbitmq_version(&program)?;
            let peer = Self::new(&format!("RabbitMQ {version}"), &program, "");
            return Ok(Self {
                product: Product::RabbitMq,
                ..peer
            });
        }
        if text == "nats" {
            let program = programs::installed("nats-server")?;
            let version = programs::output(Command::new(&program).arg("--version"))?;
            let peer = Self::new(&version.replace("nats-server: v", "NATS "), &program, "");
            return Ok(Self {
                product: Product::Nats,
                ..peer
            });
        }
        let advice = "expected `mosquitto`, `rabbitmq`, `nats` or NAME=COMMAND";
        let (name, command) = text.split_once('=').context(advice)?;
        let (program, arguments) = command.trim().split_once(' ').context(advice)?;
        Ok(Self::new(name, Path::new(program), arguments))
    }

    fn new(name: &str, program: &Path, arguments: &str) -> Self {
        Self {
            name: name.to_owned(),
            program: program.to_owned(),
            product: Product::Custom,
            arguments: arguments.to_owned(),
        }
    }

    /// Starts the broker in an empty directory, and waits until it listens.
    pub(super) fn start(&self, directory: &Path, address: SocketAddr, is_secured: bool) -> Result<Server> {
        let placeholders = files::write(directory, address.port(), is_secured)?;
        self.start_with(directory, address, &placeholders)
    }

    /// Starts the broker with files that are already written, and waits until it listens.
    pub(crate) fn start_with(
        &self,
        directory: &Path,
        address: SocketAddr,
        placeholders: &[(String, String)],
    ) -> Result<Server> {
        let mut command = Command::new(&self.program);
        for word in self.arguments.split_whitespace() {
            let mut word = word.to_owned();
            for (placeholder, value) in placeholders {
                word = word.replace(placeholder, value);
            }
            command.arg(word);
        }
        let mut server = Server::start("broker", &mut command, directory)?;
        server.wait_until(|| Ok(TcpStream::connect(address)?))?;
        std::thread::sleep(SETTLE);
        Ok(server)
    }
}

/// Reads the version from the installation, because `rabbitmqctl version` leaves an `epmd` running.
fn rabbitmq_version(program: &Path) -> Result<String> {
    let plugins = program.with_file_name("../lib/rabbitmq/plugins");
    let mut entries = plugins.read_dir()?.flatten();
    let version =
        entries.find_map(|entry| Some(entry.file_name().to_str()?.strip_prefix("rabbit-")?.to_owned()));
    version.with_context(|| format!("{} has no folder rabbit-VERSION", plugins.display()))
}
