//! `cargo xtask compare --habits qos1 --curve`: CPU time and latency against the rate.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Result, bail};

use super::load::{Habit, Pace};
use super::results::Sample;
use super::{COMPARED_NODES, chart, sample, start};
use crate::bench::median;
use crate::compare::Options;
use crate::compare::peer::Peer;
use crate::{page, programs};

const CHART: &str = "docs/images/curve.svg";
const RATES: [u32; 5] = [30, 500, 2000, 10_000, 20_000];
/// Shorter runs may miss the checkpoints, so their figures are not published.
const PUBLISHED_SECONDS_MIN: u64 = 120;
/// A broker with a higher p99 does not keep up, and gets no higher rate.
const P99_MS_MAX: f64 = 2000.0;
/// The same holds if a run takes longer than planned by this part.
const OVERTIME_MAX: f64 = 0.2;

/// The figures of one broker.
pub(super) struct Curve {
    pub(super) name: String,
    pub(super) points: Vec<Point>,
}

/// The medians at a rate with which the broker has kept up in most runs.
pub(super) struct Point {
    pub(super) rate: u32,
    pub(super) cores: f64,
    pub(super) p99_ms: f64,
}

pub(super) fn run(options: &Options, flotilla: &Path, chosen: &[u32]) -> Result<()> {
    let [habit] = options.habits.chosen()[..] else {
        bail!("--curve needs one habit, such as `--habits qos1`");
    };
    let rates = if chosen.is_empty() { &RATES } else { chosen };
    let mut prompt = Peer::flotilla(flotilla);
    prompt.name += " without rounds";
    let mut brokers = vec![
        (Peer::flotilla(flotilla), ""),
        (prompt, "[durability]\nrounds = false\n"),
    ];
    brokers.extend(options.peers.iter().map(|peer| (peer.clone(), "")));
    let mut curves = Vec::new();
    for (peer, config) in brokers {
        println!("{}", peer.name);
        curves.push(Curve {
            points: measure(options, &peer, config, habit, rates)?,
            name: peer.name,
        });
    }
    let is_complete = chosen.is_empty() && habit == Habit::Qos1 && options.seconds >= PUBLISHED_SECONDS_MIN;
    page::publish("compare --curve", flotilla, &table(&curves, rates), is_complete)?;
    if is_complete {
        fs::write(programs::root().join(CHART), chart::svg(&curves))?;
        println!("written: {CHART}");
    }
    Ok(())
}

/// Raises the rate on one cluster until it no longer keeps up.
fn measure(options: &Options, peer: &Peer, config: &str, habit: Habit, rates: &[u32]) -> Result<Vec<Point>> {
    let (cluster, mut fleet) = start(peer, config, COMPARED_NODES, options.habits.devices(), 1)?;
    let mut points = Vec::new();
    for &rate in rates {
        let pace = Pace {
            rate,
            seconds: options.seconds,
        };
        let runs = (0..options.rounds.get()).map(|_| {
            sample(&cluster, &mut fleet, habit, pace).inspect(|sample| println!("    {rate}: {sample}"))
        });
        let samples = runs
            .collect::<Result<Vec<_>>>()
            .inspect_err(|error| println!("    {rate}: {error:#}"));
        match samples.ok().and_then(|samples| point_of(rate, &samples)) {
            Some(point) => points.push(point),
            None => break,
        }
    }
    Ok(points)
}

/// `None`: the broker or the generator has fallen behind.
fn point_of(rate: u32, samples: &[Sample]) -> Option<Point> {
    let slowest = |times: &BTreeMap<String, f64>| times.values().copied().fold(0.0, f64::max);
    let p99_ms = median(samples.iter().map(|sample| slowest(&sample.p99_ms)))?;
    let cores = median(samples.iter().map(|sample| sample.cores))?;
    let overtime = median(samples.iter().map(|sample| sample.overtime))?;
    (p99_ms <= P99_MS_MAX && overtime <= OVERTIME_MAX).then_some(Point { rate, cores, p99_ms })
}

fn table(curves: &[Curve], rates: &[u32]) -> String {
    let names = curves
        .iter()
        .map(|curve| format!(" | {}: cores | p99 ms", curve.name));
    let row = |rate: &u32| {
        let cells = curves.iter().map(
            |curve| match curve.points.iter().find(|point| point.rate == *rate) {
                Some(point) => format!(" | {:.2} | {:.1}", point.cores, point.p99_ms),
                None => " | - | -".to_owned(),
            },
        );
        rate.to_string() + &String::from_iter(cells)
    };
    page::table(
        &format!("a second{}", String::from_iter(names)),
        rates.iter().map(row),
    )
}
