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
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{ValueEnum, value_parser};

use super::Compared;
use super::peer::{Peer, Product};
use crate::page;
use brokers::Running;
use load::{Fleet, Habit, Pace};
use results::{Results, Run, Sample};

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
    /// Events per second for --habits.
    #[arg(long, requires = "habits", default_value_t = RATE, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Measures one habit at these rates. `max` saturates, and `HABIT:RATE` adds a row for another
    /// habit.
    #[arg(long, requires = "habits", value_name = "RATE", num_args = 0.., value_delimiter = ',')]
    #[arg(value_parser = curve::Step::parse, default_missing_value = "100,500,2000,5000,max")]
    curve: Option<Vec<curve::Step>>,
    /// Sends the reports of --curve to a worker group, instead of one persistent session.
    #[arg(long, requires = "curve")]
    group: bool,
    /// Adds a peer to --curve: the same program with `durability.rounds = false`.
    #[arg(long, requires = "curve")]
    without_rounds: bool,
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
}

pub(super) fn run(options: &super::Options, flotilla: &Path) -> Result<Compared> {
    let mut brokers = vec![Peer::flotilla(flotilla)];
    brokers.extend_from_slice(&options.peers);
    if let Some(steps) = &options.habits.curve {
        return curve::run(options, &brokers, steps);
    }
    let devices = options.devices.unwrap_or(DEVICES);
    ensure!(
        options.habits.rate <= devices,
        "--rate must not exceed --devices, or the visits of a device overlap"
    );
    let mut results = Results {
        brokers: brokers
            .iter()
            .map(|peer| (peer.name.clone(), peer.product))
            .collect(),
        runs: Vec::new(),
    };
    for round in 1..=options.rounds.get() {
        for &nodes in &options.nodes {
            for (broker, peer) in brokers.iter().enumerate() {
                if nodes != COMPARED_NODES && peer.product != Product::Custom {
                    continue;
                }
                println!("round {round}/{}: {} on {nodes} nodes", options.rounds, peer.name);
                let setting = Setting {
                    peer,
                    config: "",
                    nodes,
                    devices,
                    has_group: true,
                    seed: round,
                };
                for (habit, sample) in measure(options, &setting) {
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
    Ok(Compared {
        tables: results.tables(),
        chart: None,
        has_own_failure: results.has_own_failure(),
    })
}

/// Measures the habits on one cluster. After a failure, the remaining ones get a new cluster, which
/// has no backlog.
fn measure(options: &super::Options, setting: &Setting<'_>) -> Vec<(Habit, Result<Sample, String>)> {
    let pace = Pace {
        rate: Some(options.habits.rate),
        seconds: options.seconds,
    };
    let mut habits = options.habits.chosen();
    habits.retain(|habit| setting.peer.product.supports(*habit));
    let mut started = None;
    let mut samples = Vec::new();
    for habit in habits {
        let sample = match started.get_or_insert_with(|| setting.start()) {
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

/// A cluster and its fleet.
struct Setting<'a> {
    peer: &'a Peer,
    /// Further sections for Flotilla.
    config: &'a str,
    nodes: usize,
    devices: u32,
    /// Flotilla delivers the reports to a worker group, instead of one persistent session.
    has_group: bool,
    seed: u64,
}

impl Setting<'_> {
    /// Prints its error, too.
    fn start(&self) -> Result<(Running, Fleet)> {
        self.try_start().inspect_err(|error| println!("    {error:#}"))
    }

    fn try_start(&self) -> Result<(Running, Fleet)> {
        let product = self.peer.product;
        let cluster = Running::start(self.peer, self.config, self.nodes)?;
        let begun = Instant::now();
        let has_group = self.has_group && product == Product::Custom;
        let fleet = Fleet::connect(product, &cluster.addresses(), self.devices, has_group, self.seed)
            .context("connecting the fleet")?;
        println!(
            "    {} devices subscribed in {:.1?}",
            self.devices,
            begun.elapsed()
        );
        Ok((cluster, fleet))
    }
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
    let mut fleet = Fleet::connect(Product::Custom, addresses, 800, true, 0)?;
    for &habit in Habit::value_variants() {
        println!("    {}", habit.title());
        fleet.prepare(habit)?;
        let sample = fleet.run(
            habit,
            Pace {
                rate: Some(220),
                seconds: 2,
            },
            &[],
        );
        sample.with_context(|| format!("training with `{}`", habit.title()))?;
    }
    Ok(())
}
