//! `cargo xtask verify`: all checks that change no file and need no running broker.

use std::process::Command;

use anyhow::Result;

use crate::step::{self, cargo};
use crate::tools;

/// Test crates that start a broker. `cargo xtask test` runs them.
pub(crate) const BROKER_TESTS: [&str; 12] = [
    "access-tests",
    "conformance",
    "clients",
    "crash",
    "mutation",
    "operator",
    "hostile",
    "cluster-tests",
    "integration-tests",
    "deploy",
    "simulation",
    "upgrade-tests",
];

/// Runs all checks, and stops at the first one that fails.
pub(crate) fn run() -> Result<()> {
    check_sources()?;
    build()?;
    run_unit_tests()?;
    println!("\nverify: all good");
    Ok(())
}

/// Checks the format, the dependencies, the lints and the documentation.
pub(crate) fn check_sources() -> Result<()> {
    step::run("format", cargo().args(["fmt", "--all", "--check"]))?;
    judge_dependencies()?;
    tools::kafka_build()?;
    let clippy = [
        "clippy",
        "--workspace",
        "--all-targets",
        "--locked",
        "--",
        "-D",
        "warnings",
    ];
    step::run("clippy", cargo().args(clippy))?;
    step::run(
        "docs",
        cargo()
            .args(["doc", "--workspace", "--no-deps", "--locked"])
            .env("RUSTDOCFLAGS", "-D warnings"),
    )
}

/// Checks the rules of `deny.toml`, except for advisories, whose database comes from the network:
/// `cargo deny check advisories`.
fn judge_dependencies() -> Result<()> {
    match tools::cargo_deny() {
        Ok(program) => step::run(
            "cargo deny",
            Command::new(program).args(["--locked", "check", "bans", "licenses", "sources"]),
        ),
        Err(error) => {
            println!(
                "cargo deny is not available ({error:#}); only tests/tidy checks licences, bans and sources"
            );
            Ok(())
        }
    }
}

/// Builds the broker and all tests. It always builds the whole workspace, so that each dependency
/// is built with one set of features.
pub(crate) fn build() -> Result<()> {
    tools::kafka_build()?;
    step::run(
        "build",
        cargo().args(["build", "--workspace", "--bins", "--lib", "--tests", "--locked"]),
    )
}

/// Whether cargo-nextest is installed. Without it the tests run with `cargo test`.
pub(crate) fn has_nextest() -> bool {
    step::exists("cargo-nextest", "--version")
}

/// Runs the tests that need no running broker. They are skipped if the same build has already
/// passed on this commit without uncommitted changes, as when `test` follows `verify`.
pub(crate) fn run_unit_tests() -> Result<()> {
    let stamp = step::target_dir().join("unit-tests-passed");
    let now = fingerprint()?;
    if now.is_some() && std::fs::read_to_string(&stamp).ok() == now {
        println!(
            "\n==> unit tests: already passed on this commit; `rm {}` runs them again",
            stamp.display()
        );
        return Ok(());
    }
    step::run("unit tests", &mut unit_tests())?;
    if let Some(now) = now {
        std::fs::write(stamp, now)?;
    }
    Ok(())
}

/// Identifies the commit and all built tests. `None` means that there are uncommitted changes.
fn fingerprint() -> Result<Option<String>> {
    let (Ok(commit), Ok(changes)) = (
        step::output("git", &["rev-parse", "HEAD"]),
        step::output("git", &["status", "--porcelain"]),
    ) else {
        return Ok(None);
    };
    if !changes.is_empty() {
        return Ok(None);
    }
    let mut built = Vec::new();
    for entry in std::fs::read_dir(step::target_dir().join("debug/deps"))? {
        let entry = entry?;
        let path = entry.path();
        let about = entry.metadata()?;
        if path.extension().is_none() && about.is_file() {
            let modified = about.modified()?.duration_since(std::time::UNIX_EPOCH)?;
            built.push(format!(
                "{} {} {}",
                path.display(),
                about.len(),
                modified.as_nanos()
            ));
        }
    }
    built.sort();
    Ok(Some(format!("{commit}\n{}\n", built.join("\n"))))
}

/// The command for the tests that need no running broker.
fn unit_tests() -> Command {
    if has_nextest() {
        return nextest(&format!("not ({})", filter_of(&BROKER_TESTS)));
    }
    let mut command = cargo();
    command.args([
        "test",
        "--workspace",
        "--lib",
        "--bins",
        "--tests",
        "--locked",
        "--no-fail-fast",
    ]);
    command.args(BROKER_TESTS.iter().flat_map(|name| ["--exclude", name]));
    command
}

/// The command for the tests that match a filter, built as part of the whole workspace.
pub(crate) fn nextest(filter: &str) -> Command {
    let mut command = cargo();
    command.args(["nextest", "run", "--workspace", "--locked", "--no-fail-fast"]);
    command.args(["-E", filter]);
    command
}

/// The nextest filter for all tests of these packages.
pub(crate) fn filter_of(packages: &[&str]) -> String {
    let filters: Vec<String> = packages.iter().map(|name| format!("package({name})")).collect();
    filters.join(" + ")
}
