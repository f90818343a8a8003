//! `cargo xtask compare --habits qos1 --curve`: CPU time and latency against the rate.

use std::num::NonZeroU32;

use anyhow::{Result, anyhow, bail, ensure};
use clap::ValueEnum as _;

use super::load::{Habit, Pace};
use super::results::Sample;
use super::{Setting, chart, sample};
use crate::bench::median;
use crate::compare::peer::Peer;
use crate::compare::{Compared, Options};
use crate::page::{shown, table};

const DEVICES: u32 = 1000;
/// A broker with a higher p99 does not keep up, and gets no higher rate.
const P99_MS_MAX: f64 = 2000.0;
/// The same holds if a run takes longer than planned by this part.
const OVERTIME_MAX: f64 = 0.2;
const BEHIND: &str = "falls behind";

/// One row of the table.
#[derive(Clone, Copy)]
pub(super) struct Step {
    /// `None`: the habit of the curve.
    habit: Option<Habit>,
    /// `None`: saturating.
    rate: Option<u32>,
}

impl Step {
    /// Reads `RATE` or `max`, with an optional `HABIT:` before it.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let (habit, rate) = match text.split_once(':') {
            Some((habit, rate)) => (
                Some(Habit::from_str(habit, false).map_err(|error| anyhow!(error))?),
                rate,
            ),
            None => (None, text),
        };
        let rate = match rate {
            "max" => None,
            number => Some(number.parse::<NonZeroU32>()?.get()),
        };
        Ok(Self { habit, rate })
    }

    /// The rate, if the step is a point of the curve itself.
    pub(super) fn rate_on_curve(self) -> Option<u32> {
        if self.habit.is_some() { None } else { self.rate }
    }

    fn title(self, usual: Habit) -> String {
        let habit = self.habit.unwrap_or(usual).title();
        match self.rate {
            Some(rate) => format!("{habit}, {rate} a second"),
            None => format!("{habit}, saturating"),
        }
    }
}

/// The figures of one broker.
pub(super) struct Curve {
    pub(super) name: String,
    /// The result of each step, or the text that stands for it.
    pub(super) points: Vec<Result<Point, &'static str>>,
}

/// The medians of a step with which the broker has kept up.
pub(super) struct Point {
    pub(super) step: Step,
    pub(super) cores: f64,
    pub(super) p99_ms: f64,
    cpu_us: f64,
}

/// Measures each size of cluster. The first broker is the measured Flotilla.
pub(super) fn run(options: &Options, brokers: &[Peer], steps: &[Step]) -> Result<Compared> {
    let [habit] = options.habits.chosen()[..] else {
        bail!("--curve needs one habit, such as `--habits qos1`");
    };
    let is_visit = |step: &Step| step.habit.unwrap_or(habit) == Habit::Visit;
    ensure!(
        steps.iter().all(is_visit) || !steps.iter().any(is_visit),
        "visits cannot share a curve with other habits, because they disconnect the devices"
    );
    let mut brokers = Vec::from_iter(brokers.iter().map(|peer| (peer.clone(), "")));
    if options.habits.without_rounds {
        let mut prompt = brokers[0].0.clone();
        prompt.name += " without rounds";
        brokers.push((prompt, "[durability]\nrounds = false\n"));
    }
    let mut compared = Compared::default();
    for &nodes in &options.nodes {
        let mut curves = Vec::new();
        for (peer, config) in &brokers {
            println!("{} on {nodes} nodes", peer.name);
            let setting = Setting {
                peer,
                config,
                nodes,
                devices: options.devices.unwrap_or(DEVICES),
                has_group: options.habits.group,
                seed: 1,
            };
            curves.push(measure(options, &setting, habit, steps));
        }
        compared.tables += &curve_table(nodes, habit, steps, &curves);
        compared.has_own_failure |= curves[0].points.iter().any(Result::is_err);
        compared.chart = Some(chart::svg(&curves));
    }
    Ok(compared)
}

