//! Shared parts of the tests for deployment files: paths, external tools, and rendering of the
//! chart.

mod api;
pub(crate) mod debian;
pub(crate) mod kubernetes;
pub(crate) mod manual;
pub(crate) mod sandbox;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub(crate) use api::KubernetesApi;
pub(crate) use test_tools::tool;

/// Longest time that a tool may take, enforced by coreutils' `timeout`.
/// The tests of the alerts take two minutes on a busy machine.
const LIMIT_SECONDS: &str = "600";

/// Result of a program.
#[derive(Debug)]
pub(crate) struct ToolOutput {
    /// Whether its exit code was 0.
    pub(crate) success: bool,
    /// Standard output.
    pub(crate) out: String,
    /// Standard error.
    pub(crate) err: String,
}

/// Top of the source tree.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Text of a file in the source tree.
pub(crate) fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| path.to_owned())
}

/// Names of the files in a folder that end in `end`, sorted and without that ending.
pub(crate) fn names(folder: &str, end: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(folder)).with_context(|| folder.to_owned())? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        found.extend(name.strip_suffix(end).map(str::to_owned));
    }
    found.sort();
    Ok(found)
}

/// Runs a program from the top of the source tree and waits for its end.
pub(crate) fn run<A: AsRef<OsStr>>(
    program: &Path,
    arguments: impl IntoIterator<Item = A>,
) -> Result<ToolOutput> {
    run_with(program, arguments, &[])
}

/// Like `run`, with more environment variables.
pub(crate) fn run_with<A: AsRef<OsStr>>(
    program: &Path,
    arguments: impl IntoIterator<Item = A>,
    environment: &[(&str, &str)],
) -> Result<ToolOutput> {
    let output = Command::new("timeout")
        .arg(LIMIT_SECONDS)
        .arg(program)
        .args(arguments)
        .envs(environment.iter().copied())
        .current_dir(root())
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("{} did not start", program.display()))?;
    Ok(ToolOutput {
        success: output.status.success(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Renders the chart as the release `flotilla` in the namespace `mqtt`.
///
/// # Errors
/// Helm refuses the values. The error is helm's output.
pub(crate) fn render(helm: &Path, arguments: &[&str]) -> Result<String> {
    let chart = ["template", "flotilla", "helm/flotilla", "--namespace", "mqtt"];
    let said = run(helm, chart.iter().chain(arguments))?;
    ensure!(said.success, "{}", said.err);
    Ok(said.out)
}

/// Renders the chart with one of the files in `tests/deploy/values`.
///
/// # Errors
/// As for `render`.
pub(crate) fn render_case(helm: &Path, case: &str) -> Result<String> {
    render(helm, &["--values", &format!("tests/deploy/values/{case}.yaml")])
}

/// One object in a rendered chart.
///
/// # Errors
/// There is no object of this kind and name.
pub(crate) fn object<'a>(rendered: &'a str, kind: &str, name: &str) -> Result<&'a str> {
    let (kind_line, name_line) = (format!("\nkind: {kind}\n"), format!("\n  name: {name}\n"));
    let found = rendered
        .split("\n---\n")
        .find(|object| object.contains(&kind_line) && object.contains(&name_line));
    found.with_context(|| format!("there is no {kind} {name}"))
}

/// The broker's configuration in a rendered chart.
///
/// # Errors
/// The ConfigMap or its text is missing.
pub(crate) fn broker_config(rendered: &str, name: &str) -> Result<String> {
    let map = object(rendered, "ConfigMap", mounted_config_map(rendered, name)?)?;
    let (_, text) = map.split_once("flotilla.toml: |\n").context("no flotilla.toml")?;
    // The text ends at the next key of the map.
    let lines = text
        .lines()
        .take_while(|line| line.starts_with("    ") || line.is_empty())
        .map(|line| line.strip_prefix("    ").unwrap_or(line));
    Ok(lines.collect::<Vec<_>>().join("\n") + "\n")
}

/// The name of the ConfigMap that the pods of a rendered StatefulSet mount.
///
/// # Errors
/// The StatefulSet or its volume is missing.
pub(crate) fn mounted_config_map<'a>(rendered: &'a str, name: &str) -> Result<&'a str> {
    let set = object(rendered, "StatefulSet", name)?;
    let (_, volume) = set
        .split_once("configMap:\n")
        .context("no ConfigMap is mounted")?;
    volume
        .split_whitespace()
        .nth(1)
        .context("the name of the ConfigMap")
}
