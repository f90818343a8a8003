//! One process of a run: some tests of an executable, or a lint.

use std::fs::File;
use std::io::{Read, Seek};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use test_tools::cargo::PROGRAM_IS_BUILT;

use super::plan::Load;
use super::tests::Executable;
use crate::step;

/// Time after which a job is killed, and fails.
const TIME_MAX: Duration = Duration::from_secs(15 * 60);
/// The same for a job that only gets the processor time that the others leave.
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(45 * 60);

/// A process that has not started yet.
pub(crate) struct Job {
    /// The row in the summary: a package, or the name of a lint.
    pub(crate) suite: String,
    /// The tests that it has to report. A lint has none.
    pub(crate) tests: Vec<String>,
    pub(crate) load: Load,
    pub(crate) command: Command,
}

impl Job {
    /// A job that runs these tests in one process.
    pub(crate) fn of_tests(executable: &Executable, tests: Vec<String>, load: Load) -> Self {
        let mut command = load.command(&executable.path);
        // A single thread would let a test's own output split the line with its result.
        let threads = 2 * step::cores();
        command.args(["--color=never", &format!("--test-threads={threads}"), "--exact"]);
        let folder = step::root().join(&executable.package);
        command.args(&tests).env("CARGO_MANIFEST_DIR", &folder);
        command.env(PROGRAM_IS_BUILT, "1").current_dir(folder);
        Self {
            suite: executable.package.clone(),
            tests,
            load,
            command,
        }
    }

    /// Starts the process. Its output goes to a temporary file.
    pub(crate) fn start(mut self) -> Result<RunningJob> {
        let output = tempfile::tempfile()?;
        self.command.stdin(Stdio::null());
        self.command
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        let child = self.command.spawn();
        Ok(RunningJob {
            child: child.with_context(|| format!("{} did not start", self.suite))?,
            job: self,
            output,
            started: Instant::now(),
        })
    }
}

/// A process that has started.
pub(crate) struct RunningJob {
    pub(crate) job: Job,
    child: Child,
    output: File,
    started: Instant,
}

/// A process that has ended.
pub(crate) struct EndedJob {
    pub(crate) suite: String,
    /// The verdict for each test, by its full name. A lint has one for its own name.
    pub(crate) verdicts: Vec<(String, Verdict)>,
    pub(crate) output: String,
    pub(crate) took: Duration,
}

/// The result of a test or a lint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    Failed,
    /// It did not run, for this reason.
    Skipped(String),
}

impl RunningJob {
    /// The result, if the process has ended. A process beyond its time limit is killed.
    pub(crate) fn poll(&mut self) -> Result<Option<EndedJob>> {
        let took = self.started.elapsed();
        let limit = match self.job.load {
            Load::Background => BACKGROUND_TIME_MAX,
            _ => TIME_MAX,
        };
        let Some(status) = self.child.try_wait()? else {
            if took > limit {
                self.child.kill()?;
            }
            return Ok(None);
        };
        let mut bytes = Vec::new();
        self.output.rewind()?;
        self.output.read_to_end(&mut bytes)?;
        let mut output = String::from_utf8_lossy(&bytes).into_owned();
        if took > limit {
            output += &format!("\nkilled after its time limit of {limit:?}\n");
        }
        Ok(Some(EndedJob {
            suite: self.job.suite.clone(),
            verdicts: verdicts(&self.job.suite, &self.job.tests, &output, status.success()),
            output,
            took,
        }))
    }
}

/// Reads the results from the output. A process that fails without a failed test is a failure of
/// its own.
fn verdicts(suite: &str, tests: &[String], output: &str, has_succeeded: bool) -> Vec<(String, Verdict)> {
    let of_test = |test: &String| (format!("{suite}::{test}"), verdict(test, output));
    let mut verdicts: Vec<_> = tests.iter().map(of_test).collect();
    let has_failed_test = verdicts.iter().any(|(_, verdict)| *verdict == Verdict::Failed);
    if !has_succeeded && !has_failed_test {
        verdicts.push((suite.to_owned(), Verdict::Failed));
    } else if tests.is_empty() {
        verdicts.push((suite.to_owned(), Verdict::Passed));
    }
    verdicts
}

/// A test without a result has failed. The last result counts, because a test may start its own
/// executable again.
fn verdict(test: &str, output: &str) -> Verdict {
    let openings = [
        format!("test {test} ... "),
        format!("test {test} - should panic ... "),
    ];
    let rest = openings
        .iter()
        .find_map(|opening| Some(output.rsplit_once(opening)?.1));
    let result = rest.and_then(|rest| rest.lines().next()).unwrap_or_default();
    if let Some(reason) = result.strip_prefix("ignored") {
        return Verdict::Skipped(reason.trim_start_matches(", ").to_owned());
    }
    if result.starts_with("ok") {
        return Verdict::Passed;
    }
    Verdict::Failed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(tests: &[&str], output: &str, has_succeeded: bool) -> Vec<Verdict> {
        let tests: Vec<String> = tests.iter().map(ToString::to_string).collect();
        let verdicts = verdicts("suite", &tests, output, has_succeeded);
        verdicts.into_iter().map(|(_, verdict)| verdict).collect()
    }

    #[test]
    fn each_test_gets_its_own_result() {
        let output = "test a ... ok\ntest a::b ... FAILED\ntest c ... ignored, needs helm\n\
                      test d - should panic ... ok\n";
        let skipped = Verdict::Skipped("needs helm".to_owned());
        assert_eq!(
            read(&["a", "a::b", "c", "d"], output, false),
            [Verdict::Passed, Verdict::Failed, skipped, Verdict::Passed]
        );
    }

    #[test]
    fn a_test_without_a_result_has_failed() {
        assert_eq!(read(&["a"], "running 0 tests\n", true), [Verdict::Failed]);
    }

    #[test]
    fn a_process_that_fails_after_its_tests_is_a_failure() {
        let verdicts = read(&["a"], "test a ... ok\n", false);
        assert_eq!(verdicts, [Verdict::Passed, Verdict::Failed]);
    }

    #[test]
    fn a_lint_is_judged_by_its_exit_code() {
        assert_eq!(read(&[], "", true), [Verdict::Passed]);
        assert_eq!(read(&[], "", false), [Verdict::Failed]);
    }
}
