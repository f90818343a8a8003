//! Records the profile for profile-guided optimization (PGO).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{measure, step, tools};

/// Crates on the path of every message. A profile that does not know them has no effect.
const HOT_CRATES: [&str; 3] = ["broker", "cluster", "tokio"];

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
        name.split_inclusive("E.")
            .next()
            .map(|name| name.trim_end_matches('.'))
    });
    let functions: Vec<&str> = functions.collect();
    for name in HOT_CRATES {
        let prefix = format!("_ZN{}{name}", name.len());
        let own = || functions.iter().filter(|function| function.starts_with(&prefix));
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
        let listed = "Counters:\n  a.1-cgu.0;_ZN6broker1a17h01E:\n    Hash: 0x1\n  _ZN7cluster1b17h02E:\n  _ZN5tokio1c17h03E:\n";
        let symbols = "10 t _ZN6broker1a17h01E.llvm.7\n20 T _ZN7cluster1b17h02E\n30 t _ZN5tokio1c17h03E\n40 d _ZN5tokio1D17h04E";
        compare_functions(listed, symbols).unwrap();
        let error = compare_functions(listed, &symbols.replace("h02E", "h05E")).unwrap_err();
        assert!(error.to_string().contains("0 of the 1 functions of `cluster`"));
        assert!(compare_functions(listed, "").is_err());
    }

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
