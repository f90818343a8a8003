//! The measurements of Flotilla. Each one starts its own nodes, and runs `flotilla bench` on them.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::{DEVICES, Options, PAYLOAD, Throughput, WINDOW, WORKERS};
use crate::compare::{Nodes, bench, report};
use crate::http;

/// Measurements of each steady rate. The group and the sessions take turns.
const ROUNDS: usize = 3;
/// Clusters in which a node is killed.
const KILLED_TIMES: usize = 2;
/// Time from the start of the load until the node is killed, and until the load ends.
const KILLED_AFTER: Duration = Duration::from_secs(3);
const FAILOVER_SECONDS: u64 = 11;
/// Messages per second meanwhile.
const FAILOVER_RATE: f64 = 1000.0;
/// The shared subscription of `flotilla bench --run failover`.
const FAILOVER_GROUP: &str = "$share/workers/bench/failover/data/#";

/// A large backlog on one node.
pub(super) struct Backlog {
    pub(super) written: Throughput,
    pub(super) read: Throughput,
    /// The bystanders' longest pause while it is written, and while it is read.
    pub(super) pauses_ms: [f64; 2],
    /// Additional resident memory after it is written, and after a restart.
    pub(super) more_bytes: [f64; 2],
    /// Additional time for a start after `kill -9`, and after a normal stop.
    pub(super) longer_seconds: [f64; 2],
}

pub(super) fn backlog(options: &Options) -> Result<Backlog> {
    let mut node = Nodes::start(&options.flotilla, 1)?;
    let restarts = |node: &mut Nodes| -> Result<[f64; 2]> {
        Ok([node.restart("-KILL")?, node.restart("-TERM")?].map(|took| took.as_secs_f64()))
    };
    let phase = |node: &Nodes, name: &str| {
        let each = options.messages / DEVICES;
        let line = format!("backlog --messages {each} --persistent --run large --phase {name}");
        load(options, node, &line)
    };
    let empty = restarts(&mut node)?;
    let written = phase(&node, "write")?;
    let full = restarts(&mut node)?;
    let read = phase(&node, "read")?;
    node.stop()?;
    let resident = |report, when| number(report, &format!("/phases/0/broker/resident_bytes_{when}"));
    let before = resident(&written, "before")?;
    Ok(Backlog {
        written: phase_throughput(&written, 0)?,
        read: phase_throughput(&read, 0)?,
        pauses_ms: [
            number(&written, "/phases/0/pause_ms")?,
            number(&read, "/phases/0/pause_ms")?,
        ],
        more_bytes: [
            resident(&written, "after")? - before,
            resident(&read, "before")? - before,
        ],
        longer_seconds: [full[0] - empty[0], full[1] - empty[1]],
    })
}

/// The medians for connected workers: in a durable group, and with ordinary subscriptions.
pub(super) fn rates(options: &Options, count: usize) -> Result<[Throughput; 2]> {
    let nodes = Nodes::start(&options.flotilla, count)?;
    let mut reports = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (reports, kind) in reports.iter_mut().zip(["", "--unshared"]) {
            reports.push(load(
                options,
                &nodes,
                &format!("workers --persistent --warm-up 1 {kind}"),
            )?);
        }
    }
    nodes.stop()?;
    let [group, sessions] = reports.map(|reports| -> Result<Throughput> {
        let median = |pointer| {
            let values = reports.iter().map(|report| number(report, pointer));
            report::median(&values.collect::<Result<Vec<_>>>()?).context("no round has run")
        };
        Ok(Throughput {
            per_second: median("/delivered_per_second")?,
            cpu_us: median("/broker/cpu_us_per_message")?,
        })
    });
    Ok([group?, sessions?])
}

/// Writes a backlog and reads it.
pub(super) fn write_and_read(options: &Options, count: usize, messages: u64) -> Result<[Throughput; 2]> {
    let nodes = Nodes::start(&options.flotilla, count)?;
    let report = load(
        options,
        &nodes,
        &format!("backlog --messages {}", messages / DEVICES),
    )?;
    nodes.stop()?;
    Ok([phase_throughput(&report, 0)?, phase_throughput(&report, 1)?])
}

