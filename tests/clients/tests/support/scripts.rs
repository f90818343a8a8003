//! Runs scripts that use a client library, each with its own broker.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_tools::tool;

use crate::support::programs::{output_within, script};
use crate::support::{ListenerKind, broker};

/// Longest time for all scenarios of a script.
pub(crate) const STORIES_LIMIT: Duration = Duration::from_secs(120);

/// Runs the Paho scenarios.
pub(crate) fn paho(version: &str, listener: ListenerKind) -> Result<()> {
    let mut command = Command::new(tool("paho"));
    command.arg("-u").arg(script("paho_stories.py"));
    run_over(&mut command, version, listener)
}

/// Runs the MQTT.js scenarios.
pub(crate) fn mqttjs(version: &str, listener: ListenerKind) -> Result<()> {
    let mut command = Command::new("node");
    command.arg(script("mqttjs.js")).env("MQTTJS", tool("mqttjs"));
    run_over(&mut command, version, listener)
}

/// Runs typical home automation tasks with Paho 1.6 or 2.
pub(crate) fn paho_everyday(release: &str, version: &str) -> Result<()> {
    let broker = broker()?;
    let mut command = Command::new(tool(if release == "1.6" { "paho-1.6" } else { "paho" }));
    command
        .args(["-W", "ignore", "-u"])
        .arg(script("paho_everyday.py"))
        .args([release, version, &broker.mqtt_addr().port().to_string()]);
    run_stories(&mut command, || broker.log())
}

/// Runs typical tasks of web pages and home automation with MQTT.js and its defaults.
pub(crate) fn mqttjs_everyday(version: &str) -> Result<()> {
    let broker = broker()?;
    let ports = [broker.mqtt_addr(), broker.ws_addr()].map(|address| address.port().to_string());
    let mut command = Command::new("node");
    command
        .arg(script("mqttjs_everyday.js"))
        .arg(version)
        .args(ports)
        .env("MQTTJS", tool("mqttjs"));
    run_stories(&mut command, || broker.log())
}

fn run_over(command: &mut Command, version: &str, listener: ListenerKind) -> Result<()> {
    let broker = broker()?;
    let trusted = listener.trusted(&broker).map(Path::as_os_str).unwrap_or_default();
    command
        .args([version, listener.name(), &listener.port(&broker).to_string()])
        .arg(trusted);
    run_stories(command, || broker.log())
}

/// Runs a script. An error contains the broker's log.
pub(crate) fn run_stories(command: &mut Command, log: impl Fn() -> String) -> Result<()> {
    let output = output_within(command, STORIES_LIMIT)?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    // A summary of failures has only the first lines, and Python names its exception last.
    let [story, cause] = [&stdout, &stderr].map(|text| text.lines().last().unwrap_or_default());
    ensure!(
        output.status.success(),
        "{story}: {cause}\n{stderr}\n{stdout}\nthe broker's log:\n{}",
        log()
    );
    ensure!(
        stdout.contains("all stories passed"),
        "the script ended early:\n{stdout}\n{stderr}"
    );
    Ok(())
}
