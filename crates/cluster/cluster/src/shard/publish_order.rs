//! Keeps published messages in order across nodes, in two ways:
//! - Retained messages are forwarded to the leader of their topic's shard, which stores and routes
//!   them in one order.
//! - A client can wait for a shard's *outbox*: the numbered messages, such as wills, that the shard
//!   has committed and its leader still has to publish. For example, the "online" of a client that
//!   reconnects must follow the will "offline" of its old connection.
//!
//! An outbox has *passed* a number if all messages up to it are delivered. It has only *reached*
//! the number if some of them were *overtaken*, because they wait for a shard that has lost its
//! quorum.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    AwaitOutbox, Empty, NodeId, PublishRetained, RetainedAnswer, RetainedMessage, RetainedPublished, ShardId,
    call_response, failed::Reason,
};
use cluster_state::OutboxMarks;
use tokio::time::{Instant, timeout};
use transport::{FULL_LINE_WAIT_MAX, PeerError, Reply};

use super::outbox_waiters::{OutboxProgress, ProgressSource};
use super::reads::PAUSE;
use super::{Shards, Slot};
use crate::base::{Ask, fault};
use crate::local::{LocalNode, failed, retry};
use crate::time::timeout_despite_stall;

/// Waiting ends if an outbox makes no progress for this long. Electing a new leader takes less.
const OUTBOX_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for another node to send an answer that is due.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two questions about a message that waits for a lost shard.
const OVERTAKEN_PAUSE: Duration = Duration::from_secs(1);

/// The result of forwarding retained messages.
#[derive(Debug)]
pub enum ForwardedRetained {
    /// One answer for each message.
    Done(Vec<RetainedAnswer>),
    /// Nothing was done: the node does not lead their shards, or cannot be reached.
    NotDone,
    /// The answer is missing. The messages may have been published.
    Unknown,
}

/// A shard's outbox, as this node's replica or another node shows it.
struct ShardOutbox {
    local: Arc<LocalNode>,
    slot: Arc<Slot>,
}

impl ProgressSource for ShardOutbox {
    async fn next(&self, passed: u64, wanted: u64) -> OutboxProgress {
        let begun = Instant::now();
        loop {
            let progress = self.observe_with_retries(passed, wanted).await;
            let is_link_saturated = begun.elapsed() < FULL_LINE_WAIT_MAX
                && self.slot.is_link_saturated(self.local.links.peers.as_ref());
            if !(is_link_saturated && matches!(progress, OutboxProgress::Stalled)) {
                return progress;
            }
        }
    }
}

impl ShardOutbox {
    async fn observe_with_retries(&self, passed: u64, wanted: u64) -> OutboxProgress {
        // The time limit starts at the first failure, since the outbox may have advanced until
        // then.
        if let Some(progress) = self.observe(passed, wanted).await {
            return progress;
        }
        let progress = retry(OUTBOX_TIMEOUT, PAUSE, || self.observe(passed, wanted));
        progress.await.unwrap_or(OutboxProgress::Stalled)
    }

    /// Waits for progress. Returns `None` if the replica is gone or the leader does not answer.
    async fn observe(&self, passed: u64, wanted: u64) -> Option<OutboxProgress> {
        let here = self.slot.replica().map(|replica| replica.machine.watch_outbox());
        if let Some(mut outbox) = here {
            let before = *outbox.borrow();
            let has_advanced = |now: &OutboxMarks| now.reached > passed || now.passed > before.passed;
            let advanced = timeout_despite_stall(OUTBOX_TIMEOUT, outbox.wait_for(has_advanced));
            tokio::select! {
                biased;
                seen = advanced => if let Ok(now) = seen {
                    return Some(progress_of(*now.ok()?));
                },
                Some(progress @ (OutboxProgress::Passed(_) | OutboxProgress::Overtaken(_))) = self.hurry(wanted) => {
                    return Some(progress);
                }
            }
            // The replica may only be behind its leader.
            let answer = timeout(ANSWER_TIMEOUT, self.ask(wanted, OUTBOX_TIMEOUT)).await;
            return Some(answer.ok().flatten().unwrap_or(OutboxProgress::Stalled));
        }
        // The call's own time limit is longer, because it would discard the known leader.
        let asked = self.ask(wanted, 2 * OUTBOX_TIMEOUT);
        match timeout(OUTBOX_TIMEOUT + ANSWER_TIMEOUT, asked).await {
            Ok(progress) => progress,
            // The leader would have reported a stall by now, so only check that it still answers.
            Err(_) => self.ask(0, ANSWER_TIMEOUT).await,
        }
    }

    /// Makes the leader commit now which messages it has sent. On a follower, returns the leader's
    /// answer, since the local replica may learn of the commit only later.
    async fn hurry(&self, wanted: u64) -> Option<OutboxProgress> {
        if self.slot.led_here().is_none() {
            return self.ask(wanted, 2 * OUTBOX_TIMEOUT).await;
        }
        let has_open_mark = self.slot.outbox.lock().has_open_mark();
        if has_open_mark {
            drop(self.slot.proposer.flushed());
        }
        None
    }

    /// Whether a message that the outbox has reached is delivered.
    async fn has_delivered(&self, number: u64) -> bool {
        if let Some(is_delivered) = is_delivered_here(&self.slot, number) {
            return is_delivered;
        }
        let request = AwaitOutbox {
            shard: u32::from(self.slot.id),
            number,
            is_single: true,
        };
        let links = &self.local.links;
        links
            .ask_leader_within(self.slot.as_ref(), request, ANSWER_TIMEOUT)
            .await
            .is_ok()
    }

