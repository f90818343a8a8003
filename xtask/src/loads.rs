//! Tasks that run tests of the suite at a larger size, one by one, and show their figures.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::step::{self, cargo};
use crate::{check, flags, tools};

/// `cargo xtask crash`: many rounds of `kill -9` under load.
pub(crate) fn crash(args: &[String]) -> Result<()> {
    let env = numbers(args, &[("--rounds", "FLOTILLA_CRASH_ROUNDS", 100)])?;
    check::show(&["tests/crash::one_node::"], &env)
}

/// `cargo xtask hostile`: the attacks, with a short time limit for the bystander.
pub(crate) fn hostile(args: &[String]) -> Result<()> {
    let env = numbers(args, &[("--within", "FLOTILLA_SERVED_WITHIN_MS", 250)])?;
    check::show(&["tests/hostile::"], &env)
}

/// `cargo xtask budget`: random rollouts, and the copy of a backlog to a new node.
pub(crate) fn budget(args: &[String]) -> Result<()> {
    let flags = [
        ("--scale", "FLOTILLA_SCALE", 10),
        ("--seed", "FLOTILLA_SEED", 1),
        ("--backlog", "FLOTILLA_BACKLOG_MIB", 5 << 10),
    ];
    check::show(&["random_rollouts", "copies_a_backlog"], &numbers(args, &flags)?)
}

/// `cargo xtask storm --restart`: a fleet that reconnects at once. The clients are optimized, too.
pub(crate) fn restart_storm(args: &[String]) -> Result<()> {
    let env = numbers(args, &[("--clients", "FLOTILLA_STORM_CLIENTS", 20_000)])?;
    let mut test = cargo();
    test.args("test --workspace --locked --release --test hostile-stories".split(' '))
        .envs(env);
    step::run(
        "storm",
        test.args(["--", "--nocapture", "storm::a_fleet_reconnects_after_a_restart"]),
    )
}

/// `cargo xtask users`: three nodes with a million stored users.
pub(crate) fn users(args: &[String]) -> Result<()> {
    let env = [("FLOTILLA_PROGRAM", measured_program(args, "")?.into())];
    check::show(&["tests/cluster::many_users::"], &env)
}

/// `cargo xtask restore`: a million sessions go into three nodes, and are backed up again.
pub(crate) fn restore(args: &[String]) -> Result<()> {
    let env = [("FLOTILLA_TEST_PROGRAM", measured_program(args, "")?.into())];
    check::show(&["a_million_sessions_are_restored"], &env)
}

/// `cargo xtask integrations`: the rate of each kind of target.
pub(crate) fn integrations(args: &[String]) -> Result<()> {
    let needed = "mosquitto postgresql c++ cmake pkg-config libssl kcat openssl javac apache-kafka";
    tools::install(&Vec::from_iter(needed.split(' ')))?;
    let env = [("FLOTILLA_PROGRAM", measured_program(args, "kafka")?.into())];
    check::show_with(
        &["what_each_target_carries", "what_kafka_carries"],
        check::KAFKA,
        &env,
    )
}

/// Environment variables from flags. Each entry has the flag, the variable and the default.
fn numbers(args: &[String], flags: &[(&str, &'static str, u64)]) -> Result<Vec<(&'static str, OsString)>> {
    let known: Vec<&str> = flags.iter().map(|(flag, ..)| *flag).collect();
    let mut env = Vec::new();
    for &(flag, variable, default) in flags {
        env.push((
            variable,
            flags::number(args, &known, flag, default)?.to_string().into(),
        ));
    }
    Ok(env)
}

/// The program after `--flotilla`, or else a new release build with these features.
fn measured_program(args: &[String], features: &str) -> Result<PathBuf> {
    if let Some(path) = flags::value(args, &["--flotilla"], "--flotilla")? {
        return std::fs::canonicalize(path).with_context(|| format!("the program {path}"));
    }
    step::run(
        "release build",
        cargo().args(["build", "--release", "-p", "flotilla", "--features", features]),
    )?;
    Ok(step::target_dir().join("release/flotilla"))
}
