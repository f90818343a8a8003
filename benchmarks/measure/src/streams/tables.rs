//! The results as Markdown: a table of backlogs, and a sentence for each other figure.

use super::measure::Backlog;
use crate::bench::Throughput;
use crate::page::table;

const MIB: f64 = 1_048_576.0;

#[derive(Default)]
pub(super) struct Tables {
    /// Lines of the paragraph below the comparison.
    sentences: Vec<String>,
    comparison: Vec<String>,
}

impl Tables {
    pub(super) fn add_backlog(&mut self, messages: u64, backlog: &Backlog) {
        self.add_comparison("Flotilla", 1, messages, [backlog.written, backlog.read]);
        self.sentences.push(format!(
            "{messages} unread messages add {:.0} MiB of memory, and {:.1} s to a start after a crash.",
            backlog.more_bytes / MIB,
            backlog.longer_seconds
        ));
    }

    pub(super) fn add_rate(&mut self, nodes: usize, group: Throughput) {
        let on = match nodes {
            1 => "one node".to_owned(),
            _ => format!("{nodes} nodes"),
        };
        self.sentences.push(format!(
            "Workers that stay connected get {:.0} messages a second on {on} ({:.1} µs each).",
            group.per_second, group.cpu_us
        ));
    }

    pub(super) fn add_failover(&mut self, seconds: &[f64]) {
        let worst = seconds.iter().copied().fold(0.0, f64::max);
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

    pub(super) fn page_section(&self) -> String {
        let heading = "broker | nodes | backlog | written/s | CPU µs | read/s | CPU µs";
        format!(
            "{}\n{}\n",
            table(heading, self.comparison.clone()),
            self.sentences.join("\n")
        )
    }
}

fn cells(throughput: Throughput) -> String {
    format!("{:.0} | {:.1}", throughput.per_second, throughput.cpu_us)
}
