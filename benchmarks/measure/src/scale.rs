//! `cargo xtask scale`: the messages that three, six and nine nodes carry.
//!
//! All nodes share this machine's cores. So each gets a narrow line to its peers, which stands for
//! any limit of one machine.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use harness::{Cluster, ClusterOptions};

use crate::bench::Bench;
use crate::nodes::Nodes;
use crate::page;
use crate::programs::{self, run_line};

const SIZES: [usize; 3] = [3, 6, 9];
const LINE_MBIT: u32 = 10;
/// A line buffers 200 ms.
const BUFFER_BYTES: u32 = LINE_MBIT * 25_000;
/// Time for each node of a new cluster to get its share of the shards.
const BALANCING: Duration = Duration::from_secs(3);
/// Declares the worker group of `flotilla bench --run wide`.
const CONFIG: &str = "[[streams]]\nname = \"$share/workers/bench/wide/data/#\"\npartitions = 16\n";
const MESSAGES: &str = "--persistent --qos 1 --window 1 --payload 8000 --warm-up 4 --loss-timeout 30";

pub(crate) fn run(flotilla: &programs::Flotilla) -> Result<()> {
    let Some(flotilla) = programs::isolated_flotilla() else {
        programs::installed("ip")?;
        return flotilla.run_isolated();
    };
    run_line("ip link set lo up mtu 9000")?;
    let rows = SIZES.iter().map(|size| measure(&flotilla, *size));
    let rows = rows.collect::<Result<Vec<_>>>()?;
    let table = page::table(
        "nodes | reports, 4 partitions | reports, 16 partitions | commands",
        rows,
    );
    page::publish("scale", &flotilla, &table, true)
}

/// Returns the row with the rates of a new cluster.
fn measure(flotilla: &Path, size: usize) -> Result<String> {
    let options = ClusterOptions {
        links: true,
        ..ClusterOptions::of(size, CONFIG)
    };
    let mut nodes = Nodes::start_with(flotilla, options)?;
    std::thread::sleep(BALANCING * size as u32);
    limit_lines(&nodes.cluster)?;
    let bench = Bench {
        flotilla: flotilla.to_owned(),
        seconds: 12,
    };
    let senders = 10 * size;
    let reports = format!("workers --publishers {senders} --workers {size}");
    let loads = [
        format!("{reports} --run narrow"),
        format!("{reports} --run wide"),
        format!("pairs --pairs {senders} --devices 10"),
    ];
    let mut cells = vec![size.to_string()];
    for load in loads {
        let report = nodes.load(&bench, &format!("{load} {MESSAGES}"))?;
        cells.push(format!("{:.0}", report.throughput(None)?.per_second));
    }
    run_line("tc qdisc delete dev lo root")?;
    Ok(cells.join(" | "))
}

/// Lets everything that a node sends to its peers share one line: its requests and its answers.
fn limit_lines(cluster: &Cluster) -> Result<()> {
    run_line("tc qdisc add dev lo root handle 1: htb")?;
    for node in cluster.all() {
        let line = format!("1:{}", node + 1);
        run_line(&format!(
            "tc class add dev lo parent 1: classid {line} htb rate {LINE_MBIT}mbit burst 20k cburst 20k"
        ))?;
        run_line(&format!(
            "tc qdisc add dev lo parent {line} bfifo limit {BUFFER_BYTES}"
        ))?;
        for peer in cluster.others(node) {
            for (field, link) in [
                ("dport", cluster.link(node, peer)),
                ("sport", cluster.link(peer, node)),
            ] {
                let selector = format!("match ip {field} {} 0xffff", link.address().port());
                run_line(&format!(
                    "tc filter add dev lo parent 1: protocol ip prio 1 u32 {selector} flowid {line}"
                ))?;
            }
        }
    }
    Ok(())
}
