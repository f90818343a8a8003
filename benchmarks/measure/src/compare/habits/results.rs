//! The raw results of the habits, and their tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::brokers::WORK;
use super::load::Habit;
use crate::bench::median;
use crate::compare::peer::Product;
use crate::compare::rounds::Ratios;
use crate::page::{shown, table};

/// The figures of a run in which each message was acknowledged and delivered.
pub(super) struct Sample {
    /// Number of events, with those of the warm-up.
    pub(super) events: usize,
    pub(super) cores: f64,
    /// CPU time for one event.
    pub(super) cpu_us: f64,
    /// The time from the planned end to the last delivery, as a part of the planned time.
    pub(super) overtime: f64,
    /// Latency by kind of acknowledgement.
    pub(super) p99_ms: BTreeMap<String, f64>,
    /// Flotilla's commits, syncs and calls for each event.
    pub(super) work: BTreeMap<String, f64>,
}

impl fmt::Display for Sample {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{:.3} cores, {:.0} µs each, {:.0} % overtime",
            self.cores,
            self.cpu_us,
            self.overtime * 100.0
        )?;
        for (name, count) in &self.work {
            write!(out, ", {count:.2} {name}")?;
        }
        for (kind, p99) in &self.p99_ms {
            write!(out, ", {kind} p99 {p99:.1} ms")?;
        }
        Ok(())
    }
}

pub(super) struct Run {
    /// Index into `Results::brokers`.
    pub(super) broker: usize,
    pub(super) nodes: usize,
    pub(super) habit: Habit,
    pub(super) sample: Result<Sample, String>,
}

pub(super) struct Results {
    /// Names and products. The first is the measured Flotilla.
    pub(super) brokers: Vec<(String, Product)>,
    /// All runs, in the order of their rounds.
    pub(super) runs: Vec<Run>,
}

/// The rounds of one habit on one cluster. A failed round is `None`.
struct Series<'a> {
    rounds: Vec<Option<&'a Sample>>,
    /// The text that stands for missing figures.
    absence: &'static str,
}

impl Series<'_> {
    fn median(&self, figure: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        median(self.rounds.iter().filter_map(|sample| figure((*sample)?)))
    }

    fn cores(&self) -> Option<f64> {
        self.median(|sample| Some(sample.cores))
    }

    /// The p99 of the slowest kind of acknowledgement.
    fn p99_ms(&self) -> Option<f64> {
        self.median(|sample| sample.p99_ms.values().copied().reduce(f64::max))
    }

    fn cpu_ratio(&self, peer: &Self) -> String {
        if peer.cores().is_none() {
            return peer.absence.to_owned();
        }
        let pairs = self.rounds.iter().zip(&peer.rounds);
        Ratios(
            pairs
                .filter_map(|(&own, &peer)| Some(own?.cores / peer?.cores))
                .collect(),
        )
        .shown()
    }
}

impl Results {
    pub(super) fn has_own_failure(&self) -> bool {
        self.runs.iter().any(|run| run.broker == 0 && run.sample.is_err())
    }

    fn series(&self, broker: usize, nodes: usize, habit: Habit) -> Series<'_> {
        let is_wanted = |run: &&Run| run.broker == broker && run.nodes == nodes && run.habit == habit;
        let runs = self.runs.iter().filter(is_wanted);
        let rounds = Vec::from_iter(runs.map(|run| run.sample.as_ref().ok()));
        let (_, product) = self.brokers[broker];
        let absence = if !product.supports(habit) {
            "unsupported"
        } else if rounds.is_empty() {
            "-"
        } else {
            "failed"
        };
        Series { rounds, absence }
    }

    /// One table for each size of cluster, and the notes.
    pub(super) fn tables(&self) -> String {
        let sizes = BTreeSet::from_iter(self.runs.iter().map(|run| run.nodes));
        String::from_iter(sizes.into_iter().map(|nodes| self.table(nodes))) + &self.notes()
    }

    fn table(&self, nodes: usize) -> String {
        let runs = || self.runs.iter().filter(|run| run.nodes == nodes);
        let peers = BTreeSet::from_iter(runs().map(|run| run.broker).filter(|broker| *broker > 0));
        let work = WORK.map(|(name, _)| name);
        let mut heading = format!("{nodes} nodes | cores | p99 ms | {}", work.join(" | "));
        for &peer in &peers {
            let (name, _) = &self.brokers[peer];
            heading += &format!(" | CPU ÷ {name} | its p99 ms");
        }
        let mut rows = Vec::new();
        for habit in BTreeSet::from_iter(runs().map(|run| run.habit)) {
            let own = self.series(0, nodes, habit);
            let mut cells = vec![
                habit.title().to_owned(),
                shown(own.cores(), 2),
                shown(own.p99_ms(), 1),
            ];
            cells.extend(work.map(|name| shown(own.median(|sample| sample.work.get(name).copied()), 2)));
            for &peer in &peers {
                let peer = self.series(peer, nodes, habit);
                cells.extend([own.cpu_ratio(&peer), shown(peer.p99_ms(), 1)]);
            }
            rows.push(cells.join(" | "));
        }
        table(&heading, rows)
    }

    /// The differences of each broker, and its first failure.
    fn notes(&self) -> String {
        let mut notes = String::new();
        for (broker, (name, product)) in self.brokers.iter().enumerate() {
            if let Some(differences) = product.differences() {
                notes += &format!("\n{name} {differences}\n");
            }
            let runs = self.runs.iter().filter(|run| run.broker == broker);
            let failures =
                Vec::from_iter(runs.filter_map(|run| Some((run.habit, run.sample.as_ref().err()?))));
            if let Some((habit, error)) = failures.first() {
                notes += &format!(
                    "\n{name} failed {} of its runs, first \"{}\": {error}\n",
                    failures.len(),
                    habit.title()
                );
            }
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_slowest_acknowledgement_and_explains_missing_figures() {
        let sample = |cores| Sample {
            events: 1,
            overtime: 0.0,
            cores,
            cpu_us: 0.0,
            p99_ms: [("CONNACK".into(), 9.0), ("PUBACK".into(), 4.0)].into(),
            work: [("syncs".into(), 1.5)].into(),
        };
        let run = |broker, habit, sample| Run {
            broker,
            nodes: 3,
            habit,
            sample,
        };
        let results = Results {
            brokers: vec![("A".into(), Product::Custom), ("B".into(), Product::RabbitMq)],
            runs: vec![
                run(0, Habit::Visit, Ok(sample(0.2))),
                run(1, Habit::Visit, Ok(sample(0.8))),
                run(0, Habit::Qos2, Ok(sample(0.2))),
                run(1, Habit::Command, Err("lost".into())),
            ],
        };
        let text = results.tables();
        for expected in [
            "| 0.20 | 9.0 | - | 1.50 | - | 0.25 (0.25–0.25) | 9.0 |",
            "| unsupported |",
            "| failed |",
            "\"command\": lost",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!results.has_own_failure());
    }
}
