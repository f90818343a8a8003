//! QoS 2 messages from clients: stored until their PUBREL, then moved to the outbox. [MQTT5 4.3.3]
//!
//! The outbox is the shard's replicated queue of numbered outgoing messages. The leader sends them
//! to their subscribers, and then commits `OutboxDone`, which is also applied here. One command
//! frees the packet id and fills the outbox, so a crash neither loses nor duplicates a message.

use cluster_proto::{Inbound, OutboxDone, OutboxGaps, Release, ShardResponse, rejected::Reason};

use super::outbox::{OutboxBody, OutboxItem};
use super::session::space_of;
use super::{ApplyContext, Effect, OutboxMarks, Outcome, ShardState, TenantKey, answer, record};

impl ShardState {
    /// Stores a message under its packet id. A repeated PUBLISH changes nothing. [MQTT-4.3.3-10]
    pub(super) fn inbound(
        &mut self,
        context: &ApplyContext,
        command: Inbound,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.owned(&command.client, command.epoch)?;
        let packet_id = packet_id(command.packet_id).ok_or(Reason::Malformed)?;
        let publication = command.publication.ok_or(Reason::Malformed)?;
        if publication.topic.is_empty() || publication.topic.len() > record::NAME_BYTES_MAX {
            return Err(Reason::Malformed);
        }
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return Ok(answer::done());
        };
        if session.inbound.get(&packet_id).is_some() {
            return Ok(answer::done());
        }
        session.inbound.insert(packet_id, context.message());
        self.sessions.queue_changed(id);
        self.messages.insert(context.message(), publication, 1, effects);
        Ok(answer::done())
    }

    /// Handles a PUBREL: frees the packet id and moves the message to the outbox, so that it is
    /// published once.
    pub(super) fn release(&mut self, command: &Release, effects: &mut Vec<Effect>) -> Outcome {
        let id = self.owned(&command.client, command.epoch)?;
        let packet_id = packet_id(command.packet_id).ok_or(Reason::Malformed)?;
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return Ok(answer::done());
        };
        let Some((_, message)) = session.inbound.remove(&packet_id) else {
            return Ok(answer::existed(vec![false]));
        };
        self.sessions.queue_changed(id);
        self.messages
            .charge(message, TenantKey::of(space_of(&command.client)));
        // The outbox takes over the session's reference to the message.
        self.put_in_outbox(OutboxBody::Message(message), &command.client, effects);
        Ok(answer::existed(vec![true]))
    }

    /// Adds a message to the outbox. Later messages of `client` must wait for it. If `client` is
    /// empty, no publisher waits.
    pub(super) fn put_in_outbox(&mut self, body: OutboxBody, client: &str, effects: &mut Vec<Effect>) {
        self.outbox.push(body, client);
        if effects.last() != Some(&Effect::OutboxReady) {
            effects.push(Effect::OutboxReady);
        }
    }

    /// Removes delivered messages, and fills their room with waiting receipts and due timers.
    pub(super) fn outbox_done(
        &mut self,
        context: &ApplyContext,
        command: &OutboxDone,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        self.assignments.forget(0..command.up_to.saturating_add(1));
        let mut delivered: Vec<_> = std::iter::from_fn(|| self.outbox.take_done(command.up_to)).collect();
        for number in &command.numbers {
            self.assignments.forget(*number..number.saturating_add(1));
            delivered.extend(self.outbox.remove(*number));
        }
        for id in delivered.iter().filter_map(OutboxBody::message) {
            self.messages.release(id, effects);
        }
        self.outbox.overtake(command.overtaken_to);
        self.forward_receipts(command.takes_turns, effects);
        if command.takes_turns {
            self.fire_timers_in_turns(context, effects);
        } else {
            self.fire_timers(context, effects);
        }
        answer::done()
    }

    /// How far the outbox has got.
    pub fn outbox_marks(&self) -> OutboxMarks {
        self.outbox.marks()
    }

    /// Whether the message with this number is in the outbox.
    pub fn outbox_contains(&self, number: u64) -> bool {
        self.outbox.contains(number)
    }

    /// Two ranges of delivered numbers: all below the oldest message, and the run just below
    /// `number`. A destination uses them to shrink its deduplication state.
    pub fn outbox_gaps_below(&self, number: u64) -> OutboxGaps {
        self.outbox.gaps_below(number)
    }

    /// The number of the next message that enters the outbox.
    pub fn outbox_end(&self) -> u64 {
        self.outbox.next_number()
    }

    /// Undelivered messages of the outbox, oldest first.
    pub fn outbox(&self) -> impl Iterator<Item = OutboxItem> {
        self.outbox_after(0)
    }

    /// Undelivered messages of the outbox with higher numbers, oldest first.
    pub fn outbox_after(&self, number: u64) -> impl Iterator<Item = OutboxItem> {
        self.outbox.after(number)
    }
}

fn packet_id(packet_id: u32) -> Option<u16> {
    u16::try_from(packet_id).ok().filter(|packet_id| *packet_id != 0)
}
