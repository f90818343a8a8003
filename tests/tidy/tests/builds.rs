//! Checks that the usual commands of Cargo build nothing needless, and nothing twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::crates::manifests;
use crate::support::{files, root};

/// The lists of features of each package. A package has two if macros or build scripts use it, too.
type Features = BTreeMap<String, BTreeSet<String>>;

/// The features that Cargo chooses for these arguments of `cargo tree`.
fn features(arguments: &str) -> Result<Features> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args([
        "tree",
        "--locked",
        "--color=never",
        "--prefix=none",
        "--format={p}|{f}",
    ]);
    let output = tree
        .args(arguments.split_whitespace())
        .current_dir(root())
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut found = Features::new();
    let listed = String::from_utf8(output.stdout)?.replace(" (*)", "");
    for (package, features) in listed.lines().filter_map(|line| line.split_once('|')) {
        found
            .entry(package.to_owned())
            .or_default()
            .insert(features.to_owned());
    }
    Ok(found)
}

/// The packages of the broker that get other features with these arguments.
fn compiled_again(broker: &Features, arguments: &str) -> Result<Vec<String>> {
    let mut again = Vec::new();
    for (package, chosen) in features(arguments)? {
        if let Some(usual) = broker.get(&package)
            && !usual.is_subset(&chosen)
            && !chosen.is_subset(usual)
        {
            again.push(format!("{package} has {chosen:?} instead of {usual:?}"));
        }
    }
    Ok(again)
}

#[test]
fn the_usual_commands_share_one_build_of_the_broker() -> Result<()> {
    let broker = features("--edges=no-dev -p flotilla")?;
    let commands = [
        ("run", "--edges=no-dev"),
        ("test", ""),
        ("test", "--workspace"),
        ("test", "-p cluster"),
        ("test", "-p broker"),
        ("test", "-p admin"),
        ("test", "-p integrations"),
        ("test", "-p simulation"),
    ];
    for (command, arguments) in commands {
        let again = compiled_again(&broker, arguments)?.join("\n");
        ensure!(
            again.is_empty(),
            "`cargo {command}` ({arguments}) compiles the broker again. Add the features that differ to \
             crates/support/shared-features/Cargo.toml:\n{again}"
        );
    }
    let without_shared_features = compiled_again(&broker, "-p storage")?;
    ensure!(!without_shared_features.is_empty(), "the check finds nothing");
    Ok(())
}

#[test]
fn cargo_build_makes_only_the_product() -> Result<()> {
    let workspace: toml::Table = read_to_string(root().join("Cargo.toml"))?.parse()?;
    let members = workspace["workspace"]["default-members"].as_array();
    for member in members
        .context("default-members")?
        .iter()
        .filter_map(toml::Value::as_str)
    {
        ensure!(
            member.starts_with("crates/") || member.starts_with("tests/"),
            "{member} must not be a default member"
        );
    }
    for manifest in manifests("tests") {
        let source = manifest.with_file_name("src");
        ensure!(
            !source.exists(),
            "move {} to the suite's module `support`, or to test-support",
            source.display()
        );
    }
    Ok(())
}

#[test]
fn a_commit_or_an_edit_of_the_manual_rebuilds_no_library() -> Result<()> {
    for manifest in manifests("crates") {
        let source = manifest.with_file_name("src");
        if !source.join("lib.rs").exists() {
            continue;
        }
        let parsed: toml::Table = read_to_string(&manifest)?.parse()?;
        let has_script =
            parsed["package"].get("build").is_some() || manifest.with_file_name("build.rs").exists();
        ensure!(
            !has_script,
            "{}: use the build script of crates/server",
            manifest.display()
        );
        for file in files(&source, "rs") {
            let includes_page = |line: &str| line.contains("include_") && line.contains("../docs");
            ensure!(
                !read_to_string(&file)?.lines().any(includes_page),
                "{}: read the page at run time",
                file.display()
            );
        }
    }
    Ok(())
}
