//! Result of a run, as a table or as JSON.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::args::Args;
use crate::driver::Outcome;
use crate::oracle::Tracker;
use crate::process::{ProcessSample, RunSample};

/// The most failures that a report lists.
const FAILURES_MAX: usize = 10;

/// Settings and results of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Name of the scenario.
    pub scenario: String,
    /// Broker addresses.
    pub address: Vec<String>,
    /// MQTT version.
    pub protocol: String,
    /// QoS of messages and subscriptions.
    pub qos: u8,
    /// Payload size in bytes.
    pub payload_bytes: usize,
    /// Requested messages per second; absent if the window limits the load.
    pub rate: Option<f64>,
    /// Maximum number of messages in flight per publisher.
    pub window: usize,
    /// Whether the subscribers had persistent sessions.
    pub persistent: bool,
    /// Number of concurrent connections.
    pub connections: usize,
    /// Duration of the measurement in seconds.
    pub seconds: f64,
    /// Messages published during the measurement.
    pub published: u64,
    /// Messages received during the measurement, without duplicates.
    pub delivered: u64,
    /// Messages received during the whole run, without duplicates.
    pub delivered_in_all: u64,
    /// Published messages per second.
    pub published_per_second: f64,
    /// Received messages per second.
    pub delivered_per_second: f64,
    /// Latency from publishing to arrival, or duration of a cycle, in microseconds.
    pub latency_us: Option<Latency>,
    /// Messages lost during the whole run.
    pub lost: u64,
    /// Duplicate deliveries during the whole run.
    pub duplicated: u64,
    /// Messages that arrived after a later one during the whole run; absent if the scenario has no
    /// defined order.
    pub out_of_order: Option<u64>,
    /// Messages that are not from this run.
    pub unexpected: u64,
    /// Times that a publisher gave up waiting for messages in flight.
    pub given_up: u64,
    /// The first ten connections that failed or ended too early, with their errors.
    pub failures: Vec<String>,
    /// Maximum delay of a message against the requested rate.
    pub behind_schedule_ms: Option<f64>,
    /// Phases of a scenario that has several.
    pub phases: Vec<Phase>,
    /// Resident memory of the broker for each idle connection.
    pub resident_bytes_per_connection: Option<u64>,
    /// Resource use of the broker's processes during the measurement.
    pub broker: Option<ProcessUse>,
    /// Resource use of the load generator.
    pub generator: Option<ProcessUse>,
}

/// Latency percentiles in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
    pub mean: f64,
}

/// One phase of a scenario.
#[derive(Clone, Debug, Serialize)]
pub struct Phase {
    /// Name of the phase.
    pub name: String,
    /// Number of messages or connections.
    pub count: u64,
    /// Duration in seconds.
    pub seconds: f64,
    /// Messages or connections per second.
    pub per_second: f64,
    /// Longest time that a message between two other clients took, if it was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<f64>,
    /// Resource use of the broker's processes during the phase, if it was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<ProcessUse>,
}

/// CPU time and memory of a process.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ProcessUse {
    /// User and system time of all threads.
    pub cpu_seconds: f64,
    /// CPU time per delivered message or per cycle, in microseconds.
    pub cpu_us_per_message: f64,
    /// Resident memory before the measurement.
    pub resident_bytes_before: u64,
    /// Resident memory after the measurement.
    pub resident_bytes_after: u64,
    /// Highest resident memory since the process started.
    pub resident_bytes_peak: u64,
    /// Bytes written to disks; absent for a process of another user.
    pub written_bytes: Option<u64>,
}

impl ProcessUse {
    /// Resource use between two samples.
    pub(crate) fn between(before: ProcessSample, after: ProcessSample, messages: u64) -> Self {
        let cpu_seconds = after.cpu_seconds - before.cpu_seconds;
        Self {
            cpu_seconds,
            cpu_us_per_message: if messages > 0 {
                cpu_seconds * 1e6 / messages as f64
            } else {
                0.0
            },
            resident_bytes_before: before.resident_bytes,
            resident_bytes_after: after.resident_bytes,
            resident_bytes_peak: after.resident_bytes_peak,
            written_bytes: after
                .written_bytes
                .zip(before.written_bytes)
                .map(|(after, before)| after - before),
        }
    }
}

