//! `cargo xtask test`: installs the tools that the tests need, and runs all of them: unit tests,
//! deployment files, conformance, real clients, real and simulated clusters with faults, data of
//! older versions, `kill -9` under load, and a short run of the fuzzer.

use std::process::Command;

use anyhow::{Result, ensure};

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
    std::thread::scope(|scope| {
        let judges = scope.spawn(judges::install);
        let mut simulation = tests(&["simulation"]);
        step::run("simulation", simulation.env("SIMULATION_SEEDS", SIMULATION_SEEDS))?;
        judges
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    step::run("deployment files", &mut tests(&["deploy"]))?;
    step::run(
        "broker tests",
        &mut tests(&[
            "access-tests",
            "conformance",
            "clients",
            "mutation",
            "operator",
            "hostile",
        ]),
    )?;
    step::run("conformance over three nodes", &mut conformance_over(3))?;
    step::run("crash", &mut tests(&["crash"]))?;
    step::run("cluster", &mut tests(&["cluster-tests"]))?;
    step::run("data of older versions", &mut tests(&["upgrade-tests"]))?;
    fuzz::all(FUZZ_SECONDS)?;
    println!("\ntest: all good");
    Ok(())
}

/// Fails if tests were ignored because they lack a tool or a right.
pub(crate) fn check_none_ignored() -> Result<()> {
    let missing = test_tools::missing(&tools::dir());
    ensure!(
        missing.is_empty(),
        "tests that need {} did not run: run as root, on a machine with IPv6 on its loopback interface",
        missing.join(", ")
    );
    Ok(())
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
    command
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
