//! Turns tests into the jobs of a run, and sets the ignored ones aside.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Result, ensure};

use super::job::{self, Job};
use super::lints;
use super::nextest::{Build, Test};
use super::plan::{self, Load, Part, PartKind, Repeat};
use crate::step;

/// The jobs of one command.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) jobs: Vec<Job>,
    /// `NAME: REASON` for each test or lint that is left out.
    skipped: Vec<String>,
}

impl Run {
    pub(crate) fn of_lints() -> Result<Self> {
        let (jobs, skipped) = lints::jobs()?;
        Ok(Self { jobs, skipped })
    }

    /// Adds the tests of a part, and its repetitions.
    pub(crate) fn add_part(&mut self, build: &Build, part: &Part) -> Result<()> {
        for pattern in part.tests {
            ensure!(
                build
                    .tests
                    .iter()
                    .any(|test| plan::matches(pattern, &test.full_name)),
                "no test matches `{pattern}`: correct xtask/src/check/plan.rs"
            );
        }
        let own = build
            .tests
            .iter()
            .filter(|test| plan::part_of(&test.full_name) == part.name);
        self.add(build, own, None, part.kind == PartKind::Upgrade)?;
        for repeat in part.repeats {
            let repeated = build.tests.iter().filter(|test| repeat.has(&test.full_name));
            for job in self.add(build, repeated, Some(repeat), part.kind == PartKind::Emulation)? {
                job.command.envs(repeat.env.iter().copied());
            }
        }
        Ok(())
    }

    /// Adds one job for each load among these tests, and returns the new jobs.
    pub(crate) fn add<'a>(
        &mut self,
        build: &Build,
        tests: impl IntoIterator<Item = &'a Test>,
        repeat: Option<&Repeat>,
        runs_ignored: bool,
    ) -> Result<&mut [Job]> {
        let mut by_load = BTreeMap::<Load, Vec<Test>>::new();
        for test in tests {
            if test.is_ignored && !runs_ignored {
                self.skipped
                    .push(format!("{}: {}", test.full_name, test.ignore_reason()?));
                continue;
            }
            let load = repeat
                .and_then(|repeat| repeat.load)
                .unwrap_or(Load::of(&test.full_name));
            by_load.entry(load).or_default().push(test.clone());
        }
        let first = self.jobs.len();
        let title = repeat.map_or("", |repeat| repeat.title);
        for (load, tests) in by_load {
            self.jobs.push(Job::of_tests(build, &tests, load, title)?);
        }
        Ok(&mut self.jobs[first..])
    }

    /// Runs the jobs, the heaviest first. With `has_tools`, a test that lacks a tool or a right fails
    /// the run, too.
    pub(crate) fn start(mut self, has_tools: bool) -> Result<()> {
        if self.jobs.iter().any(|job| job.tests > 0) {
            // Otherwise the first brokers share the disk with gigabytes that the build has left unwritten.
            step::run("sync", &mut Command::new("sync"))?;
        }
        self.jobs.sort_by_key(|job| job.load);
        job::run_all(self.jobs, &self.skipped)?;
        let lacking = self
            .skipped
            .iter()
            .filter(|line| line.contains(": needs "))
            .count();
        ensure!(
            !has_tools || lacking == 0,
            "{lacking} tests could not run: run as root, on a machine with IPv6 on its loopback interface"
        );
        Ok(())
    }
}
