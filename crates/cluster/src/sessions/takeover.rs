//! Takeover of a client id from another node. Two nodes must never serve the same client.

use std::time::Duration;

use cluster_proto::{Empty, Kick, NodeId, Owner, call_request, call_response, kick};
use tokio::time::{Instant, sleep};
use transport::{Channel, Peers};

use super::Sessions;
use crate::base::KickedBy;

/// Time for a client's previous connection to end. Its last messages may have to wait for a slow
/// disk, or for the election of a leader.
pub const TAKEOVER_WAIT: Duration = Duration::from_secs(5);
/// A node that has not answered for this long may be unreachable.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// Pause between two requests to a node that cannot be reached.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The state of a client's previous connection after a request to close it.
#[derive(Debug, PartialEq, Eq)]
pub enum PreviousConnection {
    /// The connection has ended, and its last commands are committed. The address is empty if there
    /// was none or it is not known.
    Closed(String),
    /// The node has not answered, and is declared down. The shards end its connections.
    NodeDown,
    /// The node has not answered, and has lost its lease. With protocol 4, that closes its connections.
    LeaseExpired,
    /// The node cannot be reached from here, but may still serve the client.
    MayBeOpen,
}

impl PreviousConnection {
    /// Whether the connection's node needs no further request.
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Closed(_) | Self::NodeDown)
    }
}

impl Sessions {
    /// Fault injection: whether a takeover drops the messages that still wait for a commit.
    pub fn cuts_takeovers_short(&self) -> bool {
        self.local.config.faults.cuts_takeovers_short()
    }

    /// Closes the client's previous connection on another node. A node that cannot be reached may
    /// serve the client for as long as it renews its lease, so wait for the end of that.
    pub async fn kick(&self, previous: &Owner, client: &str, by: KickedBy) -> PreviousConnection {
        if self.local.config.faults.no_kicks() {
            return PreviousConnection::Closed(String::new());
        }
        let peers = match &self.local.links.peers {
            Some(peers) if previous.node_id() != self.local.id => peers,
            _ => return PreviousConnection::Closed(String::new()),
        };
        let asked = ask(peers, previous.node_id(), question(previous, client, &by));
        tokio::select! {
            biased;
            ended = self.await_lease_end(previous.node_id()) => ended,
            address = asked => PreviousConnection::Closed(address),
        }
    }

    /// Waits until another node serves none of the connections that it has now. One end of a broken
    /// link is usually taken out well within the time limit.
    async fn await_lease_end(&self, node: NodeId) -> PreviousConnection {
        let begun = Instant::now();
        let agreed = self.meta.agreed();
        let limit = (2 * agreed.down_after).max(TAKEOVER_WAIT);
        loop {
            let has_expired = match self.assumed_lease_end(agreed.lease) {
                Some(assumed) => begun.elapsed() >= assumed,
                None => self.membership.expired.since(node, begun),
            };
            if !self.meta.is_live(node) {
                return PreviousConnection::NodeDown;
            } else if has_expired {
                return PreviousConnection::LeaseExpired;
            } else if begun.elapsed() >= limit || !self.local.lease.is_held() {
                return PreviousConnection::MayBeOpen;
            }
            sleep(RETRY_DELAY).await;
            if begun.elapsed() >= SILENT_AFTER {
                self.membership.expired.note_awaited(node);
            }
        }
    }

    /// Fault injection: the time after which a silent node's lease is taken for expired.
    fn assumed_lease_end(&self, lease: Duration) -> Option<Duration> {
        let faults = self.local.config.faults;
        if faults.no_lease_wait() {
            return Some(SILENT_AFTER);
        }
        faults
            .assumes_lease_ends()
            .then_some(SILENT_AFTER + lease + 2 * RETRY_DELAY)
    }
}

/// Asks a node until it answers. Returns the address of the closed connection.
async fn ask(peers: &Peers, node: NodeId, question: Kick) -> String {
    loop {
        let body = call_request::Body::Kick(question.clone());
        match peers.call(node, Channel::Data, body, TAKEOVER_WAIT).await {
            Ok(call_response::Body::Kicked(kicked)) => return kicked.address,
            Ok(_) => return String::new(),
            // The process has exited, and its connections with it.
            Err(error) if error.is_connection_refused() => return String::new(),
            Err(_) => sleep(RETRY_DELAY).await,
        }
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
