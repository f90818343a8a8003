//! Runs the programs in the folder `devices`, and checks what they have published and received.
//!
//! A program takes the arguments `PORT VERSION INTERVAL_MS GROUP CLIENT_ID...`, where the version
//! is `3.1.1` or `5`. Each client has a persistent session and automatic reconnection, and
//! otherwise its library's defaults or the manual's remedy. It subscribes to `GROUP/+` after each
//! CONNACK. At each interval it publishes `CLIENT_ID NUMBER` to `GROUP/CLIENT_ID`. All of this has
//! QoS 1. It prints:
//!
//! - `CLIENT_ID accepted NUMBER` if the library's `publish()` has returned without an error;
//! - `CLIENT_ID rejected NUMBER REASON` if that call has failed;
//! - `CLIENT_ID received PAYLOAD` for each message.
//!
//! Other lines are shown after a failure.

use std::path::Path;

use anyhow::Result;
use harness::Daemon;

use super::tally::Tally;
use super::{Library, Version};

/// Lines of diagnostics that a failure shows for each process.
const DIAGNOSTICS_MAX: usize = 40;

/// A group of devices in one process, which ends with this value. Each gets the messages of all.
pub(super) struct Devices {
    /// The first level of their topics.
    pub(super) group: String,
    process: Daemon,
    /// Length of the output that the tally has.
    counted_bytes: usize,
    tally: Tally,
}

impl Devices {
    /// Starts a group of `count` devices. `batch` tells groups of the same library and version
    /// apart.
    pub(super) fn start(
        library: Library,
        version: Version,
        batch: &str,
        count: usize,
        port: u16,
        directory: &Path,
    ) -> Result<Self> {
        let group = format!("{batch}-{library:?}-{}", version.name());
        let client_ids: Vec<String> = (1..=count).map(|number| format!("{group}-{number}")).collect();
        let mut command = library.command(directory, port, version, &group);
        let log = directory.join(format!("{group}.log"));
        Ok(Self {
            process: Daemon::start(command.args(&client_ids), &log)?,
            counted_bytes: 0,
            tally: Tally::new(&client_ids),
            group,
        })
    }

    /// The tally, with all complete lines of the output so far.
    pub(super) fn tally(&mut self) -> &mut Tally {
        let output = self.process.log();
        let new = output.get(self.counted_bytes..).unwrap_or_default();
        for line in new.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            self.tally.count(line.trim_end());
            self.counted_bytes += line.len();
        }
        &mut self.tally
    }

    /// The last lines of the output that are not about a single message.
    pub(super) fn diagnostics(&self) -> Vec<String> {
        let output = self.process.log();
        let events = [" accepted ", " rejected ", " received "];
        let mut lines: Vec<String> = output
            .lines()
            .filter(|line| !events.iter().any(|event| line.contains(event)))
            .map(|line| format!("    {line}"))
            .collect();
        lines.split_off(lines.len().saturating_sub(DIAGNOSTICS_MAX))
    }
}
