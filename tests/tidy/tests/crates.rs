//! Compares the table "The crates" in ARCHITECTURE.md with the dependencies in each crate's
//! Cargo.toml.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::support::{self, root};

/// Crates without tokio, clocks, randomness and files. Their dev-dependencies are not restricted.
const PURE: [&str; 7] = [
    "fair-queue",
    "mqtt-topic",
    "access",
    "mqtt-codec",
    "mqtt-session",
    "cluster-proto",
    "cluster-state",
];
const IMPURE_DEPENDENCIES: [&str; 10] = [
    "tokio",
    "tokio-util",
    "rand",
    "socket2",
    "tempfile",
    "axum",
    "rustls",
    "tonic",
    "sled",
    "raft-engine",
];

/// Dependencies that only one crate may use.
const OWNED: [(&str, &str); 4] = [
    ("sled", "storage"),
    ("raft-engine", "storage"),
    ("openraft", "cluster"),
    ("tonic", "transport"),
];

/// A crate as described by its Cargo.toml, identified by the name of its folder.
struct Crate {
    path: PathBuf,
    package: String,
    dependencies: BTreeSet<String>,
}

/// One row of the table.
struct Row {
    /// The folder below `crates` that contains the crate.
    group: String,
    name: String,
    duty: String,
    may_use: Vec<String>,
}

#[test]
fn the_table_lists_every_crate_with_its_duty() {
    let path = |row: Row| root().join("crates").join(row.group).join(row.name);
    let listed: BTreeSet<PathBuf> = table().unwrap().into_iter().map(path).collect();
    let real: BTreeSet<PathBuf> = crates().unwrap().into_values().map(|real| real.path).collect();
    assert_eq!(
        listed, real,
        "left: the table in ARCHITECTURE.md, right: the folders in crates/"
    );
    for row in table().unwrap() {
        assert!(row.duty.len() > 10, "{} has no duty in ARCHITECTURE.md", row.name);
    }
}

#[test]
fn crates_may_use_only_crates_in_rows_above() {
    let rows = table().unwrap();
    for (position, row) in rows.iter().enumerate() {
        for used in row.may_use.iter().filter(|used| *used != "all") {
            let above = rows[..position].iter().any(|other| other.name == *used);
            assert!(
                above,
                "{} must not use {used}, which is not in a row above it",
                row.name
            );
        }
    }
}

/// This makes the folders layers: crates use only the rows above their own.
#[test]
fn the_rows_of_a_folder_stand_together() {
    let mut groups: Vec<String> = table().unwrap().into_iter().map(|row| row.group).collect();
    groups.dedup();
    let distinct: BTreeSet<&String> = groups.iter().collect();
    assert_eq!(groups.len(), distinct.len(), "{groups:?}");
}

