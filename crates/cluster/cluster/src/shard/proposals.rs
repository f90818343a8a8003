//! Proposals of commands to shards, whichever node leads them.
//!
//! A busy node commits in *rounds*: commands that can wait are collected and proposed together at
//! fixed times. A *delivery* is one message added to one session's queue. Deliveries are estimated
//! in advance, so that no log entry takes long to apply.

use std::time::Duration;

use cluster_proto::{ShardCommand, ShardId, ShardResponse, shard_command};

use super::machine::published_topic;
use super::{Shards, Slot};
use crate::base::ProposeError;
use crate::raft::{BatchDone, DELIVERIES_MAX};
use crate::time::RoundRole;

/// The estimate of a message's deliveries on a node that has no replica to count them in.
const ASSUMED_DELIVERIES: usize = DELIVERIES_MAX / 32;

/// Called once with the response to a command, after the command is committed and applied.
pub type Done = Box<dyn FnOnce(Result<ShardResponse, ProposeError>) + Send>;

impl Shards {
    /// Proposes a command without blocking. `done` runs after the command is committed and applied,
    /// or at once if it is refused. It must not block.
    pub fn propose(&self, shard: ShardId, command: ShardCommand, done: Done) {
        self.propose_as(shard, command, RoundRole::Skips, done);
    }

    /// Like `propose`, but the command may wait for the next round.
    pub fn propose_as(&self, shard: ShardId, command: ShardCommand, role: RoundRole, done: Done) {
        self.propose_batch_as(
            shard,
            vec![command],
            role,
            Box::new(move |responses| {
                done(
                    responses
                        .and_then(|responses| responses.into_iter().next().ok_or(ProposeError::NoQuorum)),
                );
            }),
        );
    }

    /// Proposes a command without a response, after earlier commands. It may wait `within` this
    /// time to share a log entry with others. It is never refused for lack of room, so use it for
    /// few commands. A node that is stopping drops it.
    pub fn propose_soon(&self, shard: ShardId, command: ShardCommand, within: Duration) {
        if let Some(slot) = self.slot(shard) {
            slot.proposer
                .propose_soon(self.rounds.timing_within(within), command);
        }
    }

    /// Like `propose_soon`, but the role decides whether the command waits for the next round.
    pub fn propose_soon_as(&self, shard: ShardId, command: ShardCommand, role: RoundRole) {
        if let Some(slot) = self.slot(shard) {
            slot.proposer
                .propose_soon(self.rounds.timing(role, || slot.led_here().is_some()), command);
        }
    }

    /// Proposes all commands that wait for a round now.
    pub fn skip_round(&self) {
        for slot in self.slots.iter() {
            drop(slot.proposer.flushed());
        }
    }

    /// Proposes commands, which are applied in this order. They share a log entry, unless they make
    /// too many deliveries.
    pub fn propose_batch(&self, shard: ShardId, commands: Vec<ShardCommand>, done: BatchDone) {
        self.propose_batch_as(shard, commands, RoundRole::Skips, done);
    }

    /// Like `propose_batch`, but the commands may wait for the next round.
    pub fn propose_batch_as(
        &self,
        shard: ShardId,
        commands: Vec<ShardCommand>,
        role: RoundRole,
        done: BatchDone,
    ) {
        let Some(slot) = self.slot(shard) else {
            return done(Err(ProposeError::NoQuorum));
        };
        let deliveries = self.deliveries(slot, commands.iter().map(published_topic));
        let timing = self.rounds.timing(role, || slot.led_here().is_some());
        slot.proposer.propose_at(timing, commands, &deliveries, done);
    }

    /// Estimates the deliveries of a message in each shard.
    pub fn fan_out(&self, topic: &str) -> usize {
        self.deliveries(&self.slots[0], [Some(topic)].into_iter())
            .iter()
            .sum()
    }

    /// Estimates the deliveries of commands. A hash spreads the sessions evenly, so any replica on
    /// this node can stand in for a shard that is not here.
    fn deliveries<'a>(
        &self,
        slot: &Slot,
        topics: impl Iterator<Item = Option<&'a str>> + Clone,
    ) -> Vec<usize> {
        match slot.replica().or_else(|| self.replicas().next()) {
            Some(replica) => replica.machine.deliveries(topics),
            None => topics
                .map(|topic| topic.map_or(0, |_| ASSUMED_DELIVERIES))
                .collect(),
        }
    }

    /// Proposes a command to a shard and waits for the response.
    pub async fn request(
        &self,
        shard: ShardId,
        command: ShardCommand,
    ) -> Result<ShardResponse, ProposeError> {
        let responses = self.request_batch(shard, vec![command]).await?;
        responses.into_iter().next().ok_or(ProposeError::NoQuorum)
    }

    /// Like `propose_batch`, but waits for the responses.
    pub async fn request_batch(
        &self,
        shard: ShardId,
        commands: Vec<ShardCommand>,
    ) -> Result<Vec<ShardResponse>, ProposeError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The caller may have stopped waiting.
        self.propose_batch(
            shard,
            commands,
            Box::new(move |responses| drop(sender.send(responses))),
        );
        receiver.await.unwrap_or(Err(ProposeError::Stopping))
    }

    /// Whether the shard's queue of proposals is above its limit. Connections then stop reading
    /// until their own proposals are complete.
    pub fn is_congested(&self, shard: ShardId) -> bool {
        self.slot(shard).is_some_and(|slot| slot.proposer.is_congested())
    }
}

/// Wraps a command for a proposal to a shard.
pub fn command(command: shard_command::Command) -> ShardCommand {
    ShardCommand {
        fence: None,
        command: Some(command),
    }
}
