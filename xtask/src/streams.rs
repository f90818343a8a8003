//! `cargo xtask streams`: measures durable groups against their targets, and next to JetStream.

mod jetstream;
mod measure;
mod tables;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::compare;
use crate::compare::report::{self, Section};
use crate::flags;

const FLAGS: [&str; 4] = ["--messages", "--seconds", "--only", "--flotilla"];
const PARTS: [&str; 4] = ["backlog", "rates", "failover", "jetstream"];

/// The load, for both brokers: publishers, their unacknowledged messages, workers, and payload bytes.
const DEVICES: u64 = 64;
const WINDOW: u64 = 16;
const WORKERS: u64 = 4;
const PAYLOAD: usize = 200;
/// Most messages of the backlogs that are compared with JetStream's.
const COMPARED_MAX: u64 = 320_000;

struct Options {
    flotilla: PathBuf,
    /// Messages of the large backlog.
    messages: u64,
    /// Duration of each measurement of a steady rate.
    seconds: u64,
}

/// Rate and cost of writing or reading messages.
#[derive(Clone, Copy, Debug)]
struct Throughput {
    per_second: f64,
    /// CPU time of all nodes for one message.
    cpu_us: f64,
}

/// Measures and prints the tables. Writes them to the manual unless only one part was selected.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let only = flags::value(args, &FLAGS, "--only")?;
    ensure!(
        only.is_none_or(|only| PARTS.contains(&only)),
        "--only must be one of {}",
        PARTS.join(", ")
    );
    let messages = flags::number(args, &FLAGS, "--messages", 10_000_000)?;
    ensure!(messages >= DEVICES, "--messages must be at least {DEVICES}");
    let options = Options {
        messages: messages / DEVICES * DEVICES,
        seconds: flags::number(args, &FLAGS, "--seconds", 4)?.max(1),
        flotilla: compare::flotilla(flags::value(args, &FLAGS, "--flotilla")?)?,
    };
    let mut tables = tables::Tables::default();
    for part in PARTS
        .into_iter()
        .filter(|part| only.is_none_or(|only| only == *part))
    {
        println!("streams: {part}");
        if let Err(error) = measure_part(part, &options, &mut tables) {
            println!("    {error:#}");
            tables.add_failure(part, &error);
        }
    }
    let text = format!(
        "Measured on {} with `{}`.\n\n{}. {}.\n\n{}",
        report::today(),
        compare::line("cargo xtask streams", args),
        report::machine(),
        report::version(),
        tables.text()
    );
    println!("\n{text}");
    ensure!(
        tables.is_complete(),
        "a measurement failed, so docs/benchmarks.md is unchanged"
    );
    if only.is_some() {
        println!("docs/benchmarks.md is unchanged, because only one part was measured.");
        return Ok(());
    }
    report::write(Path::new("docs/benchmarks.md"), Section::Streams, &text)
}

fn measure_part(part: &str, options: &Options, tables: &mut tables::Tables) -> Result<()> {
    match part {
        "backlog" => tables.add_backlog(options.messages, &measure::backlog(options)?),
        "rates" => {
            for nodes in [1, 3] {
                tables.add_rates(nodes, measure::rates(options, nodes)?);
            }
        }
        "failover" => tables.add_failover(&measure::failovers(options)?),
        _ => {
            let (peer, messages) = (jetstream::install()?, options.messages.min(COMPARED_MAX));
            for nodes in [1, 3] {
                let own = measure::write_and_read(options, nodes, messages)?;
                let other = jetstream::write_and_read(nodes, messages)?;
                tables.add_comparison(nodes, messages, own, (&peer, other));
            }
        }
    }
    Ok(())
}
