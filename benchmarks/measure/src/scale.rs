//! `cargo xtask scale`: counts the work for a device on clusters of 3 to 100 nodes, real and
//! simulated, and checks that more nodes carry more devices.

mod goals;
mod idle;
mod tables;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Cluster;

use crate::bench::with_commas;
use crate::nodes::Nodes;
use crate::programs::{self, Flotilla};
use tables::Run;

const PROCESS_NODES: [u64; 3] = [3, 6, 9];
const SIMULATED_NODES: [u64; 3] = [3, 27, 100];
/// The fleet of real nodes. Each device takes an open file.
const PROCESS_DEVICES: u64 = 10_000;
/// The fleet of simulated nodes. With fewer devices, the connections between nodes dominate the
/// memory.
const SIMULATED_DEVICES: u64 = 50_000;
/// Larger simulated clusters get a fraction of the fleet and of the operations, because a step
/// costs the cube of the number of nodes.
const FULL_LOAD_NODES_MAX: u64 = 27;
const FRACTION: u64 = 5;
/// The default of `storage.shards`, which the real nodes use.
const DEFAULT_SHARDS: u16 = 16;
/// The shards of a large cluster.
const MANY_SHARDS: u16 = 64;

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    Processes,
    Simulation,
    Idle,
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The only part to measure.
    #[arg(long)]
    only: Option<Part>,
    /// Sizes of the cluster, separated by commas [default: 3,6,9 processes, 3,27,100 simulated]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(2..))]
    nodes: Option<Vec<u64>>,
    /// Size of the fleet [default: 10000 real, 50000 simulated]
    #[arg(long)]
    devices: Option<u64>,
    /// Visits, commands and reports of each kind.
    #[arg(long, default_value_t = 200)]
    operations: u64,
    /// Duration of each measurement of idle nodes.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Another `flotilla` whose idle CPU is measured.
    #[arg(long, value_name = "FILE")]
    beside: Option<PathBuf>,
    /// The simulator's program `scale` [default: a new optimized build]
    #[arg(long, value_name = "FILE")]
    load: Option<PathBuf>,
    #[command(flatten)]
    flotilla: Flotilla,
}

/// Runs the chosen parts, and prints their tables. A missed goal is an error.
pub(crate) fn run(options: &Options) -> Result<()> {
    let is_chosen = |part| options.only.is_none_or(|only| only == part);
    let mut runs = Vec::new();
    let mut idle = None;
    if options.only != Some(Part::Simulation) {
        let flotilla = &options.flotilla.program()?;
        if is_chosen(Part::Idle) {
            let window = Duration::from_secs(options.seconds);
            idle = Some(idle::measure(flotilla, options.beside.as_deref(), window)?);
        }
        if is_chosen(Part::Processes) {
            for &nodes in options.nodes.as_deref().unwrap_or(&PROCESS_NODES) {
                runs.push(
                    on_processes(options, flotilla, nodes).with_context(|| format!("{nodes} processes"))?,
                );
            }
        }
    }
    if is_chosen(Part::Simulation) {
        for &nodes in options.nodes.as_deref().unwrap_or(&SIMULATED_NODES) {
            runs.push(in_simulation(options, nodes).with_context(|| format!("{nodes} simulated nodes"))?);
        }
    }
    let goals = goals::judge(&runs, idle.as_ref());
    let idle = idle.map(|idle| idle.table()).unwrap_or_default();
    println!("{}{idle}{}", tables::of(&runs), goals::table(&goals));
    let missed = goals.iter().filter(|goal| !goal.is_met()).count();
    ensure!(missed == 0, "{missed} of {} goals are missed", goals.len());
    Ok(())
}

fn on_processes(options: &Options, flotilla: &Path, count: u64) -> Result<Run> {
    println!("{count} processes");
    let devices = options.devices.unwrap_or(PROCESS_DEVICES);
    let mut load = load(options, devices, options.operations)?;
    let nodes = Nodes::start(flotilla, count as usize, "")?;
    load.args(["processes", "--pid", &with_commas(&nodes.pids())]);
    load.args(["--mqtt", &with_commas(&nodes.each(Cluster::mqtt_addr))]);
    load.args(["--admin", &with_commas(&nodes.each(Cluster::admin_addr))]);
    Run::parse(false, count, devices, &printed(&mut load)?)
}

fn in_simulation(options: &Options, count: u64) -> Result<Run> {
    println!("{count} simulated nodes");
    let divisor = if count > FULL_LOAD_NODES_MAX { FRACTION } else { 1 };
    let devices = options.devices.unwrap_or(SIMULATED_DEVICES).div_ceil(divisor);
    let mut load = load(options, devices, options.operations.div_ceil(divisor))?;
    load.args([
        "simulated",
        "--nodes",
        &count.to_string(),
        "--shards",
        &MANY_SHARDS.to_string(),
    ]);
    // The logs of simulated nodes would be mixed with the result.
    Run::parse(true, count, devices, &printed(load.env_remove("RUST_LOG"))?)
}

/// The simulator's program `scale`, which plays the devices and counts their work.
fn load(options: &Options, devices: u64, operations: u64) -> Result<Command> {
    let program = programs::given_or_built(options.load.as_deref(), "simulation", "scale", "scale")?;
    let mut command = Command::new(program);
    command.args([
        "--devices",
        &devices.to_string(),
        "--operations",
        &operations.to_string(),
    ]);
    Ok(command)
}

/// Runs the load, and prints its result at once. A later run may fail, or take long.
fn printed(load: &mut Command) -> Result<String> {
    programs::output(load).inspect(|output| println!("{output}"))
}
