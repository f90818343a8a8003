//! The ways to send the same command to a fleet, each compared with MQTT and QoS 1.

mod api;
mod back_end;
mod devices;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::rounds::{Figure, Figures, Rounds};
use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page::{shown, table};
use crate::server::cpu_seconds;
use back_end::BackEnd;
use devices::Devices;

pub(super) const DEVICES: u32 = 200;
/// Only commands whose sender waits for the receipt use this topic.
const CONFIG: &str = "[mqtt]\nreceipts = ['devices/+/confirmed']\n";
const WARM_UP: Duration = Duration::from_millis(500);
const HEADING: &str = "CPU µs | per second | p99 ms | CPU ÷ QoS 1 | rate ÷ QoS 1";

/// A way to send commands. The others are divided by the first.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(super) enum Way {
    Qos1,
    Keys,
    Qos2,
    RetainedQos2,
    Http,
    HttpKeys,
    HttpReceipt,
    HttpBatch,
}

impl Way {
    fn title(self) -> &'static str {
        match self {
            Self::Qos1 => "MQTT, QoS 1",
            Self::Keys => "MQTT, QoS 1 with idempotency keys",
            Self::Qos2 => "MQTT, QoS 2",
            Self::RetainedQos2 => "MQTT, retained with QoS 2",
            Self::Http => "HTTP",
            Self::HttpKeys => "HTTP with idempotency keys",
            Self::HttpReceipt => "HTTP, waiting for the receipt",
            Self::HttpBatch => "HTTP, 100 in a request",
        }
    }
}

/// Runs QoS 1 and the named ways, or all ways, once per round on one cluster. Returns the table.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn measure(
    bench: &Bench,
    named: &[Way],
    nodes: usize,
    devices: u32,
    rounds: u64,
) -> Result<String> {
    let mut ways = Way::value_variants().to_vec();
    ways.retain(|way| named.is_empty() || named.contains(way) || *way == Way::Qos1);
    let heading = format!("{nodes} nodes, {devices} devices | {HEADING}");
    let nodes = Nodes::start_balanced(&bench.flotilla, nodes, CONFIG)?;
    let devices = Devices::connect(&nodes, devices as usize).await?;
    let mut back_end = BackEnd::connect(&nodes.cluster, devices).await?;
    let length = Duration::from_secs(bench.seconds);
    let mut rows = vec![Rounds::default(); ways.len()];
    for round in 1..=rounds {
        for (&way, row) in ways.iter().zip(&mut rows) {
            let figures = run(&mut back_end, way, length, &nodes.pids()).await;
            let result = row.add(Ok(figures.context(way.title())?));
            println!("round {round}/{rounds}: {}: {result}", way.title());
        }
    }
    let lines = ways.iter().zip(&rows).map(|(way, row)| line(*way, row, &rows[0]));
    Ok(table(&heading, lines))
}

async fn run(back_end: &mut BackEnd, way: Way, length: Duration, pids: &[u32]) -> Result<Figures> {
    back_end.send(way, WARM_UP).await?;
    let cpu_before = cpu_seconds(pids)?;
    let began = Instant::now();
    let latencies = back_end.send(way, length).await?;
    let commands = latencies.len() as f64;
    Ok(Figures {
        cpu_us: Some((cpu_seconds(pids)? - cpu_before) * 1e6 / commands),
        per_second: Some(commands / began.elapsed().as_secs_f64()),
        p99_ms: p99_ms(latencies),
        ..Figures::default()
    })
}

fn p99_ms(mut times: Vec<Duration>) -> Option<f64> {
    times.sort_unstable();
    Some(times.get(times.len() * 99 / 100)?.as_secs_f64() * 1e3)
}

fn line(way: Way, own: &Rounds, qos1: &Rounds) -> String {
    let cpu: Figure = |run| run.cpu_us;
    let rate: Figure = |run| run.per_second;
    let cells = [
        way.title().to_owned(),
        shown(own.median(cpu), 0),
        shown(own.median(rate), 0),
        shown(own.median(|run| run.p99_ms), 1),
        own.ratio(qos1, cpu).shown(),
        own.ratio(qos1, rate).shown(),
    ];
    cells.join(" | ")
}