#[test]
fn crates_use_only_what_the_table_allows() {
    let crates = crates().unwrap();
    let folder_of: BTreeMap<&str, &str> = crates
        .iter()
        .map(|(folder, real)| (real.package.as_str(), folder.as_str()))
        .collect();
    let mut wrong = Vec::new();
    for row in table().unwrap() {
        let used = crates[&row.name]
            .dependencies
            .iter()
            .filter_map(|name| folder_of.get(name.as_str()));
        for used in used {
            let allowed = row.may_use.iter().any(|name| name == used || name == "all");
            if !allowed && *used != "hash-maps" {
                wrong.push(format!("{} uses {used}", row.name));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "the table in ARCHITECTURE.md does not allow these dependencies: {}",
        wrong.join(", ")
    );
}

#[test]
fn storage_engines_raft_and_grpc_are_used_by_one_crate_each() {
    for (folder, real) in crates().unwrap() {
        for (dependency, owner) in OWNED {
            let named = real.dependencies.contains(dependency);
            assert!(
                !named || folder == owner,
                "{folder} depends on {dependency}, which only {owner} may use"
            );
        }
    }
}

#[test]
fn pure_crates_do_not_depend_on_runtimes_randomness_or_files() {
    let crates = crates().unwrap();
    for folder in PURE {
        for dependency in IMPURE_DEPENDENCIES {
            let named = crates[folder].dependencies.contains(dependency);
            assert!(!named, "{folder} must stay pure, but depends on {dependency}");
        }
    }
}

#[test]
fn pure_crates_do_not_use_clocks_files_or_sockets() {
    let impure = [
        "std::fs",
        "std::net",
        "std::thread",
        "Instant::now",
        "SystemTime",
        "std::env",
    ];
    let crates = crates().unwrap();
    for folder in PURE {
        for file in support::files(&crates[folder].path.join("src"), "rs") {
            let text = std::fs::read_to_string(&file).unwrap();
            for word in impure {
                assert!(
                    !text.contains(word),
                    "{} is in a pure crate, but uses {word}",
                    file.display()
                );
            }
        }
    }
}

#[test]
fn all_packages_use_the_lints_and_versions_of_the_workspace() {
    for folder in ["benchmarks", "crates", "test-support", "tests"] {
        for manifest in manifests(folder) {
            let text = std::fs::read_to_string(&manifest).unwrap();
            let parsed: toml::Table = text.parse().unwrap();
            let lints = parsed.get("lints").and_then(|lints| lints.get("workspace"));
            assert_eq!(
                lints,
                Some(&toml::Value::Boolean(true)),
                "{}: add `[lints] workspace = true`",
                manifest.display()
            );
            if manifest.ends_with("shared-features/Cargo.toml") {
                continue;
            }
            for (name, value) in ["dependencies", "dev-dependencies", "build-dependencies"]
                .iter()
                .filter_map(|section| parsed.get(*section)?.as_table())
                .flatten()
            {
                let shared = value.get("workspace") == Some(&toml::Value::Boolean(true));
                assert!(
                    shared,
                    "{}: set `{name}.workspace = true`, with the version in the root Cargo.toml",
                    manifest.display()
                );
                let plain = value.get("features").is_none();
                assert!(
                    plain,
                    "{}: move the features of {name} to the root Cargo.toml",
                    manifest.display()
                );
            }
        }
    }
}

/// Tests in a library with `test = false` would never run, and an empty test executable takes time
/// to build.
#[test]
fn exactly_the_libraries_with_unit_tests_are_built_as_tests() -> Result<()> {
    for manifest in [manifests("crates"), manifests("test-support")].concat() {
        let source = manifest.with_file_name("src");
        if !source.join("lib.rs").exists() {
            continue;
        }
        let parsed: toml::Table = std::fs::read_to_string(&manifest)?.parse()?;
        let setting = parsed.get("lib").and_then(|lib| lib.get("test")?.as_bool());
        let mut has_tests = false;
        for file in support::files(&source, "rs") {
            let text = std::fs::read_to_string(file)?;
            has_tests |= text.contains("#[test]") || text.contains("#[tokio::test");
        }
        let manifest = manifest.display();
        assert_eq!(
            setting.unwrap_or(true),
            has_tests,
            "{manifest}: correct `test` in `[lib]`"
        );
    }
    Ok(())
}

pub(crate) fn manifests(folder: &str) -> Vec<PathBuf> {
    let mut found = support::files(&root().join(folder), "toml");
    found.retain(|file| file.ends_with("Cargo.toml"));
    found
}

fn crates() -> Result<BTreeMap<String, Crate>> {
    let mut found = BTreeMap::new();
    for manifest in manifests("crates") {
        let path = manifest.parent().context("the manifest has no folder")?;
        let folder = path.file_name().context("the folder has no name")?;
        let parsed: toml::Table = std::fs::read_to_string(&manifest)?.parse()?;
        let package = parsed["package"]["name"]
            .as_str()
            .context("the package has no name")?
            .to_owned();
        let dependencies = ["dependencies", "build-dependencies"]
            .iter()
            .filter_map(|section| parsed.get(*section)?.as_table())
            .flat_map(|section| section.keys().cloned())
            .collect();
        found.insert(
            folder.to_string_lossy().into_owned(),
            Crate {
                path: path.to_owned(),
                package,
                dependencies,
            },
        );
    }
    Ok(found)
}

fn table() -> Result<Vec<Row>> {
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md"))?;
    let section = text
        .split("\n## ")
        .find(|section| section.starts_with("The crates\n"));
    let section = section.context("ARCHITECTURE.md has no section \"The crates\"")?;
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    Ok(rows.map(row).collect())
}

fn row(line: &str) -> Row {
    let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [path, duty, may_use] = cells[..] else {
        panic!("expected three cells: {line}")
    };
    let path = path.trim_matches('`');
    let (group, name) = path.split_once('/').unwrap_or(("", path));
    Row {
        group: group.to_owned(),
        name: name.to_owned(),
        duty: duty.to_owned(),
        may_use: may_use
            .split(", ")
            .filter(|name| *name != "–")
            .map(|name| name.trim_matches('`').to_owned())
            .collect(),
    }
}
