//! Ends the connections of nodes that have restarted, failed or left, in short log entries.
//!
//! The wills of these connections share the outbox with QoS 2 messages of connected clients.
//! Each entry waits for the wills of the previous one. They are sorted by shard, because before
//! `OUTBOX_WINDOWS` only consecutive retained wills for one shard share a commit.
//!
//! An *incarnation* is one run of a node, and the *outbox* has the messages that a shard still has
//! to publish. For example, 600 connections of an ended incarnation take two entries of 256
//! `Disconnect` commands, and one `NodeDown` for the rest. The commands name the shared
//! subscriptions (*shares*) whose queued messages are handed over to other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_proto::{
    Disconnect, DisconnectReason, NodeDown, NodeId, ShardCommand, ShardId, shard_command::Command,
};
use cluster_state::OwnedSession;
use tokio::sync::oneshot;

use super::Sessions;
use crate::raft::RaftGroup;
use crate::shard::{Shard, Shards, Slot, command};

/// Number of sessions that expire or lose their connection in one entry. Applying it takes about
/// two milliseconds.
pub(crate) const SESSIONS_PER_BATCH: usize = 256;
/// Maximum number of retained wills that a `NodeDown` publishes, in the order of their clients.
const UNSORTED_WILLS_MAX: usize = 8;

impl Sessions {
    /// Proposes to end the next batch of dead connections. Returns false if there are none.
    pub(crate) fn end_dead_connections(&self, slot: &Slot, group: &RaftGroup<Shard>) -> bool {
        let connected: Vec<(u64, u64)> = group.machine.read(|state| state.connected_nodes().collect());
        let Some(ended) = connected
            .into_iter()
            .find_map(|(node, incarnation)| self.ended_incarnations(node, incarnation))
        else {
            return false;
        };
        let Some(permit) = slot.try_catch_up_permit() else {
            return true;
        };
        let commands = self.disconnect_commands(slot, group, ended);
        let is_paced = commands.len() > 1;
        let (done, is_done) = oneshot::channel::<()>();
        slot.proposer.propose(commands, Box::new(move |_| drop(done)));
        let shards = Arc::clone(&self.shards);
        let shard = slot.id;
        tokio::spawn(async move {
            // The sender is dropped without a value.
            let _ = is_done.await;
            if is_paced {
                await_outbox(&shards, shard).await;
            }
            drop(permit);
        });
        true
    }

    /// The ended incarnations of a connection's node, if the connection belongs to one of them.
    fn ended_incarnations(&self, node: u64, incarnation: u64) -> Option<NodeDown> {
        let last = self.meta.read(|state| match state.member(node) {
            Some(member) if member.down => Some(member.incarnation),
            Some(member) => Some(member.incarnation.saturating_sub(1)),
            None => state.is_retired(node).then_some(u64::MAX),
        })?;
        (incarnation <= last).then_some(NodeDown::of(node, last))
    }

    /// The next commands that end connections of a node's ended incarnations: one command for each
    /// connection, or a single command for the last few.
    pub(crate) fn disconnect_commands(
        &self,
        slot: &Slot,
        group: &RaftGroup<Shard>,
        ended: NodeDown,
    ) -> Vec<ShardCommand> {
        let mut connections = group
            .machine
            .read(|state| state.connections_of(ended.node, ended.incarnation, SESSIONS_PER_BATCH));
        let retained = connections
            .iter()
            .filter(|session| session.retained_will.is_some());
        let is_last_batch = connections.len() < SESSIONS_PER_BATCH && retained.count() <= UNSORTED_WILLS_MAX;
        let shard_of = |topic: &String| self.shards.shard_of_topic(topic).0;
        connections.sort_by_cached_key(|session| session.retained_will.as_ref().map(shard_of));
        // Looking for these shares goes through all filters on this node, so do it only if
        // necessary.
        let hand_over = if is_last_batch || connections.iter().any(|session| !session.shares.is_empty()) {
            self.local
                .observer
                .shares_left_behind(slot.id, NodeId(ended.node))
        } else {
            Vec::new()
        };
        if is_last_batch {
            let rest = Command::NodeDown(NodeDown {
                hand_over,
                is_recorded: true,
                ..ended
            });
            return vec![command(rest)];
        }
        let hand_over: BTreeSet<String> = hand_over.into_iter().collect();
        let lost = |session: OwnedSession| {
            let shares = session.shares.iter().map(ToString::to_string);
            command(Command::Disconnect(Disconnect {
                client: session.client.to_string(),
                epoch: session.epoch,
                publish_will: true,
                hand_over: shares.filter(|share| hand_over.contains(share)).collect(),
                reason: DisconnectReason::NodeDown.into(),
                ..Disconnect::default()
            }))
        };
        connections.into_iter().map(lost).collect()
    }
}

/// Waits until a shard's outbox has reached the wills of one part, or makes no progress.
async fn await_outbox(shards: &Shards, shard: ShardId) {
    let Some((slot, replica)) = shards.slot(shard).and_then(|slot| Some((slot, slot.replica()?))) else {
        return;
    };
    let last = replica.machine.read(|state| {
        state
            .outbox_after(state.outbox_marks().reached)
            .take(SESSIONS_PER_BATCH)
            .last()
    });
    drop(replica);
    if let Some(last) = last {
        shards.outbox_reached(slot, last.number).await;
    }
}
