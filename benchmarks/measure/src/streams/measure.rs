//! The measurements of Flotilla. Each one starts its own nodes, and runs `flotilla bench` on them.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::Cluster;
use serde_json::{Value, json};

use super::{DEVICES, PAYLOAD, WINDOW, WORKERS};
use crate::bench::{Bench, Report, Throughput, median};
use crate::nodes::{Nodes, launch};

/// Measurements of each steady rate.
const ROUNDS: usize = 3;
/// Clusters in which a node is killed.
const KILLED_TIMES: usize = 2;
/// Duration of the load during which a node is killed.
const FAILOVER_SECONDS: u64 = 11;
/// Messages per second meanwhile.
const FAILOVER_RATE: f64 = 1000.0;
/// The shared subscription of `flotilla bench --run failover`.
const FAILOVER_GROUP: &str = "$share/workers/bench/failover/data/#";

/// A large backlog on one node.
pub(super) struct Backlog {
    pub(super) written: Throughput,
    pub(super) read: Throughput,
    /// Additional resident memory after it is written or after a restart, whichever is more.
    pub(super) more_bytes: f64,
    /// Additional time for a start after `kill -9`.
    pub(super) longer_seconds: f64,
}

pub(super) fn backlog(bench: &Bench, messages: u64) -> Result<Backlog> {
    let mut node = Nodes::start(&bench.flotilla, 1, "")?;
    let line = format!(
        "backlog --messages {} --persistent --run large",
        messages / DEVICES
    );
    let empty = restart_seconds(&mut node.cluster)?;
    let written = load(bench, &mut node, &format!("{line} --phase write"))?;
    let full = restart_seconds(&mut node.cluster)?;
    // The backlog is read after a normal start, so that the recovery does not count.
    node.cluster.stop(0)?;
    launch(&mut node.cluster)?;
    let read = load(bench, &mut node, &format!("{line} --phase read"))?;
    let resident = |report: &Report, when| report.number(&format!("/phases/0/broker/resident_bytes_{when}"));
    let before = resident(&written, "before")?;
    Ok(Backlog {
        written: written.throughput(Some(0))?,
        read: read.throughput(Some(0))?,
        more_bytes: resident(&written, "after")?.max(resident(&read, "before")?) - before,
        longer_seconds: full - empty,
    })
}

/// The start time of a single node after `kill -9`.
fn restart_seconds(node: &mut Cluster) -> Result<f64> {
    node.kill9(0);
    Ok(launch(node)?.as_secs_f64())
}

/// The median rate and cost for the connected workers of a durable group.
pub(super) fn rate(bench: &Bench, count: usize) -> Result<Throughput> {
    let mut nodes = Nodes::start(&bench.flotilla, count, "")?;
    let mut runs = Vec::new();
    for _ in 0..ROUNDS {
        runs.push(load(bench, &mut nodes, "workers --persistent --warm-up 1")?.throughput(None)?);
    }
    Ok(Throughput {
        per_second: median(runs.iter().map(|run| run.per_second)).unwrap_or_default(),
        cpu_us: median(runs.iter().map(|run| run.cpu_us)).unwrap_or_default(),
    })
}

/// Writes a backlog and reads it.
pub(super) fn write_and_read(bench: &Bench, count: usize, messages: u64) -> Result<[Throughput; 2]> {
    let mut nodes = Nodes::start(&bench.flotilla, count, "")?;
    let report = load(
        bench,
        &mut nodes,
        &format!("backlog --messages {}", messages / DEVICES),
    )?;
    Ok([report.throughput(Some(0))?, report.throughput(Some(1))?])
}

/// The longest latency in seconds of each cluster in which leaders of partitions were killed.
pub(super) fn failovers(flotilla: &Path) -> Result<Vec<f64>> {
    let bench = Bench {
        flotilla: flotilla.to_owned(),
        seconds: FAILOVER_SECONDS,
    };
    (0..KILLED_TIMES).map(|_| failover(&bench)).collect()
}

/// Kills the first node while the clients use the others. A message that is published at this
/// moment arrives when delivery resumes.
fn failover(bench: &Bench) -> Result<f64> {
    let mut nodes = Nodes::start(&bench.flotilla, 3, "")?;
    lead_partitions(&nodes.cluster)?;
    let line = shaped(&format!(
        "workers --persistent --warm-up 1 --run failover --rate {FAILOVER_RATE}"
    ));
    let report = nodes.load_and_kill(bench, &line, &nodes.each(Cluster::mqtt_addr)[1..])?;
    // Messages that arrive after the load are not timed.
    let behind = report.number("/published")? - report.number("/delivered")?;
    ensure!(
        behind < FAILOVER_RATE / 4.0,
        "delivery has not resumed until the end of the load: {behind} messages were waiting"
    );
    Ok(report.number("/latency_us/max")? / 1e6)
}

/// Gives the group a partition in every shard, and checks that the first node leads some of them.
fn lead_partitions(cluster: &Cluster) -> Result<()> {
    let status: Value = serde_json::from_str(&cluster.admin_get(0, "/api/v1/cluster")?)?;
    let group = json!({"name": FAILOVER_GROUP, "partitions": status["shards"]}).to_string();
    let (code, answer) = test_tools::http::open(cluster.admin_addr(0), "POST /api/v1/streams", &[], &group)?;
    let answer = std::io::read_to_string(answer)?;
    ensure!(
        (200..300).contains(&code),
        "the group was refused with {code}: {answer}"
    );
    let mut members = status["members"].as_array().into_iter().flatten();
    let own = members.find(|member| member["name"] == status["node"]);
    let led = own.context("the node is no member of its cluster")?["shards_led"].as_u64();
    ensure!(led > Some(0), "the node to be killed leads no partition");
    Ok(())
}

fn load(bench: &Bench, nodes: &mut Nodes, line: &str) -> Result<Report> {
    let line = shaped(line);
    println!("    flotilla bench {line}");
    nodes.load(bench, &line)
}

/// Adds the arguments that all loads have in common.
fn shaped(line: &str) -> String {
    format!(
        "{line} --qos 1 --publishers {DEVICES} --window {WINDOW} --workers {WORKERS} --payload {PAYLOAD} --loss-timeout 30"
    )
}
