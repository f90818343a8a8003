//! The results as Markdown: targets for the terminal, and figures for the manual.

use super::measure::Backlog;
use crate::bench::Throughput;
use crate::page::{one_line, table, verdict};

const MIB: f64 = 1_048_576.0;

/// The rows of each table.
#[derive(Default)]
pub(super) struct Tables {
    targets: Vec<String>,
    /// Lines of the paragraph below the comparison.
    sentences: Vec<String>,
    comparison: Vec<String>,
    pub(super) has_failure: bool,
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
        self.add_comparison("Flotilla", 1, messages, [backlog.written, backlog.read]);
        self.sentences.push(format!(
            "{unread} add {:.0} MiB of memory, and {killed:.1} s to a start after a crash.",
            written.max(restarted)
        ));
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
        self.sentences.push(format!(
            "Workers that stay connected get {:.0} messages a second on {on} ({:.1} µs each).",
            group.per_second, group.cpu_us
        ));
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
        self.sentences.push(format!(
            "Delivery resumed within {worst:.1} s after `kill -9` of a node."
        ));
    }

    /// Adds writing and reading on one broker.
    pub(super) fn add_comparison(
        &mut self,
        broker: &str,
        nodes: usize,
        messages: u64,
        phases: [Throughput; 2],
    ) {
        let [written, read] = phases.map(cells);
        self.comparison
            .push(format!("{broker} | {nodes} | {messages} | {written} | {read}"));
    }

    pub(super) fn add_failure(&mut self, part: &str, error: &anyhow::Error) {
        self.has_failure = true;
        self.targets
            .push(format!("{part} | | {} | {}", one_line(error), verdict(None)));
    }

    pub(super) fn target_table(&self) -> String {
        table("load | target | reached | met", self.targets.clone())
    }

    pub(super) fn page_section(&self) -> String {
        let heading = "broker | nodes | backlog | written/s | CPU µs | read/s | CPU µs";
        format!(
            "{}\n{}\n",
            table(heading, self.comparison.clone()),
            self.sentences.join("\n")
        )
    }

    fn target(&mut self, load: &str, target: &str, reached: &str, is_met: bool) {
        self.targets.push(format!(
            "{load} | {target} | {reached} | {}",
            verdict(Some(is_met))
        ));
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
        let holds: Vec<bool> = tables.targets.iter().map(|row| row.ends_with("| yes")).collect();
        assert_eq!(holds, [false, true, true, false, false, false]);
    }
}
