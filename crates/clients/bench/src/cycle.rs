//! Scenarios in which clients repeat a cycle: connecting and disconnecting, taking over a session,
//! or subscribing.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::context::Context;
use crate::report::{Latency, Report};
use crate::rounds::{self, Rounds};
use crate::stats::{Stats, new_histogram};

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
    watch(context, Duration::from_secs_f64(context.args.warm_up), "warm-up").await?;

    let stats = &context.stats;
    let before = context.sample()?;
    let cycles = stats.delivered();
    let began = Instant::now();
    let latencies = watch(context, Duration::from_secs_f64(context.args.seconds), "measured").await?;
    let cycles = stats.delivered() - cycles;
    let after = context.sample()?;

    stopping.store(true, Ordering::Relaxed);
    let mut report = Report::new(&context.args);
    report.connections = count;
    report.set_throughput(began.elapsed(), cycles, cycles);
    report.latency_us = Some(Latency::from_histogram(&latencies));
    report.set_resource_use(before, after, cycles);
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
        stats.add_published(1);
        stats.add_delivered(&[took.as_nanos() as u64]);
    }
    rounds.end().await
}

async fn watch(
    context: &Context,
    length: Duration,
    name: &str,
) -> anyhow::Result<hdrhistogram::Histogram<u64>> {
    let mut total = new_histogram();
    let began = Instant::now();
    context.stats.take_latencies();
    while began.elapsed() < length {
        let cycles = context.stats.delivered();
        let tick_began = Instant::now();
        tokio::time::sleep(Duration::from_secs(1).min(length.saturating_sub(began.elapsed()))).await;
        let latencies = context.stats.take_latencies();
        total.add(&latencies)?;
        let per_second = (context.stats.delivered() - cycles) as f64 / tick_began.elapsed().as_secs_f64();
        context.progress(|| {
            let p99 = latencies.value_at_quantile(0.99) as f64 / 1e6;
            format!(
                "{name} {:5.1} s: {per_second:7.0} cycles/s, p99 {p99:.3} ms",
                began.elapsed().as_secs_f64()
            )
        });
    }
    Ok(total)
}
