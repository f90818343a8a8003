//! Chooses the calls of Cargo that build few test executables, and share their libraries.

use anyhow::{Result, ensure};

use super::nextest::Build;
use super::plan;
use super::targets::{self, Target};
use crate::step::{self, cargo};

/// Builds and lists the tests whose full names contain one of `names`.
pub(crate) fn named(names: &[&str]) -> Result<Build> {
    let contains = |test: &str, name: &str| plan::matches(&format!("*{name}"), test);
    let is_named = |test: &str| names.iter().any(|name| contains(test, name));
    let mut build = of_targets(&targets::with_test(is_named)?, &[])?;
    build.tests.retain(|test| is_named(&test.full_name));
    for name in names {
        ensure!(
            build.tests.iter().any(|test| contains(&test.full_name, name)),
            "no test has `{name}` in its name: see `cargo xtask help test`"
        );
    }
    Ok(build)
}

/// Builds these targets, and the broker if they run it. Lists their tests.
pub(crate) fn of_targets(targets: &[Target], features: &[&str]) -> Result<Build> {
    let options = build_options(targets, features);
    if targets.iter().any(|target| target.runs_program) {
        let mut command = cargo();
        command
            .args(["build", "--workspace", "--bin=flotilla"])
            .args(&options);
        step::run("build the broker", &mut command)?;
    }
    let mut calls = selections(targets, features);
    for arguments in &mut calls {
        arguments.extend(options.iter().cloned());
    }
    let mut build = Build::new(&calls)?;
    // Cargo also builds the targets of the same name in other packages.
    build.tests.retain(|test| {
        let has_test =
            |target: &Target| test.target == target.name && test.folder == step::root().join(&target.folder);
        targets.iter().any(has_test)
    });
    for name in build.tests.iter().map(|test| &test.full_name) {
        ensure!(
            targets.iter().any(|target| target.tests.contains(name)),
            "{name} was not found in the sources, so a run could miss it: run `cargo fmt`, or extend \
             xtask/src/check/sources.rs"
        );
    }
    Ok(build)
}

/// The options of Cargo. Tests of the first tier share their build with `cargo test`.
fn build_options(targets: &[Target], features: &[&str]) -> Vec<String> {
    let is_first_tier = targets
        .iter()
        .all(|target| plan::is_default_member(&target.folder));
    let mut options = if is_first_tier {
        vec!["--locked".to_owned()]
    } else {
        optimized_options()
    };
    options.extend(features.iter().map(|feature| format!("--features={feature}")));
    options
}

/// The options of Cargo that optimize the path of a message.
pub(crate) fn optimized_options() -> Vec<String> {
    let file = match std::env::var_os("CI") {
        Some(_) => ".ci/profile.toml",
        None => ".cargo/optimized.toml",
    };
    let settings = format!("--config={}", step::root().join(file).display());
    vec!["--locked".to_owned(), settings]
}

/// The arguments that select these targets, for each call of Cargo. Libraries need a call of their
/// own, since only their packages can select them.
fn selections(targets: &[Target], features: &[&str]) -> Vec<Vec<String>> {
    let (libraries, others): (Vec<_>, Vec<_>) = targets.iter().partition(|target| target.kind == "lib");
    let mut selections = Vec::new();
    if !libraries.is_empty() {
        // Neither `flotilla` nor a suite has a library. They only add their features.
        let suites = features.iter().filter_map(|feature| feature.split('/').next());
        let packages = libraries
            .iter()
            .map(|target| target.package.as_str())
            .chain(suites);
        let mut arguments = vec!["--lib".to_owned(), "--package=flotilla".to_owned()];
        arguments.extend(packages.map(|package| format!("--package={package}")));
        selections.push(arguments);
    }
    if !others.is_empty() {
        let mut arguments = vec!["--workspace".to_owned()];
        arguments.extend(
            others
                .iter()
                .map(|target| format!("--{}={}", target.kind, target.name)),
        );
        selections.push(arguments);
    }
    selections
}
