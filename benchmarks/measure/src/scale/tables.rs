//! The counts of one cluster, and the tables that show several clusters side by side.

use std::fmt::Write as _;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{DEFAULT_SHARDS, MANY_SHARDS};

/// The figures of a row, in the order of the load's output.
#[derive(Clone, Copy)]
pub(super) enum Metric {
    Entries,
    Syncs,
    Calls,
    LogBytes,
    Memory,
}

/// The row with the cost of a device that stays connected. Only this row has the memory.
pub(super) const FLEET: &str = "device of the fleet";

/// The result of the load on one cluster.
pub(super) struct Run {
    pub(super) is_simulated: bool,
    pub(super) nodes: u64,
    devices: u64,
    rows: Vec<Value>,
}

/// The cost of one operation.
#[derive(Clone, Copy)]
pub(super) struct Figure {
    pub(super) cluster: f64,
    pub(super) busiest: f64,
}

impl Run {
    pub(super) fn parse(is_simulated: bool, nodes: u64, devices: u64, output: &str) -> Result<Self> {
        let rows = serde_json::from_str(output).with_context(|| format!("the load printed: {output}"))?;
        Ok(Self {
            is_simulated,
            nodes,
            devices,
            rows,
        })
    }

    pub(super) fn figure(&self, row: &str, metric: Metric) -> Option<Figure> {
        let row = self.rows.iter().find(|other| other["name"] == row)?;
        let figure = &row["figures"][metric as usize];
        Some(Figure {
            cluster: figure["cluster"].as_f64()?,
            busiest: figure["busiest"].as_f64()?,
        })
    }
}

/// One table for the real clusters, and one for the simulated ones.
pub(super) fn of(runs: &[Run]) -> String {
    let mut text = String::new();
    for (is_simulated, title, shards) in [
        (false, "Real processes", DEFAULT_SHARDS),
        (true, "Simulated nodes", MANY_SHARDS),
    ] {
        let runs: Vec<&Run> = runs
            .iter()
            .filter(|run| run.is_simulated == is_simulated)
            .collect();
        let Some(first) = runs.first() else { continue };
        let fleets = runs.iter().map(|run| format!("{} on {}", run.devices, run.nodes));
        let fleets = fleets.collect::<Vec<_>>().join(", ");
        let _ = writeln!(
            text,
            "\n{title}, {shards} shards. Devices of the fleet: {fleets} nodes. Each cell has the whole cluster / the busiest node.\n\n\
             | for one | nodes | entries | syncs | calls | log bytes | bytes of memory |\n|---|--:|--:|--:|--:|--:|--:|"
        );
        for row in first.rows.iter().filter_map(|row| row["name"].as_str()) {
            runs.iter().for_each(|run| text += &line(run, row));
        }
    }
    text
}

fn line(run: &Run, row: &str) -> String {
    let cell = |(metric, digits): (Metric, usize)| {
        // Subtracting the idle work can leave a small negative rest.
        let shown = |value: f64, digits| format!("{:.digits$}", value.max(0.0));
        run.figure(row, metric).map_or(String::new(), |figure| {
            format!(
                "{} / {}",
                shown(figure.cluster, digits),
                shown(figure.busiest, 2 * digits)
            )
        })
    };
    let cells = [
        (Metric::Entries, 1),
        (Metric::Syncs, 1),
        (Metric::Calls, 1),
        (Metric::LogBytes, 0),
        (Metric::Memory, 0),
    ];
    format!("| {row} | {} | {} |\n", run.nodes, cells.map(cell).join(" | "))
}
