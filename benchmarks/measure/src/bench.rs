//! Runs `flotilla bench`, and reads its report.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::programs;

/// The load generator.
pub(crate) struct Bench {
    pub(crate) flotilla: PathBuf,
    /// Duration of a steady load.
    pub(crate) seconds: u64,
}

impl Bench {
    /// Runs a load on these addresses, and measures these processes.
    pub(crate) fn run(&self, load: &str, addresses: &[SocketAddr], pids: &[u32]) -> Result<Report> {
        let mut command = Command::new(&self.flotilla);
        command.args([
            "bench",
            "--json",
            "--quiet",
            "--seconds",
            &self.seconds.to_string(),
        ]);
        command.args(["--address", &with_commas(addresses), "--pid", &with_commas(pids)]);
        let output = programs::output(command.args(load.split_whitespace()))?;
        Report::new(serde_json::from_str(&output).context("flotilla bench did not print JSON")?)
    }
}

/// The report of a run without lost messages or failed connections.
pub(crate) struct Report(Value);

impl Report {
    pub(crate) fn new(report: Value) -> Result<Self> {
        if let Some(failure) = report["failures"][0].as_str() {
            bail!("{failure}");
        }
        ensure!(report["lost"] == 0, "{} messages were lost", report["lost"]);
        Ok(Self(report))
    }

    /// The number at a JSON pointer.
    pub(crate) fn number(&self, pointer: &str) -> Result<f64> {
        let found = self.0.pointer(pointer).and_then(Value::as_f64);
        found.with_context(|| format!("no number at {pointer} in {}", self.0))
    }

    /// Rate and cost of the whole run, or of one of its phases.
    pub(crate) fn throughput(&self, phase: Option<usize>) -> Result<Throughput> {
        let (part, rate) = match phase {
            Some(phase) => (format!("/phases/{phase}"), "per_second"),
            None => (String::new(), "delivered_per_second"),
        };
        Ok(Throughput {
            per_second: self.number(&format!("{part}/{rate}"))?,
            cpu_us: self.number(&format!("{part}/broker/cpu_us_per_message"))?,
        })
    }
}

/// Rate and cost of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Throughput {
    pub(crate) per_second: f64,
    /// CPU time of all nodes for one message.
    pub(crate) cpu_us: f64,
}

/// The value of a flag that takes a list.
pub(crate) fn with_commas(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(",")
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    let upper = sorted.get(sorted.len() / 2)?;
    let lower = sorted[(sorted.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_is_between_the_middle_two() {
        assert_eq!(median([4.0, 1.0, 2.0, 3.0].into_iter()), Some(2.5));
        assert_eq!(median([].into_iter()), None);
    }
}
