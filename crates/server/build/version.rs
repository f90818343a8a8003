//! Passes the commit and the compiler's version to the code, for `--version`, the API and the metric
//! `flotilla_build_info`.

use std::env;
use std::path::Path;
use std::process::Command;

pub(crate) fn set_variables() {
    println!("cargo::rerun-if-env-changed=FLOTILLA_COMMIT");
    let rustc = output(
        &env::var("RUSTC").unwrap_or_else(|_| "rustc".into()),
        &["--version"],
    );
    let version = rustc
        .as_deref()
        .and_then(|printed| printed.split_whitespace().nth(1));
    println!("cargo::rustc-env=FLOTILLA_RUSTC={}", version.unwrap_or("unknown"));
    let given = env::var("FLOTILLA_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out_commit);
    println!(
        "cargo::rustc-env=FLOTILLA_COMMIT={}",
        commit.as_deref().unwrap_or("unknown")
    );
}

/// Only release builds ask git. Test builds would be repeated after every commit.
fn checked_out_commit() -> Option<String> {
    if env::var("PROFILE").ok()? != "release" || !Path::new("../../.git").exists() {
        return None;
    }
    let history = output("git", &["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&history).exists() {
        println!("cargo::rerun-if-changed={history}");
    }
    output("git", &["rev-parse", "HEAD"])
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
