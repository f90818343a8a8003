//! The brokers in a comparison. Each is a command, with placeholders for its port and its files.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::tools;

/// A broker, and how to start it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Peer {
    /// The heading of its column.
    pub(super) name: String,
    /// The program and its arguments.
    pub(super) command: Vec<String>,
}

impl Peer {
    pub(super) fn flotilla(program: &Path) -> Self {
        Self::new("Flotilla", program, "start --config {flotilla.toml}")
    }

    /// Reads the value of `--peer`. Installs Mosquitto if it is named and missing.
    pub(super) fn parse(text: &str) -> Result<Self> {
        if text == "mosquitto" {
            if mosquitto().is_relative() {
                tools::mosquitto()?;
            }
            let help = Command::new(mosquitto()).arg("-h").output()?.stdout;
            let help = String::from_utf8_lossy(&help);
            let name = format!("Mosquitto {}", help.split_whitespace().nth(2).unwrap_or_default());
            return Ok(Self::new(&name, &mosquitto(), "-c {mosquitto.conf}"));
        }
        let advice = || format!("--peer {text}: expected `mosquitto` or NAME=COMMAND");
        let (name, command) = text.split_once('=').with_context(advice)?;
        let (program, arguments) = command.trim().split_once(' ').with_context(advice)?;
        Ok(Self::new(name, Path::new(program), arguments))
    }

    fn new(name: &str, program: &Path, arguments: &str) -> Self {
        let arguments = arguments.split_whitespace().map(str::to_owned);
        Self {
            name: name.to_owned(),
            command: [program.display().to_string()]
                .into_iter()
                .chain(arguments)
                .collect(),
        }
    }

    /// The flag that names this peer, without the directory of its program.
    pub(super) fn flag(&self) -> String {
        let program = self.command[0].rsplit('/').next().unwrap_or_default();
        format!("--peer '{}={program} {}'", self.name, self.command[1..].join(" "))
    }
}

/// Debian installs mosquitto in a folder that is not in the PATH of ordinary users.
fn mosquitto() -> PathBuf {
    let sbin = PathBuf::from("/usr/sbin/mosquitto");
    if sbin.exists() {
        sbin
    } else {
        PathBuf::from("mosquitto")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_reported_without_the_directory_of_its_program() {
        let peer = Peer::parse("Other 1.2=/opt/bin/other --port {port}").unwrap();
        assert_eq!(peer.command, ["/opt/bin/other", "--port", "{port}"]);
        assert_eq!(peer.flag(), "--peer 'Other 1.2=other --port {port}'");
        assert!(Peer::parse("other").is_err_and(|error| error.to_string().contains("NAME=COMMAND")));
    }
}
