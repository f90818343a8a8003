//! The results of a run, as JSON and as a Markdown table.

use serde::{Deserialize, Serialize};

use crate::page;

const HEADING: &str = "step | seconds | CPU µs for a device | peak MiB of memory | slowest PINGRESP, ms";
/// The goal for a device at rest, on three nodes together.
const BYTES_AT_REST_MAX: u64 = 14_000;
/// The goal applies from this size on. The nodes' caches alone add 2 KB to each of 100,000 devices.
const LARGE_FLEET: usize = 300_000;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct RunResults {
    pub(super) devices: usize,
    pub(super) nodes: usize,
    pub(super) is_multiplexed: bool,
    pub(super) budget_mib: u64,
    pub(super) steps: Vec<StepResult>,
    pub(super) samples: Vec<Sample>,
}

/// The figures of a step. Resources are those of all nodes together.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StepResult {
    pub(super) name: String,
    pub(super) begun_seconds: f64,
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) peak_resident_bytes: u64,
    pub(super) final_resident_bytes: u64,
    pub(super) slowest_ping_ms: u64,
    pub(super) incidents: String,
    pub(super) failures: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) seconds: f64,
    pub(super) connected: usize,
    pub(super) resident_bytes: u64,
    pub(super) slowest_ping_ms: u64,
}

impl StepResult {
    pub(super) fn fail(&mut self, failure: String) {
        println!("FAILED in {}: {failure}", self.name);
        self.failures.push(failure);
    }
}

impl RunResults {
    fn step(&self, name: &str) -> Option<&StepResult> {
        self.steps.iter().find(|step| step.name == name)
    }

    fn cpu_us_each(&self, step: &StepResult) -> f64 {
        step.cpu_seconds * 1e6 / self.devices as f64
    }

    pub(super) fn title(&self) -> String {
        let sockets = if self.is_multiplexed {
            "multiplexed"
        } else {
            "real"
        };
        let Self {
            devices,
            nodes,
            budget_mib,
            ..
        } = self;
        format!(
            "{devices} devices on {nodes} nodes, with {sockets} sockets and a budget of {budget_mib} MiB a node"
        )
    }

    fn bytes_at_rest(&self) -> Option<u64> {
        let start = self.step("start")?.final_resident_bytes;
        let rest = self.step("rest")?.final_resident_bytes;
        Some(rest.saturating_sub(start) / self.devices as u64)
    }

    /// The sentence on the memory of a device. It is empty before the fleet has rested.
    pub(super) fn memory_at_rest(&self) -> String {
        let Some(bytes) = self.bytes_at_rest() else {
            return String::new();
        };
        format!("A device at rest takes {bytes} bytes of memory, on all nodes together.")
    }

    pub(super) fn line(&self, step: &StepResult) -> String {
        format!(
            "== {}: {:.1} s, {:.0} CPU µs a device, peak {} MiB, ping {} ms | {}",
            step.name,
            step.seconds,
            self.cpu_us_each(step),
            step.peak_resident_bytes >> 20,
            step.slowest_ping_ms,
            step.incidents
        )
    }

    pub(super) fn table(&self, baseline: Option<&Self>) -> String {
        let mut heading = HEADING.to_owned();
        if let Some(baseline) = baseline {
            heading += &format!(" | × CPU at {} devices", baseline.devices);
        }
        // The first step has no devices.
        page::table(
            &heading,
            self.steps.iter().skip(1).map(|step| self.row(step, baseline)),
        )
    }

    fn row(&self, step: &StepResult, baseline: Option<&Self>) -> String {
        let cpu_us = self.cpu_us_each(step);
        let mut row = format!(
            "{} | {:.1} | {cpu_us:.0} | {} | {}",
            step.name,
            step.seconds,
            step.peak_resident_bytes >> 20,
            step.slowest_ping_ms
        );
        if let Some(baseline) = baseline {
            let ratio = baseline
                .step(&step.name)
                .map(|same| cpu_us / baseline.cpu_us_each(same));
            row += &format!(" | {}", page::shown(ratio, 2));
        }
        row
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for step in &self.steps {
            failures.extend(
                step.failures
                    .iter()
                    .map(|failure| format!("{}: {failure}", step.name)),
            );
        }
        let bytes = self.bytes_at_rest().unwrap_or(0);
        if self.devices >= LARGE_FLEET && self.nodes == 3 && bytes > BYTES_AT_REST_MAX {
            failures.push(format!(
                "rest: a device takes {bytes} bytes, more than {BYTES_AT_REST_MAX}"
            ));
        }
        failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_much_memory_fails_a_large_run_on_three_nodes() {
        let failures = |devices: usize, nodes: usize, bytes: u64| {
            let step = |name: &str, final_resident_bytes: u64| StepResult {
                name: name.to_owned(),
                final_resident_bytes,
                ..StepResult::default()
            };
            let results = RunResults {
                devices,
                nodes,
                steps: vec![step("start", 0), step("rest", bytes * devices as u64)],
                ..RunResults::default()
            };
            results.failures().len()
        };
        assert_eq!(failures(300_000, 3, 14_001), 1);
        assert_eq!(failures(300_000, 3, 14_000), 0);
        assert_eq!(failures(299_999, 3, 20_000), 0);
        assert_eq!(failures(300_000, 5, 20_000), 0);
    }
}
