//! `cargo xtask budget`: the tests of the memory budget at a larger size than in the test suite.

use anyhow::Result;

use crate::{flags, step, verify};

/// Runs random rollouts, and the copy of a backlog to a new node.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let known = ["--scale", "--seed", "--backlog"];
    verify::build()?;
    let mut command = verify::nextest("test(random_rollouts) | test(copies_a_backlog)");
    for (flag, name, default) in [
        ("--scale", "FLOTILLA_SCALE", 10),
        ("--seed", "FLOTILLA_SEED", 1),
        ("--backlog", "FLOTILLA_BACKLOG_MIB", 5 << 10),
    ] {
        command.env(name, flags::number(args, &known, flag, default)?.to_string());
    }
    step::run("budget", command.arg("--no-capture"))
}