impl Latency {
    pub(crate) fn from_histogram(nanoseconds: &Histogram<u64>) -> Self {
        let micros = |value: u64| value as f64 / 1e3;
        let quantile = |quantile| micros(nanoseconds.value_at_quantile(quantile));
        Self {
            p50: quantile(0.5),
            p90: quantile(0.9),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: micros(nanoseconds.max()),
            mean: nanoseconds.mean() / 1e3,
        }
    }
}

impl Phase {
    pub(crate) fn new(name: &str, count: u64, length: Duration) -> Self {
        let seconds = length.as_secs_f64();
        Self {
            name: name.to_owned(),
            count,
            seconds,
            per_second: count as f64 / seconds,
            pause_ms: None,
            broker: None,
        }
    }
}

impl Report {
    pub(crate) fn new(args: &Args) -> Self {
        Self {
            scenario: args.scenario.to_string(),
            address: args.address.clone(),
            protocol: format!("{:?}", args.protocol)
                .trim_start_matches('V')
                .replace('_', "."),
            qos: args.qos,
            payload_bytes: args.payload,
            rate: args.rate,
            window: args.window,
            persistent: args.persistent,
            ..Self::default()
        }
    }

    pub(crate) fn set_throughput(&mut self, length: Duration, published: u64, delivered: u64) {
        self.seconds = length.as_secs_f64();
        (self.published, self.delivered) = (published, delivered);
        self.published_per_second = published as f64 / self.seconds;
        self.delivered_per_second = delivered as f64 / self.seconds;
    }

    pub(crate) fn set_resource_use(&mut self, before: RunSample, after: RunSample, messages: u64) {
        let broker = before.broker.zip(after.broker);
        self.broker = broker.map(|(before, after)| ProcessUse::between(before, after, messages));
        self.generator = Some(ProcessUse::between(before.generator, after.generator, messages));
    }

    pub(crate) fn add_trackers(&mut self, trackers: &[Tracker], published: &[u64]) {
        for (tracker, published) in trackers.iter().zip(published) {
            self.lost += tracker.lost(*published);
            self.duplicated += tracker.duplicates();
            *self.out_of_order.get_or_insert(0) += tracker.out_of_order();
        }
    }

    /// Adds the result of a connection. Returns its trackers.
    pub(crate) fn add_outcome(&mut self, outcome: Outcome) -> Vec<Tracker> {
        self.unexpected += outcome.unexpected;
        self.given_up += outcome.given_up;
        self.add_failures(outcome.error);
        outcome.trackers
    }

    pub(crate) fn add_failures(&mut self, errors: impl IntoIterator<Item = anyhow::Error>) {
        let texts = errors.into_iter().map(|error| format!("{error:#}"));
        self.failures.extend(texts);
        self.failures.truncate(FAILURES_MAX);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        self.show_load(f)?;
        self.show_throughput(f)?;
        self.show_faults(f)?;
        self.show_resources(f)?;
        self.failures
            .iter()
            .try_for_each(|failure| row(f, "failed", failure))
    }
}

impl Report {
    fn show_load(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pace = self.rate.map_or(format!("window {}", self.window), |rate| {
            format!("{rate} messages/s")
        });
        let session = if self.persistent {
            ", persistent sessions"
        } else {
            ""
        };
        row(
            f,
            "scenario",
            format_args!("{} at {}", self.scenario, self.address.join(", ")),
        )?;
        row(
            f,
            "load",
            format_args!(
                "MQTT {}, QoS {}, {} bytes, {pace}{session}",
                self.protocol, self.qos, self.payload_bytes
            ),
        )?;
        row(f, "connections", self.connections)?;
        row(f, "measured", format_args!("{:.1} s", self.seconds))
    }

