//! `cargo xtask cluster`: a local cluster behind HAProxy, for trying things out. It ends with this
//! task, even if the task is killed.

mod files;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::programs::{self, Flotilla};
use crate::server::Server;
use files::{Ports, haproxy_config, node_config, node_name};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of nodes. The last digit of each port is the number of its node.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    #[command(flatten)]
    flotilla: Flotilla,
}

/// Starts the cluster, prints its addresses, and waits for Ctrl-C.
pub(crate) fn run(options: &Options) -> Result<()> {
    let flotilla = options.flotilla.program()?;
    let nodes = usize::from(options.nodes);
    let directory = programs::target_dir().join("cluster");
    if directory.exists() {
        fs::remove_dir_all(&directory).context("removing the files of the last run")?;
    }
    fs::create_dir_all(&directory)?;
    let mut servers = Vec::new();
    for node in 1..=nodes {
        let file = format!("node{node}.toml");
        fs::write(directory.join(&file), node_config(node, nodes))?;
        let mut command = Command::new(&flotilla);
        command.args(["start", "--config", &file]).current_dir(&directory);
        servers.push(Server::start(&node_name(node), &mut command, &directory)?);
    }
    for (node, server) in (1..).zip(&mut servers) {
        let admin = format!("127.0.0.1:{}", Ports::of(node).admin);
        server.wait_until(|| Ok(test_tools::http::get(&admin, "/readyz")?))?;
    }
    match start_haproxy(nodes, &directory) {
        Ok(haproxy) => servers.push(haproxy),
        Err(error) => println!("\ncontinuing without HAProxy: {error:#}"),
    }
    explain(&flotilla, &directory, nodes, servers.len() > nodes);
    while !servers.is_empty() {
        for ended in servers.extract_if(.., |server| !server.is_running()) {
            println!("a process has ended; its log: {}", shown(&ended.log));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    bail!("every process has ended")
}

fn start_haproxy(nodes: usize, directory: &Path) -> Result<Server> {
    fs::write(directory.join("haproxy.cfg"), haproxy_config(nodes))?;
    let mut command = Command::new(programs::installed("haproxy")?);
    command.args(["-db", "-f", "haproxy.cfg"]).current_dir(directory);
    Server::start("haproxy", &mut command, directory)
}

fn explain(flotilla: &Path, directory: &Path, nodes: usize, has_proxy: bool) {
    println!("\n{nodes} nodes are ready. Ctrl-C stops them, and removes their logs and data.\n");
    for node in 1..=nodes {
        let Ports { mqtt, ws, admin, .. } = Ports::of(node);
        println!(
            "  {}  mqtt 127.0.0.1:{mqtt}  ws 127.0.0.1:{ws}  http://127.0.0.1:{admin}/  http://127.0.0.1:{admin}/metrics",
            node_name(node)
        );
    }
    if has_proxy {
        println!("  haproxy mqtt 127.0.0.1:1883  ws 127.0.0.1:8083  http://127.0.0.1:8404/");
    }
    let front = if has_proxy { 1883 } else { Ports::of(1).mqtt };
    let Ports { mqtt, admin, .. } = Ports::of(nodes);
    println!("  logs and data: {}\n", shown(directory));
    println!("Try it:\n\n  mosquitto_sub -p {front} -t 'hello/#' -v &");
    println!(
        "  mosquitto_pub -p {mqtt} -t hello/world -m 'from {}'",
        node_name(nodes)
    );
    println!(
        "  {} ctl --admin 127.0.0.1:{admin} cluster status\n",
        shown(flotilla)
    );
}

fn shown(path: &Path) -> std::path::Display<'_> {
    path.strip_prefix(programs::root()).unwrap_or(path).display()
}
