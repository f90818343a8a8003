//! The results of a run: progress, the output of all failures, the times, and the closing line.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::job::{EndedJob, Verdict};
use crate::step;

/// Jobs that take longer than this are printed even if they pass.
const SLOW_SECONDS: u64 = 10;
/// Jobs between two lines of progress.
const PROGRESS_EVERY: usize = 100;
/// Lines of a failed job that the summary repeats.
const CAUSE_LINES: usize = 5;
/// The opening of the reason of a test that lacks a tool or a right.
const NEEDS: &str = "needs ";

/// The jobs of a run that have ended.
pub(crate) struct Report {
    jobs: usize,
    ended: Vec<EndedJob>,
    started: Instant,
}

impl Report {
    /// A report for a run of this many jobs.
    pub(crate) fn new(jobs: usize) -> Self {
        Self {
            jobs,
            ended: Vec::new(),
            started: Instant::now(),
        }
    }

    /// Records a job. It is printed if it was slow, and with its output if it has failed.
    pub(crate) fn add(&mut self, job: EndedJob) {
        let number = self.ended.len() + 1;
        let elapsed = self.started.elapsed().as_secs();
        let progress = format!(
            "[{number:>4}/{} {:>2}:{:02}]",
            self.jobs,
            elapsed / 60,
            elapsed % 60
        );
        if has_failed(&job) {
            println!("{progress} FAILED {}", name(&job));
            print_output(&job);
        } else if job.took.as_secs() >= SLOW_SECONDS || number.is_multiple_of(PROGRESS_EVERY) {
            println!("{progress} {:>5.1} s {}", job.took.as_secs_f64(), name(&job));
        }
        self.ended.push(job);
    }

    /// Prints the summary, and fails if a job has. With `has_tools`, a test that lacks a tool or a
    /// right fails the run, too.
    pub(crate) fn finish(self, has_tools: bool) -> Result<()> {
        self.print_times()?;
        let mut passed = 0;
        let mut failed = 0;
        let mut skipped = 0;
        let mut lacking = 0;
        for job in self.ended.iter().filter(|job| has_failed(job)) {
            print_causes(job);
        }
        for (name, verdict) in self.ended.iter().flat_map(|job| &job.verdicts) {
            match verdict {
                Verdict::Passed => passed += 1,
                Verdict::Failed => {
                    println!("FAILED  {name}");
                    failed += 1;
                }
                Verdict::Skipped(reason) => {
                    println!("skipped {name}: {reason}");
                    skipped += 1;
                    lacking += usize::from(reason.starts_with(NEEDS));
                }
            }
        }
        println!("\n{passed} passed, {failed} failed, {skipped} skipped");
        ensure!(
            failed == 0,
            "{failed} failed; `cargo xtask test NAME` repeats a test"
        );
        ensure!(
            !has_tools || lacking == 0,
            "{lacking} tests could not run: run as root, on a machine with IPv6 on its loopback interface"
        );
        Ok(())
    }

    /// Prints the sum for each suite, and writes the time of each job to a file.
    fn print_times(&self) -> Result<()> {
        let mut suites = BTreeMap::<&str, (usize, f64)>::new();
        let mut times = String::new();
        for job in &self.ended {
            let (tests, seconds) = suites.entry(&job.suite).or_default();
            *tests += job.verdicts.len();
            *seconds += job.took.as_secs_f64();
            writeln!(times, "{:.2}\t{}", job.took.as_secs_f64(), name(job))?;
        }
        println!("\n tests  seconds  suite");
        for (suite, (tests, seconds)) in suites {
            println!("{tests:>6} {seconds:>8.0}  {suite}");
        }
        let file = step::target_dir().join("test-times.tsv");
        std::fs::write(&file, times)?;
        let elapsed = self.started.elapsed().as_secs();
        println!(
            "Side by side they took {elapsed} s. {} has each time.\n",
            file.display()
        );
        Ok(())
    }
}

fn print_output(job: &EndedJob) {
    for line in job.output.lines().filter(|line| !line.ends_with(" ... ok")) {
        println!("    {line}");
    }
}

/// Repeats the first error in a job's output, since a log is often cut to its end.
fn print_causes(job: &EndedJob) {
    let is_cause = |line: &&str| line.starts_with("Error: ") || line.contains("panicked at");
    let lines = job.output.lines().skip_while(|line| !is_cause(line));
    println!("{}:", name(job));
    for line in lines.filter(|line| !line.is_empty()).take(CAUSE_LINES) {
        println!("    {line:.400}");
    }
}

fn has_failed(job: &EndedJob) -> bool {
    job.verdicts
        .iter()
        .any(|(_, verdict)| *verdict == Verdict::Failed)
}

fn name(job: &EndedJob) -> &str {
    match &job.verdicts[..] {
        [(only, _)] => only,
        _ => &job.suite,
    }
}
