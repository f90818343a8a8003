//! A RabbitMQ cluster on loopback, which keeps each persistent session in a quorum queue.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use harness::free_address;

use super::brokers::Servers;
use crate::programs;
use crate::server::Server;

/// The nodes share their cores, so schedulers neither spin nor are bound to a core.
const ENVIRONMENT: [(&str, &str); 6] = [
    ("RABBITMQ_SCHEDULER_BUSY_WAIT_THRESHOLD", "none"),
    ("RABBITMQ_SCHEDULER_BIND_TYPE", "u"),
    ("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_mqtt"),
    ("ERL_EPMD_ADDRESS", "127.0.0.1"),
    (
        "ERL_FLAGS",
        "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
    ),
    // The start script then becomes the server, which keeps its process id.
    ("RUNNING_UNDER_SYSTEMD", "true"),
];

pub(super) fn start(program: &Path, nodes: usize) -> Result<Servers> {
    let mut servers = Servers::prepare(nodes)?;
    let directory = servers.directory.path();
    let epmd = free_address()?;
    let command = |name| command(program, name, directory, epmd);
    let mut mapper = Server::start("epmd", &mut command("epmd"), directory)?;
    mapper.wait_until(|| Ok(TcpStream::connect(epmd)?))?;
    servers.running.push(mapper);
    for (node, mqtt) in servers.mqtt.iter().enumerate() {
        let name = format!("node{node}");
        let file = directory.join(format!("{name}.conf"));
        fs::write(&file, config(node, *mqtt))?;
        let mut start = command("rabbitmq-server");
        start
            .env("RABBITMQ_NODENAME", format!("{name}@localhost"))
            .env("RABBITMQ_DIST_PORT", free_address()?.port().to_string())
            .env("RABBITMQ_CONFIG_FILE", file);
        let mut server = Server::start(&name, &mut start, directory)?;
        server.wait_until(|| Ok(TcpStream::connect(mqtt)?))?;
        servers.running.push(server);
    }
    let mut check = command("rabbitmqctl");
    programs::output(check.args([
        "--node",
        "node0@localhost",
        "await_online_nodes",
        &nodes.to_string(),
    ]))?;
    Ok(servers)
}

/// A program of the installation, with its files in the directory.
fn command(program: &Path, name: &str, directory: &Path, epmd: SocketAddr) -> Command {
    let mut command = programs::sibling(program, name);
    command
        .envs(ENVIRONMENT)
        .envs(["HOME", "RABBITMQ_MNESIA_BASE", "RABBITMQ_LOG_BASE"].map(|name| (name, directory)))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("plugins"))
        .env("ERL_EPMD_PORT", epmd.port().to_string());
    command
}

/// A node joins those that started before it. The default prefetch of 10 would throttle the subscriber.
fn config(node: usize, mqtt: SocketAddr) -> String {
    let mut config = format!(
        "listeners.tcp = none\n\
         distribution.listener.interface = 127.0.0.1\n\
         mqtt.listeners.tcp.default = {mqtt}\n\
         mqtt.durable_queue_type = quorum\n\
         mqtt.prefetch = 1000\n\
         log.file = false\n\
         log.console = true\n\
         log.console.level = warning\n\
         cluster_formation.peer_discovery_backend = classic_config\n"
    );
    for known in 0..=node {
        config += &format!("cluster_formation.classic_config.nodes.{known} = node{known}@localhost\n");
    }
    config
}
