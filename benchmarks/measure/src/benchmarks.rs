//! `cargo xtask benchmarks`: measures the sections of the page, and writes each as soon as it is
//! done.

mod memory;
mod storm;
mod three_nodes;

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::{Parser as _, ValueEnum};

use crate::programs::{self, Flotilla};
use crate::{compare, fleet, page};

const CHART: &str = "docs/images/curve.svg";
/// The arguments of `cargo xtask compare` for the sections that it measures.
const RATES: &str = "--habits qos1 --curve command:200,100,500,2000,5000,max --seconds 8 --rounds 1 \
                     --peer rabbitmq --peer nats";
const HABITS: &str = "--habits --seconds 5 --rounds 1";
const COMMANDS: &str = "--commands --seconds 2 --rounds 3";
const ONE_NODE: &str = "--seconds 1 --rounds 3";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The sections to measure [default: all]
    #[arg(value_name = "SECTION")]
    sections: Vec<Section>,
    /// A broker for `one-node` besides Mosquitto, as NAME=COMMAND. May be repeated.
    #[arg(long = "peer", value_name = "PEER")]
    peers: Vec<String>,
    #[command(flatten)]
    flotilla: Flotilla,
}

/// A generated section, in the order of the page.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Section {
    /// Latency and CPU time of durable messages, beside RabbitMQ and NATS, and the chart.
    Rates,
    /// High rates, for long enough to include checkpoints.
    Long,
    /// Writing and reading the backlog of a worker group.
    Backlog,
    /// A fleet's everyday traffic on three and six nodes.
    Habits,
    /// The ways to send a command.
    Commands,
    /// One node beside other brokers.
    OneNode,
    /// Memory for each retained message, filter and queued message.
    Memory,
    /// A node without clients.
    Idle,
    /// The gap in deliveries after a node is killed.
    Failover,
    /// Logins at and above a node's capacity.
    Storm,
}

impl Section {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no section is skipped");
        value.get_name().to_owned()
    }
}

/// A section that fails keeps its old figures, and does not stop the others.
pub(crate) fn run(options: &Options) -> Result<()> {
    fleet::raise_files_limit()?;
    let flotilla = options.flotilla.program()?;
    let source = page::source(&flotilla)?;
    let mut failed = Vec::new();
    for &section in Section::value_variants() {
        if !options.sections.is_empty() && !options.sections.contains(&section) {
            continue;
        }
        let name = section.name();
        println!("\n==> {name}");
        let began = Instant::now();
        match measure(section, &flotilla, &options.peers) {
            Ok(text) => {
                println!("{text}");
                page::write(&name, &source, &text)?;
                println!("<== {name}: written after {:.0?}", began.elapsed());
            }
            Err(error) => {
                println!("<== {name}: FAILED: {error:#}");
                failed.push(name);
            }
        }
    }
    ensure!(failed.is_empty(), "not measured: {}", failed.join(", "));
    Ok(())
}

/// Returns the text of a section. `Section::Rates` also writes its chart.
fn measure(section: Section, flotilla: &Path, peers: &[String]) -> Result<String> {
    match section {
        Section::Rates => compared(flotilla, RATES, &[]),
        Section::Long => three_nodes::long_runs(flotilla),
        Section::Backlog => three_nodes::backlog(flotilla),
        Section::Habits => compared(flotilla, HABITS, &[]),
        Section::Commands => compared(flotilla, COMMANDS, &[]),
        Section::OneNode => compared(flotilla, ONE_NODE, &[peers, &["mosquitto".to_owned()]].concat()),
        Section::Memory => memory::measure(flotilla),
        Section::Idle => three_nodes::at_rest(flotilla),
        Section::Failover => three_nodes::failover(flotilla),
        Section::Storm => storm::measure(flotilla),
    }
}

/// Runs `cargo xtask compare` with these arguments and further peers.
fn compared(flotilla: &Path, arguments: &str, peers: &[String]) -> Result<String> {
    let mut words = vec!["compare"];
    words.extend(arguments.split_whitespace());
    words.extend(peers.iter().flat_map(|peer| ["--peer", peer.as_str()]));
    let compared = compare::measure(&compare::Options::try_parse_from(words)?, flotilla)?;
    ensure!(
        !compared.has_own_failure,
        "Flotilla has failed:\n{}",
        compared.tables
    );
    if let Some(chart) = compared.chart {
        fs::write(programs::root().join(CHART), chart)?;
    }
    Ok(compared.tables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_a_place_for_each_section() {
        let text = fs::read_to_string(programs::root().join(page::PAGE)).unwrap();
        for section in Section::value_variants() {
            page::with_section(&text, &section.name(), "Flotilla", "").unwrap();
        }
    }
}
