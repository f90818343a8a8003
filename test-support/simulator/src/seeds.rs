//! Chooses the seeds of each test, and adds the command that repeats a failure.

use std::iter::repeat_with;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{available_parallelism, scope};
use std::time::Instant;

use anyhow::Result;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::process::{Launcher, Outcome};

/// Seeds of a test, unless the environment says otherwise.
const SEEDS: u64 = 2;
/// Seeds in which a fault injection must be noticed.
const TO_CATCH: u64 = 30;

pub(crate) fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is not a number: {text}")),
    )
}

/// Stamps log lines with the simulated time.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        write!(out, "{:>8} ms ", elapsed.as_millis())
    }
}

/// Prints the nodes' logs if RUST_LOG is set; `turmoil=info` adds the name of each node.
pub(crate) fn print_logs() {
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_timer(SimulatedTime)
        .with_test_writer()
        .init();
}

/// Runs the usual number of seeds: see `for_seeds_up_to`.
///
/// # Panics
/// A seed has failed.
pub fn for_seeds(name: &str, run: impl Fn(u64) -> Result<()> + Sync) {
    for_seeds_up_to(SEEDS, name, run);
}

/// Runs the seeds from 1 to `last` on all cores. `SIMULATION_FIRST` and `SIMULATION_SEEDS` choose
/// others, and `SIMULATION_SEED` a single one.
///
/// # Panics
/// A seed has failed. The message has the command that repeats it.
pub fn for_seeds_up_to(last: u64, name: &str, run: impl Fn(u64) -> Result<()> + Sync) {
    let Some(launcher) = Launcher::new(&run) else {
        return;
    };
    let begun = Instant::now();
    let (first, count) = match number("SIMULATION_SEED") {
        Some(seed) => (seed, 1),
        None => (
            number("SIMULATION_FIRST").unwrap_or(1),
            number("SIMULATION_SEEDS").unwrap_or(last),
        ),
    };
    let outcomes = run_on_all_cores(&launcher, name, first..first + count);
    let simulated_s = outcomes.iter().map(|outcome| outcome.simulated_ms).sum::<u64>() / 1000;
    let (seeds, took) = (outcomes.len(), begun.elapsed());
    println!("simulation | {name} | {seeds} from {first} | {simulated_s} s | {took:.0?}");
    let failed = outcomes.iter().filter(|outcome| !outcome.causes.is_empty());
    let failed: Vec<u64> = failed.map(|outcome| outcome.seed).collect();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed\nRepeat with: SIMULATION_SEED={} cargo xtask test {name}",
        failed[0]
    );
}

/// Runs one seed, whatever the environment says.
///
/// # Panics
/// The seed has failed.
pub fn for_seed(seed: u64, run: impl Fn(u64) -> Result<()> + Sync) {
    let Some(launcher) = Launcher::new(&run) else {
        return;
    };
    let causes = launcher.run(seed).causes;
    assert!(causes.is_empty(), "{}", causes.join("\n\n"));
}

fn run_on_all_cores(launcher: &Launcher, name: &str, seeds: Range<u64>) -> Vec<Outcome> {
    let next = AtomicU64::new(seeds.start);
    let work = || -> Vec<Outcome> {
        let due =
            repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| seeds.contains(seed));
        due.map(|seed| run_and_print(launcher, name, seed)).collect()
    };
    let cores = available_parallelism().map_or(1, usize::from);
    scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|outcomes| outcomes.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

fn run_and_print(launcher: &Launcher, name: &str, seed: u64) -> Outcome {
    let outcome = launcher.run(seed);
    let Outcome { causes, digest, .. } = &outcome;
    if causes.is_empty() {
        println!("{name}: seed {seed} passed, digest {digest:016x}");
    } else {
        println!(
            "{}\n{name}: seed {seed} FAILED, digest {digest:016x}",
            causes.join("\n\n")
        );
    }
    outcome
}

/// The system that the process of a seed sees.
#[derive(Clone, Copy, PartialEq)]
pub enum System {
    /// Random numbers come from the seed, and real time stands still.
    Fixed,
    /// Fault injection: the real random numbers and clocks.
    Real,
}

/// Runs a seed alone, and again after the seed before it. Returns whether both digests are equal.
/// It must be the only simulation of its test.
///
/// # Panics
/// The seed has not run to its end.
pub fn repeats(seed: u64, system: System, run: impl Fn(u64) -> Result<()> + Sync) -> bool {
    let mut launcher = Launcher::new(&run).expect("the test has another simulation");
    launcher.uses_real_system = system == System::Real;
    let [alone, _, again] = [seed, seed - 1, seed].map(|seed| run_and_print(&launcher, "replay", seed));
    assert!(
        alone.simulated_ms > 0 && again.simulated_ms > 0,
        "seed {seed} has not run to its end"
    );
    alone.digest == again.digest
}

/// Runs seeds with a fault injection until one fails with this text in its error. Other failures do
/// not count: they would prove nothing about the injected fault.
///
/// # Panics
/// No seed failed in this way.
pub fn is_caught(expected: &str, run: impl Fn(u64) -> Result<()> + Sync) {
    let Some(launcher) = Launcher::new(&run) else {
        return;
    };
    let mut others = Vec::new();
    for seed in 1..=TO_CATCH {
        let outcome = launcher.run(seed);
        assert!(outcome.simulated_ms > 0, "seed {seed}: {:?}", outcome.causes);
        // The outermost context is the log of the run.
        let Some((_, causes)) = outcome.causes.split_first() else {
            continue;
        };
        let causes = causes.join(": ");
        if causes.contains(expected) {
            println!("seed {seed}: {causes}");
            return;
        }
        println!("seed {seed}, for another reason: {causes}");
        others.push(format!("seed {seed}: {causes}"));
    }
    panic!(
        "none of {TO_CATCH} seeds failed with `{expected}`; other failures:\n{}",
        others.join("\n")
    );
}
