//! Tasks that run tests of the suite at a larger size, one by one, and show their figures.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::check;
use crate::step::{self, cargo};

#[derive(clap::Args)]
pub(crate) struct Crash {
    /// The number of kills.
    #[arg(long, default_value_t = 100)]
    rounds: u64,
}

#[derive(clap::Args)]
pub(crate) struct Hostile {
    /// The time within which a well-behaved client must always be served.
    #[arg(long, value_name = "MS", default_value_t = 250)]
    within: u64,
}

#[derive(clap::Args)]
pub(crate) struct Budget {
    /// The size of the random rollouts, as a multiple of the usual one.
    #[arg(long, default_value_t = 10)]
    scale: u64,
    /// The seed of the rollouts.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The backlog that a new node copies.
    #[arg(long, value_name = "MIB", default_value_t = 5 << 10)]
    backlog: u64,
}

#[derive(clap::Args)]
pub(crate) struct RestartStorm {
    /// The number of clients.
    #[arg(long, default_value_t = 20_000)]
    clients: u64,
}

#[derive(clap::Args)]
pub(crate) struct Program {
    /// The program to measure, instead of a new release build.
    #[arg(long, value_name = "FILE")]
    flotilla: Option<String>,
}

/// `cargo xtask crash`: many rounds of `kill -9` under load.
pub(crate) fn crash(options: &Crash) -> Result<()> {
    let env = [variable("FLOTILLA_CRASH_ROUNDS", options.rounds)];
    check::show(&["tests/crash::one_node::"], &env)
}

/// `cargo xtask hostile`: the attacks, with a short time limit for the bystander.
pub(crate) fn hostile(options: &Hostile) -> Result<()> {
    let env = [variable("FLOTILLA_SERVED_WITHIN_MS", options.within)];
    check::show(&["tests/hostile::"], &env)
}

/// `cargo xtask budget`: random rollouts, and the copy of a backlog to a new node.
pub(crate) fn budget(options: &Budget) -> Result<()> {
    let env = [
        variable("FLOTILLA_SCALE", options.scale),
        variable("FLOTILLA_SEED", options.seed),
        variable("FLOTILLA_BACKLOG_MIB", options.backlog),
    ];
    check::show(&["random_rollouts", "copies_a_backlog"], &env)
}

/// `cargo xtask storm`: a fleet that reconnects at once. The clients are optimized, too.
pub(crate) fn restart_storm(options: &RestartStorm) -> Result<()> {
    let env = [variable("FLOTILLA_STORM_CLIENTS", options.clients)];
    let mut test = cargo();
    test.args("test --workspace --locked --release --test hostile-stories".split(' '))
        .envs(env);
    step::run(
        "storm",
        test.args(["--", "--nocapture", "storm::a_fleet_reconnects_after_a_restart"]),
    )
}

/// `cargo xtask users`: three nodes with a million stored users.
pub(crate) fn users(program: &Program) -> Result<()> {
    let env = [("FLOTILLA_PROGRAM", measured_program(program)?.into())];
    check::show(&["tests/cluster::many_users::"], &env)
}

/// `cargo xtask restore`: a million sessions go into three nodes, and are backed up again.
pub(crate) fn restore(program: &Program) -> Result<()> {
    let env = [("FLOTILLA_TEST_PROGRAM", measured_program(program)?.into())];
    check::show(&["a_million_sessions_are_restored"], &env)
}

fn variable(name: &str, number: u64) -> (&str, OsString) {
    (name, number.to_string().into())
}

/// The program after `--flotilla`, or else a new release build.
fn measured_program(program: &Program) -> Result<PathBuf> {
    if let Some(path) = &program.flotilla {
        return std::fs::canonicalize(path).with_context(|| format!("the program {path}"));
    }
    step::run(
        "release build",
        cargo().args(["build", "--release", "-p", "flotilla"]),
    )?;
    Ok(step::target_dir().join("release/flotilla"))
}
