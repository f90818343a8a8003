//! Rebalancing of client connections: nodes with more than an equal share disconnect the excess at
//! a bounded rate. The load balancer distributes the reconnecting clients.

use std::sync::Arc;

use cluster::NodeId;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::node::Node;
use crate::ops::drain::{Disconnector, TICK};

/// Connections of a node in service, for rebalancing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Share {
    /// Node identifier.
    pub node: NodeId,
    /// Number of connections.
    pub connections: u64,
    /// Number of connections that should move to other nodes.
    pub excess: u64,
}

/// The excess of each node over an equal share. Up to 5 % above the share is tolerated.
pub(crate) fn shares(connections: &[(NodeId, u64)]) -> Vec<Share> {
    let total: u64 = connections.iter().map(|(_, connections)| connections).sum();
    let share = total.div_ceil(connections.len().max(1) as u64);
    let of = |&(node, connections): &(NodeId, u64)| Share {
        node,
        connections,
        excess: if connections > share + share / 20 {
            connections - share
        } else {
            0
        },
    };
    connections.iter().map(of).collect()
}

/// Starts a task that disconnects the `count` most recently connected clients. Returns `false` if
/// such a task is already running.
pub(crate) fn move_some(node: &Arc<Node>, moves: &Arc<Semaphore>, count: usize, per_second: u32) -> bool {
    let Ok(permit) = Arc::clone(moves).try_acquire_owned() else {
        return false;
    };
    let mut chosen = node.registry.newest_first();
    chosen.truncate(count);
    info!(count = chosen.len(), per_second, "moving clients to other nodes");
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let _permit = permit;
        let mut disconnector = Disconnector::for_clients(chosen, per_second);
        // A drain disconnects all clients anyway.
        while !disconnector.waiting.is_empty() && !node.drain.is_asking() {
            disconnector.disconnect_due(Instant::now());
            sleep(TICK).await;
        }
    });
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excess(connections: &[u64]) -> Vec<u64> {
        let nodes: Vec<_> = (0..).map(NodeId).zip(connections.iter().copied()).collect();
        shares(&nodes).into_iter().map(|share| share.excess).collect()
    }

    #[test]
    fn excess_over_an_equal_share_moves() {
        assert_eq!(excess(&[900, 0, 0]), [600, 0, 0]);
        assert_eq!(excess(&[500, 400, 0]), [200, 100, 0]);
        assert_eq!(excess(&[310, 300, 290]), [0, 0, 0], "within the tolerance");
        assert_eq!(excess(&[5, 0, 0]), [3, 0, 0]);
        assert_eq!(excess(&[7]), [0]);
        assert_eq!(excess(&[]), [0; 0]);
    }
}
