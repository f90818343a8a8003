//! The clusters that serve the fleet, and the differences between their products.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Result;
use harness::{Cluster, free_address};
use tempfile::TempDir;

use super::load::Habit;
use super::{nats, rabbitmq};
use crate::compare::peer::{Peer, Product};
use crate::nodes::{Nodes, metrics, sum};
use crate::server::Server;

/// The kinds of work that Flotilla counts, and their metrics.
pub(super) const WORK: [(&str, &str); 3] = [
    ("commits", "flotilla_replication_commit_duration_seconds_count"),
    ("syncs", "flotilla_storage_sync_duration_seconds_count"),
    ("calls", "flotilla_cluster_calls_received_total"),
];

impl Product {
    pub(super) fn supports(self, habit: Habit) -> bool {
        !(self == Self::RabbitMq && habit == Habit::Qos2)
    }

    /// The differences from Flotilla, as a text that follows the product's name.
    pub(super) fn differences(self) -> Option<&'static str> {
        match self {
            Self::Custom => None,
            Self::Nats => {
                Some("speaks MQTT 3.1.1 to one subscriber, with three replicas and `sync_interval: always`.")
            }
            Self::RabbitMq => {
                Some("has quorum queues and one subscriber. It does not replicate retained messages.")
            }
        }
    }
}

/// The processes of another product. Dropping it kills them and removes their directory.
pub(super) struct Servers {
    pub(super) running: Vec<Server>,
    pub(super) mqtt: Vec<SocketAddr>,
    pub(super) directory: TempDir,
}

impl Servers {
    pub(super) fn prepare(nodes: usize) -> Result<Self> {
        Ok(Self {
            running: Vec::new(),
            mqtt: (0..nodes).map(|_| free_address()).collect::<Result<_>>()?,
            directory: tempfile::tempdir()?,
        })
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // A normal stop would hand over thousands of Raft groups.
        self.running.drain(..).for_each(Server::kill);
    }
}

/// A cluster that is ready for clients.
pub(super) enum Running {
    Flotilla(Box<Nodes>),
    Other(Servers),
}

impl Running {
    pub(super) fn start(peer: &Peer, config: &str, count: usize) -> Result<Self> {
        match peer.product {
            Product::RabbitMq => rabbitmq::start(&peer.program, count).map(Self::Other),
            Product::Nats => nats::start(&peer.program, count).map(Self::Other),
            Product::Custom => {
                let nodes = Nodes::start_balanced(&peer.program, count, config)?;
                Ok(Self::Flotilla(Box::new(nodes)))
            }
        }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Flotilla(nodes) => nodes.each(Cluster::mqtt_addr),
            Self::Other(servers) => servers.mqtt.clone(),
        }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Flotilla(nodes) => nodes.pids(),
            Self::Other(servers) => servers.running.iter().map(|server| server.pid).collect(),
        }
    }

    /// The counters of `WORK` for all nodes together. Empty for other products.
    pub(super) fn work(&self) -> Result<BTreeMap<&'static str, f64>> {
        let Self::Flotilla(nodes) = self else {
            return Ok(BTreeMap::new());
        };
        let pages = metrics(&nodes.cluster)?.concat();
        Ok(WORK.map(|(name, metric)| (name, sum(&pages, metric))).into())
    }
}
