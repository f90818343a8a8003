//! `cargo xtask compare --cluster`: saturating loads, takeovers and a failover on three nodes.

use std::path::Path;

use anyhow::Result;
use harness::Cluster;

use super::Compared;
use super::cases::Cost;
use super::peer::Peer;
use super::rounds::{Figures, Rounds};
use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page::{shown, table};

const NODES: usize = 3;
/// Publishers and their subscribers are on different nodes.
const LOADS: [&str; 6] = [
    "pairs --pairs 10 --qos 0 --window 200",
    "pairs --pairs 10 --qos 1 --window 16",
    "pairs --pairs 64 --qos 1 --window 16 --persistent",
    "pairs --pairs 10 --qos 1 --rate 500 --persistent",
    "subscribe --connections 3 --rate 20",
    "takeover --connections 64",
];
/// The load during which the first node is killed.
const FAILOVER: &str = "failover";

/// One load on this version and on the peer.
#[derive(Default)]
struct Row {
    own: Rounds,
    peer: Rounds,
}

/// Measures every load once per round, each on a new cluster.
pub(super) fn run(bench: &Bench, peer: Option<&Peer>, rounds: u64) -> Compared {
    let mut rows = LOADS.map(|_| Row::default());
    let mut failovers = Rounds::default();
    for round in 1..=rounds {
        for (load, row) in LOADS.iter().zip(&mut rows) {
            let result = row.own.add(measure(bench, load, &bench.flotilla));
            println!("round {round}/{rounds}: {load}: {result}");
            if let Some(peer) = peer {
                let result = row.peer.add(measure(bench, load, &peer.program));
                println!("    {}: {result}", peer.name);
            }
        }
        let result = failovers.add(measure_failover(bench));
        println!("round {round}/{rounds}: {FAILOVER}: {result}");
    }
    Compared {
        tables: load_table(&rows, peer) + &failover_paragraph(&failovers),
        has_own_failure: failovers.failure.is_some() || rows.iter().any(|row| row.own.failure.is_some()),
    }
}

fn measure(bench: &Bench, load: &str, program: &Path) -> Result<Figures> {
    let report = Nodes::start(program, NODES, "")?.load(bench, load)?;
    Ok(Figures::of(&report, Cost::Whole))
}

/// Kills the first node while the subscriber is connected to it.
fn measure_failover(bench: &Bench) -> Result<Figures> {
    let mut nodes = Nodes::start(&bench.flotilla, NODES, "")?;
    let report = nodes.load_and_kill(bench, FAILOVER, &nodes.each(Cluster::mqtt_addr))?;
    Ok(Figures::of(&report, Cost::Whole))
}

fn load_table(rows: &[Row], peer: Option<&Peer>) -> String {
    let mut heading = "`flotilla bench` | CPU µs | per second | p99 ms".to_owned();
    if let Some(peer) = peer {
        heading += &format!(" | CPU ÷ {} | its p99 ms", peer.name);
    }
    let mut lines = Vec::new();
    let mut failures = String::new();
    for (load, row) in LOADS.iter().zip(rows) {
        let mut cells = vec![
            format!("`{load}`"),
            shown(row.own.median(|run| run.cpu_us), 1),
            shown(row.own.median(|run| run.per_second), 0),
            shown(row.own.median(|run| run.p99_ms), 1),
        ];
        failures += &row.own.failure_note("Flotilla", load);
        if let Some(peer) = peer {
            cells.push(row.own.ratio(&row.peer, |run| run.cpu_us).shown());
            cells.push(shown(row.peer.median(|run| run.p99_ms), 1));
            failures += &row.peer.failure_note(&peer.name, load);
        }
        lines.push(cells.join(" | "));
    }
    table(&heading, lines) + &failures
}

/// The longest gap of all runs. It is unknown if one has failed, or has not disconnected the subscriber.
fn failover_paragraph(failovers: &Rounds) -> String {
    let gaps: Option<Vec<f64>> = failovers.runs.iter().map(|run| run.latency_max_seconds).collect();
    let longest = gaps.and_then(|gaps| gaps.into_iter().reduce(f64::max));
    format!(
        "\nAfter `kill -9` of its node, a persistent subscriber got its next message from another node \
         within {} s (worst of {}).\n{}",
        shown(longest, 1),
        failovers.runs.len(),
        failovers.failure_note("Flotilla", FAILOVER)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::bench::Report;

    #[test]
    fn the_worst_failover_is_reported() {
        let of = |lost: u64, gap_us: f64| json!({"lost": lost, "latency_us": {"max": gap_us}});
        for (second, expected) in [
            (of(0, 1e6), "within 2.0 s (worst of 2)"),
            (of(0, 6e6), "within 6.0 s"),
            (of(3, 2e6), "3 messages were lost"),
            (json!({"lost": 0}), "within - s"),
        ] {
            let mut failovers = Rounds::default();
            for report in [of(0, 2e6), second] {
                failovers.add(Report::new(report).map(|report| Figures::of(&report, Cost::Whole)));
            }
            let text = failover_paragraph(&failovers);
            assert!(text.contains(expected), "{text}");
        }
    }
}
