//! Records the profile for profile-guided optimization (PGO).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{measure, step};

/// Crates on the path of every message. A profile that does not know them has no effect.
const HOT_CRATES: [&str; 3] = ["broker", "cluster", "tokio"];

/// The compiler's own `llvm-profdata`, because the profile's format depends on the LLVM version.
pub(super) fn merge_tool() -> Result<PathBuf> {
    let libraries = step::output("rustc", &["--print", "target-libdir"])?;
    let tool = Path::new(&libraries).with_file_name("bin").join("llvm-profdata");
    if !tool.exists() {
        let mut rustup = Command::new("rustup");
        step::run("llvm-profdata", rustup.args(["component", "add", "llvm-tools"]))?;
    }
    Ok(tool)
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

/// Fails unless the profile knows the program's functions. The compiler silently ignores the
/// others.
pub(super) fn check_match(profile: &Path, program: &Path, merge_tool: &Path) -> Result<()> {
    let mut show = Command::new(merge_tool);
    let listed = step::output_of(show.args(["show", "--all-functions"]).arg(profile))?;
    let symbols = step::output_of(Command::new("nm").arg("--defined-only").arg(program))?;
    compare_functions(&listed, &symbols)
        .with_context(|| format!("{} does not match {}", profile.display(), program.display()))
}

/// Compares the output of `llvm-profdata show` with that of `nm`.
fn compare_functions(listed: &str, symbols: &str) -> Result<()> {
    // A local function is listed as `FILE;NAME:`.
    let names = listed.lines().filter_map(|line| line.trim().strip_suffix(':'));
    let known: BTreeSet<&str> = names.filter_map(|name| name.rsplit(';').next()).collect();
    let functions = symbols.lines().filter_map(|line| {
        let (_, name) = line.split_once(" t ").or_else(|| line.split_once(" T "))?;
        // The optimizer adds suffixes to the functions that it exports or divides.
        name.split('.').next()
    });
    let functions: Vec<&str> = functions.collect();
    for name in HOT_CRATES {
        // A symbol names a crate after its hash, and with the length of its name.
        let mark = format!("_{}{name}", name.len());
        let own = || functions.iter().filter(|function| function.contains(&mark));
        let all = own().count();
        let matched = own().filter(|function| known.contains(*function)).count();
        println!("profile: knows {matched} of the {all} functions of `{name}`");
        ensure!(
            2 * matched > all,
            "it knows only {matched} of the {all} functions of `{name}`: build both with the same settings"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_with_other_symbols_for_one_hot_crate_does_not_match() {
        let listed = "Counters:\n  a.1-cgu.0;_RNvCs1_6broker1a:\n    Hash: 0x1\n  _RNvCs2_7cluster1b:\n  _RNvCs3_5tokio1c:\n";
        let symbols = "10 t _RNvCs1_6broker1a.llvm.7\n20 T _RNvCs2_7cluster1b\n30 t _RNvCs3_5tokio1c\n40 d _RNvCs3_5tokio1D";
        compare_functions(listed, symbols).unwrap();
        let error = compare_functions(listed, &symbols.replace("Cs2_", "Cs5_")).unwrap_err();
        assert!(error.to_string().contains("0 of the 1 functions of `cluster`"));
        assert!(compare_functions(listed, "").is_err());
    }
}
