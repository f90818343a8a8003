//! The figures of all rounds, and the tables that set Flotilla's beside its peers'.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Result;
use serde_json::Value;

use super::cases::{Case, Cost, RIVAL};
use super::peer::Peer;
use super::report::{Ratio, median, one_line, shown, with_spread};

/// The figures of one run. A load may lack some.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    cpu_us: Option<f64>,
    per_second: Option<f64>,
    p99_ms: Option<f64>,
    connection_bytes: Option<f64>,
}

type Figure = fn(&Figures) -> Option<f64>;

impl Figures {
    /// Reads the generator's report. A run that has lost messages or connections is an error.
    fn of(case: &Case, report: &Value) -> Result<Self, String> {
        let number = |pointer: &str| report.pointer(pointer).and_then(Value::as_f64);
        if let Some(failure) = report.pointer("/failures/0").and_then(Value::as_str) {
            return Err(failure.to_owned());
        }
        if let Some(lost) = number("/lost").filter(|lost| *lost > 0.0) {
            return Err(format!("{lost} messages were lost"));
        }
        let (cpu, rate) = match case.cost {
            Cost::Whole => ("/broker/cpu_us_per_message", "/delivered_per_second"),
            Cost::FirstPhase => ("/phases/0/broker/cpu_us_per_message", "/phases/0/per_second"),
        };
        Ok(Self {
            cpu_us: number(cpu),
            per_second: number(rate),
            p99_ms: number("/latency_us/p99").map(|micros| micros / 1e3),
            connection_bytes: number("/resident_bytes_per_connection"),
        })
    }
}

