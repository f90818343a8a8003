//! `cargo xtask compare --everyday`: the cost of a fleet that reports far below saturation.

use std::path::Path;

use anyhow::Result;

use super::Compared;
use super::cases::Cost;
use super::rounds::{Figures, Rounds};
use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page::{shown, table};

const LOAD: &str = "workers --persistent --qos 1 --publishers 9000";
/// Numbers of nodes, and reports per second.
const CASES: [(usize, u32); 4] = [(3, 500), (3, 2000), (3, 10_000), (1, 2000)];

/// Measures each case on new nodes. This program and the peer take turns.
pub(super) fn run(bench: &Bench, peer: Option<&Path>, rounds: u64) -> Compared {
    let mut rows = Vec::new();
    let mut failures = String::new();
    let mut has_own_failure = false;
    for (nodes, rate) in CASES {
        let load = format!("{LOAD} --rate {rate}");
        let measure = |program: &Path| -> Result<Figures> {
            let report = Nodes::start(program, nodes, "")?.load(bench, &load)?;
            Ok(Figures::of(&report, Cost::Whole))
        };
        let mut own = Rounds::default();
        let mut other = Rounds::default();
        for round in 1..=rounds {
            println!("round {round}/{rounds}: {rate} reports/s, nodes: {nodes}");
            println!("    Flotilla: {}", own.add(measure(bench.flotilla.as_path())));
            if let Some(peer) = peer {
                println!("    the peer: {}", other.add(measure(peer)));
            }
        }
        rows.push(format!("{nodes} | {rate} | {}", cells(&own, &other)));
        failures += &own.failure_note("Flotilla", &load);
        failures += &other.failure_note("The peer", &load);
        has_own_failure |= own.failure.is_some();
    }
    let heading = "nodes | reports/s | cores, all nodes together | CPU µs | CPU ÷ the peer | p99 ms";
    Compared {
        tables: table(heading, rows) + &failures,
        has_own_failure,
    }
}

fn cells(own: &Rounds, peer: &Rounds) -> String {
    let cores = own.median(|run| run.core_percent).map(|percent| percent / 100.0);
    let cells = [
        shown(cores, 2),
        shown(own.median(|run| run.cpu_us), 0),
        own.ratio(peer, |run| run.cpu_us).shown(),
        shown(own.median(|run| run.p99_ms), 1),
    ];
    cells.join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_cores_cpu_time_ratio_and_latency() {
        let [own, peer] = [600.0, 1500.0].map(|cpu_us| Rounds {
            runs: vec![Figures {
                cpu_us: Some(cpu_us),
                core_percent: Some(30.0),
                p99_ms: Some(12.0),
                ..Figures::default()
            }],
            failure: None,
        });
        assert_eq!(cells(&own, &peer), "0.30 | 600 | 0.40 (0.40–0.40) | 12.0");
    }
}
