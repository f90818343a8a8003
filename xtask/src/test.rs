//! `cargo xtask test`: installs the tools that the tests need, and runs all of them: unit tests,
//! deployment files, conformance, real clients, real and simulated clusters with faults, data of
//! older versions, `kill -9` under load, and a short run of the fuzzer.

use std::process::Command;

use anyhow::Result;

use crate::step::{self, cargo};
use crate::{fuzz, judges, tools, verify};

const FUZZ_SECONDS: u64 = 60;
/// Seeds of each simulation. `cargo xtask simulate` runs more.
const SIMULATION_SEEDS: &str = "2";
/// Conformance tests that start their own broker. In a cluster they would test nothing new.
const NOT_OVER_NODES: [&str; 1] = ["restart::"];

/// Runs all phases, and stops at the first one that fails.
pub(crate) fn run() -> Result<()> {
    verify::build()?;
    // Before the tools: they change the build, and the result of `verify` would no longer count.
    verify::run_unit_tests()?;
    tools::install()?;
    // The tools for the deployment files are downloaded while the simulations use the processor.
    step::beside(judges::install, || {
        let mut simulation = tests(&["simulation"]);
        step::run("simulation", simulation.env("SIMULATION_SEEDS", SIMULATION_SEEDS))
    })?;
    step::run("deployment files", &mut tests(&["deploy"]))?;
    step::run(
        "broker tests",
        &mut tests(&["access-tests", "clients", "mutation", "operator", "hostile"]),
    )?;
    step::run("conformance", two_tests_per_core(&mut tests(&["conformance"])))?;
    step::run("conformance over five nodes", &mut conformance_over(5))?;
    step::run("crash", &mut tests(&["crash"]))?;
    step::run("cluster", &mut tests(&["cluster-tests"]))?;
    step::run("integrations", &mut tests(&["integration-tests"]))?;
    step::run("data of older versions", &mut tests(&["upgrade-tests"]))?;
    fuzz::all(FUZZ_SECONDS)?;
    println!("\ntest: all good");
    Ok(())
}

/// `cargo xtask five-nodes`: the tests of one broker, with clients on nodes that lack their shard.
pub(crate) fn on_five_nodes() -> Result<()> {
    verify::build()?;
    step::run("conformance over five nodes", &mut conformance_over(5))?;
    let mut command = tests(&["access-tests", "operator"]);
    command.env("FLOTILLA_BROKER_NODES", "5");
    // Each test starts a cluster of its own.
    step::run("access and operator", at_a_time(&mut command, 2))
}

/// The conformance tests with consecutive connections on different nodes of a cluster. They run in
/// one process, so that they share the cluster.
fn conformance_over(nodes: usize) -> Command {
    let mut command = cargo();
    command.args([
        "test",
        "--workspace",
        "--locked",
        "--no-fail-fast",
        "--test",
        "conformance",
    ]);
    command.arg("--");
    command.args(NOT_OVER_NODES.iter().flat_map(|name| ["--skip", name]));
    command.env("FLOTILLA_CONFORMANCE_NODES", nodes.to_string());
    two_tests_per_core(&mut command);
    command
}

/// Runs two tests on each core. This suits tests that mostly wait, for example for an expiry.
fn two_tests_per_core(command: &mut Command) -> &mut Command {
    at_a_time(
        command,
        2 * std::thread::available_parallelism().map_or(1, usize::from),
    )
}

/// Sets the number of tests that run at the same time, with nextest and without.
fn at_a_time(command: &mut Command, tests: usize) -> &mut Command {
    command.envs(["NEXTEST_TEST_THREADS", "RUST_TEST_THREADS"].map(|name| (name, tests.to_string())))
}

/// The tests of these packages, built as part of the whole workspace.
pub(crate) fn tests(packages: &[&str]) -> Command {
    if verify::has_nextest() {
        return verify::nextest(&verify::filter_of(packages));
    }
    let mut command = cargo();
    command.args(["test", "--locked", "--no-fail-fast"]);
    command.args(packages.iter().flat_map(|name| ["--package", name]));
    command
}
