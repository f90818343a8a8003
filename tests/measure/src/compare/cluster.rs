//! `cargo xtask compare --cluster`: measures three nodes on this machine, and compares them with
//! one node, with another version, and with their targets.

use std::path::Path;

use anyhow::Result;
use harness::Cluster;

use super::Compared;
use super::cases::Cost;
use super::rounds::{Figures, Rounds};
use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page::{shown, table, verdict};

const NODES: usize = 3;
/// Bytes of each payload. The rest of the log is the overhead of replication.
const PAYLOAD: f64 = 100.0;

/// A load for three nodes, and its targets.
struct Case {
    title: &'static str,
    load: &'static str,
    yardsticks: &'static [(&'static str, Limit)],
}

enum Limit {
    /// Most CPU time per message for all nodes, as a multiple of one node's in the same run.
    CpuOfOneNode(f64),
    /// Most CPU time per message, as a multiple of the peer's in the same run.
    CpuOfPeer(f64),
    /// Least messages or rounds per second.
    PerSecond(f64),
    /// Highest 99th percentile of the latency in milliseconds.
    P99(f64),
    /// Most bytes of log per message and replica.
    LogBytes(f64),
    /// Most CPU time of all nodes, in percent of one core.
    Cpu(f64),
    /// No lost message, and the longest time in seconds from the end of a connection to the next
    /// message.
    Gap(f64),
}

/// The load during which the first node is killed.
const FAILOVER: &str = "failover";
/// Clusters with a killed node in each round.
const KILLED_TIMES: usize = 3;

static CASES: [Case; 9] = [
    Case {
        title: "QoS 0, ten pairs, publisher and subscriber on different nodes",
        load: "pairs --pairs 10 --qos 0 --window 200",
        yardsticks: &[("CPU of all nodes ≤ 1.8 × one node's", Limit::CpuOfOneNode(1.8))],
    },
    Case {
        title: "QoS 1, the same",
        load: "pairs --pairs 10 --qos 1 --window 16",
        yardsticks: &[("CPU of all nodes ≤ 1.8 × one node's", Limit::CpuOfOneNode(1.8))],
    },
    Case {
        title: "Persistent QoS 1, 64 pairs, window 16, synced by a quorum of three",
        load: "pairs --pairs 64 --qos 1 --window 16 --persistent",
        yardsticks: &[
            ("≥ 8000 messages/s", Limit::PerSecond(8000.0)),
            (
                "log ≤ payload + 200 bytes per message and replica",
                Limit::LogBytes(PAYLOAD + 200.0),
            ),
        ],
    },
    Case {
        title: "Persistent QoS 1, ten pairs, 500 messages/s",
        load: "pairs --pairs 10 --qos 1 --rate 500 --persistent",
        yardsticks: &[
            ("p99 ≤ 20 ms", Limit::P99(20.0)),
            ("CPU ≤ 0.5 × that of 8e47c65 as the peer", Limit::CpuOfPeer(0.5)),
        ],
    },
    Case {
        title: "SUBACK of a new filter, 20/s",
        load: "subscribe --connections 3 --rate 20",
        yardsticks: &[("p99 ≤ 20 ms", Limit::P99(20.0))],
    },
    Case {
        title: "Takeover by another node, 20/s",
        load: "takeover --connections 20 --rate 20",
        yardsticks: &[("p99 ≤ 50 ms", Limit::P99(50.0))],
    },
    Case {
        title: "Takeover by another node, 64 clients at a time",
        load: "takeover --connections 64",
        yardsticks: &[("≥ 1000/s", Limit::PerSecond(1000.0))],
    },
    Case {
        title: "Nothing to do: ten connections that stay open",
        load: "idle --connections 10",
        yardsticks: &[("CPU of all nodes ≤ 5 % of one core", Limit::Cpu(5.0))],
    },
    Case {
        title: "`kill -9` of the node of a persistent subscriber, which comes back at the next one",
        load: FAILOVER,
        yardsticks: &[("next message within 5 s, none lost", Limit::Gap(5.0))],
    },
];

/// One load on three nodes, on one node, and on three nodes of the peer.
#[derive(Default)]
struct Row {
    own: Rounds,
    one_node: Rounds,
    peer: Rounds,
}