    async fn ask(&self, number: u64, within: Duration) -> Option<OutboxProgress> {
        let request = AwaitOutbox {
            shard: u32::from(self.slot.id),
            number,
            is_single: false,
        };
        let links = &self.local.links;
        match links.ask_leader_within(self.slot.as_ref(), request, within).await {
            Ok(_) => Some(OutboxProgress::Passed(number)),
            Err(Some(failed)) if failed.reason() == Reason::Unknown => Some(OutboxProgress::Stalled),
            Err(Some(failed)) if failed.reason() == Reason::Overtaken => {
                Some(OutboxProgress::Overtaken(number))
            }
            Err(_) => None,
        }
    }
}

fn progress_of(marks: OutboxMarks) -> OutboxProgress {
    if marks.passed == marks.reached {
        OutboxProgress::Passed(marks.passed)
    } else {
        OutboxProgress::Overtaken(marks.reached)
    }
}

/// Whether a message has left the outbox, or `None` if no replica on this node has reached it.
fn is_delivered_here(slot: &Slot, number: u64) -> Option<bool> {
    slot.replica()?
        .machine
        .read(|state| (state.outbox_marks().reached >= number).then(|| !state.outbox_contains(number)))
}

/// The `source_shard` under which an outbox's messages are stored as retained ones. Shards detect
/// repetitions by source and number, and several messages are stored before the first is queued. So
/// storing needs a source of its own, or the queueing would be taken for a repetition.
pub fn retained_source(outbox: ShardId) -> u32 {
    u32::from(outbox) + (1 << u16::BITS)
}

impl Shards {
    /// The leader of the shard that keeps a topic's retained message, if it is another node.
    pub fn leader_elsewhere(&self, topic: &str) -> Option<NodeId> {
        fault!(self.local.config.faults, routes_retained_itself => return None);
        if self.local.is_alone() {
            return None;
        }
        let slot = self.slot(self.shard_of_topic(topic))?;
        let leader = slot.known_leader()?;
        (leader != self.local.id && self.meta.is_live(leader)).then_some(leader)
    }

    /// Forwards retained messages to another node, which stores and routes them.
    pub async fn publish_retained(&self, node: NodeId, messages: Vec<RetainedMessage>) -> ForwardedRetained {
        let count = messages.len();
        let Some(peers) = &self.local.links.peers else {
            return ForwardedRetained::NotDone;
        };
        match peers.ask_in_turn(node, PublishRetained { messages }).await {
            Ok(published) if published.answers.len() == count => ForwardedRetained::Done(published.answers),
            Err(PeerError::Failed(failed)) if failed.reason() != Reason::Stopping => {
                ForwardedRetained::NotDone
            }
            Err(error) if error.is_harmless() => ForwardedRetained::NotDone,
            _ => ForwardedRetained::Unknown,
        }
    }

    /// Waits until a shard's outbox has delivered a message, and so all earlier ones of its client.
    /// Returns false if the outbox stalls for ten seconds, or the message waits that long for a
    /// shard without a quorum.
    pub async fn outbox_delivered(&self, shard: ShardId, number: u64) -> bool {
        let Some(slot) = self.slot(shard) else {
            return false;
        };
        match self.outbox_reached(slot, number).await {
            OutboxProgress::Passed(_) => true,
            OutboxProgress::Stalled => false,
            OutboxProgress::Overtaken(_) => {
                let outbox = self.outbox_of(slot);
                let delivered = || async { outbox.has_delivered(number).await.then_some(()) };
                Box::pin(retry(OUTBOX_TIMEOUT, OVERTAKEN_PAUSE, delivered))
                    .await
                    .is_ok()
            }
        }
    }

    /// Waits until each message up to this number is delivered or waits for a lost shard.
    pub(crate) async fn outbox_reached(&self, slot: &Arc<Slot>, number: u64) -> OutboxProgress {
        if let Some(replica) = slot.replica()
            && replica.machine.watch_outbox().borrow().passed >= number
        {
            return OutboxProgress::Passed(number);
        }
        self.outbox_waiters[usize::from(slot.id)]
            .wait(number, self.outbox_of(slot))
            .await
    }

    fn outbox_of(&self, slot: &Arc<Slot>) -> ShardOutbox {
        ShardOutbox {
            local: Arc::clone(&self.local),
            slot: Arc::clone(slot),
        }
    }

    pub(crate) async fn answer_outbox(&self, asked: AwaitOutbox) -> call_response::Body {
        let Some(slot) = self.slot_of_number(asked.shard) else {
            return failed(Reason::NoReplica, None);
        };
        if slot.replica().is_none() {
            return slot.refusal(Reason::NoReplica);
        }
        let progress = if !asked.is_single {
            self.outbox_reached(slot, asked.number).await
        } else if is_delivered_here(slot, asked.number) == Some(true) {
            OutboxProgress::Passed(asked.number)
        } else {
            OutboxProgress::Overtaken(asked.number)
        };
        match progress {
            OutboxProgress::Passed(_) => call_response::Body::Done(Empty {}),
            OutboxProgress::Overtaken(_) => slot.refusal(Reason::Overtaken),
            OutboxProgress::Stalled => slot.refusal(Reason::Unknown),
        }
    }

    /// Publishes retained messages for another node, if this node leads all their shards.
    pub(crate) fn answer_retained_publish(&self, asked: PublishRetained, reply: Reply) {
        let leads = |message: &RetainedMessage| {
            let topic = message
                .publication
                .as_ref()
                .map_or("", |publication| &publication.topic);
            self.leads_topic(topic)
        };
        if !self.local.lease.serves() || !asked.messages.iter().all(leads) {
            return reply.send(failed(Reason::NotLeader, None));
        }
        let answer = |answers| {
            reply.send(call_response::Body::RetainedPublished(RetainedPublished {
                answers,
            }));
        };
        self.local
            .observer
            .publish_retained(asked.messages, Box::new(answer));
    }
}
