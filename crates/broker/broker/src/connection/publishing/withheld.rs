//! Slows a publisher with MQTT 3 down while no receiver has room for its messages.
//!
//! MQTT 3 can refuse a message only by closing the connection, and a fleet would then reconnect and
//! repeat without end. So the connection *withholds* the acknowledgement, and tries the message
//! again after growing pauses. Later messages with QoS 1 and 2 wait behind it. All other packets are
//! handled, so the client still subscribes, and gets and acknowledges its commands.

use std::collections::VecDeque;

use mqtt_codec::{PacketId, QoS};
use mqtt_session::ProtocolError;

use super::answers::acknowledge;
use super::{PendingPublish, Publishing};
use crate::connection::client::Failure;
use crate::connection::{Client, End, Operation};
use crate::limits::decision::{Decision, Reply};
use crate::limits::queue_memory::SHARE_BYTES;
use crate::limits::refusal::Limited;
use crate::routing::mailbox::LiveMessage;

/// The pause before an attempt is the time of the wait so far divided by this, within these bounds.
const PAUSE_DIVISOR: u64 = 2;
const PAUSE_MS_MIN: u64 = 100;
const PAUSE_MS_MAX: u64 = 10_000;
/// A client without any progress is disconnected after one to two times this long.
const WAIT_MS: u64 = 300_000;

#[derive(Default)]
pub(super) struct Withheld {
    /// Copies of the routed messages that a shard may still give back.
    routed: VecDeque<(PacketId, LiveMessage)>,
    /// The messages that wait for room, in order.
    waiting: VecDeque<PendingPublish>,
    waiting_bytes: usize,
    /// Whether they exceed the connection's share, and the node has no memory to spare.
    is_too_large: bool,
    /// The number of those that were given back since the last attempt. They come first.
    returned: usize,
    /// The start and the end of the wait, on the steady clock.
    wait: Option<(u64, u64)>,
    stage: Stage,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Stage {
    /// The waiting messages go on as fast as the entrance admits them.
    #[default]
    Open,
    /// The next attempt is due at this time.
    Paused(u64),
    /// The first message is on its way again.
    Probing,
}

impl Withheld {
    pub(super) fn note_routed(&mut self, packet_id: PacketId, message: &LiveMessage) {
        // Most devices never have two messages in flight, and keep this buffer.
        if self.routed.capacity() == 0 {
            self.routed.reserve_exact(1);
        }
        self.routed.push_back((packet_id, message.clone()));
    }

    fn insert(&mut self, client: &Client, place: usize, mut publish: PendingPublish) {
        let publication = &mut publish.message.publication;
        *publication = client.handle.mailbox.memory().keep(publication);
        publish.message.is_charged = false;
        self.waiting_bytes += publication.size();
        self.waiting.insert(place, publish);
        self.check_size(client);
    }

    fn check_size(&mut self, client: &Client) {
        self.is_too_large = self.waiting_bytes as u64 > SHARE_BYTES && !client.node.quotas.memory.is_ample();
    }

    fn pop(&mut self, client: &Client) -> Option<PendingPublish> {
        let publish = self.waiting.pop_front()?;
        self.waiting_bytes -= publish.message.publication.size();
        self.returned = 0;
        self.check_size(client);
        Some(publish)
    }

    /// Whether a routed message has passed a returned one of its topic.
    fn has_overtaken(&self, message: &LiveMessage) -> bool {
        let mut returned = self.waiting.range(..self.returned);
        returned.any(|earlier| earlier.message.publication.topic() == message.publication.topic())
    }
}

impl Publishing {
    /// Whether a new message with QoS 1 or 2 has to wait for earlier ones that found no room.
    #[inline]
    pub(super) fn is_withholding(&self) -> bool {
        let withheld = self.work.withheld.as_deref();
        withheld.is_some_and(|withheld| withheld.stage != Stage::Open || !withheld.waiting.is_empty())
    }

    /// Whether further messages have to wait in the socket. That is the last resort: it also holds
    /// back the client's pings, and the acknowledgements that may make the room.
    pub(super) fn withholds_too_much(&self) -> bool {
        let withheld = self.work.withheld.as_deref();
        !self.work.is_ending && withheld.is_some_and(|withheld| withheld.is_too_large)
    }

    /// Lets a new message wait behind the withheld ones. The client of a connection that ends has
    /// to repeat them all anyway.
    #[cold]
    pub(super) fn withhold_later(&mut self, client: &Client, publish: PendingPublish) {
        if let Some(withheld) = &mut self.work.withheld
            && !self.work.is_ending
        {
            withheld.insert(client, withheld.waiting.len(), publish);
        }
    }

