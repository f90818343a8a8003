//! A NATS cluster on loopback, which replicates MQTT's state to all nodes and syncs each write.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use harness::{Client, ConnectOptions, free_address};

use super::brokers::{Servers, free_addresses};
use super::load::runtime;
use crate::server::Server;

pub(super) fn start(program: &Path, nodes: usize) -> Result<Servers> {
    let mut servers = Servers::prepare(nodes)?;
    let directory = servers.directory.path();
    let peers = free_addresses(nodes)?;
    let routes = Vec::from_iter(peers.iter().map(|peer| format!("nats://{peer}")));
    for (node, (mqtt, peer)) in servers.mqtt.iter().zip(&peers).enumerate() {
        let name = format!("node{node}");
        // The default of `js_api_timeout` would disconnect the clients of an overloaded server.
        let config = format!(
            "server_name: {name}\n\
             listen: \"{}\"\n\
             jetstream {{ store_dir: {name}, sync_interval: always, \
             limits {{ default_max_consumers: -1 }} }}\n\
             cluster {{ name: compared, listen: \"{peer}\", routes: {routes:?} }}\n\
             mqtt {{ listen: \"{mqtt}\", stream_replicas: {nodes}, js_api_timeout: \"30s\" }}\n",
            free_address()?
        );
        let file = directory.join(format!("{name}.conf"));
        fs::write(&file, config)?;
        let mut command = Command::new(program);
        command.arg("--config").arg(file).current_dir(directory);
        servers
            .running
            .push(Server::start(&name, &mut command, directory)?);
    }
    // A node listens before JetStream has a leader. Its first client creates the streams.
    let runtime = runtime()?;
    for (server, mqtt) in servers.running.iter_mut().zip(&servers.mqtt) {
        server.wait_until(|| runtime.block_on(Client::connect(*mqtt, ConnectOptions::v311(""))))?;
    }
    Ok(servers)
}
