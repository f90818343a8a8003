//! The tasks of the package `measure`, and the program that other tasks measure.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::step::{self, cargo};

/// Replaces this process with `measure`, so that its servers end when the task is killed.
pub(crate) fn run(task: &str, args: &[String]) -> Result<()> {
    let mut command = cargo();
    command.args(["run", "--locked", "--package", "measure", "--", task]);
    Err(command.args(args).exec()).context("starting cargo")
}

/// The given program, or a new release build.
pub(crate) fn flotilla(given: Option<&str>) -> Result<PathBuf> {
    if let Some(path) = given {
        return Path::new(path)
            .canonicalize()
            .with_context(|| format!("the program {path}"));
    }
    step::run(
        "release build",
        cargo().args(["build", "--release", "-p", "flotilla"]),
    )?;
    Ok(step::target_dir().join("release/flotilla"))
}
