//! The backlog of a shared subscription: how fast it is written while the workers are away, how
//! fast they read it, and how long other clients pause meanwhile.

use std::time::Duration;

use anyhow::ensure;

use crate::args::BacklogPhase;
use crate::bystanders::Bystanders;
use crate::context::Context;
use crate::fleet::Fleet;
use crate::offline::{drain, fill, leave_sessions, options};
use crate::plan::Plan;
use crate::process;
use crate::report::{Phase, ProcessUse, Report};

/// Writes the backlog and reads it, or does the one of both that `--phase` names.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let plan = Plan::new(&context.args, &context.root());
    let own_before = process::sample(std::process::id())?;
    let mut report = Report::new(&context.args);
    if context.args.phase != Some(BacklogPhase::Read) {
        report.phases.push(write(context, &plan).await?);
    }
    if context.args.phase != Some(BacklogPhase::Write) {
        read(context, &plan, &mut report).await?;
    }
    let (published, delivered) = (context.stats.published(), context.stats.delivered());
    let length = Duration::from_secs_f64(report.phases.iter().map(|phase| phase.seconds).sum());
    report.set_throughput(length, published, delivered);
    report.delivered_in_all = delivered;
    report.persistent = true;
    report.connections = plan.topics.len() + plan.subscribers.len();
    let own_after = process::sample(std::process::id())?;
    report.generator = Some(ProcessUse::between(
        own_before,
        own_after,
        published.max(delivered),
    ));
    Ok(report)
}

async fn write(context: &Context, plan: &Plan) -> anyhow::Result<Phase> {
    leave_sessions(context, plan).await?;
    let mut fleet = Fleet::new(context, plan, options(context));
    let written = observe(context, fill(&mut fleet, "written")).await;
    // The error of a publisher says more than the missing acknowledgements.
    let mut totals = Report::default();
    fleet.stop(&mut totals).await?;
    ensure!(
        totals.failures.is_empty(),
        "a publisher failed: {}",
        totals.failures[0]
    );
    ensure!(
        totals.given_up == 0,
        "the broker did not acknowledge messages within --loss-timeout"
    );
    written
}

async fn read(context: &Context, plan: &Plan, report: &mut Report) -> anyhow::Result<()> {
    let mut fleet = Fleet::new(context, plan, options(context));
    let phase = observe(context, drain(&mut fleet, "read")).await?;
    report.phases.push(phase);
    fleet.stop(report).await?;
    context.forget_sessions('s', plan.subscribers.len()).await;
    Ok(())
}

/// Runs a phase, and adds the bystanders' pause and the broker's resource use to it.
async fn observe(
    context: &Context,
    work: impl Future<Output = anyhow::Result<Phase>>,
) -> anyhow::Result<Phase> {
    let bystanders = Bystanders::start(context).await?;
    let before = context.sample_broker()?;
    let mut phase = work.await?;
    phase.broker = context.broker_use(before, phase.count)?;
    phase.pause_ms = Some(bystanders.stop(context).await?.as_secs_f64() * 1e3);
    Ok(phase)
}
