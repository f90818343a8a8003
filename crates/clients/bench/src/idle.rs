//! Idle connections: their memory use in the broker, and its CPU time for their pings.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::context::Context;
use crate::driver::{Driver, Stage};
use crate::fleet::connect_all;
use crate::process;
use crate::report::{Phase, ProcessUse, Report};
use crate::subscriber::Subscriber;

/// Time after which the broker has released the buffers of the handshakes.
const SETTLE: Duration = Duration::from_secs(2);

/// Opens the connections, waits, and closes them.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let count = context.args.connections.unwrap_or(1000);
    let before = context.sample()?;
    let opening = Instant::now();
    let filters = (0..count).map(|number| idle_filters(context, number)).collect();
    let clients = connect_all(context, 'i', false, filters).await?;
    let mut report = Report::new(&context.args);
    report.connections = clients.len();
    let mut opened = Phase::new("opened", clients.len() as u64, opening.elapsed());
    opened.broker = context.broker_use(before.broker, opened.count)?;
    report.phases.push(opened);
    context.progress(|| format!("{} connections are open", clients.len()));

    let (stage, _) = watch::channel(Stage::Drain);
    let mut tasks = Vec::with_capacity(clients.len());
    for (number, client) in clients.into_iter().enumerate() {
        let (stats, stage) = (context.stats.clone(), stage.subscribe());
        // Retained messages of other clients may match an idle filter. They count as unexpected.
        let subscriber = Subscriber::new(0, 0, Vec::new());
        let driver = Driver::drive(client, stats, None, Some(subscriber), stage);
        tasks.push(context.workers.handle(number).spawn(driver));
    }
    tokio::time::sleep(SETTLE).await;
    let settled = context.sample_broker()?;
    let holding = Instant::now();
    tokio::time::sleep(Duration::from_secs_f64(context.args.seconds)).await;
    report.seconds = holding.elapsed().as_secs_f64();
    let after = context.sample()?;

    // Sending fails only if all connections have ended; their outcomes contain the reasons.
    let _ = stage.send(Stage::Stop);
    for task in tasks {
        report.add_failures(task.await?.error);
    }
    if let (Some(before), Some(settled), Some(after)) = (before.broker, settled, after.broker) {
        let holding = process::ProcessSample {
            resident_bytes: before.resident_bytes,
            ..settled
        };
        report.broker = Some(ProcessUse::between(holding, after, 0));
        let grown = after.resident_bytes.saturating_sub(before.resident_bytes);
        report.resident_bytes_per_connection = Some(grown / count as u64);
    }
    report.generator = Some(ProcessUse::between(before.generator, after.generator, 0));
    Ok(report)
}

fn idle_filters(context: &Context, number: usize) -> Vec<String> {
    (0..context.args.filters)
        .map(|filter| format!("{}/idle/{number}/{filter}/+", context.root()))
        .collect()
}
