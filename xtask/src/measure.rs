//! The tasks of the package `measure`: measurements, and a local cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::cargo;

/// The tasks whose options `measure` parses and explains.
pub(crate) const TASKS: [&str; 6] = ["benchmarks", "cluster", "compare", "field", "fleet", "train"];
/// The tasks whose load generator shares the cores with timed brokers, and so must be optimized.
const OPTIMIZED: [&str; 2] = ["benchmarks", "compare"];

/// Replaces this process with `measure`, so that its servers end when the task is killed.
pub(crate) fn run(task: &str, args: &[&str]) -> Result<()> {
    Err(command(task).args(args).exec()).context("starting cargo")
}

/// The command that builds `measure` and runs one of its tasks.
pub(crate) fn command(task: &str) -> Command {
    let mut command = cargo();
    command.args(["run", "--locked", "--package", "measure"]);
    if OPTIMIZED.contains(&task) {
        command.args(["--profile", "fast"]);
    }
    command.args(["--", task]);
    command
}