/// Runs the steps on one cluster. After a failure, the others get a new one, which has no backlog.
fn measure(options: &Options, setting: &Setting<'_>, usual: Habit, steps: &[Step]) -> Curve {
    let mut started = None;
    let mut behind_from: Option<u32> = None;
    let mut points = Vec::new();
    for &step in steps {
        let habit = step.habit.unwrap_or(usual);
        if !setting.peer.product.supports(habit) {
            points.push(Err("unsupported"));
            continue;
        }
        if behind_from.is_some() && step.rate_on_curve() >= behind_from {
            points.push(Err(BEHIND));
            continue;
        }
        let Ok((cluster, fleet)) = started.get_or_insert_with(|| setting.start()) else {
            points.push(Err("did not start"));
            continue;
        };
        let pace = Pace {
            rate: step.rate,
            seconds: options.seconds,
        };
        let mut run = || {
            let result = sample(cluster, fleet, habit, pace);
            match &result {
                Ok(sample) => println!("    {}: {sample}", step.title(usual)),
                Err(error) => println!("    {}: {error:#}", step.title(usual)),
            }
            result
        };
        let samples: Result<Vec<Sample>> = (0..options.rounds.get()).map(|_| run()).collect();
        if samples.is_err() {
            started = None;
        }
        let point = samples.ok().and_then(|samples| point_of(step, &samples));
        if point.is_none() {
            behind_from = step.rate_on_curve().or(behind_from);
        }
        points.push(point.ok_or(BEHIND));
    }
    Curve {
        name: setting.peer.name.clone(),
        points,
    }
}

/// `None`: the broker or the generator has fallen behind. A saturating load waits for the broker.
fn point_of(step: Step, samples: &[Sample]) -> Option<Point> {
    let slowest = |sample: &Sample| sample.p99_ms.values().copied().fold(0.0, f64::max);
    let point = Point {
        step,
        cores: median(samples.iter().map(|sample| sample.cores))?,
        p99_ms: median(samples.iter().map(slowest))?,
        cpu_us: median(samples.iter().map(|sample| sample.cpu_us))?,
    };
    let overtime = median(samples.iter().map(|sample| sample.overtime))?;
    let keeps_up = point.p99_ms <= P99_MS_MAX && overtime <= OVERTIME_MAX;
    (keeps_up || step.rate.is_none()).then_some(point)
}

fn curve_table(nodes: usize, habit: Habit, steps: &[Step], curves: &[Curve]) -> String {
    let mut heading = format!("{nodes} nodes");
    for curve in curves {
        heading += &format!(" | {}: p99 ms | CPU µs", curve.name);
    }
    heading += " | p99 ÷ the better peer | CPU ÷ the better peer";
    let rows = steps.iter().enumerate().map(|(index, step)| {
        let points = Vec::from_iter(curves.iter().map(|curve| &curve.points[index]));
        let mut cells = vec![step.title(habit)];
        cells.extend(points.iter().map(|point| match point {
            Ok(point) => format!("{:.1} | {:.0}", point.p99_ms, point.cpu_us),
            Err(absence) => format!("{absence} | -"),
        }));
        cells.push(shown(ratio(&points, |point| point.p99_ms), 2));
        cells.push(shown(ratio(&points, |point| point.cpu_us), 2));
        cells.join(" | ")
    });
    table(&heading, rows)
}

/// The first broker's figure, divided by the lowest of the others that have kept up.
fn ratio(points: &[&Result<Point, &'static str>], figure: fn(&Point) -> f64) -> Option<f64> {
    let peers = points[1..].iter().filter_map(|point| point.as_ref().ok());
    Some(figure(points[0].as_ref().ok()?) / peers.map(figure).reduce(f64::min)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_is_divided_by_the_better_peer_that_keeps_up() {
        let step = Step::parse("command:200").unwrap();
        let point = |p99_ms, cpu_us| {
            Ok(Point {
                step,
                cores: 0.0,
                p99_ms,
                cpu_us,
            })
        };
        let points = [
            point(2.0, 100.0),
            point(4.0, 900.0),
            point(8.0, 400.0),
            Err(BEHIND),
        ];
        let curves = points.map(|point| Curve {
            name: String::new(),
            points: vec![point],
        });
        let text = curve_table(3, Habit::Qos1, &[step], &curves);
        assert!(text.contains("| command, 200 a second | 2.0 | 100 |"), "{text}");
        assert!(text.contains("| falls behind | - | 0.50 | 0.25 |"), "{text}");
    }
}
