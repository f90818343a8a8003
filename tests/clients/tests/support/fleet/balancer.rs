//! HAProxy with a configuration of `deploy`, in front of a cluster.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Daemon, free_address, wait_for};

use super::STEP_LIMIT;

/// It has the health checks for production. It only forwards bytes, so it also works without TLS.
const SHIPPED: &str = include_str!("../../../../../deploy/haproxy/passthrough.cfg");

/// The beginning of the list of servers, with which the file ends.
const FIRST_SERVER: &str = "    server node-1 node-1:";

/// Gives each node the listener that HAProxy connects to.
pub(super) fn add_listeners(cluster: &Cluster) -> Result<()> {
    for node in cluster.all() {
        let path = cluster.config_path(node);
        let listener = format!(
            "[[listeners]]\nname = 'balanced'\nbind = '{}:8883'\nproxy_protocol = 'required'\n\
             allow_anonymous = true\n",
            cluster.mqtt_addr(node).ip()
        );
        std::fs::write(&path, std::fs::read_to_string(&path)? + &listener)?;
    }
    Ok(())
}

/// A running HAProxy, which ends with this value.
pub(super) struct Balancer {
    address: SocketAddr,
    nodes: usize,
    process: Daemon,
}

impl Balancer {
    /// Starts HAProxy, and waits until it serves. Only the servers, its address and the connection
    /// limit differ from the shipped file.
    pub(super) async fn start(cluster: &Cluster) -> Result<Self> {
        let address = free_address()?;
        let (settings, servers) = SHIPPED.split_once(FIRST_SERVER).context("no first server")?;
        let server_options = servers.lines().next().unwrap_or_default();
        let mut text = settings
            .replace("maxconn 100000", "maxconn 400")
            .replace("bind :8883", &format!("bind {address}"));
        for node in cluster.all() {
            let (name, ip) = (cluster.name(node), cluster.mqtt_addr(node).ip());
            writeln!(text, "    server {name} {ip}:{server_options}")?;
        }
        ensure!(
            text.contains(&address.to_string()),
            "no `bind` was replaced:\n{text}"
        );
        let path = cluster.files().join("haproxy.cfg");
        std::fs::write(&path, text)?;
        let mut command = Command::new("haproxy");
        command.args(["-db", "-f"]).arg(&path);
        let process = Daemon::start(&mut command, &path.with_extension("log"))?;
        let serves = async || {
            Client::connect(address, ConnectOptions::v5("probe"))
                .await
                .is_ok()
        };
        let waited = wait_for(serves, STEP_LIMIT).await;
        waited.with_context(|| format!("HAProxy does not serve:\n{}", process.log()))?;
        Ok(Self {
            address,
            nodes: cluster.all().len(),
            process,
        })
    }

    /// The address for clients.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until HAProxy sends clients to all nodes.
    pub(super) async fn wait_all_up(&self) -> Result<()> {
        let all_up = async || {
            let log = self.process.log();
            let last_change = log.lines().rfind(|line| line.contains(" active and "));
            last_change.is_none_or(|line| line.contains(&format!(" {} active and ", self.nodes)))
        };
        let waited = wait_for(all_up, STEP_LIMIT).await;
        waited.with_context(|| format!("HAProxy does not use all nodes:\n{}", self.process.log()))
    }
}
