//! Scenarios with steady load: connect all clients, warm up, measure, and wait until all messages
//! have arrived.

use std::time::{Duration, Instant};

use anyhow::bail;

use crate::context::Context;
use crate::cycle;
use crate::driver::Stage;
use crate::fleet::{Fleet, PublishOptions};
use crate::plan::Plan;
use crate::report::{Latency, Report};
use crate::stats::new_histogram;

/// Runs a scenario with steady load.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let plan = Plan::new(&context.args, &context.root());
    let options = PublishOptions {
        waits_for_receivers: context.args.rate.is_none(),
        ..PublishOptions::default()
    };
    let mut fleet = Fleet::new(context, &plan, options);
    fleet.start_subscribers().await?;
    fleet.start_publishers().await?;
    let mut report = tokio::select! {
        measured = measure(context, || fleet.has_failed()) => measured?,
        Err(error) = cycle::churn(context) => return Err(error),
    };
    // Sending fails only if all connections have ended; their outcomes contain the reasons.
    let _ = fleet.stage.send(Stage::Drain);
    wait_until(context, || fleet.has_all()).await;
    report.connections = plan.topics.len() + plan.subscribers.len();
    fleet.stop(&mut report).await?;
    if context.args.persistent {
        context.forget_sessions('s', plan.subscribers.len()).await;
    }
    report.delivered_in_all = context.stats.delivered();
    report.behind_schedule_ms = context
        .args
        .rate
        .map(|_| context.stats.behind_schedule().as_secs_f64() * 1e3);
    Ok(report)
}

/// Waits for the warm-up, and measures the load after it. Ends early if a connection has failed.
pub(crate) async fn measure(context: &Context, has_failed: impl Fn() -> bool) -> anyhow::Result<Report> {
    watch_load(context, &has_failed, context.args.warm_up, "warm-up").await?;
    let stats = &context.stats;
    let before = context.sample()?;
    let published = stats.published();
    let delivered = stats.delivered();
    let began = Instant::now();
    let latencies = watch_load(context, &has_failed, context.args.seconds, "measured").await?;
    let (published, delivered) = (stats.published() - published, stats.delivered() - delivered);
    let after = context.sample()?;
    let mut report = Report::new(&context.args);
    report.set_throughput(began.elapsed(), published, delivered);
    report.latency_us = Some(Latency::from_histogram(&latencies));
    report.set_resource_use(before, after, delivered);
    Ok(report)
}

/// Waits for a time while the load continues, and prints a progress line every second. Returns
/// the latencies of that time.
async fn watch_load(
    context: &Context,
    has_failed: &impl Fn() -> bool,
    length_s: f64,
    name: &str,
) -> anyhow::Result<hdrhistogram::Histogram<u64>> {
    let length = Duration::from_secs_f64(length_s);
    let mut total = new_histogram();
    let began = Instant::now();
    context.stats.take_latencies();
    let (mut published, mut delivered) = (context.stats.published(), context.stats.delivered());
    while began.elapsed() < length {
        let tick = Duration::from_secs(1).min(length.saturating_sub(began.elapsed()));
        let tick_began = Instant::now();
        tokio::time::sleep(tick).await;
        let latencies = context.stats.take_latencies();
        total.add(&latencies)?;
        let (published_now, delivered_now) = (context.stats.published(), context.stats.delivered());
        let seconds = tick_began.elapsed().as_secs_f64();
        context.progress(|| {
            let per_second = |count: u64| count as f64 / seconds;
            let millis = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e6;
            let sent = per_second(published_now - published);
            let arrived = per_second(delivered_now - delivered);
            let rates = if context.args.scenario.is_steady() {
                let p50 = millis(0.5);
                format!("{sent:9.0} published/s, {arrived:9.0} delivered/s, p50 {p50:.3} ms")
            } else {
                format!("{arrived:7.0} cycles/s")
            };
            let elapsed_s = began.elapsed().as_secs_f64();
            format!("{name} {elapsed_s:5.1} s: {rates}, p99 {:.3} ms", millis(0.99))
        });
        (published, delivered) = (published_now, delivered_now);
        if has_failed() {
            // Stop early: the error of the connection is more useful than the rest of the
            // measurement.
            break;
        }
    }
    if has_failed() && context.stats.delivered() == 0 {
        bail!("a connection failed before anything was delivered");
    }
    Ok(total)
}

/// Waits for the condition until there is no progress for `--loss-timeout`. Returns whether it was
/// met.
pub(crate) async fn wait_until(context: &Context, mut condition: impl FnMut() -> bool) -> bool {
    let progress = || context.stats.delivered() + context.stats.published();
    let mut last = progress();
    let mut since = Instant::now();
    while !condition() {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let now = progress();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        if since.elapsed() > context.args.loss_timeout() {
            return false;
        }
    }
    true
}
