//! Messages for disconnected subscribers: how fast the broker queues them, and how fast it delivers
//! them after the subscribers reconnect.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use crate::context::Context;
use crate::fleet::{Fleet, PublishOptions, connect_all};
use crate::load::wait_until;
use crate::plan::Plan;
use crate::report::{Phase, Report};

/// Queues the messages, and then has them delivered.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let plan = Plan::new(&context.args, &context.root());
    let before = context.sample()?;
    leave_sessions(context, &plan).await?;

    let mut fleet = Fleet::new(context, &plan, options(context));
    let queueing = Instant::now();
    let before_queueing = context.sample_broker()?;
    let mut queued = fill(&mut fleet, "queued").await?;
    queued.broker = context.broker_use(before_queueing, queued.count)?;
    let drained = drain(&mut fleet, "drained").await?;
    let delivered = drained.count;
    let after = context.sample()?;

    let mut report = Report::new(&context.args);
    report.persistent = true;
    report.connections = plan.subscribers.len() + plan.topics.len();
    report.set_throughput(queueing.elapsed(), fleet.published(), delivered);
    report.delivered_in_all = delivered;
    report.phases = vec![queued, drained];
    report.set_resource_use(before, after, delivered);
    fleet.stop(&mut report).await?;
    context.forget_sessions('s', plan.subscribers.len()).await;
    Ok(report)
}

/// Each publisher sends `--messages` messages.
pub(crate) fn options(context: &Context) -> PublishOptions {
    PublishOptions {
        limit: Some(context.args.messages),
        ..PublishOptions::default()
    }
}

/// Publishes until the broker has acknowledged all messages.
pub(crate) async fn fill(fleet: &mut Fleet<'_>, name: &str) -> anyhow::Result<Phase> {
    let context = fleet.context;
    let began = Instant::now();
    fleet.start_publishers().await?;
    let is_queued = wait_until(context, || fleet.has_published(context.args.messages)).await;
    let phase = Phase::new(name, fleet.published(), began.elapsed());
    ensure!(
        is_queued,
        "the broker stopped accepting messages after {}",
        phase.count
    );
    context.progress(|| format!("{name} {} messages, {:.0}/s", phase.count, phase.per_second));
    Ok(phase)
}

/// Resumes the sessions, and receives until all messages have arrived or no more come. The phase
/// ends with the last arrival.
pub(crate) async fn drain(fleet: &mut Fleet<'_>, name: &str) -> anyhow::Result<Phase> {
    let (context, plan) = (fleet.context, fleet.plan);
    let began = Instant::now();
    let clients = connect_all(context, 's', true, vec![Vec::new(); plan.subscribers.len()]).await?;
    ensure!(
        clients.iter().all(|client| client.accepted.session_present),
        "the broker did not resume a session"
    );
    fleet.drive_subscribers(clients);
    let expected = context.args.messages * plan.topics.len() as u64;
    let (mut count, mut length) = (0, began.elapsed());
    wait_until(context, || {
        let delivered = context.stats.delivered();
        if delivered > count {
            (count, length) = (delivered, began.elapsed());
        }
        delivered >= expected
    })
    .await;
    Ok(Phase::new(name, count, length))
}

/// Subscribes with persistent sessions, and disconnects.
pub(crate) async fn leave_sessions(context: &Context, plan: &Plan) -> anyhow::Result<()> {
    for client in connect_all(context, 's', true, plan.filters()).await? {
        client
            .disconnect()
            .await
            .context("cannot disconnect a subscriber")?;
    }
    // The broker may notice the closed connections with a delay.
    tokio::time::sleep(Duration::from_millis(200)).await;
    Ok(())
}
