//! `cargo xtask scale`: counts the work for a device on clusters of 3 to 100 nodes, real and
//! simulated, and checks that more nodes carry more devices.

mod goals;
mod idle;
mod tables;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::compare::report::{self, Section};
use crate::compare::{self, Nodes};
use crate::{flags, step};
use tables::Run;

const FLAGS: [&str; 8] = [
    "--only",
    "--nodes",
    "--devices",
    "--operations",
    "--seconds",
    "--program",
    "--beside",
    "--load",
];
const PARTS: [&str; 3] = ["processes", "simulation", "idle"];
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

/// Runs the chosen parts, and prints their tables. A missed goal is an error.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let value = |name| flags::value(args, &FLAGS, name);
    let only = value("--only")?;
    ensure!(
        only.is_none_or(|only| PARTS.contains(&only)),
        "--only must be one of {}",
        PARTS.join(", ")
    );
    let is_chosen = |part| only.is_none_or(|only| only == part);
    let (mut runs, mut idle) = (Vec::new(), None);
    if only != Some("simulation") {
        let program = compare::flotilla(value("--program")?)?;
        if is_chosen("idle") {
            let window = Duration::from_secs(flags::number(args, &FLAGS, "--seconds", 30)?.max(1));
            idle = Some(idle::measure(&program, value("--beside")?, window)?);
        }
        if is_chosen("processes") {
            let load = Load::new(args, PROCESS_DEVICES)?;
            for nodes in sizes(args, &PROCESS_NODES)? {
                runs.push(load.on_processes(&program, nodes)?);
            }
        }
    }
    if is_chosen("simulation") {
        let load = Load::new(args, SIMULATED_DEVICES)?;
        for nodes in sizes(args, &SIMULATED_NODES)? {
            runs.push(load.for_nodes(nodes).in_simulation(nodes)?);
        }
    }
    let goals = goals::judge(&runs, idle.as_ref());
    let text = format!(
        "Measured on {} with `{}`.\n\n{}. {}.\n{}{}{}",
        report::today(),
        command_line(args),
        report::machine(),
        report::version(),
        goals::table(&goals),
        tables::of(&runs),
        idle.map(|idle| idle.table()).unwrap_or_default(),
    );
    println!("\n{text}");
    match only.or(value("--nodes")?) {
        None => report::write(Path::new("docs/benchmarks.md"), Section::Scale, &text)?,
        Some(_) => println!("docs/benchmarks.md is unchanged, because only a part was measured."),
    }
    let missed = goals.iter().filter(|goal| !goal.is_met()).count();
    ensure!(missed == 0, "{missed} of {} goals are missed", goals.len());
    Ok(())
}

fn sizes(args: &[String], default: &[u64]) -> Result<Vec<u64>> {
    let Some(list) = flags::value(args, &FLAGS, "--nodes")? else {
        return Ok(default.to_vec());
    };
    let size = |size: &str| size.parse().ok().filter(|size| *size > 1);
    let sizes: Option<_> = list.split(',').map(size).collect();
    sizes.with_context(|| format!("--nodes {list}: expected numbers above 1, such as 3,27"))
}

/// The command without the paths of this machine.
fn command_line(args: &[String]) -> String {
    let mut words = vec!["cargo xtask scale"];
    for pair in args.chunks(2) {
        match pair[0].as_str() {
            "--program" | "--load" => {}
            "--beside" => words.push("--beside FILE"),
            _ => words.extend(pair.iter().map(String::as_str)),
        }
    }
    words.join(" ")
}

/// The simulator's program `scale`, which plays the devices and counts their work.
struct Load {
    program: PathBuf,
    devices: u64,
    operations: u64,
}

impl Load {
    fn new(args: &[String], devices: u64) -> Result<Self> {
        let program = match flags::value(args, &FLAGS, "--load")? {
            Some(path) => std::fs::canonicalize(path).with_context(|| format!("--load {path}"))?,
            None => {
                let mut build = step::cargo();
                build.args(["build", "--locked", "--profile", "simulation"]);
                step::run("build", build.args(["--package", "simulator", "--bin", "scale"]))?;
                step::target_dir().join("simulation/scale")
            }
        };
        Ok(Self {
            program,
            devices: flags::number(args, &FLAGS, "--devices", devices)?,
            operations: flags::number(args, &FLAGS, "--operations", 200)?,
        })
    }

    fn for_nodes(&self, nodes: u64) -> Self {
        let divisor = if nodes > FULL_LOAD_NODES_MAX { FRACTION } else { 1 };
        Self {
            program: self.program.clone(),
            devices: self.devices.div_ceil(divisor),
            operations: self.operations.div_ceil(divisor),
        }
    }

    fn on_processes(&self, flotilla: &Path, count: u64) -> Result<Run> {
        println!("{count} processes");
        let nodes = Nodes::start(flotilla, count as usize)?;
        let (mqtt, admin, pids) = (nodes.addresses(), nodes.admin_addresses(), nodes.pids());
        let output = self.output(&["processes", "--mqtt", &mqtt, "--admin", &admin, "--pid", &pids]);
        Run::parse(
            false,
            count,
            self.devices,
            &output.with_context(|| format!("{count} processes"))?,
        )
    }

    fn in_simulation(&self, count: u64) -> Result<Run> {
        println!("{count} simulated nodes");
        let (nodes, shards) = (count.to_string(), MANY_SHARDS.to_string());
        let output = self.output(&["simulated", "--nodes", &nodes, "--shards", &shards]);
        Run::parse(
            true,
            count,
            self.devices,
            &output.with_context(|| format!("{count} simulated nodes"))?,
        )
    }

    fn output(&self, cluster: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.program);
        command.args(["--devices", &self.devices.to_string()]);
        command.args(["--operations", &self.operations.to_string()]);
        // The logs of simulated nodes would be mixed with the result.
        command.args(cluster).env_remove("RUST_LOG");
        let output = step::output_of(command.stdin(Stdio::null()))?;
        // A later run may fail, or take long.
        println!("{}", output.trim());
        Ok(output)
    }
}
