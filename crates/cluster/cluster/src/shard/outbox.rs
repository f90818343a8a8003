//! A leader's reads of a shard's *outbox*: the numbered messages, such as wills and QoS 2 messages,
//! that the shard has committed and that still have to be published.
//!
//! Sent messages leave the outbox through a *mark*, the command `OutboxDone`. To save a commit, a
//! mark may wait for the shard's next entry, and is *open* until then. For example, the leader
//! sends 1 to 3, opens a mark and goes on with 4. If it fails now, its successor repeats 1 to 4.
//!
//! A node needs a *permit* to release a QoS 2 message into an outbox, and gets it back when that
//! message is about to be sent. So a burst waits at its publishers, and not ahead of others' wills.
//!
//! Invariants:
//! - A message is not returned while an earlier one of its publisher has an open mark.
//! - A message has `is_first_attempt` only if no leader can have read it before.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_proto::{OutboxDone, OutboxGaps, ShardCommand, ShardId, shard_command::Command};
use cluster_state::{MetaState, OUTBOX_BATCH_MAX, ShardState};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Shard, Shards, Slot, command};
use crate::base::{OutboxMessage, ProposeError, fault};
use crate::time::{LONG_ROUND, RoundRole};

/// Maximum number of messages whose mark may wait for the shard's next entry.
const UNMARKED_MAX: u64 = 32;
/// The permits of each node for each outbox.
const PERMITS: usize = 2 * OUTBOX_BATCH_MAX;
/// Permits return in groups, because a node without a replica has to ask for the outbox's progress.
const PERMITS_PER_RETURN: usize = PERMITS / 8;

/// This node's progress with an outbox.
#[derive(Default)]
pub(super) struct OutboxCursor {
    /// The last number that the open mark covers, or 0 if no mark is open.
    sent_to: u64,
    /// The term in which this node has last read the outbox as an established leader.
    term: Option<u64>,
    /// The first number that no leader has read.
    unread_from: u64,
    /// The permits of released messages that are too few to return yet.
    used_permits: Vec<OwnedSemaphorePermit>,
}

pub(super) fn new_permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(PERMITS))
}

impl Shards {
    /// The permits to release messages into an outbox. Waiting clients get them in turn.
    pub fn outbox_permits(&self, shard: ShardId) -> Arc<Semaphore> {
        Arc::clone(&self.outbox_permits[usize::from(shard)])
    }

    /// Returns a permit once the message with this number is in the outbox's first batch, or the
    /// outbox has stalled. Messages that wait for a lost shard do not count.
    pub fn return_permit(self: &Arc<Self>, shard: ShardId, number: u64, permit: OwnedSemaphorePermit) {
        let slot = &self.slots[usize::from(shard)];
        let mut cursor = slot.outbox.lock();
        cursor.used_permits.push(permit);
        if cursor.used_permits.len() < PERMITS_PER_RETURN {
            return;
        }
        let permits = std::mem::take(&mut cursor.used_permits);
        let (shards, slot) = (Arc::clone(self), Arc::clone(slot));
        let before_batch = number.saturating_sub(OUTBOX_BATCH_MAX as u64);
        tokio::spawn(async move {
            shards.outbox_reached(&slot, before_batch).await;
            drop(permits);
        });
    }

    /// Whether the shards let tenants take turns at waiting receipts and timers.
    pub fn takes_turns(&self) -> bool {
        self.meta.read(MetaState::has_tenants)
    }

    /// The command for a mark.
    pub fn outbox_mark(&self, done: OutboxDone) -> ShardCommand {
        command(Command::OutboxDone(OutboxDone {
            takes_turns: self.takes_turns(),
            ..done
        }))
    }

    /// Whether outboxes go on without a shard, because it has too few live voters for a majority.
    pub fn is_lost(&self, shard: ShardId) -> bool {
        fault!(self.local.config.faults, blocks_outboxes => return false);
        self.meta.read(|state| {
            let recorded = state.voters(shard.0);
            let voters = recorded.map_or(state.replicas(shard.0), |voters| &voters.nodes[..]);
            let is_live = |node: &&u64| state.member(**node).is_some_and(|member| !member.down);
            !voters.is_empty() && voters.iter().filter(is_live).count() * 2 <= voters.len()
        })
    }

    /// The shards for which `is_lost` holds.
    pub fn lost(&self) -> Vec<ShardId> {
        let shards = self.slots.iter().map(|slot| slot.id);
        shards.filter(|shard| self.is_lost(*shard)).collect()
    }

    /// The numbers below this one that have left an outbox, or `None` without a replica here.
    pub fn outbox_gaps_below(&self, shard: ShardId, number: u64) -> Option<OutboxGaps> {
        let replica = self.slot(shard)?.replica()?;
        Some(replica.machine.read(|state| state.outbox_gaps_below(number)))
    }

