//! Takeover of a client id from another node. Two nodes must never serve the same client.

use std::time::Duration;

use cluster_proto::{Empty, Kick, Owner, call_request, call_response, kick};
use tokio::time::{Instant, sleep};
use transport::Channel;

use crate::{Cluster, KickedBy};

/// Time limit for one request to the previous owner's node.
const ASK_WITHIN: Duration = Duration::from_secs(1);
/// Pause between two requests to a node that cannot be reached.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Margin for a node to stop serving after its lease has expired.
const FENCED_WITHIN: Duration = Duration::from_millis(200);

impl Cluster {
    /// Closes the client's previous connection on another node. Returns when it has ended and its
    /// last commands are committed. A node that cannot be reached may serve the client until its
    /// lease expires, so wait for that.
    ///
    /// Returns the address of the closed connection; empty if there was none or it is not known.
    /// `None`: the node did not answer before its lease expired.
    pub async fn kick(&self, previous: &Owner, client: &str, by: KickedBy) -> Option<String> {
        if previous.node == self.node_id() || self.0.config.faults.no_kicks() {
            return Some(String::new());
        }
        let mut fenced_at = None;
        loop {
            let Some(peers) = self
                .0
                .links
                .peers
                .as_ref()
                .filter(|_| self.0.groups.is_live(previous.node))
            else {
                return Some(String::new());
            };
            let question = call_request::Body::Kick(question(previous, client, &by));
            match peers
                .call(previous.node, Channel::Data, question, ASK_WITHIN)
                .await
            {
                Ok(call_response::Body::Kicked(kicked)) => return Some(kicked.address),
                Ok(_) => return Some(String::new()),
                // The process has exited, and its connections with it.
                Err(error) if error.says_that_nobody_listens() => return Some(String::new()),
                Err(_) => {}
            }
            let now = Instant::now();
            let lease = self.0.agreed().lease;
            if self.0.config.faults.no_lease_wait()
                || now >= *fenced_at.get_or_insert(now + lease + FENCED_WITHIN)
            {
                return None;
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }
}

fn question(previous: &Owner, client: &str, by: &KickedBy) -> Kick {
    Kick {
        client: client.to_owned(),
        epoch: previous.epoch,
        by: match by {
            KickedBy::Connection(address) => address.clone().map(kick::By::Address),
            KickedBy::Operator => Some(kick::By::Operator(Empty {})),
        },
    }
}
