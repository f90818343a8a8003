//! `cargo xtask compare --habits`: the cost of a fleet's daily work, far below saturation.

mod brokers;
mod chart;
mod clients;
mod curve;
mod load;
mod nats;
mod rabbitmq;
mod results;

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::builder::ArgPredicate;
use clap::{ValueEnum, value_parser};

use super::peer::{Peer, Product};
use crate::{fleet, page};
use brokers::Running;
use load::{Fleet, Habit, Pace};
use results::{Results, Run, Sample};

/// The size of a complete run.
const NODES: [usize; 2] = [3, 6];
const DEVICES: u32 = 3000;
const RATE: u32 = 300;
/// Other products run only on this number of nodes.
const COMPARED_NODES: usize = 3;

#[derive(clap::Args)]
#[group(skip)]
pub(super) struct Options {
    /// Measures a fleet's habits: all, or those named. Peers are `rabbitmq`, `nats` and other
    /// builds of Flotilla.
    #[arg(long, num_args = 0.., value_delimiter = ',', conflicts_with_all = ["only", "cluster"])]
    habits: Option<Vec<Habit>>,
    /// Sizes of the clusters, separated by commas [default: 3,6 for --habits, 3 for --commands]
    #[arg(long, value_delimiter = ',', default_values_t = NODES, hide_default_value = true)]
    #[arg(default_value_if("commands", ArgPredicate::IsPresent, "3"))]
    pub(super) nodes: Vec<usize>,
    /// Size of the fleet [default: 3000 for --habits, 200 for --commands]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    pub(super) devices: Option<u32>,
    /// Events per second for --habits.
    #[arg(long, requires = "habits", default_value_t = RATE, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Measures one habit at these rates, with and without rounds, on three nodes.
    #[arg(long, requires = "habits", num_args = 0.., value_delimiter = ',', value_parser = value_parser!(u32).range(1..))]
    curve: Option<Vec<u32>>,
}

impl Options {
    /// The chosen habits, in the order in which they run. Empty without `--habits`.
    pub(super) fn chosen(&self) -> Vec<Habit> {
        let Some(named) = &self.habits else {
            return Vec::new();
        };
        let mut habits = Habit::value_variants().to_vec();
        habits.retain(|habit| named.is_empty() || named.contains(habit));
        habits
    }

    fn devices(&self) -> u32 {
        self.devices.unwrap_or(DEVICES)
    }

    fn is_complete(&self) -> bool {
        self.chosen() == Habit::value_variants()
            && self.nodes == NODES
            && self.devices() == DEVICES
            && self.rate == RATE
    }
}

pub(super) fn run(options: &super::Options) -> Result<()> {
    ensure!(options.seconds > 0, "--seconds must be at least 1");
    ensure!(
        options.habits.rate <= options.habits.devices(),
        "--rate must not exceed --devices, or the visits of a device overlap"
    );
    fleet::raise_files_limit()?;
    let flotilla = options.flotilla.program()?;
    if let Some(rates) = &options.habits.curve {
        return curve::run(options, &flotilla, rates);
    }
    let mut brokers = vec![Peer::flotilla(&flotilla)];
    brokers.extend_from_slice(&options.peers);
    let mut results = Results {
        brokers: brokers
            .iter()
            .map(|peer| (peer.name.clone(), peer.product))
            .collect(),
        runs: Vec::new(),
    };
    for round in 1..=options.rounds.get() {
        for &nodes in &options.habits.nodes {
            for (broker, peer) in brokers.iter().enumerate() {
                if nodes != COMPARED_NODES && peer.product != Product::Custom {
                    continue;
                }
                println!("round {round}/{}: {} on {nodes} nodes", options.rounds, peer.name);
                for (habit, sample) in measure(options, peer, nodes, round) {
                    results.runs.push(Run {
                        broker,
                        nodes,
                        habit,
                        sample,
                    });
                }
            }
        }
    }
    let has_failed = results.has_own_failure();
    let is_complete = options.habits.is_complete() && !has_failed;
    page::publish("compare --habits", &flotilla, &results.tables(), is_complete)?;
    ensure!(!has_failed, "Flotilla has failed");
    Ok(())
}

/// Measures the habits on one cluster. After a failure, the remaining ones get a new cluster, which
/// has no backlog.
fn measure(
    options: &super::Options,
    peer: &Peer,
    nodes: usize,
    seed: u64,
) -> Vec<(Habit, Result<Sample, String>)> {
    let pace = Pace {
        rate: options.habits.rate,
        seconds: options.seconds,
    };
    let mut habits = options.habits.chosen();
    habits.retain(|habit| peer.product.supports(*habit));
    let start = || {
        let started = start(peer, "", nodes, options.habits.devices(), seed);
        started.inspect_err(|error| println!("    {error:#}"))
    };
    let mut started = None;
    let mut samples = Vec::new();
    for habit in habits {
        let sample = match started.get_or_insert_with(start) {
            Ok((cluster, fleet)) => {
                let sample = sample(cluster, fleet, habit, pace);
                if sample.is_err() {
                    started = None;
                }
                sample.map_err(|error| page::one_line(&error))
            }
            Err(error) => Err(page::one_line(error)),
        };
        match &sample {
            Ok(sample) => println!("    {}: {sample}", habit.title()),
            Err(error) => println!("    {}: {error}", habit.title()),
        }
        samples.push((habit, sample));
    }
    samples
}

/// `config` has further sections for Flotilla.
fn start(peer: &Peer, config: &str, nodes: usize, devices: u32, seed: u64) -> Result<(Running, Fleet)> {
    let cluster = Running::start(peer, config, nodes)?;
    let begun = Instant::now();
    let fleet =
        Fleet::connect(peer.product, &cluster.addresses(), devices, seed).context("connecting the fleet")?;
    println!("    {devices} devices subscribed in {:.1?}", begun.elapsed());
    Ok((cluster, fleet))
}

/// The counts include the warm-up, because reading metrics would disturb the load.
fn sample(cluster: &Running, fleet: &mut Fleet, habit: Habit, pace: Pace) -> Result<Sample> {
    fleet.prepare(habit)?;
    let before = cluster.work()?;
    let mut sample = fleet.run(habit, pace, &cluster.pids())?;
    for (name, after) in cluster.work()? {
        sample
            .work
            .insert(name.to_owned(), (after - before[name]) / sample.events as f64);
    }
    Ok(sample)
}

/// Runs all habits for a profile, with another fleet and pace than the measured ones.
pub(super) fn train(addresses: &[SocketAddr]) -> Result<()> {
    let mut fleet = Fleet::connect(Product::Custom, addresses, 800, 0)?;
    for &habit in Habit::value_variants() {
        println!("    {}", habit.title());
        fleet.prepare(habit)?;
        let sample = fleet.run(
            habit,
            Pace {
                rate: 220,
                seconds: 2,
            },
            &[],
        );
        sample.with_context(|| format!("training with `{}`", habit.title()))?;
    }
    Ok(())
}
