//! `flotilla prepare-upgrade`: runs before Helm changes a release. It refuses a configuration that
//! the pods could not run with, and makes the nodes of surplus pods leave, one after the other.
//!
//! It keeps no state, so it can be interrupted and repeated.

mod plan;
mod pods;

use std::time::{Duration, Instant};

use anyhow::bail;
use cluster::proto::Resize;

use crate::arguments::PrepareUpgradeArguments;
use plan::{Step, Target};
use pods::Greeter;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for an obstacle to pass. It covers an election, and the 30 seconds of a DNS cache.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(45);

pub(crate) fn run(arguments: &PrepareUpgradeArguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(prepare(arguments))
}

async fn prepare(arguments: &PrepareUpgradeArguments) -> anyhow::Result<()> {
    // Argo CD runs the hook before the first installation, too. That has no clients to lock out,
    // and its secrets may not exist yet.
    if arguments.previous_pods.is_some() {
        plan::check_lockout(arguments.previous_open.as_deref(), &arguments.closed_by_default)?;
    }
    if pods::are_absent(arguments).await {
        plan::check_stopped(arguments.previous_pods, arguments.pods)?;
        println!("no pod is running: nothing to prepare");
        return Ok(());
    }
    let flags = flotilla_server::ConfigFlags {
        config: Some(arguments.config.clone()),
        pending: arguments.pending.clone(),
        ..Default::default()
    };
    let config = flotilla_server::load_configuration(&flags)?.config;
    println!("the configuration is valid");
    let greeter = Greeter::new(arguments, &config.cluster)?;
    let target = Target {
        pods: arguments.pods,
        previous_pods: arguments.previous_pods,
        shards: config.storage.shards,
    };
    let mut unblocked_at = Instant::now();
    let mut last_line = String::new();
    loop {
        let line = match take_step(&greeter, &target).await {
            Step::Done(result) => {
                println!("{result}");
                return Ok(());
            }
            Step::Refuse(reason) => bail!(reason),
            Step::Blocked(reason) if unblocked_at.elapsed() > OBSTACLE_TIMEOUT => bail!(reason),
            Step::Blocked(reason) => format!("waiting: {reason}"),
            Step::Leave { name, .. } => {
                unblocked_at = Instant::now();
                format!("{name} hands its data to the other nodes")
            }
        };
        if line != last_line {
            println!("{line}");
            last_line = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Looks at the cluster, and announces the new size unless something speaks against it. The result
/// comes from the answers to the announcement: a surplus pod may have joined just before it.
async fn take_step(greeter: &Greeter<'_>, target: &Target) -> Step {
    let before = greeter.survey().await;
    let leaving = match plan::next_step(&before, target) {
        Step::Done(_) => 0,
        Step::Leave { node, .. } => node,
        obstacle => return obstacle,
    };
    let after = greeter
        .announce(
            before,
            Resize {
                pods: target.pods,
                leaving,
            },
        )
        .await;
    plan::refusal_to_leave(&after, leaving).unwrap_or_else(|| plan::next_step(&after, target))
}
