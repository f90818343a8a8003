//! `cargo xtask simulate`: runs many seeds of every simulation and prints a table. The test suite
//! runs only a few.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, bail};

use crate::step;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The number of seeds of each simulation.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Runs only the simulations with this in their name.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
}

/// Runs each simulation with this number of seeds.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut command = step::cargo();
    command.args(["test", "--locked", "--profile", "simulation"]);
    command.args(["--package", "simulation", "--test", "simulation", "--"]);
    command.args(&options.only);
    // Each test spreads its seeds over all cores.
    command.args(["--nocapture", "--test-threads", "1"]);
    command.env("SIMULATION_SEEDS", options.seeds.to_string());
    command.env("SIMULATION_FIRST", options.first.to_string());
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("the simulations were not started")?;
    let output = child.stdout.take().context("the simulations have no output")?;
    let (mut rows, mut sicknesses) = (Vec::new(), BTreeMap::<String, Vec<u64>>::new());
    for line in BufReader::new(output).lines() {
        let line = line?;
        println!("{line}");
        // The test runner may have written to the same line before.
        rows.extend(line.split_once("simulation | ").map(|(_, row)| row.to_owned()));
        if let Some((name, time_ms)) = sickness(&line) {
            sicknesses.entry(name.to_owned()).or_default().push(time_ms);
        }
    }
    let status = child.wait()?;
    println!("\n| simulation | seeds | simulated | took |\n|---|---|---|---|");
    rows.iter().for_each(|row| println!("| {row} |"));
    print_sicknesses(sicknesses);
    if !status.success() {
        bail!("a simulation failed; the command that repeats it is in the output above");
    }
    Ok(())
}

/// The sickness in a line of output, and the time after which the healthy nodes served normally.
fn sickness(line: &str) -> Option<(&str, u64)> {
    let (name, time) = line.split_once("sickness | ")?.1.split_once(" | ")?;
    Some((name, time.strip_suffix(" ms")?.parse().ok()?))
}

fn print_sicknesses(sicknesses: BTreeMap<String, Vec<u64>>) {
    if !sicknesses.is_empty() {
        println!("\n| sickness | cases | normal after, median | longest |\n|---|--:|--:|--:|");
    }
    for (name, mut times_ms) in sicknesses {
        times_ms.sort_unstable();
        let cases = times_ms.len();
        let [median, longest] = [cases / 2, cases - 1].map(|place| times_ms[place] as f64 / 1000.0);
        println!("| {name} | {cases} | {median:.1} s | {longest:.1} s |");
    }
}