    /// A batch of an outbox's unsent messages after a number, oldest first. Empty unless this
    /// node leads the shard and is ready: otherwise its routes may be out of date. May read from
    /// disk.
    ///
    /// # Errors
    /// The oldest message cannot be read.
    pub async fn outbox(&self, shard: ShardId, after: u64) -> Result<Vec<OutboxMessage>, ProposeError> {
        if !self.local.lease.serves() {
            return Ok(Vec::new());
        }
        let Some((slot, group)) = self.slot(shard).and_then(|slot| Some((slot, slot.led_here()?))) else {
            return Ok(Vec::new());
        };
        let mut messages = read_unsent(slot, &group.machine, after).await?;
        // The read may have taken long.
        if !self.local.lease.serves() || !group.leads() {
            return Ok(Vec::new());
        }
        let term = group.term();
        let term = group.is_established_leader().then_some(term);
        let end = group.machine.read(ShardState::outbox_end);
        let mut cursor = slot.outbox.lock();
        if term.is_none() || term != cursor.term {
            cursor.term = term;
            cursor.unread_from = end;
        }
        for message in &mut messages {
            message.is_first_attempt = message.number >= cursor.unread_from;
            cursor.unread_from = cursor.unread_from.max(message.number + 1);
        }
        Ok(messages)
    }

    /// Decides whether an outbox's messages may wait for a round (group commit). They may if the
    /// shard's latest entries have done so.
    pub fn outbox_role(&self, shard: ShardId) -> RoundRole {
        match self.slot(shard) {
            Some(slot) if slot.is_in_round.load(Ordering::Relaxed) => RoundRole::Follows,
            _ => RoundRole::Skips,
        }
    }

    /// Opens a mark for the messages up to a number, and calls `marked` once it is committed.
    /// Returns false if no mark is open, in which case the caller has to commit one.
    pub fn mark_outbox_later(
        &self,
        shard: ShardId,
        up_to: u64,
        marked: impl FnOnce() + Send + 'static,
    ) -> bool {
        let Some((slot, group)) = self.slot(shard).and_then(|slot| Some((slot, slot.led_here()?))) else {
            return false;
        };
        let passed = group.machine.read(ShardState::outbox_marks).passed;
        if up_to > passed + UNMARKED_MAX {
            return false;
        }
        slot.outbox.lock().sent_to = up_to;
        let ended = {
            let slot = slot.clone();
            let observer = self.local.observer.clone();
            move |result: Result<_, _>| {
                slot.outbox.lock().end_mark(up_to);
                match result {
                    Ok(_) => marked(),
                    Err(_) => observer.outbox_ready(shard),
                }
            }
        };
        let mark = vec![self.outbox_mark(OutboxDone {
            up_to,
            ..OutboxDone::default()
        })];
        let timing = self.rounds.timing_within(LONG_ROUND);
        slot.proposer.propose_at(timing, mark, &[], Box::new(ended));
        // A waiter that comes after this check flushes the proposer itself.
        if self.outbox_waiters[usize::from(shard)].has_any() {
            drop(slot.proposer.flushed());
        }
        slot.outbox.lock().has_open_mark()
    }
}

/// The messages behind those with an open mark. If a publisher is among both, the mark comes first:
/// otherwise a new leader could send its earlier message to a new subscriber after the later one.
async fn read_unsent(
    slot: &Slot,
    shard: &Arc<Shard>,
    after: u64,
) -> Result<Vec<OutboxMessage>, ProposeError> {
    let sent_to = slot.outbox.lock().sent_to;
    let mut sent = shard.outbox(after).await?;
    let unsent = sent.split_off(sent.partition_point(|message| message.number <= sent_to));
    let follows_sent = |message: &OutboxMessage| {
        let publisher = &message.publication.publisher;
        sent.iter()
            .any(|earlier| earlier.publication.publisher == *publisher)
    };
    // The sent messages may have filled the read.
    let has_unread = unsent.is_empty() && shard.read(ShardState::outbox_end) > sent_to + 1;
    let needs_mark = has_unread || unsent.iter().any(follows_sent);
    if sent.is_empty() || !needs_mark {
        return Ok(unsent);
    }
    let _ = slot.proposer.flushed().await;
    shard.outbox(after).await
}

impl OutboxCursor {
    /// Whether a mark waits for an entry, or is being committed.
    pub(super) fn has_open_mark(&self) -> bool {
        self.sent_to > 0
    }

    /// After a mark's success or failure, the shard's state tells which messages are left.
    fn end_mark(&mut self, up_to: u64) {
        if self.sent_to == up_to {
            self.sent_to = 0;
        }
    }
}
