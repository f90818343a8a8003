//! `cargo xtask field`: real client libraries return to long queues, on slow lines that break.
//!
//! Each case runs on both brokers, and all runs take place at the same time. They use the kernel's
//! TCP, in a network namespace of their own.

mod broker;
mod cases;
mod device;
mod line;
mod nat;
mod results;
mod run;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;

use crate::compare::peer::Peer;
use crate::programs;
use broker::Broker;
use cases::Case;
use results::{Comparison, Moved};
use run::Run;

const SECONDS: u64 = 180;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    flotilla: programs::Flotilla,
    /// Runs only the cases whose names contain this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// The length of each run
    #[arg(long, default_value_t = SECONDS)]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if let Some(flotilla) = programs::isolated_flotilla() {
        return compare(options, &flotilla);
    }
    // The namespace has no network from which to install them.
    for tool in [
        "ip",
        "mosquitto-recent",
        "paho",
        "node",
        "mqttjs",
        "micropython",
        "umqtt",
    ] {
        programs::installed(tool)?;
    }
    options.flotilla.run_isolated()
}

fn compare(options: &Options, flotilla: &Path) -> Result<()> {
    let mut cases = cases::all();
    cases.retain(|case| case.to_string().contains(&options.only));
    ensure!(!cases.is_empty(), "no case contains `{}`", options.only);
    line::prepare_loopback()?;
    // Debian 12 has version 2.0.11, which does not keep to its window.
    let mosquitto =
        Peer::mosquitto(&programs::installed("mosquitto-recent")?.with_file_name("../sbin/mosquitto"))?;
    let brokers = [
        Broker::start(&Peer::flotilla(flotilla))?,
        Broker::start(&mosquitto)?,
    ];
    let length = Duration::from_secs(options.seconds);
    let comparisons = tokio::runtime::Runtime::new()?.block_on(measure(&cases, &brokers, length))?;

    let behind = comparisons.iter().filter(|one| !one.keeps_up()).count();
    println!("{}", results::table(&comparisons, &mosquitto.name));
    ensure!(behind == 0, "Flotilla is behind in {behind} cases");
    Ok(())
}

async fn measure(cases: &[Case], brokers: &[Broker; 2], length: Duration) -> Result<Vec<Comparison>> {
    let mut comparisons = Vec::new();
    let mut number = 0;
    for (delay_s, &case) in (0..).zip(cases) {
        let mut runs = [Vec::new(), Vec::new()];
        for (runs, broker) in runs.iter_mut().zip(brokers) {
            for &interval_s in case.network.break_intervals_s {
                number += 1;
                let run = Run::prepare(case, broker, number).await?;
                runs.push(run.measure(Duration::from_secs(interval_s), length));
            }
        }
        comparisons.push(async move {
            // Interpreters that start together would wait for the CPU.
            tokio::time::sleep(Duration::from_secs(delay_s)).await;
            let [ours, theirs] = runs.map(try_join_all);
            let (ours, theirs) = tokio::try_join!(ours, theirs).context(case)?;
            Ok(Comparison {
                case,
                ours: Moved::mean(&ours),
                theirs: Moved::mean(&theirs),
            })
        });
    }
    println!("{} cases run for {length:?}", cases.len());
    try_join_all(comparisons).await
}
