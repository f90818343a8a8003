//! The load of `cargo xtask scale`: counts the work that devices cause in one cluster, and prints
//! it as JSON.
//!
//! It is a program of its own, because it replaces the allocator and the recorder of metrics.

mod counts;
mod processes;
mod simulated;
mod workload;

use anyhow::Result;
use clap::{Parser, Subcommand};

#[derive(Parser)]
struct Arguments {
    /// Number of visits, reports and commands of each kind. 0: only the fleet is counted.
    #[arg(long)]
    operations: u32,
    /// Size of the fleet.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    devices: u32,
    #[command(subcommand)]
    cluster: ClusterKind,
}

#[derive(Subcommand)]
enum ClusterKind {
    /// Running nodes on this machine that have had no clients yet.
    Processes(processes::Processes),
    /// A cluster in the simulation.
    Simulated(simulated::Size),
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let (operations, devices) = (arguments.operations as usize, arguments.devices as usize);
    let rows = match arguments.cluster {
        ClusterKind::Processes(nodes) => nodes.measure(operations, devices)?,
        ClusterKind::Simulated(size) => size.measure(operations, devices)?,
    };
    println!("{}", serde_json::to_string(&rows)?);
    Ok(())
}
