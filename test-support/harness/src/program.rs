//! The `flotilla` program under test.
//!
//! Cargo builds a binary only for the tests of its own package. So a suite asks Cargo for it, once.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};
use test_tools::cargo::{self, OTHER_PROGRAM, PROGRAM_IS_BUILT};

/// Path of the program under test: the one in `FLOTILLA_TEST_PROGRAM`, or else the built one.
pub fn program() -> Result<PathBuf> {
    std::env::var_os(OTHER_PROGRAM).map_or_else(built_program, |path| Ok(path.into()))
}

/// Path of this tree's `flotilla` program. The first call builds it, unless it is up to date.
pub fn built_program() -> Result<PathBuf> {
    static PROGRAM: OnceLock<Result<PathBuf>> = OnceLock::new();
    match PROGRAM.get_or_init(build_beside_test) {
        Ok(program) => Ok(program.clone()),
        Err(error) => Err(anyhow!("{error:#}")),
    }
}

/// The `flotilla` program, set up for commands that ask the node at this admin address.
pub fn flotilla(admin: SocketAddr) -> Result<Command> {
    let mut command = Command::new(program()?);
    command.env("FLOTILLA_ADMIN", admin.to_string());
    command.env("FLOTILLA_NO_CONFIG", "1");
    Ok(command)
}

fn build_beside_test() -> Result<PathBuf> {
    let test = std::env::current_exe().context("finding the test executable")?;
    let folder = cargo::profile_folder(&test).context("the folder of the test")?;
    if std::env::var_os(PROGRAM_IS_BUILT).is_none() {
        let status = build_command(folder)?
            .status()
            .context("starting cargo to build flotilla")?;
        ensure!(
            status.success(),
            "flotilla could not be built: `cargo build` shows why"
        );
    }
    Ok(folder.join("flotilla"))
}

/// The command that builds the program into the folder of a profile.
fn build_command(folder: &Path) -> Result<Command> {
    let name = folder.file_name().context("the profile of the test")?;
    let profile = if name == "debug" { "dev".as_ref() } else { name };
    let mut command = cargo::command();
    command
        .args(["build", "--package", "flotilla", "--profile"])
        .arg(profile);
    command
        .arg("--target-dir")
        .arg(folder.parent().context("the target folder")?);
    command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stdin(Stdio::null());
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_gets_the_profile_and_the_target_folder_of_the_test() -> Result<()> {
        for (folder, profile) in [("/out/debug", "dev"), ("/out/release", "release")] {
            let command = build_command(folder.as_ref())?;
            let arguments: Vec<_> = command.get_args().skip(3).collect();
            assert_eq!(arguments, ["--profile", profile, "--target-dir", "/out"]);
        }
        Ok(())
    }
}
