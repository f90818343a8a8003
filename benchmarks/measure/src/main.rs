//! The measurements of `docs/reference/benchmarks.md`, and a local cluster for trying things out.

mod bench;
mod benchmarks;
mod cluster;
mod compare;
mod field;
mod fleet;
mod nodes;
mod page;
mod programs;
mod server;

use anyhow::{Result, anyhow};
use clap::Parser;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Measures the figures of docs/reference/benchmarks.md, and rewrites them.
    Benchmarks(benchmarks::Options),
    /// Runs nodes and HAProxy on this machine until Ctrl-C.
    Cluster(cluster::Options),
    /// Measures Flotilla and other brokers under the same load.
    Compare(compare::Options),
    /// Runs real client libraries on slow lines, beside Mosquitto.
    Field(field::Options),
    /// Connects a large fleet, and drains, kills and restarts its nodes.
    Fleet(fleet::Options),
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
        Task::Benchmarks(options) => benchmarks::run(&options),
        Task::Cluster(options) => cluster::run(&options),
        Task::Compare(options) => compare::run(&options),
        Task::Field(options) => field::run(&options),
        Task::Fleet(options) => fleet::run(&options),
        Task::Train(flotilla) => compare::training::run(&flotilla),
    }
}
