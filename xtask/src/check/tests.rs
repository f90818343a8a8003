//! Builds the test executables, and lists their tests.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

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
}

/// Builds the broker and all tests, and lists the tests. It always builds the whole workspace, so
/// that each dependency is built with one set of features.
pub(crate) fn build(features: &[&str]) -> Result<Vec<Executable>> {
    let mut command = cargo();
    command.args("build --workspace --locked --bin flotilla --tests --timings".split(' '));
    command.args(features.iter().flat_map(|feature| ["--features", feature]));
    step::run("build", &mut command)?;
    // Nothing is compiled now. Cargo only says where the executables are.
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
