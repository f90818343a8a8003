//! Records the profile for profile-guided optimization (PGO).

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{measure, step, tools};

/// Finds an `llvm-profdata` of the compiler's LLVM version, on which the profile's format depends.
pub(super) fn merge_tool() -> Result<PathBuf> {
    let libraries = step::output("rustc", &["--print", "target-libdir"])?;
    let of_rustup = Path::new(&libraries).with_file_name("bin").join("llvm-profdata");
    if of_rustup.exists() {
        return Ok(of_rustup);
    }
    let compiler = step::output("rustc", &["-vV"])?;
    let wanted = llvm_major(&compiler).context("rustc does not report its LLVM version")?;
    let advice = format!("llvm-profdata {wanted} is needed: run `rustup component add llvm-tools`");
    let fits = |tool: &PathBuf| {
        let version = step::output_of(Command::new(tool).args(["merge", "--version"]));
        version.is_ok_and(|version| llvm_major(&version) == Some(wanted))
    };
    if let Some(tool) = tools::find("llvm-profdata").filter(fits) {
        return Ok(tool);
    }
    let tool = tools::installed_locally("llvm-profdata").with_context(|| advice.clone())?;
    ensure!(fits(&tool), "{} has another version; {advice}", tool.display());
    Ok(tool)
}

fn llvm_major(version: &str) -> Option<u32> {
    let (_, rest) = version.split_once("LLVM version")?;
    let (major, _) = rest.trim_start_matches([':', ' ']).split_once('.')?;
    major.parse().ok()
}

/// Trains an instrumented binary. Returns the merged profile.
pub(super) fn record(instrumented: &Path, merge_tool: &Path) -> Result<PathBuf> {
    let raw = tempfile::tempdir()?;
    let mut training = measure::command("train");
    training.arg("--flotilla").arg(instrumented);
    // With `%m`, all processes add their counts to one file. That includes `flotilla bench`, which
    // would otherwise be compiled as cold code.
    training.env("LLVM_PROFILE_FILE", raw.path().join("%m.profraw"));
    step::run("training", &mut training)?;
    let profile = step::target_dir().join("flotilla.profdata");
    let mut merge = Command::new(merge_tool);
    merge.args(["merge", "-o"]).arg(&profile).arg(raw.path());
    step::run("profile", &mut merge)?;
    Ok(profile)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_version_is_read_from_compiler_and_tool() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2"), Some(22));
        assert_eq!(
            llvm_major("Debian LLVM version 14.0.6\n  Optimized build."),
            Some(14)
        );
        assert_eq!(llvm_major("release: 1.95.0"), None);
    }
}
