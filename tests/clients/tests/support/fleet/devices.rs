//! Runs the programs in the folder `devices`, and reads what they have received.
//!
//! A program takes the arguments `PORT VERSION CLIENT_ID...`, where the version is `3.1.1` or `5`. Each
//! client has a persistent session and automatic reconnection, and otherwise its library's defaults. It
//! subscribes to `fleet` with QoS 1, and prints `CLIENT_ID received PAYLOAD` for each message. Other lines
//! are shown after a failure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result};
use harness::{Daemon, wait_for};

use super::{Library, STEP_LIMIT};

/// The topic that all devices subscribe to.
pub(super) const TOPIC: &str = "fleet";

/// Devices for each library and version of MQTT.
const DEVICES_EACH: usize = 6;

/// The devices of one process, which ends with this value.
pub(super) struct Devices {
    client_ids: Vec<String>,
    process: Daemon,
}

impl Devices {
    /// Starts the devices of a library, with both versions of MQTT.
    pub(super) fn start_all(library: Library, port: u16, directory: &Path) -> Result<Vec<Self>> {
        let per_process = if library == Library::Mosquitto {
            1
        } else {
            DEVICES_EACH
        };
        let mut started = Vec::new();
        for version in ["3.1.1", "5"] {
            let all: Vec<String> = (1..=DEVICES_EACH)
                .map(|number| format!("{library:?}-{version}-{number}"))
                .collect();
            for client_ids in all.chunks(per_process) {
                let mut command = library.command(directory, port, version, client_ids);
                let log = directory.join(format!("{}.log", client_ids[0]));
                started.push(Self {
                    client_ids: client_ids.to_vec(),
                    process: Daemon::start(command.current_dir(directory), &log)?,
                });
            }
        }
        Ok(started)
    }

    /// Waits until each device has received a message.
    pub(super) async fn wait_subscribed(&self) -> Result<()> {
        for client_id in &self.client_ids {
            let has_one = async || !received(&self.process.log(), client_id).is_empty();
            let waited = wait_for(has_one, STEP_LIMIT).await;
            waited.with_context(|| format!("{client_id} did not subscribe:\n{}", self.process.log()))?;
        }
        Ok(())
    }

    /// A line for each device that lacks some of these messages. If there is one, the program's
    /// diagnostics follow.
    pub(super) fn gaps(&self, due: &RangeInclusive<u64>) -> Vec<String> {
        let output = self.process.log();
        let mut lines = Vec::new();
        for client_id in &self.client_ids {
            let received = received(&output, client_id);
            let missing: Vec<u64> = due.clone().filter(|number| !received.contains(number)).collect();
            if let Some(first) = missing.first() {
                lines.push(format!(
                    "{client_id} lacks {} of the messages {first} to {}",
                    missing.len(),
                    due.end()
                ));
            }
        }
        if !lines.is_empty() {
            let diagnostics = output.lines().filter(|line| !line.contains(" received "));
            lines.extend(diagnostics.map(|line| format!("    {line}")));
        }
        lines
    }
}

/// The numbers of the messages that a device has reported.
fn received(output: &str, client_id: &str) -> BTreeSet<u64> {
    let prefix = format!("{client_id} received ");
    let payloads = output.lines().filter_map(|line| line.strip_prefix(&prefix));
    payloads.filter_map(|payload| payload.parse().ok()).collect()
}
