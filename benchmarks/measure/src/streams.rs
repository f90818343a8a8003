//! `cargo xtask streams`: measures durable groups, and compares them with JetStream.

mod jetstream;
mod measure;
mod tables;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::bench::Bench;
use crate::page;
use crate::programs::Flotilla;
use tables::Tables;

/// The load, for both brokers: publishers, their unacknowledged messages, workers, and payload
/// bytes.
const DEVICES: u64 = 64;
const WINDOW: u64 = 16;
const WORKERS: u64 = 4;
const PAYLOAD: usize = 200;
/// Most messages of the backlogs that are compared with JetStream's.
const COMPARED_MAX: u64 = 320_000;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Part {
    Backlog,
    Rates,
    Failover,
    Jetstream,
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Messages of the large backlog.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(DEVICES..))]
    messages: u64,
    /// Duration of each measurement of a steady rate.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The only part to measure.
    #[arg(long)]
    only: Option<Part>,
    #[command(flatten)]
    flotilla: Flotilla,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let bench = Bench {
        flotilla: options.flotilla.program()?,
        seconds: options.seconds,
    };
    let messages = options.messages / DEVICES * DEVICES;
    let mut tables = Tables::default();
    let mut has_failure = false;
    for &part in Part::value_variants() {
        if options.only.is_some_and(|only| only != part) {
            continue;
        }
        let name = format!("{part:?}").to_lowercase();
        println!("streams: {name}");
        if let Err(error) = measure_part(part, &bench, messages, &mut tables) {
            println!("    {error:#}");
            has_failure = true;
        }
    }
    let is_complete = options.only.is_none() && !has_failure;
    page::publish("streams", &bench.flotilla, &tables.page_section(), is_complete)?;
    ensure!(!has_failure, "a measurement failed");
    Ok(())
}

fn measure_part(part: Part, bench: &Bench, messages: u64, tables: &mut Tables) -> Result<()> {
    match part {
        Part::Backlog => tables.add_backlog(messages, &measure::backlog(bench, messages)?),
        Part::Rates => {
            for nodes in [1, 3] {
                tables.add_rate(nodes, measure::rate(bench, nodes)?);
            }
        }
        Part::Failover => tables.add_failover(&measure::failovers(&bench.flotilla)?),
        Part::Jetstream => {
            let peer = jetstream::version()?;
            let messages = messages.min(COMPARED_MAX);
            for nodes in [1, 3] {
                let own = measure::write_and_read(bench, nodes, messages)?;
                tables.add_comparison("Flotilla", nodes, messages, own);
                let other = jetstream::write_and_read(nodes, messages)?;
                tables.add_comparison(&peer, nodes, messages, other);
            }
        }
    }
    Ok(())
}
