//! The measurements of `docs/reference/benchmarks.md`, and a local cluster for trying things out.

mod bench;
mod cluster;
mod compare;
mod field;
mod fleet;
mod growth;
mod nodes;
mod page;
mod programs;
mod scale;
mod server;
mod storm;
mod streams;

use anyhow::{Result, anyhow};
use clap::Parser;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Runs nodes and HAProxy on this machine until Ctrl-C.
    Cluster(cluster::Options),
    /// Measures Flotilla and other brokers under the same load.
    Compare(compare::Options),
    /// Runs real client libraries on slow lines, beside Mosquitto.
    Field(field::Options),
    /// Connects a large fleet, and drains, kills and restarts its nodes.
    Fleet(fleet::Options),
    /// Measures time, memory and waiting clients while a node's state grows.
    Growth(growth::Options),
    /// Measures three, six and nine nodes whose lines are limited.
    Scale(programs::Flotilla),
    /// Measures admissions of slow, impatient devices under overload, beside Mosquitto.
    Storm(storm::Options),
    /// Measures durable groups, and JetStream.
    Streams(streams::Options),
    /// Runs the training loads of a profile-guided build.
    Train(programs::Flotilla),
}

fn main() -> Result<()> {
    let task = Task::parse();
    // The system's temporary directory may be in memory, where a sync costs nothing.
    let files = programs::target_dir().join("measure");
    std::fs::create_dir_all(&files)?;
    tempfile::env::override_temp_dir(&files)
        .map_err(|_| anyhow!("the temporary directory is already set"))?;
    match task {
        Task::Cluster(options) => cluster::run(&options),
        Task::Compare(options) => compare::run(&options),
        Task::Field(options) => field::run(&options),
        Task::Fleet(options) => fleet::run(&options),
        Task::Growth(options) => growth::run(&options),
        Task::Scale(flotilla) => scale::run(&flotilla),
        Task::Storm(options) => storm::run(&options),
        Task::Streams(options) => streams::run(&options),
        Task::Train(flotilla) => compare::training::run(&flotilla),
    }
}
