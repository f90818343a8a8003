//! Builds the test executables, and lists their tests.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::plan;
use crate::step::{self, cargo};

/// A test executable.
pub(crate) struct Executable {
    /// Folder of its package below the top of the tree, such as `tests/access`.
    pub(crate) package: String,
    pub(crate) path: PathBuf,
    pub(crate) tests: Vec<String>,
}

impl Executable {
    /// The name of a test in the plan, in filters and in reports: `tests/access::tls::NAME`.
    pub(crate) fn full_name(&self, test: &str) -> String {
        format!("{}::{test}", self.package)
    }

    /// Whether a pattern of the plan matches one of its tests.
    pub(crate) fn has(&self, pattern: &str) -> bool {
        self.tests
            .iter()
            .any(|test| plan::matches(pattern, &self.full_name(test)))
    }
}

/// Builds the broker and all tests, without listing them.
pub(crate) fn compile(features: &[&str]) -> Result<()> {
    step::run("build", &mut build_command(features))
}

/// It always builds the whole workspace, so that each dependency is built with one set of features.
fn build_command(features: &[&str]) -> Command {
    let mut command = cargo();
    command.args("build --workspace --locked --bin flotilla --tests --timings".split(' '));
    command.args(features.iter().flat_map(|feature| ["--features", feature]));
    command
}

/// Like `build`, but lists only the tests whose full names contain one of `names`.
pub(crate) fn build_named(names: &[&str]) -> Result<Vec<Executable>> {
    let is_named = |test: String| names.iter().any(|name| plan::matches(&format!("*{name}"), &test));
    let mut executables = build(&[])?;
    for executable in &mut executables {
        let mut tests = std::mem::take(&mut executable.tests);
        tests.retain(|test| is_named(executable.full_name(test)));
        executable.tests = tests;
    }
    executables.retain(|executable| !executable.tests.is_empty());
    ensure!(
        !executables.is_empty(),
        "no test has `{}` in its name",
        names.join("` or `")
    );
    Ok(executables)
}

/// Builds the broker and all tests, and lists the tests.
pub(crate) fn build(features: &[&str]) -> Result<Vec<Executable>> {
    compile(features)?;
    // Nothing is compiled now. Cargo only says where the executables are.
    let mut command = build_command(features);
    command.arg("--message-format=json").stderr(Stdio::null());
    let mut executables = Vec::new();
    for line in step::output_of(&mut command)?.lines() {
        let message: Value = serde_json::from_str(line).context("the output of cargo")?;
        if let Some(path) = message["executable"].as_str()
            && message["profile"]["test"] == true
        {
            let manifest = message["manifest_path"].as_str().context("a manifest")?;
            executables.push(list(path.into(), Path::new(manifest))?);
        }
    }
    executables.sort_by(|one, other| (&one.package, &one.path).cmp(&(&other.package, &other.path)));
    Ok(executables)
}

fn list(path: PathBuf, manifest: &Path) -> Result<Executable> {
    let folder = manifest.parent().context("the folder of a manifest")?;
    let package = folder.strip_prefix(step::root())?.display().to_string();
    let listed = step::output_of(Command::new(&path).args(["--list", "--format=terse"]))?;
    let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(Executable {
        package,
        path,
        tests: tests.map(str::to_owned).collect(),
    })
}
