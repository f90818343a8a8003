//! A NATS cluster on loopback. Its MQTT listener keeps sessions and messages in JetStream, here
//! with a replica on each node and a sync for each write.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use harness::{Client, ConnectOptions, free_address};

use super::brokers::Servers;
use crate::server::Server;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn start(program: &Path, nodes: usize) -> Result<Servers> {
    let mut servers = Servers::prepare(nodes)?;
    let directory = servers.directory.path();
    let routes = (0..nodes).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
    for (node, mqtt) in servers.mqtt.iter().enumerate() {
        let name = format!("node{node}");
        let file = directory.join(format!("{name}.conf"));
        fs::write(&file, config(node, free_address()?, *mqtt, &routes))?;
        let mut start = Command::new(program);
        start.arg("--config").arg(file).current_dir(directory);
        servers.running.push(Server::start(&name, &mut start, directory)?);
    }
    // The listener opens before JetStream has a leader, and creates its streams at the first login.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for (server, mqtt) in servers.running.iter_mut().zip(&servers.mqtt) {
        let probe = async || {
            let connecting = Client::connect(*mqtt, ConnectOptions::v311("probe"));
            tokio::time::timeout(PROBE_TIMEOUT, connecting)
                .await??
                .disconnect()
                .await
        };
        server.wait_until(|| runtime.block_on(probe()))?;
    }
    Ok(servers)
}

/// Each subscription is a consumer, of which a stream has at most 1,000 by default.
fn config(node: usize, own_protocol: SocketAddr, mqtt: SocketAddr, routes: &[SocketAddr]) -> String {
    let urls = Vec::from_iter(routes.iter().map(|route| format!("\"nats://{route}\""))).join(", ");
    let (route, replicas) = (routes[node], routes.len());
    format!(
        "server_name: node{node}\n\
         listen: \"{own_protocol}\"\n\
         jetstream {{ store_dir: node{node}, sync_interval: always, limits {{ default_max_consumers: -1 }} }}\n\
         cluster {{ name: compared, listen: \"{route}\", routes: [{urls}] }}\n\
         mqtt {{ listen: \"{mqtt}\", stream_replicas: {replicas} }}\n"
    )
}
