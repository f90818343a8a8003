//! The handle by which a connection, and work that outlives it, addresses its session.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use cluster::proto::{ShardResponse, shard_command::Command};
use cluster::{Epoch, RoundRole, ShardId, Shards};

use crate::node::Node;
use crate::routing::mailbox::{Event, Mailbox};
use crate::routing::proposal::is_rejected;

/// Names one connection of a client. It never changes, so futures take a clone.
#[derive(Clone)]
pub(super) struct SessionHandle {
    pub(super) node: Arc<Node>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) epoch: Epoch,
    pub(super) shard: ShardId,
    /// Whether the session's shard (its Raft group) stores its subscriptions and queue.
    pub(super) persistent: bool,
}

impl SessionHandle {
    /// The client id, with its tenant's prefix.
    pub(super) fn client(&self) -> &ByteString {
        &self.mailbox.client
    }

    pub(super) fn shards(&self) -> &Arc<Shards> {
        self.node.cluster.shards()
    }

    /// Proposes a command for the session. The mailbox gets the event that `stored` makes of the
    /// response, or `Event::Failed`.
    pub(super) fn propose(
        &self,
        command: Command,
        role: RoundRole,
        stored: impl FnOnce(ShardResponse) -> Event + Send + 'static,
    ) {
        let mailbox = Arc::clone(&self.mailbox);
        let done = Box::new(move |result: Result<ShardResponse, _>| match result {
            Ok(response) if !is_rejected(&response) => mailbox.answer(stored(response)),
            _ => mailbox.answer(Event::Failed),
        });
        self.shards()
            .propose_as(self.shard, cluster::command(command), role, done);
    }

    /// Proposes a command whose answer nobody waits for.
    pub(super) fn propose_soon(&self, command: Command) {
        self.shards()
            .propose_soon(self.shard, cluster::command(command), Duration::ZERO);
    }

    /// Whether a shared subscription has another member, or another connected one.
    pub(super) fn has_other_member(&self, name: &str, connected: bool) -> bool {
        let group = self.node.dispatcher.router.group(name);
        let this_node = self.node.cluster.node_id();
        group.is_some_and(|group| group.has_other(self.client(), connected, this_node))
    }
}
