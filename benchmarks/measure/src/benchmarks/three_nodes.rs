//! The sections that need only three nodes and `flotilla bench`.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::Cluster;

use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page::table;
use crate::server::cpu_seconds;

const NODES: usize = 3;
const LONG_RATES: [u32; 3] = [10_000, 20_000, 40_000];
/// Includes two checkpoints of each shard.
const LONG_SECONDS: u64 = 130;
const LONG_LOAD: &str = "workers --qos 1 --persistent --publishers 3000 --loss-timeout 30";
const BACKLOG_LOAD: &str =
    "backlog --qos 1 --publishers 64 --window 16 --payload 200 --messages 50000 --loss-timeout 30";
const REST: Duration = Duration::from_secs(20);
const FAILOVERS: usize = 3;
/// Duration of the load during which a node is killed.
const FAILOVER_SECONDS: u64 = 10;

fn bench(flotilla: &Path, seconds: u64) -> Bench {
    Bench {
        flotilla: flotilla.to_owned(),
        seconds,
    }
}

/// Runs each rate on a new cluster. A rate that the cluster does not carry shows as fewer
/// deliveries.
pub(super) fn long_runs(flotilla: &Path) -> Result<String> {
    let mut rows = Vec::new();
    for rate in LONG_RATES {
        let mut nodes = Nodes::start_balanced(flotilla, NODES, "")?;
        let load = format!("{LONG_LOAD} --rate {rate}");
        let report = nodes.load(&bench(flotilla, LONG_SECONDS), &load).context(load)?;
        let carried = report.throughput(None)?;
        let mut row = format!("{rate} | {:.0} | {:.0}", carried.per_second, carried.cpu_us);
        for quantile in ["p50", "p99", "p999"] {
            row += &format!(
                " | {:.0}",
                report.number(&format!("/latency_us/{quantile}"))? / 1e3
            );
        }
        println!("{row}");
        rows.push(row);
    }
    let heading = "offered a second | delivered | CPU µs | median ms | p99 ms | p99.9 ms";
    Ok(table(heading, rows))
}

pub(super) fn backlog(flotilla: &Path) -> Result<String> {
    let mut nodes = Nodes::start_balanced(flotilla, NODES, "")?;
    // The load ends after its messages, not after a time.
    let report = nodes.load(&bench(flotilla, 1), BACKLOG_LOAD)?;
    Ok(format!(
        "\nThree nodes write a backlog of 3.2 million messages at {:.0} a second. Four workers read it at {:.0}.\n",
        report.throughput(Some(0))?.per_second,
        report.throughput(Some(1))?.per_second
    ))
}

/// The mean of three nodes without clients.
pub(super) fn at_rest(flotilla: &Path) -> Result<String> {
    let nodes = Nodes::start_balanced(flotilla, NODES, "")?;
    let pids = nodes.pids();
    let cpu_before = cpu_seconds(&pids)?;
    thread::sleep(REST);
    let cores = (cpu_seconds(&pids)? - cpu_before) / REST.as_secs_f64() / NODES as f64;
    let bytes = pids.iter().map(|pid| harness::resident(Some(*pid)));
    let mib = (bytes.sum::<Result<u64>>()? / NODES as u64) >> 20;
    Ok(format!(
        "\nOne of three nodes without clients takes {:.1} % of a core and {mib} MiB of memory.\n",
        100.0 * cores
    ))
}

/// Kills the first node of several clusters while the subscriber is connected to it.
pub(super) fn failover(flotilla: &Path) -> Result<String> {
    let bench = bench(flotilla, FAILOVER_SECONDS);
    let mut gaps = Vec::new();
    for _ in 0..FAILOVERS {
        let mut nodes = Nodes::start_balanced(flotilla, NODES, "")?;
        let report = nodes.load_and_kill(&bench, "failover", &nodes.each(Cluster::mqtt_addr))?;
        gaps.push(report.number("/latency_us/max")? / 1e6);
    }
    gaps.sort_by(f64::total_cmp);
    Ok(format!(
        "\nIn {FAILOVERS} runs, the gap was between {:.1} and {:.1} s.\n",
        gaps[0],
        gaps[FAILOVERS - 1]
    ))
}
