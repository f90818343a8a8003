//! `cargo xtask upgrade`: upgrades nodes of an older version one by one under load. It can also
//! write the data directories of an older version that later tests read.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::step::{self, cargo};
use crate::{check, release};

/// The commit of the last release, from which `cargo xtask full` upgrades.
pub(crate) const LAST_RELEASE: &str = "4628fdb6";
/// Environment variable that gives the tests the program of the older version.
pub(crate) const OLD_PROGRAM: &str = "FLOTILLA_OLD_PROGRAM";
/// Environment variable with the commit of that version, for its chart.
pub(crate) const OLD_COMMIT: &str = "FLOTILLA_OLD_COMMIT";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The commit of the older version.
    #[arg(long, value_name = "COMMIT", default_value = LAST_RELEASE)]
    from: String,
    /// The program of the older version, if it is built already.
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    program: Option<String>,
    /// Writes the data directories that tests/upgrade reads, instead of upgrading.
    #[arg(long, value_name = "LAYOUT")]
    write: Option<String>,
}

/// Runs the upgrade, or writes the data.
pub(crate) fn run(options: &Options) -> Result<()> {
    let program = match &options.program {
        Some(program) => std::fs::canonicalize(program).with_context(|| program.clone())?,
        None => build(&options.from)?,
    };
    let mut env = vec![(OLD_PROGRAM, program.into())];
    let Some(layout) = &options.write else {
        return check::show(check::UPGRADES, &env);
    };
    env.push(("FLOTILLA_WRITE_LAYOUT", layout.into()));
    check::show(&["writes_the_archives"], &env)
}

/// Builds the program of an older commit, unless it exists. All commits share the build of their
/// dependencies.
pub(crate) fn build(commit: &str) -> Result<PathBuf> {
    let commit = &step::output("git", &["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?;
    let folder = step::target_dir().join("upgrade");
    let program = folder.join(format!("flotilla-{commit}"));
    if program.exists() {
        return Ok(program);
    }
    let (source, target) = (folder.join("source"), folder.join("target"));
    if source.exists() {
        std::fs::remove_dir_all(&source)?;
    }
    std::fs::create_dir_all(&source)?;
    release::export(commit, &source)?;
    let mut build = cargo();
    build.args(["build", "--workspace", "--locked", "--bin", "flotilla"]);
    build.current_dir(&source).env("CARGO_TARGET_DIR", &target);
    step::run("build the older version", &mut build)?;
    let built = target.join("debug/flotilla");
    ensure!(built.exists(), "{} was not built", built.display());
    std::fs::copy(&built, &program)?;
    Ok(program)
}
