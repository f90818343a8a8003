//! The results as Markdown: the targets, the figures behind them, and the comparison with JetStream.

use super::measure::Backlog;
use super::{DEVICES, PAYLOAD, Throughput, WINDOW, WORKERS};
use crate::compare::report::one_line;

const MIB: f64 = 1_048_576.0;

/// The rows of each table.
#[derive(Default)]
pub(super) struct Tables {
    targets: Vec<String>,
    figures: Vec<String>,
    comparison: Vec<String>,
    has_failure: bool,
}

impl Tables {
    pub(super) fn add_backlog(&mut self, messages: u64, backlog: &Backlog) {
        let unread = format!("{messages} unread messages");
        let [written, restarted] = backlog.more_bytes.map(|bytes| bytes / MIB);
        let reached = format!("{written:.0} MiB after writing, {restarted:.0} MiB after a restart");
        self.target(
            &unread,
            "under 100 MiB more memory",
            &reached,
            written.max(restarted) < 100.0,
        );
        let [killed, stopped] = backlog.longer_seconds;
        let reached = format!("{stopped:.2} s after a stop, {killed:.2} s after `kill -9`");
        self.target(
            &unread,
            "start under 2 s longer",
            &reached,
            stopped.max(killed) < 2.0,
        );
        let ratio = backlog.read.per_second / backlog.written.per_second;
        let load = "Reading this backlog";
        self.target(
            load,
            "≥ 2 × the rate of writing it",
            &format!("{ratio:.2} ×"),
            ratio >= 2.0,
        );
        let [writing, reading] = backlog.pauses_ms;
        let reached = format!("{reading:.0} ms ({writing:.0} ms while it is written)");
        self.target(load, "bystanders pause under 100 ms", &reached, reading < 100.0);
        self.figure(
            &format!("Writing {messages} messages, workers away"),
            1,
            backlog.written,
        );
        self.figure("Reading them after a restart", 1, backlog.read);
    }

    pub(super) fn add_rates(&mut self, nodes: usize, [group, sessions]: [Throughput; 2]) {
        let ratio = group.per_second / sessions.per_second;
        let on = if nodes == 1 { "one node" } else { "three nodes" };
        let load = format!("Devices to a durable group, {on}");
        self.target(
            &load,
            "≥ the rate into persistent sessions",
            &format!("{ratio:.2} ×"),
            ratio >= 1.0,
        );
        self.figure("To connected workers of a durable group", nodes, group);
        self.figure(
            "To connected workers with ordinary subscriptions",
            nodes,
            sessions,
        );
    }

    pub(super) fn add_failover(&mut self, seconds: &[f64]) {
        let worst = seconds.iter().copied().fold(0.0, f64::max);
        let reached = format!("{worst:.1} s at worst of {}", seconds.len());
        self.target(
            "`kill -9` of a partition's leader",
            "delivery resumes within 5 s",
            &reached,
            worst <= 5.0,
        );
    }

    /// Adds writing and reading on Flotilla, and on the named release of JetStream.
    pub(super) fn add_comparison(
        &mut self,
        nodes: usize,
        messages: u64,
        own: [Throughput; 2],
        (peer, other): (&str, [Throughput; 2]),
    ) {
        let synced = if nodes == 1 {
            "the log"
        } else {
            "the log, on a majority"
        };
        for (broker, [written, read], synced) in [
            ("Flotilla", own, synced),
            (peer, other, "nothing: files are synced on a timer"),
        ] {
            let (written, read) = (cells(written), cells(read));
            self.comparison.push(format!(
                "| {broker} | {nodes} | {messages} | {written} | {read} | {synced} |"
            ));
        }
    }

    pub(super) fn add_failure(&mut self, part: &str, error: &anyhow::Error) {
        self.has_failure = true;
        let reason = one_line(&format!("{error:#}"));
        self.targets
            .push(format!("| {part} | | {reason} | not measured |"));
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.has_failure
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "{DEVICES} devices publish {PAYLOAD} bytes with QoS 1 and a window of {WINDOW}, for {WORKERS} persistent workers.\n\
             CPU is in µs of all nodes per message.\n"
        );
        for (heads, rows) in [
            ("| load | target | reached | |", &self.targets),
            ("| load | nodes | messages/s | CPU |", &self.figures),
            (
                "| broker | nodes | backlog | written/s | CPU | read/s | CPU | synced before the acknowledgement |",
                &self.comparison,
            ),
        ] {
            if !rows.is_empty() {
                let rule = "|---".repeat(heads.matches('|').count() - 1);
                text += &format!("\n{heads}\n{rule}|\n{}\n", rows.join("\n"));
            }
        }
        text
    }

    fn target(&mut self, load: &str, target: &str, reached: &str, holds: bool) {
        let holds = if holds { "yes" } else { "no" };
        self.targets
            .push(format!("| {load} | {target} | {reached} | {holds} |"));
    }

    fn figure(&mut self, load: &str, nodes: usize, throughput: Throughput) {
        self.figures
            .push(format!("| {load} | {nodes} | {} |", cells(throughput)));
    }
}

fn cells(throughput: Throughput) -> String {
    format!("{:.0} | {:.1}", throughput.per_second, throughput.cpu_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_is_judged_by_its_worst_figure() {
        let rate = |per_second| Throughput {
            per_second,
            cpu_us: 1.0,
        };
        let backlog = Backlog {
            written: rate(100.0),
            read: rate(200.0),
            pauses_ms: [10.0, 150.0],
            more_bytes: [50.0 * MIB, 120.0 * MIB],
            longer_seconds: [1.9, 0.1],
        };
        let mut tables = Tables::default();
        tables.add_backlog(1000, &backlog);
        tables.add_rates(1, [rate(99.0), rate(100.0)]);
        tables.add_failover(&[2.0, 5.5]);
        let holds: Vec<bool> = tables
            .targets
            .iter()
            .map(|row| row.ends_with("| yes |"))
            .collect();
        assert_eq!(holds, [false, true, true, false, false, false]);
    }
}
