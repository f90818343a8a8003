//! The three tiers of checks: `cargo xtask test`, `ci` and `full`. Each run reports all failures.

mod job;
mod lints;
mod plan;
mod report;
mod schedule;
mod tests;

use std::ffi::OsString;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};

use self::job::Job;
pub(crate) use self::lints::fix;
pub(crate) use self::plan::KAFKA;
use self::plan::{Load, PARTS, Part};
use self::report::Report;
use self::tests::Executable;
use crate::{fuzz, step, tools, upgrade};

/// CPU time of the fuzzer in `cargo xtask full`.
const FUZZ_SECONDS: u64 = 300;

/// `cargo xtask test`: the tests that need no tool, or those whose full names contain one of the
/// arguments.
pub(crate) fn test(args: &[String]) -> Result<()> {
    let (is_shown, names) = match args {
        [flag, names @ ..] if flag == "--show" => (true, names),
        names => (false, names),
    };
    if is_shown {
        return show(&names.iter().map(String::as_str).collect::<Vec<_>>(), &[], &[]);
    }
    let executables = tests::build(&[])?;
    if names.is_empty() {
        return run(jobs_of_parts(&executables, &PARTS[..1])?, false);
    }
    let jobs = jobs(&executables, |test| names.iter().any(|name| test.contains(name)));
    ensure!(
        !jobs.is_empty(),
        "no test has `{}` in its name",
        names.join("` or `")
    );
    run(jobs, false)
}

/// Runs the tests whose full names contain one of `names`, one by one, and shows their output. This
/// includes measurements, which are ignored otherwise.
pub(crate) fn show(names: &[&str], features: &[&str], env: &[(&str, OsString)]) -> Result<()> {
    let mut results = Vec::new();
    for executable in tests::build(features)? {
        for test in &executable.tests {
            let full_name = executable.full_name(test);
            if names.iter().any(|name| full_name.contains(name)) {
                let mut command = Command::new(&executable.path);
                command.args(["--include-ignored", "--nocapture", "--exact", test]);
                command.current_dir(&executable.package).envs(env.iter().cloned());
                results.push(step::run(&full_name, &mut command));
            }
        }
    }
    ensure!(
        !results.is_empty(),
        "no test has `{}` in its name",
        names.join("` or `")
    );
    step::all_of(results)
}

/// `cargo xtask lint`.
pub(crate) fn lint() -> Result<()> {
    run(lints::jobs()?, false)
}

/// `cargo xtask ci`: the lints, and the tests of the first two parts.
pub(crate) fn ci() -> Result<()> {
    let (installed, executables) = install_and_build(&PARTS[1])?;
    let mut jobs = lints::jobs()?;
    jobs.extend(jobs_of_parts(&executables, &PARTS[..2])?);
    step::all_of([installed, run(jobs, true)])
}

/// `cargo xtask full`: the named parts of the full suite, or all of them.
pub(crate) fn full(names: &[String]) -> Result<()> {
    let known: Vec<&str> = PARTS[2..].iter().map(|part| part.name).collect();
    for name in names {
        let expected = known.join(", ");
        ensure!(
            known.contains(&name.as_str()),
            "unknown part `{name}`; expected one of {expected}"
        );
    }
    let is_wanted = |part: &&Part| names.is_empty() || names.iter().any(|name| name == part.name);
    let mut results = Vec::new();
    for part in PARTS[2..].iter().filter(is_wanted) {
        let started = Instant::now();
        let result = run_part(part);
        println!("<== part {}: {} s", part.name, started.elapsed().as_secs());
        results.push(result.map_err(|error| error.context(format!("part {}", part.name))));
    }
    step::all_of(results)
}

fn run_part(part: &Part) -> Result<()> {
    if part.name == "fuzz" {
        tools::install(&part.tool_names())?;
        return fuzz::all(FUZZ_SECONDS);
    }
    let (installed, executables) = install_and_build(part)?;
    let mut jobs = jobs_of_parts(&executables, std::slice::from_ref(part))?;
    if part.name == "upgrade" {
        let program = upgrade::build(upgrade::LAST_RELEASE)?;
        for job in &mut jobs {
            job.command
                .arg("--include-ignored")
                .env(upgrade::OLD_PROGRAM, &program);
        }
    }
    step::all_of([installed, run(jobs, true)])
}

/// Installs the tools of a part while the tests are built. Tests can run even if a tool could not
/// be installed, so that result is returned beside the executables.
fn install_and_build(part: &Part) -> Result<(Result<()>, Vec<Executable>)> {
    let names = part.tool_names();
    let installed = std::thread::scope(|scope| {
        let installing = scope.spawn(|| tools::install(&names));
        // Features may need tools to be built. An error of this build shows again in the next.
        if part.features.is_empty() {
            tests::build(&[]).ok();
        }
        installing
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    // This compiles the tests again whose tools were missing.
    Ok((installed, tests::build(part.features)?))
}

fn run(jobs: Vec<Job>, has_tools: bool) -> Result<()> {
    println!("\n==> {} jobs", jobs.len());
    let mut report = Report::new(jobs.len());
    schedule::run(jobs, &mut report)?;
    report.finish(has_tools)
}

/// The jobs for the tests of these parts and for their repetitions, the heaviest first.
fn jobs_of_parts(executables: &[Executable], parts: &[Part]) -> Result<Vec<Job>> {
    let mut all = Vec::new();
    for part in parts {
        for pattern in part.tests {
            let is_used = !jobs(executables, |test| plan::matches(pattern, test)).is_empty();
            ensure!(
                is_used,
                "no test matches `{pattern}`: correct xtask/src/check/plan.rs"
            );
        }
        all.extend(jobs(executables, |test| plan::part_of(test) == part.name));
        for repeat in part.repeats {
            for mut job in jobs(executables, |test| repeat.has(test)) {
                job.suite = format!("{} {}", job.suite, repeat.title);
                job.load = repeat.load.unwrap_or(job.load);
                job.command.envs(repeat.env.iter().copied());
                all.push(job);
            }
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
