//! Runs each seed in a process of its own, so that it repeats exactly.
//!
//! tokio seeds its random numbers from a counter of the whole process, and other statics also
//! outlive a run. So the test starts its own executable again for each seed, with `fixed_system.c`
//! preloaded. That child runs the same test up to the same [`Launcher`], runs the seed, and exits.

use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, exit};
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::digest;
use crate::seeds::{number, print_logs};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/fixed_system.c");
const CHILD_SEED: &str = "SIMULATION_CHILD_SEED";
const CHILD_LAUNCHER: &str = "SIMULATION_CHILD_LAUNCHER";
/// Precedes the outcome in a child's output.
const OUTCOME: &str = "outcome of the seed: ";

thread_local! {
    /// The number of launchers that this thread's test has created.
    static LAUNCHERS: Cell<u64> = const { Cell::new(0) };
    /// Simulated time of this thread's runs.
    static SIMULATED_MS: Cell<u64> = const { Cell::new(0) };
}

/// Adds the simulated time of a run.
pub(crate) fn simulated(milliseconds: u64) {
    SIMULATED_MS.set(SIMULATED_MS.get() + milliseconds);
}

/// Whether this is the process of a seed.
pub(crate) fn is_child() -> bool {
    number(CHILD_SEED).is_some()
}

/// The result of one seed.
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// The chain of its error, the outermost context first. Empty if it has passed.
    pub(crate) causes: Vec<String>,
    pub(crate) simulated_ms: u64,
    pub(crate) digest: u64,
}

/// Starts the processes of a test's seeds.
pub(crate) struct Launcher {
    test: String,
    number: u64,
    files: TempDir,
    /// Fault injection: seeds get the real random numbers and clocks.
    pub(crate) uses_real_system: bool,
}

impl Launcher {
    /// Must be called on the thread of the test. In the child of this launcher, it runs the seed
    /// and exits. In the child of a later one, it returns `None`.
    pub(crate) fn new(run: &(dyn Fn(u64) -> Result<()> + Sync)) -> Option<Self> {
        let own_number = LAUNCHERS.replace(LAUNCHERS.get() + 1);
        if let Some(seed) = number(CHILD_SEED) {
            if number(CHILD_LAUNCHER) == Some(own_number) {
                run_as_child(seed, run);
            }
            return None;
        }
        Some(Self::build(own_number).expect("cannot prepare the processes of the seeds"))
    }

    fn build(number: u64) -> Result<Self> {
        let thread = thread::current();
        let launcher = Self {
            test: thread.name().context("this is not a test's thread")?.to_owned(),
            number,
            files: tempfile::tempdir()?,
            uses_real_system: false,
        };
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", SOURCE, "-o"]);
        let status = compiler
            .arg(launcher.library())
            .status()
            .context("cannot run cc")?;
        ensure!(status.success(), "cc cannot compile {SOURCE}");
        Ok(launcher)
    }

    fn library(&self) -> PathBuf {
        self.files.path().join("fixed_system.so")
    }

    /// Runs a seed, and prints its output. A panic of the seed is a failure like any other.
    pub(crate) fn run(&self, seed: u64) -> Outcome {
        self.try_run(seed).unwrap_or_else(|error| Outcome {
            seed,
            causes: vec![format!("{error:#}")],
            simulated_ms: 0,
            digest: 0,
        })
    }

    fn try_run(&self, seed: u64) -> Result<Outcome> {
        let (output, writer) = std::io::pipe()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            &self.test,
            "--exact",
            "--include-ignored",
            "--nocapture",
            "--quiet",
        ]);
        command.env(CHILD_SEED, seed.to_string());
        command.env(CHILD_LAUNCHER, self.number.to_string());
        if !self.uses_real_system {
            command.env("LD_PRELOAD", self.library());
        }
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.spawn().context("cannot start the process of the seed")?;
        // The command holds the pipe open.
        drop(command);
        let mut outcome = None;
        for line in BufReader::new(output).lines() {
            let line = line?;
            if let Some(json) = line.strip_prefix(OUTCOME) {
                outcome = Some(serde_json::from_str(json)?);
            } else if !matches!(line.as_str(), "" | "running 1 test") {
                println!("{line}");
            }
        }
        let status = child.wait()?;
        let Some((causes, simulated_ms, digest)) = outcome else {
            bail!("the process of the seed has ended without a result ({status}): see its output above");
        };
        Ok(Outcome {
            seed,
            causes,
            simulated_ms,
            digest,
        })
    }
}

fn run_as_child(seed: u64, run: &(dyn Fn(u64) -> Result<()> + Sync)) -> ! {
    print_logs();
    let report = || {
        let causes: Vec<String> = match run(seed) {
            Ok(()) => Vec::new(),
            Err(error) => error.chain().map(ToString::to_string).collect(),
        };
        let outcome = serde_json::json!([causes, SIMULATED_MS.get(), digest::value()]);
        println!("\n{OUTCOME}{outcome}");
    };
    // A new thread has drawn no random numbers yet. How many this one has drawn depends on
    // RUST_LOG.
    let joined = thread::scope(|scope| scope.spawn(report).join());
    exit(i32::from(joined.is_err()))
}
