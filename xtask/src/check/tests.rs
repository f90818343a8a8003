//! Builds the test executables, and lists their tests.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::plan;
use super::targets::{self, Target};
use crate::step::{self, cargo};

/// The crates that only tests beyond `cargo test` need optimized.
const LARGE_CRATES: [&str; 2] = ["broker", "cluster"];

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

/// Builds and lists the tests whose full names contain one of `names`.
pub(crate) fn build_named(names: &[&str]) -> Result<Vec<Executable>> {
    build_named_with(names, &[])
}

/// Like `build_named`, with these features.
pub(crate) fn build_named_with(names: &[&str], features: &[&str]) -> Result<Vec<Executable>> {
    let is_named = |test: &str| names.iter().any(|name| plan::matches(&format!("*{name}"), test));
    let mut executables = build(&targets::with_test(is_named)?, features)?;
    for executable in &mut executables {
        let mut tests = std::mem::take(&mut executable.tests);
        tests.retain(|test| is_named(&executable.full_name(test)));
        executable.tests = tests;
    }
    executables.retain(|executable| !executable.tests.is_empty());
    for name in names {
        let is_found = executables
            .iter()
            .any(|executable| executable.has(&format!("*{name}")));
        ensure!(
            is_found,
            "no test has `{name}` in its name: see `cargo xtask help test`"
        );
    }
    Ok(executables)
}

/// Builds these targets, and the broker if they run it. Lists their tests.
pub(crate) fn build(targets: &[Target], features: &[&str]) -> Result<Vec<Executable>> {
    let options = build_options(targets, features);
    if targets.iter().any(|target| target.runs_program) {
        let mut command = cargo();
        command
            .args(["build", "--workspace", "--bin=flotilla"])
            .args(&options);
        step::run("build the broker", &mut command)?;
    }
    let mut executables = Vec::new();
    for selection in selections(targets, features) {
        let mut command = cargo();
        command.args(["test", "--no-run", "--timings"]).args(&options);
        step::run("build the tests", command.args(selection))?;
        // Nothing is compiled now. Cargo only says where the executables are.
        command.arg("--message-format=json").stderr(Stdio::null());
        for line in step::output_of(&mut command)?.lines() {
            let message: Value = serde_json::from_str(line).context("the output of cargo")?;
            let root_file = message["target"]["src_path"].as_str();
            if let Some(path) = message["executable"].as_str()
                && message["profile"]["test"] == true
                && let Some(target) = targets
                    .iter()
                    .find(|target| target.root_file.to_str() == root_file)
            {
                executables.push(list(path.into(), target)?);
            }
        }
    }
    executables.sort_by(|one, other| (&one.package, &one.path).cmp(&(&other.package, &other.path)));
    Ok(executables)
}

/// The options of Cargo. Tests of the first tier share their build with `cargo test`.
fn build_options(targets: &[Target], features: &[&str]) -> Vec<String> {
    let is_first_tier = targets
        .iter()
        .all(|target| plan::is_default_member(&target.folder));
    let mut options = if is_first_tier {
        vec!["--locked".to_owned()]
    } else {
        optimized_options()
    };
    options.extend(features.iter().map(|feature| format!("--features={feature}")));
    options
}

/// The options of Cargo that also optimize the large crates.
pub(crate) fn optimized_options() -> Vec<String> {
    let mut options = vec!["--locked".to_owned()];
    if std::env::var_os("CI").is_some() {
        options.push(format!(
            "--config={}",
            step::root().join(".ci/profile.toml").display()
        ));
    } else {
        let optimized = |name| format!("--config=profile.dev.package.{name}.opt-level=1");
        options.extend(LARGE_CRATES.map(optimized));
    }
    options
}

/// The arguments that select these targets, for each call of Cargo. Libraries need a call of their
/// own, since only their packages can select them.
fn selections(targets: &[Target], features: &[&str]) -> Vec<Vec<String>> {
    let (libraries, others): (Vec<_>, Vec<_>) = targets.iter().partition(|target| target.kind == "lib");
    let mut selections = Vec::new();
    if !libraries.is_empty() {
        // Neither `flotilla` nor a suite has a library. They only add their features.
        let suites = features.iter().filter_map(|feature| feature.split('/').next());
        let packages = libraries
            .iter()
            .map(|target| target.package.as_str())
            .chain(suites);
        let mut arguments = vec!["--lib".to_owned(), "--package=flotilla".to_owned()];
        arguments.extend(packages.map(|package| format!("--package={package}")));
        selections.push(arguments);
    }
    if !others.is_empty() {
        let mut arguments = vec!["--workspace".to_owned()];
        arguments.extend(
            others
                .iter()
                .map(|target| format!("--{}={}", target.kind, target.name)),
        );
        selections.push(arguments);
    }
    selections
}

fn list(path: PathBuf, target: &Target) -> Result<Executable> {
    let listed = step::output_of(Command::new(&path).args(["--list", "--format=terse"]))?;
    let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    let executable = Executable {
        package: target.folder.clone(),
        path,
        tests: tests.map(str::to_owned).collect(),
    };
    for test in &executable.tests {
        let name = executable.full_name(test);
        ensure!(
            target.tests.contains(&name),
            "{name} was not found in the sources, so a run could miss it: run `cargo fmt`, or extend \
             xtask/src/check/sources.rs"
        );
    }
    Ok(executable)
}
