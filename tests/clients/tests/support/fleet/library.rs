//! The commands that build, lint and run the device program of each client library.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_tools::tool;

use crate::support::output_within;

/// Longest time for a compiler or linter. Go's first build includes its standard library.
const BUILD_LIMIT: Duration = Duration::from_secs(300);

/// Time between two messages of a device.
const INTERVAL: Duration = Duration::from_secs(1);

/// A version of MQTT.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Mqtt311,
    Mqtt5,
}

impl Version {
    pub(crate) const ALL: [Self; 2] = [Self::Mqtt311, Self::Mqtt5];

    /// The argument for a device program.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mqtt311 => "3.1.1",
            Self::Mqtt5 => "5",
        }
    }
}

/// An MQTT client library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    /// MQTT.js on Node.js.
    MqttJs,
    /// libmosquitto: Debian's for MQTT 3.1.1, and a recent one for 5.0.
    Mosquitto,
    /// Paho for Python.
    PahoPython,
    /// Paho for Java: `mqttv3` and `mqttv5`.
    PahoJava,
    /// Paho for Java, in a program that awaits its SUBACK in `connectComplete`.
    PahoJavaBlocking,
    /// Paho for Go: `paho.mqtt.golang` for MQTT 3.1.1, and `autopaho` for 5.0.
    PahoGo,
    /// HiveMQ's client for Java.
    HiveMq,
}

impl Library {
    /// Compiles the program into a directory, if its language needs that.
    pub(crate) fn build(self, directory: &Path) -> Result<()> {
        match self {
            Self::MqttJs | Self::PahoPython => Ok(()),
            Self::Mosquitto => {
                let mut compiler = Command::new("cc");
                compiler
                    .args(["-Wall", "-Wextra", "-Werror"])
                    .arg(source("device.c"));
                compiler.arg("-I").arg(recent_mosquitto("include"));
                compiler.arg("-L").arg(recent_mosquitto("lib")).arg("-lmosquitto");
                run(compiler.arg("-o").arg(directory.join("mosquitto-device")))
            }
            Self::PahoGo => run(go("build").arg("-o").arg(directory).arg(source("device.go"))),
            Self::PahoJava | Self::PahoJavaBlocking | Self::HiveMq => {
                let mut javac = Command::new(tool("javac"));
                javac.args(["-Xlint", "-Werror", "-cp", &class_path(directory)]);
                javac.arg("-sourcepath").arg(source(""));
                run(javac.arg("-d").arg(directory).arg(source("Device.java")))
            }
        }
    }

    /// The command that runs a group of devices. It still needs their client ids.
    pub(crate) fn command(self, directory: &Path, port: u16, version: Version, group: &str) -> Command {
        let mut command = match self {
            Self::Mosquitto => {
                let mut program = Command::new(directory.join("mosquitto-device"));
                // Debian 12 has libmosquitto 2.0.11, which never reconnects after a server's
                // DISCONNECT.
                if version == Version::Mqtt5 {
                    program.env("LD_LIBRARY_PATH", recent_mosquitto("lib"));
                }
                program
            }
            Self::MqttJs => {
                let mut node = Command::new("node");
                node.arg(source("device.js"))
                    .env("NODE_PATH", folder_of("mqttjs"));
                node
            }
            Self::PahoPython => {
                let mut python = Command::new(tool("paho"));
                python.arg("-u").arg(source("device.py"));
                python
            }
            Self::PahoGo => Command::new(directory.join("device")),
            Self::PahoJava => java(directory, "paho"),
            Self::PahoJavaBlocking => java(directory, "paho-blocking"),
            Self::HiveMq => java(directory, "hivemq"),
        };
        command.current_dir(directory);
        command.args([&port.to_string(), version.name()]);
        command.args([&INTERVAL.as_millis().to_string(), group]);
        command
    }
}

/// Checks the programs in Go, Python and JavaScript. The lints of C and Java are part of their
/// builds.
pub(crate) fn lint_device_programs() -> Result<()> {
    run(go("vet").arg(source("device.go")))?;
    let gofmt = tool("go").canonicalize()?.with_file_name("gofmt");
    run(Command::new(gofmt).arg("-d").arg(source("device.go")))?;

    run(Command::new(tool("ruff"))
        .args(["check", "--quiet", "--no-cache"])
        .arg(source("")))?;
    let mut mypy = Command::new(tool("mypy"));
    mypy.args(["--strict", "--no-error-summary", "--cache-dir=/dev/null"]);
    // Parts of Paho have no annotations.
    mypy.arg("--untyped-calls-exclude=paho");
    run(mypy.arg("--python-executable").arg(tool("paho")).arg(source("")))?;

    // TypeScript looks for modules only in the folders above a program.
    let copies = tempfile::tempdir()?;
    std::os::unix::fs::symlink(folder_of("mqttjs"), copies.path().join("node_modules"))?;
    let mut tsc = Command::new(tool("tsc"));
    tsc.args("--noEmit --allowJs --checkJs --skipLibCheck --module nodenext --types node".split(' '));
    for program in ["device.js", "field/with_mqttjs.js"] {
        let copy = program.replace('/', "-");
        std::fs::copy(source(program), copies.path().join(&copy))?;
        tsc.arg(copy);
    }
    run(tsc.arg("--strict").current_dir(&copies))
}

/// A folder of the recent Mosquitto's installation.
fn recent_mosquitto(folder: &str) -> PathBuf {
    folder_of("mosquitto-recent").with_file_name(folder)
}

fn java(directory: &Path, library: &str) -> Command {
    let mut java = Command::new(tool("javac").with_file_name("java"));
    // Several machines start at once, and have little to compute.
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    java.args(["-cp", &class_path(directory), "Device", library]);
    java
}

fn class_path(directory: &Path) -> String {
    format!("{}:{}/*", directory.display(), tool("java-clients").display())
}

/// A Go command in the module that requires Paho. It downloads nothing.
fn go(subcommand: &str) -> Command {
    let mut go = Command::new(tool("go"));
    go.arg(subcommand).current_dir(folder_of("paho-go"));
    go.env("GOPROXY", "off").env("CGO_ENABLED", "0");
    go
}

/// The folder that contains the file of a tool.
fn folder_of(name: &str) -> PathBuf {
    let mut path = tool(name);
    path.pop();
    path
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("devices").join(name)
}

/// Runs a compiler or linter, which must succeed and report nothing.
pub(super) fn run(command: &mut Command) -> Result<()> {
    let output = output_within(command, BUILD_LIMIT)?;
    ensure!(
        output.status.success() && output.stdout.is_empty(),
        "{command:?}: {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
