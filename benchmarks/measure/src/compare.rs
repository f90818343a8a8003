//! `cargo xtask compare`: runs the same loads on Flotilla and on other brokers.

mod cases;
mod cluster;
mod commands;
pub(crate) mod files;
mod habits;
pub(crate) mod peer;
mod results;
mod rounds;
pub(crate) mod training;

use std::num::NonZeroU64;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::builder::ArgPredicate;
use clap::value_parser;

use crate::bench::Bench;
use crate::fleet;
use crate::programs::Flotilla;
use cases::{CASES, Case};
use peer::{Peer, Product};
use results::Row;
use rounds::Figures;

#[derive(clap::Parser)]
pub(crate) struct Options {
    /// Another broker: `mosquitto`, `rabbitmq`, `nats`, or NAME=COMMAND. May be repeated.
    #[arg(long = "peer", value_name = "PEER", value_parser = Peer::parse)]
    peers: Vec<Peer>,
    /// Names of loads, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = case_named)]
    only: Vec<&'static Case>,
    /// Runs of each load.
    #[arg(long, default_value = "3")]
    rounds: NonZeroU64,
    /// Measured time of a steady load.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Measures three nodes. The only peer may be another Flotilla.
    #[arg(long, conflicts_with = "only")]
    cluster: bool,
    /// Measures the ways to send a command: all, or those named.
    #[arg(long, num_args = 0.., value_delimiter = ',', value_name = "WAY")]
    #[arg(conflicts_with_all = ["only", "cluster", "habits", "peers"])]
    commands: Option<Vec<commands::Way>>,
    /// Sizes of the clusters for --habits and --commands, separated by commas [default: 3,6 for
    /// --habits without --curve, otherwise 3]
    #[arg(long, value_delimiter = ',', default_values_t = [3_usize, 6], hide_default_value = true)]
    #[arg(default_value_ifs(["commands", "curve"].map(|flag| (flag, ArgPredicate::IsPresent, "3"))))]
    nodes: Vec<usize>,
    /// Size of the fleet [default: 3000 for --habits, 1000 with --curve, 200 for --commands]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    devices: Option<u32>,
    #[command(flatten)]
    habits: habits::Options,
    #[command(flatten)]
    flotilla: Flotilla,
}

fn case_named(name: &str) -> Result<&'static Case> {
    let known = Vec::from_iter(CASES.iter().map(|case| case.name));
    let case = CASES.iter().find(|case| case.name == name);
    case.with_context(|| format!("expected some of {}", known.join(",")))
}

/// The results of a comparison.
#[derive(Default)]
pub(crate) struct Compared {
    pub(crate) tables: String,
    /// The SVG of a curve.
    pub(crate) chart: Option<String>,
    pub(crate) has_own_failure: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    fleet::raise_files_limit()?;
    let compared = measure(options, &options.flotilla.program()?)?;
    println!("{}", compared.tables);
    ensure!(!compared.has_own_failure, "Flotilla has failed");
    Ok(())
}

pub(crate) fn measure(options: &Options, flotilla: &Path) -> Result<Compared> {
    ensure!(options.seconds > 0, "--seconds must be at least 1");
    if !options.habits.chosen().is_empty() {
        return habits::run(options, flotilla);
    }
    ensure!(
        options.peers.iter().all(|peer| peer.product == Product::Custom),
        "the peers `rabbitmq` and `nats` need --habits"
    );
    let bench = Bench {
        flotilla: flotilla.to_owned(),
        seconds: options.seconds,
    };
    let rounds = options.rounds.get();
    if let Some(ways) = &options.commands {
        let devices = options.devices.unwrap_or(commands::DEVICES);
        let mut compared = Compared::default();
        for &nodes in &options.nodes {
            compared.tables += &commands::measure(&bench, ways, nodes, devices, rounds)?;
        }
        return Ok(compared);
    }
    if options.cluster {
        ensure!(
            options.peers.len() <= 1,
            "--cluster takes at most one --peer: another version of Flotilla"
        );
        return Ok(cluster::run(&bench, options.peers.first(), rounds));
    }
    Ok(on_single_brokers(&bench, options))
}

fn on_single_brokers(bench: &Bench, options: &Options) -> Compared {
    let mut brokers = vec![Peer::flotilla(&bench.flotilla)];
    brokers.extend_from_slice(&options.peers);
    let mut cases = options.only.clone();
    if cases.is_empty() {
        cases.extend(CASES);
    }
    let mut rows = Vec::from_iter(cases.iter().map(|case| Row::new(case, brokers.len())));
    for round in 1..=options.rounds.get() {
        for row in &mut rows {
            for (peer, rounds) in brokers.iter().zip(&mut row.brokers) {
                let result = rounds.add(measure_case(bench, row.case, peer));
                println!(
                    "round {round}/{}: {} on {}: {result}",
                    options.rounds, row.case.name, peer.name
                );
            }
        }
    }
    println!("{}", results::latency_table(&brokers, &rows));
    Compared {
        tables: results::tables(&brokers, &rows),
        chart: None,
        has_own_failure: rows.iter().any(|row| row.brokers[0].failure.is_some()),
    }
}

/// Measures one case on a newly started broker.
fn measure_case(bench: &Bench, case: &Case, peer: &Peer) -> Result<Figures> {
    let directory = tempfile::tempdir()?;
    let address = harness::free_address()?;
    let mut broker = peer.start(directory.path(), address, case.is_secured)?;
    let login = if case.is_secured { files::LOGIN } else { "" };
    let report = bench.run(
        &format!("{} {login} --warm-up 1", case.load),
        &[address],
        &[broker.pid],
    )?;
    ensure!(broker.is_running(), "{} ended under the load", peer.name);
    Ok(Figures::of(&report, case.cost))
}
