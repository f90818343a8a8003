//! `cargo xtask train`: the loads from which an instrumented build records its profile.
//!
//! A process writes its profile when it exits, so the nodes are stopped and not killed.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions};

use super::files::LOGIN;
use super::habits;
use super::peer::Peer;
use crate::bench::Bench;
use crate::nodes;
use crate::programs::Flotilla;

/// Duration of a steady load.
const SECONDS: u64 = 2;
/// Arguments of `flotilla bench`. They differ from those of the measured loads, so that the build
/// is not tuned to its benchmarks. Small windows keep the cheapest messages from dominating.
const LOADS: &[&str] = &[
    "wildcards --pairs 24 --filters 5 --window 40 --payload 60",
    "pairs --pairs 30 --devices 4 --topics 20 --qos 1 --window 8 --churn 50 --protocol 5",
    "pairs --pairs 6 --qos 2 --window 3 --payload 12000 --persistent",
    "fan-out --subscribers 15 --qos 1 --window 5 --protocol 5",
    "workers --publishers 400 --workers 3 --qos 1 --window 2 --payload 250",
    "workers --publishers 600 --workers 6 --qos 1 --rate 3000 --persistent --protocol 5",
    "connect-cycle --connections 24 --protocol 5",
    "offline --pairs 8 --devices 5 --messages 600 --qos 1 --window 10 --payload 300",
    "retained --pairs 8 --messages 400 --subscribers 3 --qos 1 --window 10 --protocol 5",
];

/// Runs all loads on one node, on one node with TLS, users and rules, and on three nodes.
/// The three nodes also serve the habits of a fleet.
pub(crate) fn run(flotilla: &Flotilla) -> Result<()> {
    let bench = Bench {
        flotilla: flotilla.program()?,
        seconds: SECONDS,
    };
    println!("one node");
    on_one_node(&bench, false)?;
    println!("one node with TLS, users and rules");
    on_one_node(&bench, true)?;
    println!("three nodes with TLS between them");
    on_three_nodes(&bench)
}

fn on_one_node(bench: &Bench, is_secured: bool) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let address = harness::free_address()?;
    let mut node = Peer::flotilla(&bench.flotilla).start(directory.path(), address, is_secured)?;
    let login = if is_secured { LOGIN } else { "" };
    run_loads(bench, login, &[address], &[node.pid])?;
    ensure!(node.is_running(), "the node ended under the load");
    Ok(())
}

fn on_three_nodes(bench: &Bench) -> Result<()> {
    let certificates = tempfile::tempdir()?;
    let options = ClusterOptions {
        cluster_keys: harness::peer_keys(certificates.path()),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare_for(&bench.flotilla, options)?;
    cluster.write_peer_certificate(certificates.path())?;
    nodes::launch(&mut cluster)?;
    let all = cluster.all();
    let addresses = Vec::from_iter(all.iter().map(|node| cluster.mqtt_addr(*node)));
    let pids = Vec::from_iter(all.iter().filter_map(|node| cluster.pid(*node)));
    habits::train(&addresses)?;
    run_loads(bench, "", &addresses, &pids)?;
    for node in all {
        let status = cluster.stop(node)?;
        ensure!(status.success(), "{} failed ({status})", cluster.name(node));
    }
    Ok(())
}

fn run_loads(bench: &Bench, login: &str, addresses: &[SocketAddr], pids: &[u32]) -> Result<()> {
    for load in LOADS {
        println!("    {load}");
        // An instrumented build is slow, so a late message must not count as lost.
        let arguments = format!("{load} {login} --warm-up 0 --loss-timeout 20");
        let report = bench.run(&arguments, addresses, pids);
        report.with_context(|| format!("training with `{load}`"))?;
    }
    Ok(())
}
