//! The goals of scaling out. A goal is left out if its clusters were not measured.

use super::idle::IdleCpu;
use super::tables::{FLEET, Metric, Run};
use crate::page;

const VISITS: [&str; 2] = ["clean visit", "persistent visit"];

/// A figure and its upper limit.
pub(super) struct Goal {
    what: String,
    limit: f64,
    reached: f64,
}

impl Goal {
    /// A figure of zero means that nothing was counted.
    pub(super) fn is_met(&self) -> bool {
        self.reached > 0.0 && self.reached <= self.limit
    }
}

pub(super) fn judge(runs: &[Run], idle: Option<&IdleCpu>) -> Vec<Goal> {
    let mut goals = Vec::new();
    let mut add = |what: &str, limit, reached: Option<f64>| {
        let what = what.to_owned();
        goals.extend(reached.map(|reached| Goal { what, limit, reached }));
    };
    let find = |is_simulated, nodes| {
        let is_it = |run: &&Run| run.is_simulated == is_simulated && run.nodes == nodes;
        runs.iter().find(is_it)
    };
    let most_syncs = |visits: &[&str]| {
        let syncs = runs.iter().filter_map(|run| mean(run, visits, Metric::Syncs));
        // A visit takes a whole number of syncs. The rest is periodic work, such as checkpoints.
        syncs.reduce(f64::max).map(f64::round)
    };
    add("Syncs for a visit, at any size", 8.0, most_syncs(&VISITS));
    add(
        "Syncs for a clean visit, at any size",
        6.0,
        most_syncs(&VISITS[..1]),
    );
    add(
        "Syncs for a persistent visit, at any size",
        9.0,
        most_syncs(&VISITS[1..]),
    );
    let log_bytes = |nodes| mean(find(false, nodes)?, &VISITS, Metric::LogBytes);
    add(
        "Log bytes for a visit, 9 nodes ÷ 3",
        1.2,
        ratio(log_bytes(9), log_bytes(3)),
    );
    for (name, metric) in [
        ("Entries", Metric::Entries),
        ("Log bytes", Metric::LogBytes),
        ("Memory above idle", Metric::Memory),
    ] {
        let busiest = |nodes| Some(find(true, nodes)?.figure(FLEET, metric)?.busiest);
        let what = format!("{name} of the busiest node with the same fleet, 27 nodes ÷ 3");
        add(&what, 1.0 / 6.0, ratio(busiest(27), busiest(3)));
    }
    let cpu = |index: usize| ratio(Some(idle?.own[index]), Some(idle?.beside?[0]));
    add("Idle CPU with 16 shards ÷ `--beside` with 16", 0.5, cpu(0));
    add("Idle CPU with 64 shards ÷ `--beside` with 16", 1.5, cpu(1));
    goals
}

/// The whole cluster's figure, averaged over these rows.
fn mean(run: &Run, rows: &[&str], metric: Metric) -> Option<f64> {
    let figures = rows.iter().map(|row| Some(run.figure(row, metric)?.cluster));
    Some(figures.sum::<Option<f64>>()? / rows.len() as f64)
}

fn ratio(figure: Option<f64>, base: Option<f64>) -> Option<f64> {
    Some(figure? / base?)
}

pub(super) fn table(goals: &[Goal]) -> String {
    let shown = |value: f64| (value * 1000.0).round() / 1000.0;
    let rows = goals.iter().map(|goal| {
        let verdict = page::verdict(Some(goal.is_met()));
        format!(
            "{} | {} | {} | {verdict}",
            goal.what,
            shown(goal.limit),
            shown(goal.reached)
        )
    });
    page::table("goal | at most | reached | met", rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A simulated cluster whose busiest node has these figures for the fleet.
    fn fleet(nodes: u64, [entries, log_bytes, memory]: [f64; 3]) -> Run {
        let figures = [entries, 1.0, 1.0, log_bytes, memory];
        let figures = figures.map(|busiest| json!({"cluster": 1.0, "busiest": busiest}));
        Run::parse(
            true,
            nodes,
            1000,
            &json!([{"name": FLEET, "figures": figures}]).to_string(),
        )
        .unwrap()
    }

    #[test]
    fn the_busiest_of_27_nodes_needs_a_sixth_and_a_count() {
        let runs = [fleet(3, [6.0, 600.0, 6000.0]), fleet(27, [0.9, 101.0, 0.0])];
        let met: Vec<bool> = judge(&runs, None).iter().map(Goal::is_met).collect();
        assert_eq!(met, [true, false, false]);
        assert!(judge(&runs[..1], None).is_empty());
    }
}
