//! Finds, builds and runs the programs of a measurement.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Names the program under test, once this process runs in its namespace.
const ISOLATED: &str = "MEASURED_PROGRAM";

/// Top of the source tree.
pub(crate) fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).unwrap_or(package)
}

pub(crate) fn target_dir() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The choice of the `flotilla` program.
#[derive(clap::Args)]
pub(crate) struct Flotilla {
    /// The program to run [default: a new release build]
    #[arg(long, visible_alias = "program", value_name = "FILE")]
    flotilla: Option<PathBuf>,
}

impl Flotilla {
    pub(crate) fn program(&self) -> Result<PathBuf> {
        given_or_built(self.flotilla.as_deref(), "release", "flotilla", "flotilla")
    }

    /// Runs this process again in a network namespace of its own: see `isolated_flotilla`.
    pub(crate) fn run_isolated(&self) -> Result<()> {
        let mut isolated =
            test_tools::isolated().context("network namespaces are not permitted: run as root")?;
        isolated
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1));
        let status = isolated.env(ISOLATED, self.program()?).status()?;
        ensure!(status.success(), "the runs have failed");
        Ok(())
    }
}

/// The program to measure, if `run_isolated` has started this process.
pub(crate) fn isolated_flotilla() -> Option<PathBuf> {
    std::env::var_os(ISOLATED).map(PathBuf::from)
}

/// Runs a command whose words are separated by spaces.
pub(crate) fn run_line(line: &str) -> Result<()> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    output(command.args(words)).with_context(|| line.to_owned())?;
    Ok(())
}

/// The absolute path of the given program. Without one, builds the package's binary.
pub(crate) fn given_or_built(
    given: Option<&Path>,
    profile: &str,
    package: &str,
    binary: &str,
) -> Result<PathBuf> {
    if let Some(path) = given {
        return path
            .canonicalize()
            .with_context(|| format!("the program {}", path.display()));
    }
    let status = cargo()
        .args(["build", "--locked", "--profile", profile])
        .args(["--package", package, "--bin", binary])
        .status()?;
    ensure!(status.success(), "the build of {binary} failed ({status})");
    Ok(target_dir().join(profile).join(binary))
}

/// The path of a tool in `test_tools::catalog`, which is installed first if it is missing.
pub(crate) fn installed(name: &str) -> Result<PathBuf> {
    // Debian's servers are not in the PATH of ordinary users.
    let in_sbin = Path::new("/usr/sbin").join(name);
    let find = || test_tools::find(name, &target_dir().join("tools"));
    if find().is_none() && !in_sbin.exists() {
        let status = cargo().args(["xtask", "tools", name]).status()?;
        ensure!(status.success(), "{name} is missing, and could not be installed");
    }
    Ok(find().unwrap_or(in_sbin))
}

/// Another program in the folder of this one, with that folder first in its `PATH`.
pub(crate) fn sibling(program: &Path, name: &str) -> Command {
    let mut path = program.with_file_name("").into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = Command::new(program.with_file_name(name));
    command.env("PATH", path);
    command
}

fn cargo() -> Command {
    let mut command = test_tools::cargo::command();
    command.current_dir(root());
    command
}

/// The standard output of a command that must succeed, without the last newline.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("starting {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}
