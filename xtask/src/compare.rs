//! `cargo xtask compare`: runs the same loads on Flotilla and on other brokers, and writes the
//! results to `docs/benchmarks.md`.

mod broker;
mod cases;
mod cluster;
mod files;
mod peer;
pub(crate) mod report;
mod results;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{flags, step};
use broker::Running;
use cases::{CASES, Case};
pub(crate) use cluster::nodes::{Nodes, three_ports};
use peer::Peer;
use report::Section;
use results::Results;

const FLAGS: [&str; 5] = ["--seconds", "--rounds", "--peer", "--only", "--flotilla"];

/// Runs the comparison. Writes the page unless only some cases were selected.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let (args, on_cluster) = without(args, "--cluster");
    let seconds = flags::number(&args, &FLAGS, "--seconds", 3)?;
    let rounds = flags::number(&args, &FLAGS, "--rounds", 3)?.max(1);
    let only = flags::value(&args, &FLAGS, "--only")?;
    let cases = only.map_or_else(|| Ok(CASES.iter().collect()), chosen)?;
    let peers = flags::values(&args, &FLAGS, "--peer")?;
    ensure!(
        !on_cluster || peers.len() <= 1 && only.is_none(),
        "--cluster takes no --only, and at most one --peer: another version of Flotilla"
    );
    let flotilla = flotilla(flags::value(&args, &FLAGS, "--flotilla")?)?;
    let mut brokers = vec![Peer::flotilla(&flotilla)];
    for peer in peers {
        brokers.push(Peer::parse(peer)?);
    }
    let peers: String = brokers[1..]
        .iter()
        .map(|peer| format!(" \\\n  {}", peer.flag()))
        .collect();
    let introduction = format!(
        "Measured on {}. {}. {}.\n\n```text\ncargo xtask compare{} --seconds {seconds} --rounds {rounds}{peers}\n```\n",
        report::today(),
        report::machine(),
        report::version(),
        if on_cluster { " --cluster" } else { "" },
    );
    if on_cluster {
        let text = introduction + &cluster::run(&flotilla, brokers.get(1), seconds, rounds)?;
        println!("\n{text}");
        return report::write(Path::new("docs/benchmarks.md"), Section::Cluster, &text);
    }
    let mut results = Results::new(&brokers);
    for (round, case) in (1..=rounds).flat_map(|round| cases.iter().map(move |case| (round, case))) {
        for (number, peer) in brokers.iter().enumerate() {
            let result = results.add(case, number, measure(&flotilla, seconds, case, peer));
            println!("round {round}/{rounds}: {} on {}: {result}", case.name, peer.name);
        }
    }
    let text = introduction + &results.tables(&cases);
    println!("\n{text}");
    ensure!(
        !results.has_own_failure(),
        "Flotilla has failed, so docs/benchmarks.md is unchanged"
    );
    if only.is_some() {
        println!("docs/benchmarks.md is unchanged, because only a part was measured.");
        return Ok(());
    }
    report::write(Path::new("docs/benchmarks.md"), Section::Single, &text)
}

/// Removes a flag without a value from the arguments. Returns whether it was there.
fn without(args: &[String], flag: &str) -> (Vec<String>, bool) {
    let rest: Vec<_> = args.iter().filter(|arg| *arg != flag).cloned().collect();
    let found = rest.len() < args.len();
    (rest, found)
}

/// The cases with these names, which are separated by commas.
fn chosen(names: &str) -> Result<Vec<&'static Case>> {
    let find = |name| CASES.iter().find(|case| case.name == name);
    let cases: Option<_> = names.split(',').map(find).collect();
    let known: Vec<_> = CASES.iter().map(|case| case.name).collect();
    cases.with_context(|| format!("--only {names}: expected some of {}", known.join(",")))
}

/// The command as others would repeat it, without the path of a local binary.
pub(crate) fn line<'a>(command: &'a str, args: &'a [String]) -> String {
    let mut words = vec![command];
    for pair in args.chunks(2).filter(|pair| pair[0] != "--flotilla") {
        words.extend(pair.iter().map(String::as_str));
    }
    words.join(" ")
}

/// The program to measure, which is also the load generator: the given one, or a new release build.
pub(crate) fn flotilla(given: Option<&str>) -> Result<PathBuf> {
    if let Some(path) = given {
        return Path::new(path)
            .canonicalize()
            .with_context(|| format!("the program {path}"));
    }
    step::run(
        "release build",
        step::cargo().args(["build", "--release", "-p", "flotilla"]),
    )?;
    Ok(step::target_dir().join("release/flotilla"))
}

/// Measures one case on a newly started broker.
fn measure(flotilla: &Path, seconds: u64, case: &Case, peer: &Peer) -> Result<Value> {
    let mut broker = Running::start(peer, case.is_secured)?;
    let load = case.arguments().chain(["--warm-up", "1"]);
    let report = bench(
        flotilla,
        seconds,
        load,
        broker.address(),
        &broker.pid().to_string(),
    );
    let is_alive = broker.is_alive();
    broker.stop();
    let report = report?;
    ensure!(is_alive, "{} ended under the load", peer.name);
    Ok(report)
}

/// Runs the load generator on running brokers. Addresses and process ids are separated by commas.
pub(crate) fn bench<'a>(
    flotilla: &Path,
    seconds: u64,
    load: impl IntoIterator<Item = &'a str>,
    addresses: &str,
    pids: &str,
) -> Result<Value> {
    let output = Command::new(flotilla)
        .args([
            "bench",
            "--json",
            "--quiet",
            "--address",
            addresses,
            "--pid",
            pids,
        ])
        .args(["--seconds", &seconds.to_string()])
        .args(load)
        .stdin(Stdio::null())
        .output()
        .context("flotilla bench was not started")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", stderr.trim());
    serde_json::from_slice(&output.stdout).context("flotilla bench did not print JSON")
}
