//! The load generator behind `flotilla bench`. It works with any MQTT broker.
//!
//! A run executes a [`Scenario`] over plain or TLS connections. Each connection is one task that
//! reads and writes packets in batches. The connections are spread over a few single-threaded
//! runtimes, so that the generator uses little CPU next to the broker. Every payload starts with a
//! sequence number and the time of sending, from which the subscribers determine losses,
//! duplicates, order and latency.

mod args;
mod backlog;
mod bystanders;
mod client;
mod context;
mod cycle;
mod driver;
mod failover;
mod fleet;
mod flow;
mod idle;
mod load;
mod offline;
mod oracle;
mod payload;
mod plan;
mod process;
mod publisher;
mod report;
mod retained;
mod rollout;
mod rounds;
mod smoke;
mod stats;
mod subscriber;
mod workers;

use std::time::Duration;

use anyhow::Context;

pub use args::{Args, BacklogPhase, Protocol, Scenario};
pub use report::{Latency, Phase, ProcessUse, Report};
pub use smoke::{Refused, SmokeTest};

/// Runs the scenario, shows progress on standard error, and prints the result on standard output.
pub fn run(args: Args) -> anyhow::Result<()> {
    let as_json = args.json;
    let report = measure(args)?;
    if as_json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{report}");
    }
    Ok(())
}

/// Runs the scenario and returns the result.
pub fn measure(args: Args) -> anyhow::Result<Report> {
    args.check()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let workers = workers::Workers::start(args.threads)?;
    let scenario = args.scenario;
    let context = context::Context::new(args, workers)?;
    let outcome = runtime.block_on(async {
        match scenario {
            Scenario::Pairs
            | Scenario::FanIn
            | Scenario::FanOut
            | Scenario::Wildcards
            | Scenario::Workers => load::run(&context).await,
            Scenario::Idle => idle::run(&context).await,
            Scenario::ConnectCycle | Scenario::Takeover | Scenario::Subscribe => cycle::run(&context).await,
            Scenario::Failover => failover::run(&context).await,
            Scenario::Offline => offline::run(&context).await,
            Scenario::Backlog => backlog::run(&context).await,
            Scenario::Retained => retained::run(&context).await,
            Scenario::Rollout => rollout::run(&context).await,
        }
    });
    runtime.shutdown_timeout(Duration::from_millis(100));
    outcome.with_context(|| format!("the {scenario} scenario did not finish"))
}
