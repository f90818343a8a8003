//! Builds outside this checkout get all files that they need. `cargo install --git` has only the
//! files in Git, and `docker build` only those that `.dockerignore` admits.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::program;
use tempfile::TempDir;

use crate::support::{read, root, run, run_with};

/// A compiler wrapper that answers Cargo's questions, and ends the build at its first crate.
const STOP_AT_FIRST_CRATE: &str = r#"#!/bin/sh
case "$*" in *--emit=*) echo "compilation begins" >&2; exit 1 ;; esac
exec "$@"
"#;

/// Copies the files that neither Git nor Docker ignores.
fn shipped_sources() -> Result<TempDir> {
    let rules = read(".dockerignore")?;
    let admitted = rules.lines().filter_map(|line| line.strip_prefix('!'));
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let said = run(Path::new("git"), list.into_iter().chain(admitted))?;
    ensure!(said.success, "{}", said.err);
    let copy = tempfile::tempdir()?;
    for file in said.out.split('\0').filter(|file| root().join(file).is_file()) {
        let to = copy.path().join(file);
        std::fs::create_dir_all(to.parent().context("a folder")?)?;
        std::fs::copy(root().join(file), to)?;
    }
    Ok(copy)
}

#[test]
fn cargo_install_accepts_the_manifests_and_the_lock_file() -> Result<()> {
    let copy = shipped_sources()?;
    let path = |name| copy.path().join(name).display().to_string();
    let (server, target, wrapper) = (path("crates/server"), path("target"), path("wrapper"));
    // `cargo install --git` does not read this folder.
    std::fs::remove_dir_all(path(".cargo"))?;
    std::fs::write(&wrapper, STOP_AT_FIRST_CRATE)?;
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755))?;
    let said = run_with(
        Path::new(env!("CARGO")),
        ["install", "--locked", "--offline", "--path", &server],
        &[
            ("RUSTC_WRAPPER", &wrapper),
            ("CARGO_TARGET_DIR", &target),
            ("CARGO_INSTALL_ROOT", &target),
        ],
    )?;
    ensure!(said.err.contains("compilation begins"), "{}", said.err);
    ensure!(!said.err.contains("no Cargo.lock"), "{}", said.err);
    Ok(())
}

#[test]
fn every_file_that_the_compiler_or_a_build_script_reads_is_shipped() -> Result<()> {
    let copy = shipped_sources()?;
    let (root, program) = (root().canonicalize()?, program()?.canonicalize()?);
    let generated = program.with_file_name("build");
    // Cargo lists the inputs of a binary as a rule for make, with escaped spaces.
    let rule = std::fs::read_to_string(program.with_extension("d")).context("run `cargo build` first")?;
    ensure!(rule.contains("main.rs"), "{rule}");
    for input in rule.replace("\\ ", "\0").split_whitespace().skip(1) {
        let input = Path::new(&input.replace('\0', " ")).canonicalize()?;
        let is_shipped = input
            .strip_prefix(&root)
            .is_ok_and(|file| copy.path().join(file).exists());
        ensure!(
            is_shipped || input.starts_with(&generated),
            "the build reads {}: admit it in .gitignore and .dockerignore",
            input.display()
        );
    }
    Ok(())
}