    fn show_throughput(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.phases.is_empty() {
            row(
                f,
                "published",
                format_args!("{} ({:.0}/s)", self.published, self.published_per_second),
            )?;
            row(
                f,
                "delivered",
                format_args!("{} ({:.0}/s)", self.delivered, self.delivered_per_second),
            )?;
        }
        for phase in &self.phases {
            row(
                f,
                &phase.name,
                format_args!(
                    "{} in {:.3} s ({:.0}/s)",
                    phase.count, phase.seconds, phase.per_second
                ),
            )?;
            if let Some(pause) = phase.pause_ms {
                row(f, "  bystanders", format_args!("paused at worst {pause:.1} ms"))?;
            }
            if let Some(broker) = &phase.broker {
                row(f, "  broker", broker)?;
            }
        }
        if let Some(latency) = &self.latency_us {
            row(f, "latency", latency)?;
        }
        if let Some(late) = self.behind_schedule_ms {
            row(f, "behind schedule", format_args!("at worst {late:.1} ms"))?;
        }
        Ok(())
    }

    fn show_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.delivered > 0 || self.lost > 0 {
            row(f, "lost", self.lost)?;
            row(f, "duplicated", self.duplicated)?;
        }
        if let Some(out_of_order) = self.out_of_order {
            row(f, "out of order", out_of_order)?;
        }
        for (name, count) in [("unexpected", self.unexpected), ("given up", self.given_up)] {
            if count > 0 {
                row(f, name, count)?;
            }
        }
        Ok(())
    }

    fn show_resources(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bytes) = self.resident_bytes_per_connection {
            row(
                f,
                "memory",
                format_args!("{bytes} bytes resident in the broker per connection"),
            )?;
        }
        for (name, process) in [("broker", &self.broker), ("generator", &self.generator)] {
            if let Some(process) = process {
                row(f, name, process)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |micros: f64| micros / 1e3;
        let Self {
            p50,
            p90,
            p99,
            p999,
            max,
            ..
        } = *self;
        write!(
            f,
            "p50 {:.3} ms, p90 {:.3}, p99 {:.3}, p99.9 {:.3}, max {:.3}",
            millis(p50),
            millis(p90),
            millis(p99),
            millis(p999),
            millis(max)
        )
    }
}

impl fmt::Display for ProcessUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mebibytes = |bytes: u64| bytes as f64 / 1048576.0;
        write!(f, "{:.2} s CPU, ", self.cpu_seconds)?;
        if self.cpu_us_per_message > 0.0 {
            write!(f, "{:.3} µs each, ", self.cpu_us_per_message)?;
        }
        write!(
            f,
            "{:.1} MiB resident, then {:.1}, at most {:.1}",
            mebibytes(self.resident_bytes_before),
            mebibytes(self.resident_bytes_after),
            mebibytes(self.resident_bytes_peak)
        )?;
        match self.written_bytes {
            Some(bytes @ 1..) => write!(f, ", {:.1} MiB written", mebibytes(bytes)),
            _ => Ok(()),
        }
    }
}

fn row(f: &mut fmt::Formatter<'_>, name: &str, value: impl fmt::Display) -> fmt::Result {
    writeln!(f, "{name:<16}{value}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::new_histogram;

    #[test]
    fn percentiles_are_in_microseconds() {
        let mut histogram = new_histogram();
        (1..=1000).for_each(|millis| histogram.record(millis * 1_000_000).unwrap());
        let latency = Latency::from_histogram(&histogram);
        assert!((latency.p50 / 500_000.0 - 1.0).abs() < 0.01);
        assert!((latency.p99 / 990_000.0 - 1.0).abs() < 0.01);
        assert!((latency.max / 1_000_000.0 - 1.0).abs() < 0.01);
    }
}
