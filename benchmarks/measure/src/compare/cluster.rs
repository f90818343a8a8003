//! `cargo xtask compare --cluster`: saturating loads and takeovers on three nodes.

use std::path::Path;

use anyhow::Result;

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

/// One load on this version and on the peer.
#[derive(Default)]
struct Row {
    own: Rounds,
    peer: Rounds,
}

/// Measures every load once per round, each on a new cluster.
pub(super) fn run(bench: &Bench, peer: Option<&Peer>, rounds: u64) -> Compared {
    let mut rows = LOADS.map(|_| Row::default());
    for round in 1..=rounds {
        for (load, row) in LOADS.iter().zip(&mut rows) {
            let result = row.own.add(measure(bench, load, &bench.flotilla));
            println!("round {round}/{rounds}: {load}: {result}");
            if let Some(peer) = peer {
                let result = row.peer.add(measure(bench, load, &peer.program));
                println!("    {}: {result}", peer.name);
            }
        }
    }
    Compared {
        tables: load_table(&rows, peer),
        has_own_failure: rows.iter().any(|row| row.own.failure.is_some()),
        ..Compared::default()
    }
}

fn measure(bench: &Bench, load: &str, program: &Path) -> Result<Figures> {
    let report = Nodes::start(program, NODES, "")?.load(bench, load)?;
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
