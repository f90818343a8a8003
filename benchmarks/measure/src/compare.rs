//! `cargo xtask compare`: runs the same loads on Flotilla and on other brokers.

mod api;
mod cases;
mod cluster;
mod commands;
pub(crate) mod files;
mod habits;
mod owners;
pub(crate) mod peer;
mod results;
mod rounds;
pub(crate) mod training;

use std::num::NonZeroU64;

use anyhow::{Context, Result, ensure};

use crate::bench::Bench;
use crate::page;
use crate::programs::Flotilla;
use cases::{CASES, Case};
use peer::{Peer, Product};
use results::Row;
use rounds::Figures;

#[derive(clap::Args)]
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
    /// Measures stored claims on three nodes.
    #[arg(long, conflicts_with_all = ["only", "cluster", "habits", "peers"])]
    owners: bool,
    /// Measures the ways to send a command: all, or those named.
    #[arg(long, num_args = 0.., value_delimiter = ',', value_name = "WAY")]
    #[arg(conflicts_with_all = ["only", "cluster", "habits", "owners", "peers"])]
    commands: Option<Vec<commands::Way>>,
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

/// The tables of a comparison.
struct Compared {
    tables: String,
    has_own_failure: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if !options.habits.chosen().is_empty() {
        return habits::run(options);
    }
    ensure!(
        options.peers.iter().all(|peer| peer.product == Product::Custom),
        "the peers `rabbitmq` and `nats` need --habits"
    );
    ensure!(
        !options.cluster || options.peers.len() <= 1,
        "--cluster takes at most one --peer: another version of Flotilla"
    );
    let bench = Bench {
        flotilla: options.flotilla.program()?,
        seconds: options.seconds,
    };
    if let Some(ways) = &options.commands {
        crate::fleet::raise_files_limit()?;
        let devices = options.habits.devices.unwrap_or(commands::DEVICES);
        for &nodes in &options.habits.nodes {
            let table = commands::measure(&bench, ways, nodes, devices, options.rounds.get())?;
            println!("\n{nodes} nodes, {devices} devices:\n{table}");
        }
        return Ok(());
    }
    let peer = options.peers.first();
    let (task, compared) = if options.cluster {
        (
            "compare --cluster",
            cluster::run(&bench, peer, options.rounds.get()),
        )
    } else if options.owners {
        ("compare --owners", owners::run(&bench, options.rounds.get())?)
    } else {
        ("compare", on_single_brokers(&bench, options))
    };
    let is_complete = options.only.is_empty() && !compared.has_own_failure;
    page::publish(task, &bench.flotilla, &compared.tables, is_complete)?;
    ensure!(!compared.has_own_failure, "Flotilla has failed");
    Ok(())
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
                let result = rounds.add(measure(bench, row.case, peer));
                println!(
                    "round {round}/{}: {} on {}: {result}",
                    options.rounds, row.case.name, peer.name
                );
            }
        }
    }
    Compared {
        tables: results::tables(&brokers, &rows),
        has_own_failure: rows.iter().any(|row| row.brokers[0].failure.is_some()),
    }
}

/// Measures one case on a newly started broker.
fn measure(bench: &Bench, case: &Case, peer: &Peer) -> Result<Figures> {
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
