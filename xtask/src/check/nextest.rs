//! The calls of cargo-nextest, which builds and lists the tests, and gives each a process of its own.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;
use tempfile::TempDir;
use test_tools::cargo::{PROGRAM_IS_BUILT, hide_own_package};

use super::plan::Load;
use super::targets::text;
use crate::{step, tools};

/// A test in an executable.
#[derive(Clone)]
pub(crate) struct Test {
    /// Its name in the plan and in filters: `tests/access::tls::NAME`.
    pub(crate) full_name: String,
    /// Its name in the executable: `tls::NAME`.
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    /// The folder of its package.
    pub(crate) folder: PathBuf,
    /// The name of its target in that package.
    pub(crate) target: String,
    pub(crate) is_ignored: bool,
    binary_id: String,
}

/// Built tests. Its files let nextest run them without Cargo, which would wait for the lints' lock.
pub(crate) struct Build {
    pub(crate) tests: Vec<Test>,
    files: TempDir,
}

/// The path of nextest, which is installed first if it is missing.
pub(crate) fn program() -> Result<PathBuf> {
    tools::find("cargo-nextest").map_or_else(|| tools::installed("cargo-nextest"), Ok)
}

impl Build {
    /// Builds tests, once with each list of Cargo's arguments.
    pub(crate) fn new(calls: &[Vec<String>]) -> Result<Self> {
        let mut build = Self {
            tests: Vec::new(),
            files: tempfile::tempdir()?,
        };
        std::fs::write(build.file("packages"), step::metadata()?.to_string())?;
        let mut binaries = serde_json::Map::new();
        for arguments in calls {
            println!("\n==> build the tests: {}", arguments.join(" "));
            let mut list = command("list", Load::Light)?;
            list.args(["--message-format=json", "--timings"]).args(arguments);
            let listed = step::output_of(list.stderr(Stdio::inherit())).context("building the tests")?;
            let mut listed: Value = serde_json::from_str(&listed)?;
            for (id, suite) in listed["rust-suites"].as_object().context("nextest's suites")? {
                build.add_tests(suite)?;
                binaries.insert(id.clone(), suite.clone());
            }
            listed["rust-binaries"] = binaries.clone().into();
            std::fs::write(build.file("binaries"), listed.to_string())?;
        }
        Ok(build)
    }

    fn add_tests(&mut self, suite: &Value) -> Result<()> {
        let folder = PathBuf::from(text(&suite["cwd"])?);
        for (name, case) in suite["testcases"].as_object().context("nextest's tests")? {
            self.tests.push(Test {
                full_name: format!("{}::{name}", folder.strip_prefix(step::root())?.display()),
                name: name.clone(),
                executable: text(&suite["binary-path"])?.into(),
                folder: folder.clone(),
                target: text(&suite["binary-name"])?,
                is_ignored: case["ignored"] == true,
                binary_id: text(&suite["binary-id"])?,
            });
        }
        Ok(())
    }

    /// The command that runs these tests, also ignored ones, with a profile of `.config/nextest.toml`.
    pub(crate) fn run_command(&self, tests: &[Test], load: Load, profile: &str) -> Result<Command> {
        let mut command = command("run", load)?;
        command.arg("--cargo-metadata").arg(self.file("packages"));
        command.arg("--binaries-metadata").arg(self.file("binaries"));
        command.args(["--run-ignored=all", "--profile", profile]);
        for test in tests {
            command.arg(format!("-Ebinary_id(={}) & test(={})", test.binary_id, test.name));
        }
        command.env(PROGRAM_IS_BUILT, "1");
        Ok(command)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }
}

fn command(subcommand: &str, load: Load) -> Result<Command> {
    let mut command = load.command(program()?);
    hide_own_package(&mut command);
    command.args(["nextest", subcommand]);
    Ok(command)
}

impl Test {
    /// The reason why it is ignored, which nextest does not know. The executable prints it.
    pub(crate) fn ignore_reason(&self) -> Result<String> {
        let mut command = Command::new(&self.executable);
        let output = step::output_of(command.args(["--color=never", "--exact", &self.name]))?;
        let (_, rest) = output
            .split_once(" ... ignored")
            .context("an ignored test has run")?;
        let reason = rest.lines().next().unwrap_or_default();
        Ok(reason.trim_start_matches(", ").to_owned())
    }
}
