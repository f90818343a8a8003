//! `cargo xtask streams`: measures durable groups, and compares them with JetStream.

mod jetstream;
mod measure;
mod tables;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::bench::{Bench, Throughput};
use crate::page;
use crate::programs::Flotilla;
use tables::Tables;

/// The load, for both brokers: publishers, their unacknowledged messages, workers, and payload
/// bytes.
const DEVICES: u64 = 64;
const WINDOW: u64 = 16;
const WORKERS: u64 = 4;
const PAYLOAD: usize = 200;
const NODES: [usize; 2] = [1, 3];
/// Messages of the run that estimates how fast a broker writes.
const ESTIMATE_MESSAGES: u64 = 320_000;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Part {
    Backlog,
    Rates,
    Failover,
    Jetstream,
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Messages of the large backlog, and the most of any other.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(DEVICES..))]
    messages: u64,
    /// Duration of each measurement of a steady rate, and of writing a compared backlog.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Sizes of the clusters for the steady rates and the comparison.
    #[arg(long, value_delimiter = ',', default_values_t = NODES)]
    nodes: Vec<usize>,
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
        if let Err(error) = measure_part(part, &bench, messages, &options.nodes, &mut tables) {
            println!("    {error:#}");
            has_failure = true;
        }
    }
    let is_complete = options.only.is_none() && options.nodes == NODES && !has_failure;
    page::publish("streams", &bench.flotilla, &tables.page_section(), is_complete)?;
    ensure!(!has_failure, "a measurement failed");
    Ok(())
}

fn measure_part(
    part: Part,
    bench: &Bench,
    messages: u64,
    sizes: &[usize],
    tables: &mut Tables,
) -> Result<()> {
    match part {
        Part::Backlog => tables.add_backlog(messages, &measure::backlog(bench, messages)?),
        Part::Rates => {
            for &nodes in sizes {
                tables.add_rate(nodes, measure::rate(bench, nodes)?);
            }
        }
        Part::Failover => tables.add_failover(&measure::failovers(&bench.flotilla)?),
        Part::Jetstream => {
            let peer = jetstream::version()?;
            for &nodes in sizes {
                let own = |count| measure::write_and_read(bench, nodes, count);
                let (count, phases) = write_for(bench.seconds, messages, own)?;
                tables.add_comparison("Flotilla", nodes, count, phases);
                let other = |count| jetstream::write_and_read(nodes, count);
                let (count, phases) = write_for(bench.seconds, messages, other)?;
                tables.add_comparison(&peer, nodes, count, phases);
            }
        }
    }
    Ok(())
}

/// Writes a backlog for about this time, and reads it. Returns its size, and both phases.
fn write_for(
    seconds: u64,
    messages_max: u64,
    write_and_read: impl Fn(u64) -> Result<[Throughput; 2]>,
) -> Result<(u64, [Throughput; 2])> {
    let [written, _] = write_and_read(ESTIMATE_MESSAGES.min(messages_max))?;
    let each = (written.per_second as u64 * seconds).div_ceil(DEVICES);
    let messages = (each * DEVICES).min(messages_max);
    Ok((messages, write_and_read(messages)?))
}
