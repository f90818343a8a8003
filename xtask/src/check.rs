//! The checks beyond `cargo test`: `cargo xtask ci`, `full`, `lint`, and tests by name. Each run
//! reports all failures.

mod job;
mod lints;
mod plan;
mod report;
mod schedule;
mod sources;
mod targets;
mod tests;
mod update;

use std::ffi::OsString;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use test_tools::cargo::OTHER_PROGRAM;

use self::job::{EndedJob, Job};
pub(crate) use self::lints::fix;
use self::plan::{CI, FULL, Load, Part, PartKind};
pub(crate) use self::plan::{KAFKA, UPGRADES};
use self::report::Report;
use self::tests::Executable;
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
    run(jobs(&tests::build_named(&names)?, |_| true), Vec::new(), false)
}

/// Runs the tests whose full names contain one of `names`, one by one, and shows their output. This
/// includes measurements, which are ignored otherwise.
pub(crate) fn show(names: &[&str], env: &[(&str, OsString)]) -> Result<()> {
    show_with(names, &[], env)
}

/// Like `show`, for tests that need these features.
pub(crate) fn show_with(names: &[&str], features: &[&str], env: &[(&str, OsString)]) -> Result<()> {
    let mut results = Vec::new();
    for executable in tests::build_named_with(names, features)? {
        for test in &executable.tests {
            let mut command = Job::of_tests(&executable, vec![test.clone()], Load::Light).command;
            command
                .args(["--include-ignored", "--nocapture"])
                .envs(env.iter().cloned());
            results.push(step::run(&executable.full_name(test), &mut command));
        }
    }
    step::all_of(results)
}

/// `cargo xtask lint`.
pub(crate) fn lint() -> Result<()> {
    let (jobs, skipped) = lints::jobs()?;
    run(jobs, skipped, false)
}

/// `cargo xtask ci`: the lints, and the tests that CI adds to `cargo test`.
pub(crate) fn ci() -> Result<()> {
    let started = Instant::now();
    let (installed, executables) = install_and_build(&CI)?;
    let building = started.elapsed();
    let (mut jobs, skipped) = lints::jobs()?;
    jobs.extend(jobs_of_part(&executables, &CI)?);
    let tested = run(jobs, skipped, true);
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
    let (installed, executables) = install_and_build(part)?;
    let mut jobs = jobs_of_part(&executables, part)?;
    if part.kind == PartKind::Upgrade {
        let program = upgrade::build(upgrade::LAST_RELEASE)?;
        for job in &mut jobs {
            job.command
                .arg("--include-ignored")
                .env(upgrade::OLD_PROGRAM, &program)
                .env(upgrade::OLD_COMMIT, upgrade::LAST_RELEASE);
        }
    }
    if part.kind == PartKind::Emulation {
        let program = release::emulated_program(&tests::optimized_options())?;
        for job in jobs
            .iter_mut()
            .filter(|job| job.suite.ends_with(plan::ON_AARCH64))
        {
            job.command.arg("--include-ignored").env(OTHER_PROGRAM, &program);
        }
    }
    step::all_of([installed, run(jobs, Vec::new(), true)])
}

/// Installs the tools of a part while the tests are built. Tests can run even if a tool could not
/// be installed, so that result is returned beside the executables.
fn install_and_build(part: &Part) -> Result<(Result<()>, Vec<Executable>)> {
    let names = part.tool_names();
    let targets = targets::with_test(|test| part.runs(test))?;
    let installed = std::thread::scope(|scope| -> Result<Result<()>> {
        let installing = scope.spawn(|| tools::install(&names));
        // Features may need tools to be built.
        if part.features.is_empty() {
            let mut early = targets.clone();
            early.retain(|target| !target.looks_for_tools());
            tests::build(&early, &[])?;
        }
        let joined = installing.join();
        Ok(joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok((installed, tests::build(&targets, part.features)?))
}

fn run(jobs: Vec<Job>, skipped: Vec<EndedJob>, has_tools: bool) -> Result<()> {
    if jobs.iter().any(|job| !job.tests.is_empty()) {
        // Otherwise the first brokers share the disk with gigabytes that the build has left unwritten.
        step::run("sync", &mut Command::new("sync"))?;
    }
    println!("\n==> {} jobs", jobs.len());
    let mut report = Report::new(jobs.len() + skipped.len());
    for job in skipped {
        report.add(job);
    }
    schedule::run(jobs, &mut report)?;
    report.finish(has_tools)
}

/// The jobs for the tests of a part and for its repetitions, the heaviest first.
fn jobs_of_part(executables: &[Executable], part: &Part) -> Result<Vec<Job>> {
    for pattern in part.tests {
        let is_used = executables.iter().any(|executable| executable.has(pattern));
        ensure!(
            is_used,
            "no test matches `{pattern}`: correct xtask/src/check/plan.rs"
        );
    }
    let mut all = jobs(executables, |test| plan::part_of(test) == part.name);
    for repeat in part.repeats {
        for mut job in jobs(executables, |test| repeat.has(test)) {
            job.suite = format!("{} {}", job.suite, repeat.title);
            job.load = repeat.load.unwrap_or(job.load);
            job.command.envs(repeat.env.iter().copied());
            all.push(job);
        }
    }
    all.sort_by_key(|job| job.load);
    Ok(all)
}

/// The jobs for the wanted tests. Each test gets a process of its own, unless it shares a broker.
fn jobs(executables: &[Executable], is_wanted: impl Fn(&str) -> bool) -> Vec<Job> {
    let mut jobs = Vec::new();
    for executable in executables {
        let mut sharing = Vec::new();
        for test in &executable.tests {
            let name = executable.full_name(test);
            match Load::of(&name) {
                _ if !is_wanted(&name) => {}
                Load::SharedBroker => sharing.push(test.clone()),
                load => jobs.push(Job::of_tests(executable, vec![test.clone()], load)),
            }
        }
        if !sharing.is_empty() {
            jobs.push(Job::of_tests(executable, sharing, Load::SharedBroker));
        }
    }
    jobs
}
