//! HAProxy with a configuration of `deploy`, in front of a cluster.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, Daemon, free_address, wait_for};

use super::STEP_LIMIT;

/// It has the health checks for production. It only forwards bytes, so it also works without TLS.
const SHIPPED: &str = include_str!("../../../../../deploy/haproxy/passthrough.cfg");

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
    process: Daemon,
}

impl Balancer {
    /// Starts HAProxy. Only the addresses and the connection limit differ from the shipped file.
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        let address = free_address()?;
        let mut text = SHIPPED
            .replace("maxconn 100000", "maxconn 400")
            .replace("bind :8883", &format!("bind {address}"));
        for node in cluster.all() {
            let host = format!(" {}:", cluster.name(node));
            text = text.replace(&host, &format!(" {}:", cluster.mqtt_addr(node).ip()));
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
        Ok(Self { address, process })
    }

    /// The address for clients.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until HAProxy sends clients to all three nodes.
    pub(super) async fn wait_all_up(&self) -> Result<()> {
        let all_up = async || {
            let log = self.process.log();
            let last_change = log.lines().rfind(|line| line.contains(" active and "));
            last_change.is_none_or(|line| line.contains(" 3 active and "))
        };
        let waited = wait_for(all_up, STEP_LIMIT).await;
        waited.with_context(|| format!("HAProxy does not use all nodes:\n{}", self.process.log()))
    }
}