/// Measures every case once per round, each on a new cluster.
pub(super) fn run(bench: &Bench, peer: Option<&Path>, rounds: u64) -> Compared {
    let mut rows = CASES.each_ref().map(|_| Row::default());
    let mut forming_seconds = Vec::new();
    let mut start_own = || -> Result<Nodes> {
        let nodes = Nodes::start(&bench.flotilla, NODES, "")?;
        forming_seconds.push(nodes.formed_in.as_secs_f64());
        Ok(nodes)
    };
    for round in 1..=rounds {
        for (case, row) in CASES.iter().zip(&mut rows) {
            println!("round {round}/{rounds}: {}", case.title);
            if case.load == FAILOVER {
                for _ in 0..KILLED_TIMES {
                    let run = start_own().and_then(|nodes| measure_failover(bench, nodes));
                    println!("    three nodes: {}", row.own.add(run));
                }
                continue;
            }
            let measure = |nodes| measure(bench, case.load, nodes);
            println!("    three nodes: {}", row.own.add(start_own().and_then(measure)));
            if matches!(case.yardsticks, [(_, Limit::CpuOfOneNode(_))]) {
                let run = Nodes::start(&bench.flotilla, 1, "").and_then(measure);
                println!("    one node: {}", row.one_node.add(run));
            }
            if let Some(peer) = peer {
                let run = Nodes::start(peer, NODES, "").and_then(measure);
                println!("    the peer: {}", row.peer.add(run));
            }
        }
    }
    println!("{}", tables(&rows, &forming_seconds));
    Compared {
        tables: page_section(&rows, &forming_seconds),
        has_own_failure: rows
            .iter()
            .any(|row| row.own.failure.is_some() || row.one_node.failure.is_some()),
    }
}

fn measure(bench: &Bench, load: &str, mut nodes: Nodes) -> Result<Figures> {
    let before = nodes.log_bytes()?;
    let report = nodes.load(bench, load)?;
    let mut figures = Figures::of(&report, Cost::Whole);
    let copies = report.number("/delivered_in_all")? * nodes.pids().len() as f64;
    if copies > 0.0 {
        figures.log_bytes = Some((nodes.log_bytes()? - before) / copies);
    }
    Ok(figures)
}

/// Kills the first node while the subscriber is connected to it.
fn measure_failover(bench: &Bench, mut nodes: Nodes) -> Result<Figures> {
    let report = nodes.load_and_kill(bench, FAILOVER, &nodes.each(Cluster::mqtt_addr))?;
    Ok(Figures::of(&report, Cost::Whole))
}

impl Row {
    /// The cells with the reached figure and the verdict. A failed run misses every target.
    fn judge(&self, limit: &Limit) -> String {
        let own = &self.own;
        let at_most = |reached: Option<f64>, most, digits, unit: &str| {
            (
                shown(reached, digits) + unit,
                reached.map(|reached| reached <= most),
            )
        };
        let cpu_ratio = |other, most| {
            let ratio = own.ratio(other, |run| run.cpu_us);
            (ratio.shown(), ratio.median().map(|reached| reached <= most))
        };
        let (reached, mut is_met) = match *limit {
            Limit::CpuOfOneNode(most) => cpu_ratio(&self.one_node, most),
            Limit::CpuOfPeer(most) => cpu_ratio(&self.peer, most),
            Limit::PerSecond(least) => {
                let rate = own.median(|run| run.per_second);
                (shown(rate, 0), rate.map(|rate| rate >= least))
            }
            Limit::P99(most) => at_most(own.median(|run| run.p99_ms), most, 1, " ms"),
            Limit::LogBytes(most) => at_most(own.median(|run| run.log_bytes), most, 0, ""),
            Limit::Cpu(most) => at_most(own.median(|run| run.core_percent), most, 1, " %"),
            Limit::Gap(most) => {
                let longest = self.longest_gap();
                at_most(longest, most, 1, &format!(" s at worst of {}", own.runs.len()))
            }
        };
        if own.failure.is_some() {
            is_met = Some(false);
        }
        format!("{reached} | {}", verdict(is_met))
    }

    /// The longest gap in seconds. `None` if a run did not disconnect the subscriber.
    fn longest_gap(&self) -> Option<f64> {
        let gaps: Option<Vec<f64>> = self.own.runs.iter().map(|run| run.latency_max_seconds).collect();
        gaps?.into_iter().reduce(f64::max)
    }

    fn cells(&self) -> String {
        let cells = [
            shown(self.own.median(|run| run.cpu_us), 3),
            self.own.ratio(&self.peer, |run| run.cpu_us).shown(),
            shown(self.own.median(|run| run.per_second), 0),
            shown(self.own.median(|run| run.p50_ms), 3),
            shown(self.own.median(|run| run.p99_ms), 3),
            shown(self.own.median(|run| run.log_bytes), 0),
        ];
        cells.join(" | ")
    }
}

