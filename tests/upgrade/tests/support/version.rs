//! The program of the older version, and the protocol that a program supports.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// Environment variable with the path of another build of `flotilla`.
const OLD_PROGRAM: &str = "FLOTILLA_OLD_PROGRAM";

/// The program that `cargo xtask upgrade` has built from an older commit.
pub(crate) fn old_program() -> Result<PathBuf> {
    Ok(std::env::var_os(OLD_PROGRAM).context(OLD_PROGRAM)?.into())
}

/// The latest protocol that a program supports.
pub(crate) fn protocol_of(program: &Path) -> Result<u32> {
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("running {}", program.display()))?;
    let text = String::from_utf8(output.stdout)?;
    let protocol = text.lines().find_map(|line| line.strip_prefix("protocol: "));
    Ok(protocol
        .with_context(|| format!("no protocol in: {text}"))?
        .parse()?)
}
