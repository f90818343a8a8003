//! The checks beyond `cargo test`: `cargo xtask ci`, `full`, `lint`, and tests by name. Each run
//! reports all failures.

mod build;
mod job;
mod lints;
mod nextest;
mod plan;
mod run;
mod sources;
mod targets;
mod update;

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use test_tools::cargo::OTHER_PROGRAM;

pub(crate) use self::lints::fix;
use self::nextest::Build;
pub(crate) use self::plan::UPGRADES;
use self::plan::{CI, FULL, Load, Part, PartKind};
use self::run::Run;
pub(crate) use self::update::update;
use crate::{fuzz, measure, release, step, tools, upgrade};

/// CPU time of the fuzzer in `cargo xtask full`.
const FUZZ_SECONDS: u64 = 300;

/// `cargo xtask test`: the tests whose full names contain one of the arguments.
pub(crate) fn test(names: &[String], is_shown: bool) -> Result<()> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if is_shown {
        return show(&names, &[]);
    }
    let build = build::named(&names)?;
    let mut run = Run::default();
    run.add(&build, &build.tests, None, false)?;
    run.start(false)
}

/// Runs the tests whose full names contain one of `names`, one by one, and shows their output. This
/// includes measurements, which are ignored otherwise.
pub(crate) fn show(names: &[&str], env: &[(&str, OsString)]) -> Result<()> {
    let build = build::named(names)?;
    let mut command = build.run_command(&build.tests, Load::Light, "show")?;
    command.arg("--no-capture").envs(env.iter().cloned());
    let status = command
        .stdin(Stdio::null())
        .status()
        .context("nextest did not start")?;
    ensure!(status.success(), "the tests failed ({status})");
    Ok(())
}

/// `cargo xtask lint`.
pub(crate) fn lint() -> Result<()> {
    Run::of_lints()?.start(false)
}

/// `cargo xtask ci`: the lints, and the tests that CI adds to `cargo test`.
pub(crate) fn ci() -> Result<()> {
    let started = Instant::now();
    let (installed, build) = install_and_build(&CI)?;
    let building = started.elapsed();
    let mut run = Run::of_lints()?;
    run.add_part(&build, &CI)?;
    let tested = run.start(true);
    let testing = started.elapsed() - building;
    println!(
        "{:>5} s  second tier: installing and building",
        building.as_secs()
    );
    println!("{:>5} s  second tier: lints and tests", testing.as_secs());
    step::all_of([installed, tested])
}

/// The names of the parts of the full suite.
pub(crate) fn part_names() -> Vec<&'static str> {
    FULL.iter().map(|part| part.name).collect()
}

/// `cargo xtask full`: the named parts of the full suite, or all of them.
pub(crate) fn full(names: &[String]) -> Result<()> {
    let is_wanted = |part: &&Part| names.is_empty() || names.iter().any(|name| name == part.name);
    let mut results = Vec::new();
    for part in FULL.iter().filter(is_wanted) {
        let started = Instant::now();
        let result = run_part(part);
        println!("<== part {}: {} s", part.name, started.elapsed().as_secs());
        results.push(result.map_err(|error| error.context(format!("part {}", part.name))));
    }
    step::all_of(results)
}

fn run_part(part: &Part) -> Result<()> {
    if let PartKind::Measurement(arguments) = part.kind {
        return step::run(part.name, measure::command(part.name).args(arguments));
    }
    if part.kind == PartKind::Fuzz {
        tools::install(&part.tool_names())?;
        return fuzz::all(FUZZ_SECONDS);
    }
    let (installed, build) = install_and_build(part)?;
    let mut run = Run::default();
    run.add_part(&build, part)?;
    if part.kind == PartKind::Upgrade {
        let program = upgrade::build(upgrade::LAST_RELEASE)?;
        for job in &mut run.jobs {
            job.command
                .env(upgrade::OLD_PROGRAM, &program)
                .env(upgrade::OLD_COMMIT, upgrade::LAST_RELEASE);
        }
    }
    if part.kind == PartKind::Emulation {
        let program = release::emulated_program(&build::optimized_options())?;
        for job in run
            .jobs
            .iter_mut()
            .filter(|job| job.name.ends_with(plan::ON_AARCH64))
        {
            job.command.env(OTHER_PROGRAM, &program);
        }
    }
    step::all_of([installed, run.start(true)])
}

/// Installs the tools of a part while the tests are built. Tests can run even if a tool could not
/// be installed, so that result is returned beside the build.
fn install_and_build(part: &Part) -> Result<(Result<()>, Build)> {
    // The build needs it, and two installations must not run at once.
    nextest::program()?;
    let names = part.tool_names();
    let targets = targets::with_test(|test| part.runs(test))?;
    let installed = std::thread::scope(|scope| -> Result<Result<()>> {
        let installing = scope.spawn(|| tools::install(&names));
        // Features may need tools to be built.
        if part.features.is_empty() {
            let mut early = targets.clone();
            early.retain(|target| !target.looks_for_tools());
            build::of_targets(&early, &[])?;
        }
        let joined = installing.join();
        Ok(joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok((installed, build::of_targets(&targets, part.features)?))
}
