//! The processes of a run, and its summary. A job is nextest with some tests, the tests that share
//! a broker, or a lint.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use test_tools::cargo::PROGRAM_IS_BUILT;

use super::nextest::{Build, Test};
use super::plan::Load;
use crate::step;

/// The openings of the lines of a failed job that the summary repeats.
const FAILURES: [&str; 7] = [
    "FAIL ",
    "TIMEOUT ",
    "SIG",
    "---- ",
    "Error: ",
    "error",
    "timeout: ",
];

/// A process that has not started yet.
pub(crate) struct Job {
    pub(crate) name: String,
    /// The number of tests that must pass. A lint has none.
    pub(crate) tests: usize,
    pub(crate) load: Load,
    pub(crate) command: Command,
}

/// The results of a job.
struct Ended {
    name: String,
    passed: usize,
    failed: usize,
    seconds: u64,
    lines: Vec<String>,
}

impl Job {
    /// A job for these tests. Those that share a broker need one process, so they run without nextest.
    pub(crate) fn of_tests(build: &Build, tests: &[Test], load: Load, title: &str) -> Result<Self> {
        let mut command;
        if load == Load::SharedBroker {
            command = Command::new("timeout");
            command
                .args(["--foreground", "--verbose", "15m"])
                .arg(&tests[0].executable);
            command.args(["--include-ignored", "--exact"]);
            command.args(tests.iter().map(|test| &test.name));
            command.env(PROGRAM_IS_BUILT, "1").current_dir(&tests[0].folder);
        } else {
            let profile = if load == Load::Background {
                "background"
            } else {
                "default"
            };
            command = build.run_command(tests, load, profile)?;
        }
        command.args([
            "--color=never",
            &format!("--test-threads={}", load.tests_at_once()),
        ]);
        Ok(Self {
            name: format!("{} {title}", load.description()).trim_end().to_owned(),
            tests: tests.len(),
            load,
            command,
        })
    }

    /// Runs the process, and shows its output. A test without a result has failed.
    fn run(mut self) -> Result<Ended> {
        let started = Instant::now();
        let (output, writer) = std::io::pipe()?;
        self.command
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let child = self.command.spawn();
        let mut child = child.with_context(|| format!("{} did not start", self.name))?;
        // The command holds the pipe open.
        drop(self.command);
        let mut lines = Vec::new();
        for line in BufReader::new(output).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            println!("{line}");
            lines.push(line);
        }
        let has_failed = !child.wait()?.success();
        let passed = match self.tests {
            0 => usize::from(!has_failed),
            _ => lines
                .iter()
                .rev()
                .find_map(|line| passed_tests(line))
                .unwrap_or(0),
        };
        Ok(Ended {
            name: self.name,
            passed,
            failed: self.tests.saturating_sub(passed).max(usize::from(has_failed)),
            seconds: started.elapsed().as_secs(),
            lines,
        })
    }
}

/// Runs all jobs, whether or not some fail. Clusters, light tests and jobs in the background each
/// have a queue, so that tests that compute use the time in which others wait.
pub(crate) fn run_all(jobs: Vec<Job>, skipped: &[String]) -> Result<()> {
    let mut queues = BTreeMap::<Load, Vec<Job>>::new();
    for job in jobs {
        let queue = match job.load {
            Load::SharedBroker => Load::Cluster,
            load => load,
        };
        queues.entry(queue).or_default().push(job);
    }
    let ended: Result<Vec<Ended>> = std::thread::scope(|scope| {
        let start = |queue: Vec<Job>| scope.spawn(|| Vec::from_iter(queue.into_iter().map(Job::run)));
        let threads: Vec<_> = queues.into_values().map(start).collect();
        let joined = threads
            .into_iter()
            .map(|thread| thread.join().expect("a job does not panic"));
        joined.flatten().collect()
    });
    summarize(&ended?, skipped)
}

/// Repeats the failures, since a log is often cut to its end, and writes the time of each test.
fn summarize(jobs: &[Ended], skipped: &[String]) -> Result<()> {
    let times = jobs
        .iter()
        .flat_map(|job| &job.lines)
        .filter_map(|line| test_time(line));
    std::fs::write(
        step::target_dir().join("test-times.tsv"),
        String::from_iter(times),
    )?;
    println!();
    for job in jobs {
        let verdict = if job.failed == 0 { "passed" } else { "FAILED" };
        println!("{verdict} {:>5} s  {}", job.seconds, job.name);
        for [before, line] in job.lines.array_windows().filter(|_| job.failed > 0) {
            let is_failure = FAILURES
                .iter()
                .any(|opening| line.trim_start().starts_with(opening));
            if is_failure || line.contains("panicked at") || before.contains("panicked at") {
                println!("    {:.400}", line.trim_start());
            }
        }
    }
    for line in skipped {
        println!("skipped {line}");
    }
    let passed: usize = jobs.iter().map(|job| job.passed).sum();
    let failed: usize = jobs.iter().map(|job| job.failed).sum();
    println!("\n{passed} passed, {failed} failed, {} skipped", skipped.len());
    ensure!(
        failed == 0,
        "{failed} failed; `cargo xtask test NAME` repeats a test"
    );
    Ok(())
}

/// The number in the closing line of nextest or of a test executable.
fn passed_tests(line: &str) -> Option<usize> {
    line.split_once(" passed")?.0.rsplit(' ').next()?.parse().ok()
}

/// The seconds and the name in a line of nextest: `PASS [   0.012s] (1/3) EXECUTABLE TEST`.
fn test_time(line: &str) -> Option<String> {
    let (seconds, rest) = line.split_once(" [")?.1.split_once("s] (")?;
    let seconds: f64 = seconds.trim_start().parse().ok()?;
    Some(format!("{seconds:.2}\t{}\n", rest.split_once(") ")?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_passes_only_if_it_succeeds_and_reports_every_test() -> Result<()> {
        for (tests, output, code, expected) in [
            (
                2,
                "Summary [ 1.0s] 2 tests run: 2 passed (1 slow), 7 skipped",
                0,
                (2, 0),
            ),
            (
                3,
                "    0 passed\nSummary [ 1.0s] 3 tests run: 1 passed, 2 failed",
                100,
                (1, 2),
            ),
            (2, "test result: ok. 1 passed; 0 failed", 0, (1, 1)),
            (2, "running 0 tests", 0, (0, 2)),
            (2, "test result: ok. 2 passed; 0 failed", 1, (2, 1)),
            (0, "a lint", 0, (1, 0)),
            (0, "a lint", 1, (0, 1)),
        ] {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("echo \"$0\"; exit {code}"), output]);
            let job = Job {
                name: String::new(),
                tests,
                load: Load::Light,
                command,
            };
            let ended = job.run()?;
            assert_eq!((ended.passed, ended.failed), expected, "{output}");
        }
        Ok(())
    }
}
