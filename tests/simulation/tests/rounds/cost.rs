//! The log entries, syncs and calls that a report causes, and its latency.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use simulator::{Counts, Fault, NodeRecorder, Options, World, for_seeds_up_to, is_caught, run};

use super::fleet::Fleet;
use super::{NODES, steady, three};

/// Number of reports that are counted.
const REPORTS: usize = 3000;
/// Limit for the 99th percentile of deliveries and of acknowledgements.
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(30);

/// The nodes' clocks, and the limits for one report on all nodes together.
#[derive(Clone, Copy)]
struct Case {
    /// Whether the rounds are as long as on a node that has no cores to spare.
    has_longest_rounds: bool,
    latency_max: Duration,
    ahead_ms: [u64; NODES],
    /// Each replica counts an entry.
    entries_max: f64,
    syncs_max: f64,
    calls_max: f64,
}

const EQUAL_CLOCKS: Case = Case {
    has_longest_rounds: true,
    latency_max: LATENCY_MAX,
    ahead_ms: [0; NODES],
    entries_max: 1.2,
    syncs_max: 0.3,
    calls_max: 0.75,
};

/// The first two nodes still meet in a round, and the third misses it.
const DIFFERENT_CLOCKS: Case = Case {
    ahead_ms: [0, 2, 7],
    entries_max: 1.2,
    syncs_max: 0.8,
    calls_max: 1.4,
    ..EQUAL_CLOCKS
};

/// The load takes only a part of the nodes' time, so it gets shorter rounds.
const OWN_LENGTH: Case = Case {
    has_longest_rounds: false,
    latency_max: Duration::from_millis(20),
    entries_max: 1.9,
    syncs_max: 0.7,
    calls_max: 1.5,
    ..EQUAL_CLOCKS
};

/// The entries, syncs and calls for each of the events since `before`.
pub(super) fn cost_of_each(recorder: &NodeRecorder, before: Counts, events: usize) -> [f64; 3] {
    let after = recorder.totals();
    [0_usize, 1, 2].map(|metric| (after[metric] - before[metric]) / events as f64)
}

pub(super) fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

async fn count(world: Arc<World>, recorder: Arc<NodeRecorder>, case: Case) -> Result<()> {
    for (node, ahead_ms) in world.nodes().zip(case.ahead_ms) {
        world.fault(Fault::ClockJump(node, Duration::from_millis(ahead_ms)));
    }
    steady(&world).await?;
    let mut fleet = Fleet::without_devices().await?;
    fleet.start_devices(world.options.seed).await?;

    let first = fleet.reports.count();
    let began_ms = world.elapsed_ms();
    let before = recorder.totals();
    fleet.reports.wait_for_more(REPORTS).await?;
    let reports = fleet.reports.count() - first;
    let rate = reports as u64 * 1000 / (world.elapsed_ms() - began_ms);
    let [entries, syncs, calls] = cost_of_each(&recorder, before, reports);

    let p99 = p99(fleet.finish().await?[first..first + reports].to_vec());
    let figures = format!(
        "{entries:.2} entries, {syncs:.2} syncs and {calls:.2} calls each at {rate} a second, p99 {p99:?}"
    );
    println!("{figures}");
    ensure!(
        entries > 0.0 && syncs > 0.0 && calls > 0.0,
        "a metric is not counted: {figures}"
    );
    ensure!(
        entries <= case.entries_max && syncs <= case.syncs_max && calls <= case.calls_max,
        "reports cost too much: {figures}"
    );
    ensure!(p99 < case.latency_max, "reports are late: {figures}");
    Ok(())
}

fn check(mut options: Options, case: Case) -> Result<()> {
    options.faults.eager_rounds |= case.has_longest_rounds;
    let recorder = Arc::new(NodeRecorder::default());
    recorder.record(|| run(&options, |world| count(world, recorder.clone(), case)))
}

#[test]
fn reports_share_entries_syncs_and_calls() {
    for_seeds_up_to(1, "reports_share_entries_syncs_and_calls", |seed| {
        check(three(seed), EQUAL_CLOCKS)
    });
}

#[test]
fn reports_share_entries_if_clocks_differ() {
    for_seeds_up_to(1, "reports_share_entries_if_clocks_differ", |seed| {
        check(three(seed), DIFFERENT_CLOCKS)
    });
}

#[test]
fn a_middle_load_shares_entries_in_short_rounds() {
    for_seeds_up_to(1, "a_middle_load_shares_entries_in_short_rounds", |seed| {
        check(three(seed), OWN_LENGTH)
    });
}

#[test]
fn the_longest_rounds_for_a_middle_load_are_caught() {
    is_caught("reports are late", |seed| {
        let mut options = three(seed);
        options.faults.eager_rounds = true;
        check(options, OWN_LENGTH)
    });
}

#[test]
fn a_round_for_each_report_is_caught() {
    is_caught("reports cost too much", |seed| {
        let mut options = three(seed);
        options.faults.no_rounds = true;
        check(options, OWN_LENGTH)
    });
}
