//! The other nodes of a `Broker`, for running tests of a single broker in a cluster.
//!
//! The cluster has one shard. Three companions found it and keep its replicas, so the tested broker
//! has to ask other nodes for every session and retained message.

use std::net::SocketAddr;

use anyhow::{Result, anyhow, ensure};

use crate::broker::{Broker, BrokerOptions};
use crate::cluster::{NODES_MAX, PEER_PORT, own_addresses};
use crate::env::number_from_env;

/// Environment variable with the number of nodes, the tested broker included.
const NODES: &str = "FLOTILLA_BROKER_NODES";
const FOUNDERS: usize = 3;

/// Starts the companions if the environment asks for any, and makes the options join them. They
/// have the same configuration as the tested broker.
pub(crate) fn start(options: &mut BrokerOptions) -> Result<Vec<Broker>> {
    let Some(nodes) = number_from_env(NODES)?.filter(|_| !options.alone) else {
        return Ok(Vec::new());
    };
    let nodes = usize::try_from(nodes)?;
    ensure!(
        (FOUNDERS + 1..=NODES_MAX).contains(&nodes),
        "{NODES}={nodes}: use {} to {NODES_MAX} nodes",
        FOUNDERS + 1
    );
    let addresses = own_addresses(nodes).into_iter();
    let addresses: Vec<_> = addresses
        .map(|ip| SocketAddr::from((ip, PEER_PORT)).to_string())
        .collect();
    let seeds = addresses[..FOUNDERS].join(",");
    let member = |node: usize| {
        let mut options = options.clone();
        let flags = [
            "--peer",
            &addresses[node],
            "--advertise",
            &addresses[node],
            "--seeds",
            &seeds,
        ];
        options.extra_args.extend(flags.map(str::to_owned));
        options
            .env
            .push(("FLOTILLA__STORAGE__SHARDS".to_owned(), "1".to_owned()));
        options
    };
    let companion = |node: usize| {
        let mut options = member(node);
        options
            .extra_args
            .extend(["--node".to_owned(), format!("companion-{node}")]);
        (options.data_dir, options.alone) = (None, true);
        options
    };
    let mut companions = start_together((0..FOUNDERS).map(companion))?;
    companions.extend(start_together((FOUNDERS..nodes - 1).map(companion))?);
    *options = member(nodes - 1);
    Ok(companions)
}

fn start_together(all: impl Iterator<Item = BrokerOptions>) -> Result<Vec<Broker>> {
    let starting = all.map(|options| std::thread::spawn(|| Broker::start(options)));
    let started = Vec::from_iter(starting).into_iter().map(|thread| {
        let joined = thread.join();
        joined.map_err(|_| anyhow!("the start of a companion panicked"))?
    });
    started.collect()
}
