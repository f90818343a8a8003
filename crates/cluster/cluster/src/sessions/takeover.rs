//! Takeover of a client id from another node. Two nodes must never serve the same client.
//!
//! For example, a client of node A reconnects to node B. B sends A a *kick*, a request to close the
//! old connection, and repeats it until A answers or is declared down. Silence proves nothing: A
//! may be cut off from B and still renew its *lease*, the cluster's permission to serve. If B gives
//! up waiting, it refuses the CONNECT.

use std::time::Duration;

use cluster_proto::{Empty, Kick, NodeId, Owner, kick};
use tokio::time::{Instant, timeout};
use transport::Peers;

use super::Sessions;
use crate::base::times::{LATE_AFTER, takeover_timeout};
use crate::base::{Ask, InUse, KickedBy, RetryGate, fault};

/// Pause between two requests to a node that cannot be reached.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The retry pacing for each node, which all takeovers from that node share.
#[derive(Default)]
pub(super) struct Takeovers {
    kicks: InUse<NodeId, RetryGate>,
    lease_checks: InUse<NodeId, RetryGate>,
}

/// The state of a client's previous connection after a request to close it.
#[derive(Debug, PartialEq, Eq)]
pub enum PreviousConnection {
    /// The connection has ended, and its last commands are committed. The string is the client's
    /// address, or empty if that is unknown or there was no connection.
    Closed(String),
    /// The node has not answered, and is declared down. Shards mark its sessions disconnected.
    NodeDown,
    /// The node cannot be reached from here, but may still serve the client.
    MayBeOpen,
}

impl Sessions {
    /// Closes the client's previous connection on another node. A node that cannot be reached may
    /// serve the client for as long as it renews its lease, so this waits until the node answers or
    /// is declared down, within a time limit.
    pub async fn kick(&self, previous: &Owner, client: &str, by: KickedBy) -> PreviousConnection {
        fault!(self.local.config.faults, no_kicks => return PreviousConnection::Closed(String::new()));
        let Some(peers) = self.local.peers_for(previous.node_id()) else {
            return PreviousConnection::Closed(String::new());
        };
        // Boxed, so that a connection without a takeover does not carry the call's state.
        let asked = Box::pin(self.ask_to_close(peers, previous.node_id(), question(previous, client, &by)));
        tokio::select! {
            biased;
            ended = self.await_lease_end(previous.node_id()) => ended,
            address = asked => PreviousConnection::Closed(address),
        }
    }

    /// Waits until another node is declared down. Gives up at the time limit, or if this node loses
    /// its own lease. The cluster usually declares one of two nodes that cannot reach each other
    /// down well before the limit.
    async fn await_lease_end(&self, node: NodeId) -> PreviousConnection {
        let begun = Instant::now();
        let limit = takeover_timeout(self.meta.agreed().down_after);
        let check = || async {
            // A node serves only once the live members have applied its join, or have to before they
            // serve again. So only a node that serves can tell that the other one has not returned.
            if self.local.lease.serves() && !self.meta.is_live(node) {
                return Some(PreviousConnection::NodeDown);
            }
            if !self.local.lease.is_held() {
                return Some(PreviousConnection::MayBeOpen);
            }
            if begun.elapsed() >= LATE_AFTER {
                fault!(self.local.config.faults, assumes_lease_ends => return Some(PreviousConnection::NodeDown));
                // Asks the meta group's leader to declare the node down once its lease is over.
                self.membership.awaited.lock().insert(node);
            }
            None
        };
        let checks = self.takeovers.lease_checks.get(node);
        let ended = timeout(limit, checks.repeat(RETRY_DELAY, check)).await;
        ended.unwrap_or(PreviousConnection::MayBeOpen)
    }

    /// Asks a node until it answers. Returns the address of the closed connection.
    async fn ask_to_close(&self, peers: &Peers, node: NodeId, question: Kick) -> String {
        let attempt = || async {
            match peers.ask_in_turn(node, question.clone()).await {
                Ok(kicked) => Some(kicked.address),
                // An exit closes all connections, but the node may have restarted since this refusal.
                Err(error) if error.is_connection_refused() => peers.has_exited(node).await.then(String::new),
                Err(_) => None,
            }
        };
        self.takeovers.kicks.get(node).repeat(RETRY_DELAY, attempt).await
    }
}

fn question(previous: &Owner, client: &str, by: &KickedBy) -> Kick {
    Kick {
        client: client.to_owned(),
        epoch: previous.epoch,
        discards: matches!(by, KickedBy::Connection { discards: true, .. }),
        by: match by {
            KickedBy::Connection { address, .. } => address.clone().map(kick::By::Address),
            KickedBy::Operator => Some(kick::By::Operator(Empty {})),
        },
    }
}
