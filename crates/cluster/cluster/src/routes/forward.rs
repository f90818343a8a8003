//! Forwarding of published messages to other nodes.
//!
//! The link to a node has several *lanes*, each of which keeps its messages in order.

use cluster_proto::{ForwardMessage, NodeId};
use tokio::sync::oneshot;
use transport::PeerError;

use super::Routes;
use crate::base::{ProposeError, fault};

/// Called once when another node has received the messages, or when it is certain that it never
/// will.
pub type ForwardDone = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;

impl Routes {
    /// Sends a publisher's messages to another node. `done` runs when that node has received them,
    /// or with `Gone` when it is declared down.
    ///
    /// # Errors
    /// The queue to that node is far above its limit. The messages are returned, and `done` has
    /// run with `Busy`.
    pub fn forward(
        &self,
        node: NodeId,
        publisher: &str,
        messages: Vec<ForwardMessage>,
        done: ForwardDone,
    ) -> Result<(), Vec<ForwardMessage>> {
        let Some(peers) = &self.local.links.peers else {
            done(Err(ProposeError::Gone));
            return Ok(());
        };
        if !self.meta.is_live(node) {
            done(Err(ProposeError::Gone));
            return Ok(());
        }
        let done = Box::new(move |result: Result<(), PeerError>| {
            done(result.map_err(|error| match error {
                PeerError::Busy => ProposeError::Busy,
                _ => ProposeError::Gone,
            }));
        });
        peers.forward(node, lane_of(publisher), messages, done)
    }

    /// The receiver completes when a node has all that was forwarded to it in a publisher's lane, or
    /// is declared down. It completes at once if the lane is full.
    pub fn forwarded(&self, node: NodeId, publisher: &str) -> oneshot::Receiver<()> {
        let (done, forwarded) = oneshot::channel();
        fault!(self.local.config.faults, overtakes_lanes => return forwarded);
        drop(self.forward(node, publisher, Vec::new(), Box::new(move |_| drop(done))));
        forwarded
    }

    /// Whether the queue to a node is above its limit. Then QoS 0 messages are dropped and
    /// publishers are paused.
    pub fn is_forward_congested(&self, node: NodeId, publisher: &str) -> bool {
        let peers = self.local.links.peers.as_ref();
        peers.is_some_and(|peers| peers.is_congested(node, lane_of(publisher)))
    }
}

/// The lane for a publisher's messages. A publisher always uses the same one, which keeps its
/// messages in order.
fn lane_of(publisher: &str) -> u32 {
    u32::from(cluster_state::placement::slot_of(publisher)) % transport::LANES
}