/// The runs so far. Broker 0 is Flotilla.
pub(super) struct Results<'a> {
    brokers: &'a [Peer],
    /// The figures of each round, by case and broker. Those of a failed run are empty.
    rounds: BTreeMap<(&'static str, usize), Vec<Figures>>,
    failures: BTreeMap<(&'static str, usize), String>,
}

impl<'a> Results<'a> {
    pub(super) fn new(brokers: &'a [Peer]) -> Self {
        Self {
            brokers,
            rounds: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Adds a run. Returns a line that describes it.
    pub(super) fn add(&mut self, case: &Case, broker: usize, report: Result<Value>) -> String {
        let report = report.map_err(|error| format!("{error:#}"));
        let figures = report.and_then(|report| Figures::of(case, &report));
        let rounds = self.rounds.entry((case.name, broker)).or_default();
        rounds.push(figures.clone().unwrap_or_default());
        match figures {
            Ok(figures) => format!(
                "{} µs CPU, {} per second, p99 {} ms",
                shown(figures.cpu_us, 3),
                shown(figures.per_second, 0),
                shown(figures.p99_ms, 3)
            ),
            Err(failure) => self
                .failures
                .entry((case.name, broker))
                .or_insert(failure)
                .clone(),
        }
    }

    /// Whether a run of Flotilla has failed.
    pub(super) fn has_own_failure(&self) -> bool {
        self.failures.keys().any(|(_, broker)| *broker == 0)
    }

    fn values(&self, case: &Case, broker: usize, figure: Figure) -> impl Iterator<Item = Option<f64>> {
        self.rounds
            .get(&(case.name, broker))
            .into_iter()
            .flatten()
            .map(figure)
    }

    fn median(&self, case: &Case, broker: usize, figure: Figure) -> Option<f64> {
        median(&self.values(case, broker, figure).flatten().collect::<Vec<_>>())
    }

    /// Flotilla's figure divided by a peer's.
    fn ratio(&self, case: &Case, peer: usize, figure: Figure) -> Option<Ratio> {
        Ratio::of(self.values(case, 0, figure).zip(self.values(case, peer, figure)))
    }

    /// Flotilla's figure, and its ratio to that of each peer.
    fn cells(&self, case: &Case, figure: Figure, digits: usize) -> String {
        let ratio = |peer| format!(" {} |", with_spread(self.ratio(case, peer, figure)));
        let ratios: String = (1..self.brokers.len()).map(ratio).collect();
        format!("| {} |{ratios}", shown(self.median(case, 0, figure), digits))
    }

    /// The heading of a table, with a column for each peer between the given ones.
    fn heading(&self, before: &[&str], after: &[&str]) -> String {
        let peers: Vec<String> = self.brokers[1..]
            .iter()
            .map(|peer| format!("÷ {}", peer.name))
            .collect();
        let peers: Vec<&str> = peers.iter().map(String::as_str).collect();
        let columns = [before, &peers, after].concat();
        format!(
            "\n| {} |\n|{}\n",
            columns.join(" | "),
            "---|".repeat(columns.len())
        )
    }

    fn verdict(&self, case: &Case) -> String {
        let rival = self.brokers.iter().position(|peer| peer.name.starts_with(RIVAL));
        let reached = rival.and_then(|rival| self.ratio(case, rival, |run| run.cpu_us));
        match case.goal.zip(reached) {
            Some((goal, ratio)) if ratio.median <= goal => format!("{goal}: met"),
            Some((goal, _)) => format!("{goal}: missed"),
            None => "-".to_owned(),
        }
    }

    /// The tables of CPU time, of rates and latency, and of memory, and the runs that failed.
    pub(super) fn tables(&self, cases: &[&Case]) -> String {
        let mut text = self.heading(&["load", "CPU µs"], &[&format!("goal ÷ {RIVAL}")]);
        for case in cases {
            let cells = self.cells(case, |run| run.cpu_us, 2);
            let _ = writeln!(text, "| {} {cells} {} |", case.title, self.verdict(case));
        }
        text += &self.heading(&["`--only`", "`flotilla bench`", "per second", "p99 ms"], &[]);
        for case in cases {
            let rate = shown(self.median(case, 0, |run| run.per_second), 0);
            let cells = self.cells(case, |run| run.p99_ms, 2);
            let _ = writeln!(text, "| {} | `{}` | {rate} {cells}", case.name, case.load);
        }
        let memory: Figure = |run| run.connection_bytes;
        let idle = cases.iter().filter(|case| self.median(case, 0, memory).is_some());
        let rows: String = idle
            .map(|case| format!("| {} {}\n", case.title, self.cells(case, memory, 0)))
            .collect();
        if !rows.is_empty() {
            text += &(self.heading(&["idle after", "bytes for each connection"], &[]) + &rows);
        }
        for ((case, broker), failure) in &self.failures {
            let name = &self.brokers[*broker].name;
            let _ = writeln!(text, "\n{name} failed in `{case}`: {}", one_line(failure));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CASE: Case = Case {
        name: "case",
        title: "Title",
        load: "pairs",
        cost: Cost::Whole,
        is_secured: false,
        goal: Some(0.5),
    };

    /// The tables for rounds with the CPU time of Flotilla and of the rival, and the rival's
    /// losses.
    fn tables(rounds: &[(f64, f64, u64)]) -> String {
        let brokers = ["Flotilla=a b", "FlashMQ 1=a b"].map(|text| Peer::parse(text).unwrap());
        let mut results = Results::new(&brokers);
        let report = |cpu: f64, lost: u64| Ok(json!({"broker": {"cpu_us_per_message": cpu}, "lost": lost}));
        for (own, other, lost) in rounds {
            results.add(&CASE, 0, report(*own, 0));
            results.add(&CASE, 1, report(*other, *lost));
        }
        results.tables(&[&CASE])
    }

    #[test]
    fn ratios_are_taken_within_each_round() {
        let text = tables(&[(1.0, 10.0, 0), (9.0, 10.0, 0), (2.0, 4.0, 0)]);
        assert!(
            text.contains("| Title | 2.00 | 0.50 (0.10–0.90) | 0.5: met |"),
            "{text}"
        );
        assert!(tables(&[(6.0, 10.0, 0)]).contains("| 0.5: missed |"));
    }

    #[test]
    fn a_run_that_loses_messages_has_no_ratio() {
        let text = tables(&[(1.0, 1.0, 7), (3.0, 10.0, 0)]);
        assert!(text.contains("| 0.30 (0.30–0.30) |"), "{text}");
        assert!(
            text.contains("FlashMQ 1 failed in `case`: 7 messages were lost"),
            "{text}"
        );
    }
}
