//! Scenarios in which clients repeat a cycle: connecting and disconnecting, taking over a session,
//! or subscribing.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;

use crate::context::Context;
use crate::load::measure;
use crate::report::Report;
use crate::rounds::{self, Rounds};
use crate::stats::Stats;

/// Runs as many concurrent clients as there are connections.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let count = context.args.connections.unwrap_or(10);
    let stopping = Arc::new(AtomicBool::new(false));
    let tasks = (0..count).map(|number| {
        let rounds = Rounds::new(context, number);
        let schedule = CycleSchedule::new(context.args.rate, number, count);
        let (stats, stopping) = (context.stats.clone(), stopping.clone());
        context
            .workers
            .handle(number)
            .spawn(async move { repeat_cycle(rounds, schedule, &stats, &stopping).await })
    });
    let tasks: Vec<_> = tasks.collect();
    let mut report = measure(context, || false).await?;
    stopping.store(true, Ordering::Relaxed);
    report.connections = count;
    // A cycle counts as one message that was published and delivered.
    report.published = report.delivered;
    report.published_per_second = report.delivered_per_second;
    for task in tasks {
        report.add_failures(task.await?.err());
    }
    if rounds::are_persistent(&context.args) {
        context.forget_sessions(rounds::ROLE, count).await;
    }
    Ok(report)
}

/// Subscribes to new filters and unsubscribes again, at the rate of `--churn`. Ends only with an
/// error.
pub(crate) async fn churn(context: &Context) -> anyhow::Result<Infallible> {
    if context.args.churn.is_none() {
        return std::future::pending().await;
    }
    let mut rounds = Rounds::churning(context);
    let mut schedule = CycleSchedule::new(context.args.churn, 0, 1);
    loop {
        schedule.wait().await;
        rounds.next().await.context("the client of --churn failed")?;
    }
}

/// Spaces the cycles of all clients evenly, if a rate is given.
struct CycleSchedule {
    next: tokio::time::Instant,
    interval: Option<Duration>,
}

impl CycleSchedule {
    fn new(rate: Option<f64>, number: usize, count: usize) -> Self {
        let offset = rate.map_or(Duration::ZERO, |rate| {
            Duration::from_secs_f64(number as f64 / rate)
        });
        Self {
            next: tokio::time::Instant::now() + offset,
            interval: rate.map(|rate| Duration::from_secs_f64(count as f64 / rate)),
        }
    }

    async fn wait(&mut self) {
        let Some(interval) = self.interval else { return };
        tokio::time::sleep_until(self.next).await;
        self.next += interval;
    }
}

async fn repeat_cycle(
    mut rounds: Rounds,
    mut schedule: CycleSchedule,
    stats: &Stats,
    stopping: &AtomicBool,
) -> anyhow::Result<()> {
    while !stopping.load(Ordering::Relaxed) {
        schedule.wait().await;
        let took = rounds.next().await?;
        stats.add_delivered(&[took.as_nanos() as u64]);
    }
    rounds.end().await
}