    /// Keeps a message that has found no room, and schedules the next attempt.
    #[cold]
    pub(super) fn withhold_refused(&mut self, client: &mut Client, publish: PendingPublish) {
        let now = client.steady;
        let withheld = self.work.withheld.get_or_insert_default();
        if withheld.wait.is_none() {
            let topic = publish.message.publication.topic().as_str();
            client.record_message(Failure::Withheld, topic);
        }
        // Random times keep a fleet from trying, or leaving, all at once.
        let (since, _) = *withheld
            .wait
            .get_or_insert_with(|| (now, now + rand::random_range(WAIT_MS..2 * WAIT_MS)));
        let pause_ms = ((now - since) / PAUSE_DIVISOR).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        withheld.stage = Stage::Paused(now + rand::random_range(pause_ms / 2..=pause_ms));
        withheld.insert(client, withheld.returned, publish);
        withheld.returned += 1;
    }

    /// Takes the result of a routed message. Returns true if its acknowledgement has to wait.
    #[inline]
    pub(super) fn withholds_answer(
        &mut self,
        client: &mut Client,
        packet_id: PacketId,
        reply: Reply,
        lacks_room: bool,
    ) -> bool {
        let Some(withheld) = &mut self.work.withheld else {
            return false;
        };
        let place = withheld.routed.iter().position(|(known, _)| *known == packet_id);
        let Some((_, message)) = place.and_then(|place| withheld.routed.remove(place)) else {
            return false;
        };
        // It is repeated behind the earlier one, so that the topic ends with its newest value.
        let is_early = !lacks_room
            && reply == Ok(Decision::Taken)
            && message.qos == QoS::AtLeastOnce
            && withheld.has_overtaken(&message);
        if lacks_room || is_early {
            self.withhold_refused(client, PendingPublish::of(message, Some(packet_id)));
        }
        lacks_room || is_early
    }

    /// Acknowledges a message that needs no destination's answer.
    pub(super) fn answered_at_once(&mut self, client: &mut Client, packet_id: PacketId, decision: Decision) {
        if let Some(withheld) = &mut self.work.withheld {
            withheld.routed.pop_back_if(|(known, _)| *known == packet_id);
        }
        acknowledge(client, Some(packet_id), decision);
    }

    /// The time of the next attempt, unless that waits for answers.
    pub(crate) fn retry_deadline(&self, operation: &Operation) -> Option<u64> {
        match self.work.withheld.as_deref()?.stage {
            Stage::Paused(until) if self.is_routed() && !operation.is_running() => Some(until),
            _ => None,
        }
    }

    /// Tries withheld messages again, if their time has come. Returns true on progress.
    #[inline]
    pub(crate) fn poll_withheld(
        &mut self,
        client: &mut Client,
        operation: &mut Operation,
    ) -> Result<bool, End> {
        if !self.is_withholding() {
            return Ok(false);
        }
        let mut any = false;
        while !operation.is_running()
            && !self.awaits_congested()
            && let Some(publish) = self.next_withheld(client)?
        {
            self.admit(client, operation, publish)?;
            any = true;
        }
        Ok(any)
    }

    fn next_withheld(&mut self, client: &Client) -> Result<Option<PendingPublish>, End> {
        if self
            .work
            .withheld
            .as_ref()
            .is_some_and(|withheld| withheld.stage != Stage::Open)
        {
            self.flush(&client.handle);
        }
        let now = client.steady;
        // Each attempt waits for all answers, so returned messages get their places back.
        let is_routed = self.is_routed();
        let Some(withheld) = &mut self.work.withheld else {
            return Ok(None);
        };
        match withheld.stage {
            Stage::Open => {}
            Stage::Probing if is_routed => {
                withheld.stage = Stage::Open;
                withheld.wait = None;
            }
            Stage::Paused(until) if is_routed && now >= until => {
                if withheld.wait.is_some_and(|(_, ends_at)| now >= ends_at) {
                    let code = Decision::OverQuota.code();
                    return Err(End::Protocol(ProtocolError::new(
                        code,
                        Limited::FairShare.lack_of_room(),
                    )));
                }
                withheld.stage = Stage::Probing;
            }
            Stage::Probing | Stage::Paused(_) => return Ok(None),
        }
        Ok(withheld.pop(client))
    }
}