/// The figures for the manual, without targets or other versions.
fn page_section(rows: &[Row], forming_seconds: &[f64]) -> String {
    let mut figures = Vec::new();
    let mut failover = String::new();
    for (case, row) in CASES.iter().zip(rows) {
        match case.yardsticks {
            [(_, Limit::Gap(_))] => {
                failover = format!(
                    "After `kill -9` of its node, a persistent subscriber got its next message from \
                     another node within {} s\n({} runs).",
                    shown(row.longest_gap(), 1),
                    row.own.runs.len()
                );
            }
            // An idle cluster has no figures per message.
            [(_, Limit::Cpu(_))] => {}
            _ => figures.push(format!(
                "`{}` | {} | {} | {}",
                case.load,
                shown(row.own.median(|run| run.cpu_us), 3),
                shown(row.own.median(|run| run.per_second), 0),
                shown(row.own.median(|run| run.p99_ms), 3)
            )),
        }
    }
    format!(
        "{}\n{failover} Three empty nodes formed a cluster within {} s ({} runs).\n",
        table("`flotilla bench` | CPU µs | per second | p99 ms", figures),
        shown(forming_seconds.iter().copied().reduce(f64::max), 1),
        forming_seconds.len()
    )
}

/// The targets, all figures and the failures, for the terminal.
fn tables(rows: &[Row], forming_seconds: &[f64]) -> String {
    let mut targets = Vec::new();
    let mut figures = Vec::new();
    let mut failures = String::new();
    for (case, row) in CASES.iter().zip(rows) {
        for (yardstick, limit) in case.yardsticks {
            targets.push(format!("{} | {yardstick} | {}", case.title, row.judge(limit)));
        }
        figures.push(format!("`{}` | {}", case.load, row.cells()));
        failures += &row.own.failure_note("Flotilla", case.load);
        failures += &row.one_node.failure_note("One node", case.load);
        failures += &row.peer.failure_note("The peer", case.load);
    }
    let longest = forming_seconds.iter().copied().reduce(f64::max);
    targets.push(format!(
        "Three empty nodes form a cluster, {} times | all ready within 10 s | {} s at worst | {}",
        forming_seconds.len(),
        shown(longest, 1),
        verdict(longest.map(|longest| longest <= 10.0))
    ));
    let heading = "`flotilla bench` on three nodes | CPU µs per message | ÷ the peer | messages/s \
                   | p50 ms | p99 ms | log bytes per message and replica";
    table("load on three nodes | target | reached | met", targets) + &table(heading, figures) + &failures
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::bench::Report;

    fn run(report: Value) -> Result<Figures> {
        Ok(Figures::of(&Report::new(report)?, Cost::Whole))
    }

    #[test]
    fn a_missed_yardstick_is_reported() {
        let with_cpu = |cpu: f64| {
            run(json!({
                "broker": {"cpu_us_per_message": cpu, "cpu_seconds": 1.0}, "seconds": 10.0,
                "delivered_per_second": 9000.0, "latency_us": {"p50": 1000.0, "p99": 25_000.0}, "lost": 0,
            }))
        };
        let mut row = Row::default();
        row.own.add(with_cpu(3.0));
        row.one_node.add(with_cpu(1.0));
        row.peer.add(with_cpu(7.0));
        for (limit, verdict) in [
            (Limit::CpuOfOneNode(1.8), "| no"),
            (Limit::PerSecond(8000.0), "| yes"),
            (Limit::LogBytes(300.0), "| not measured"),
            (Limit::P99(20.0), "| no"),
            (Limit::CpuOfPeer(0.5), "| yes"),
            (Limit::Cpu(5.0), "| no"),
            (Limit::Gap(5.0), "| not measured"),
        ] {
            assert!(row.judge(&limit).ends_with(verdict), "{}", row.judge(&limit));
        }
    }

    #[test]
    fn a_lost_message_misses_the_failover_yardstick() {
        let of = |lost: u64, gap_us: f64| json!({"lost": lost, "latency_us": {"max": gap_us}});
        for (second, verdict) in [
            (of(0, 4e6), "| yes"),
            (of(0, 6e6), "| no"),
            (of(1, 2e6), "| no"),
            (json!({"lost": 0}), "| not measured"),
        ] {
            let mut row = Row::default();
            row.own.add(run(of(0, 2e6)));
            row.own.add(run(second));
            let cells = row.judge(&Limit::Gap(5.0));
            assert!(cells.ends_with(verdict), "{cells}");
        }
    }
}