/// The longest latency in seconds of each cluster in which leaders of partitions were killed.
pub(super) fn failovers(options: &Options) -> Result<Vec<f64>> {
    (0..KILLED_TIMES).map(|_| failover(options)).collect()
}

/// Kills the first node while the clients use the others. A message that is published at this
/// moment arrives when delivery resumes.
fn failover(options: &Options) -> Result<f64> {
    let mut nodes = Nodes::start(&options.flotilla, 3)?;
    lead_partitions(nodes.first_admin())?;
    let (addresses, survivor) = (nodes.addresses(), nodes.last_pid());
    let (_, others) = addresses.split_once(',').context("the cluster has one node")?;
    let line = shaped(&format!(
        "workers --persistent --warm-up 1 --run failover --rate {FAILOVER_RATE}"
    ));
    let words = line.split_whitespace();
    let report = thread::scope(|scope| {
        let load = scope.spawn(|| bench(&options.flotilla, FAILOVER_SECONDS, words, others, &survivor));
        thread::sleep(KILLED_AFTER);
        nodes.kill_first();
        load.join()
    });
    let report = sound(report.map_err(|_| anyhow!("the load panicked"))??)?;
    nodes.stop()?;
    // Messages that arrive after the load are not timed.
    let behind = number(&report, "/published")? - number(&report, "/delivered")?;
    ensure!(
        behind < FAILOVER_RATE / 4.0,
        "delivery has not resumed until the end of the load: {behind} messages were waiting"
    );
    Ok(number(&report, "/latency_us/max")? / 1e6)
}

/// Gives the group a partition in every shard, and checks that this node leads some of them.
fn lead_partitions(admin: u16) -> Result<()> {
    let cluster: Value = serde_json::from_str(&http::get(admin, "/api/v1/cluster")?)?;
    let group = json!({"name": FAILOVER_GROUP, "partitions": cluster["shards"]});
    http::post(admin, "/api/v1/streams", &group.to_string())?;
    let mut members = cluster["members"].as_array().into_iter().flatten();
    let own = members.find(|member| member["name"] == cluster["node"]);
    let led = number(
        own.context("the node is no member of its cluster")?,
        "/shards_led",
    )?;
    ensure!(led > 0.0, "the node to be killed leads no partition");
    Ok(())
}

fn load(options: &Options, nodes: &Nodes, line: &str) -> Result<Value> {
    let line = shaped(line);
    println!("    flotilla bench {line}");
    let words = line.split_whitespace();
    sound(bench(
        &options.flotilla,
        options.seconds,
        words,
        &nodes.addresses(),
        &nodes.pids(),
    )?)
}

/// Adds the arguments that all loads have in common.
fn shaped(line: &str) -> String {
    format!(
        "{} --qos 1 --publishers {DEVICES} --window {WINDOW} --workers {WORKERS} --payload {PAYLOAD} --loss-timeout 30",
        line.trim_end()
    )
}

/// Refuses the figures of a run with lost messages or failed connections.
fn sound(report: Value) -> Result<Value> {
    let (lost, failures) = (number(&report, "/lost")?, &report["failures"]);
    ensure!(
        lost == 0.0 && *failures == json!([]),
        "{lost} messages are lost; failed connections: {failures}"
    );
    Ok(report)
}

fn phase_throughput(report: &Value, phase: usize) -> Result<Throughput> {
    Ok(Throughput {
        per_second: number(report, &format!("/phases/{phase}/per_second"))?,
        cpu_us: number(report, &format!("/phases/{phase}/broker/cpu_us_per_message"))?,
    })
}

fn number(report: &Value, pointer: &str) -> Result<f64> {
    let found = report.pointer(pointer).and_then(Value::as_f64);
    found.with_context(|| format!("no number at {pointer} in {report}"))
}
