//! Chooses the seeds of each test, and adds the command that repeats a failure.

use std::cell::Cell;
use std::iter::repeat_with;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{available_parallelism, scope};
use std::time::Instant;

use anyhow::Result;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Seeds of a test, unless the environment says otherwise.
const SEEDS: u64 = 2;
/// Seeds in which a fault injection must be noticed.
const TO_CATCH: u64 = 30;

thread_local! {
    /// Simulated time of this thread's runs for the present seed.
    static SIMULATED_MS: Cell<u64> = const { Cell::new(0) };
}

/// Adds the simulated time of a run.
pub(crate) fn simulated(milliseconds: u64) {
    SIMULATED_MS.with(|all| all.set(all.get() + milliseconds));
}

fn number(name: &str) -> Option<u64> {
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
pub fn print_logs() {
    // Another test may have done this already.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_timer(SimulatedTime)
        .with_test_writer()
        .try_init();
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
    print_logs();
    let begun = Instant::now();
    let (first, count) = match number("SIMULATION_SEED") {
        Some(seed) => (seed, 1),
        None => (
            number("SIMULATION_FIRST").unwrap_or(1),
            number("SIMULATION_SEEDS").unwrap_or(last),
        ),
    };
    let is_due = |seed: &u64| *seed < first + count;
    let next = AtomicU64::new(first);
    let work = || -> Vec<Outcome> {
        let seeds = repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(is_due);
        seeds.map(|seed| Outcome::of(name, seed, &run)).collect()
    };
    let cores = available_parallelism().map_or(1, usize::from);
    let outcomes: Vec<Outcome> = scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|outcomes| outcomes.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    });
    let simulated_s = outcomes.iter().map(|outcome| outcome.simulated_ms).sum::<u64>() / 1000;
    let (seeds, took) = (outcomes.len(), begun.elapsed());
    println!("simulation | {name} | {seeds} from {first} | {simulated_s} s | {took:.0?}");
    let failed = outcomes.iter().filter(|outcome| !outcome.has_passed);
    let failed: Vec<u64> = failed.map(|outcome| outcome.seed).collect();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed\nRepeat with: SIMULATION_SEED={} cargo xtask test {name}",
        failed[0]
    );
}

struct Outcome {
    seed: u64,
    has_passed: bool,
    simulated_ms: u64,
}

impl Outcome {
    /// Runs a seed, and prints its result.
    fn of(name: &str, seed: u64, run: impl Fn(u64) -> Result<()>) -> Self {
        let result = run(seed);
        match &result {
            Ok(()) => println!("{name}: seed {seed} passed"),
            Err(error) => {
                let causes: Vec<String> = error.chain().map(ToString::to_string).collect();
                println!("{}\n{name}: seed {seed} FAILED", causes.join("\n\n"));
            }
        }
        Self {
            seed,
            has_passed: result.is_ok(),
            simulated_ms: SIMULATED_MS.take(),
        }
    }
}

/// Runs seeds with a fault injection until one fails with this text in its error. Other failures do
/// not count: they would prove nothing about the injected fault.
///
/// # Panics
/// No seed failed in this way.
pub fn is_caught(expected: &str, run: impl Fn(u64) -> Result<()>) {
    print_logs();
    let mut others = Vec::new();
    for seed in 1..=TO_CATCH {
        let Err(error) = run(seed) else { continue };
        // The outermost context is the log of the run.
        let causes: Vec<String> = error.chain().skip(1).map(ToString::to_string).collect();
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
