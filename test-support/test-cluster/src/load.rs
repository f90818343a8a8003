//! Publishers and subscribers on all nodes that record every promise. They can be moved to another
//! node.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, wait_for};
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::{Clients, Run, Stream, look, over_tls};
use tokio::sync::watch;

const STREAMS: [Stream; 4] = [
    ("one/new", 1, V5),
    ("two/new", 2, V5),
    ("one/old", 1, V3_1_1),
    ("two/old", 2, V3_1_1),
];
const RETAINED: [&str; 2] = ["state/0", "state/1"];

/// A running load. `judge` ends it.
pub struct Load {
    clients: Clients,
    /// Address that the clients of each node connect to.
    homes: Vec<watch::Sender<SocketAddr>>,
}

impl Load {
    /// Starts subscribers and publishers on these nodes, and a publisher of retained messages. They
    /// use TLS if the cluster has it.
    pub async fn start(cluster: &Cluster, nodes: &[usize]) -> Result<Load> {
        Self::start_paced(cluster, nodes, Duration::from_millis(1)).await
    }

    /// Like `start`, with this pause between two messages of a publisher.
    pub async fn start_paced(cluster: &Cluster, nodes: &[usize], pause: Duration) -> Result<Load> {
        let homes: Vec<_> = nodes
            .iter()
            .map(|node| watch::channel(address(cluster, *node)).0)
            .collect();
        let (stop, over) = watch::channel(false);
        let mut run = Run::new(homes[0].subscribe(), over);
        run.pause = pause;
        if let Some(certificate) = cluster.certificate() {
            run.dial = over_tls(certificate)?;
        }
        let run_at = |node: usize| Run {
            address: homes[node % homes.len()].subscribe(),
            ..run.clone()
        };
        let clients = Clients::start(run_at, stop, &STREAMS, &RETAINED).await?;
        Ok(Load { clients, homes })
    }

    /// Makes the clients of one node connect to another from now on.
    pub fn move_clients(&self, cluster: &Cluster, of: usize, to: usize) {
        self.homes[of].send_replace(address(cluster, to));
    }

    /// Waits until this many more messages have been acknowledged.
    pub async fn progress(&self, messages: usize, within: Duration) -> Result<()> {
        let acknowledged = || self.clients.run().history().totals().0;
        let enough = acknowledged() + messages;
        wait_for(async || acknowledged() >= enough, within)
            .await
            .with_context(|| format!("{messages} more messages were not acknowledged"))
    }

    /// Checks that no node disconnected the same client more than once.
    pub fn at_most_once_per_node(&self) -> Result<()> {
        let again = self.clients.run().history().disconnected_again();
        ensure!(again.is_empty(), "disconnected again: {again:?}");
        Ok(())
    }

    /// Ends the load and checks every promise.
    pub async fn judge(self, cluster: &Cluster) -> Result<()> {
        let look_at_retained = async |run: &Run| -> Result<()> {
            for (number, topic) in RETAINED.iter().enumerate() {
                let node = number % cluster.all().len();
                let found = look(cluster.mqtt_addr(node), topic).await?;
                run.history().found_retained(topic, found);
            }
            Ok(())
        };
        self.clients.judge(look_at_retained).await
    }
}

fn address(cluster: &Cluster, node: usize) -> SocketAddr {
    if cluster.certificate().is_some() {
        cluster.mqtts_addr(node)
    } else {
        cluster.mqtt_addr(node)
    }
}
