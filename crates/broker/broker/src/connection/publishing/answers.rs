//! Sends publishes to shards and other nodes, and acknowledges each when all of them have answered.
//!
//! For example, a message for a persistent session and for a client of another node has two
//! *destinations*: the session's shard (its Raft group) and that node. Their answers arrive in the
//! connection's mailbox. One failure fails the publish, but full queues only do if none had room.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use cluster::proto::Size;
use config::DenyAction;
use mqtt_codec::PacketId;
use mqtt_session::ProtocolError;
use smallvec::SmallVec;
use tokio::sync::OwnedSemaphorePermit as Permit;
use tokio::time::{Instant, timeout};

use super::authorization::author_of;
use super::order::{UNRELEASED_BYTES_MAX, inbound_command, outbox_number, release_command};
use super::{PendingPublish, Publishing};
use crate::connection::client::Failure;
use crate::connection::handle::SessionHandle;
use crate::connection::{Answer, Client, End, Operation};
use crate::limits::decision::{Decision, Fault, NotStored, Reply, worse};
use crate::limits::refusal::Limited;
use crate::node::CONTROL_CHARACTERS;
use crate::observe::drops::Loss;
use crate::routing::distribute::DestinationAnswer;
use crate::routing::mailbox::Event;
use crate::routing::publisher::Outgoing;
use crate::routing::publisher::charge_routed;
use crate::routing::untaken::{Fate, Forwarded, Untaken, Uptake, settle};

/// A PUBREL goes on without a permit for the outbox after this time.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A publish that waits for several destinations, or for a shard to report that it has no receiver.
pub(super) struct PartialAck {
    packet_id: PacketId,
    missing: usize,
    worst: Reply,
    fate: Fate,
}

impl PartialAck {
    /// `decision` is the answer unless a destination fails.
    pub(super) fn new(
        packet_id: PacketId,
        missing: usize,
        decision: Decision,
        forwarded: Option<Forwarded>,
    ) -> Self {
        let mut fate = Fate::default();
        fate.forwarded = forwarded;
        Self {
            packet_id,
            missing,
            worst: Ok(decision),
            fate,
        }
    }
}

impl Publishing {
    /// After a read: sends messages to receivers and other nodes, and commands to shards.
    pub(crate) fn flush(&mut self, handle: &SessionHandle) {
        let Some(publisher) = &mut self.work.publisher else {
            return;
        };
        let Outgoing { proposals, forwards } = publisher.flush(&handle.node.dispatcher);
        if std::mem::take(&mut self.order.has_unsent_qos_0) {
            for batch in &forwards {
                self.order.note_forwarded(batch.node);
            }
        }
        if proposals.is_empty() && forwards.is_empty() {
            return;
        }
        self.work.congested = false;
        let began = Instant::now();
        let to_mailbox = || {
            let mailbox = Arc::clone(&handle.mailbox);
            move |answer: DestinationAnswer<PacketId>| mailbox.answer(Event::Committed(answer, began))
        };
        for proposal in proposals {
            self.work.batches_under_way += 1;
            self.work.congested |= handle.shards().is_congested(proposal.shard);
            // Send one batch at a time, so that no message passes one that is given back.
            self.work.congested |= self.work.withheld.is_some()
                && handle
                    .node
                    .cluster
                    .room()
                    .verdict()
                    .has_full_queue(proposal.shard);
            proposal.send(&handle.node.dispatcher, self.patience.role(), to_mailbox());
        }
        for batch in forwards {
            self.work.congested |= batch.congested;
            self.work.batches_under_way += u32::from(!batch.tickets.is_empty());
            batch.send(&handle.node.dispatcher, publisher.lane(), to_mailbox());
        }
    }

    /// Takes one destination's answer to a batch. A fault may end the connection.
    pub(crate) fn batch_answered(
        &mut self,
        client: &mut Client,
        mut answer: DestinationAnswer<PacketId>,
        began: Instant,
    ) -> Result<(), End> {
        self.work.batches_under_way -= 1;
        if self.work.batches_under_way == 0 {
            self.work.deliveries = 0;
        }
        self.patience
            .note_answer(client.steady, client.session.unacknowledged());
        // The first publish of a batch stands for all of them.
        let Some(first) = answer.tickets.first() else {
            return Ok(());
        };
        let exactly_once = client.session.is_qos_2(*first);
        client.node.metrics.ack_duration[usize::from(exactly_once)].record(began.elapsed());
        let mut open = Untaken::new();
        let mut outcome = Ok(());
        for packet_id in &answer.tickets {
            let Some((reply, fate)) = self.record(*packet_id, answer.reply, answer.untaken.as_mut()) else {
                continue;
            };
            match fate.result() {
                None if reply == Ok(Decision::Taken) => open.push_back((*packet_id, fate)),
                uptake => {
                    let uptake = uptake.unwrap_or(Uptake::Taken);
                    outcome = outcome.and(self.answered(client, *packet_id, reply, uptake));
                }
            }
        }
        if !open.is_empty() {
            self.settle_later(&client.handle, open, began);
        }
        outcome
    }

    /// Records one destination's answer to a publish. Returns the sum after the last one.
    fn record(
        &mut self,
        packet_id: PacketId,
        reply: Reply,
        untaken: Option<&mut Untaken<PacketId>>,
    ) -> Option<(Reply, Fate)> {
        let parts = &mut self.work.parts;
        let Some(place) = parts.iter().position(|part| part.packet_id == packet_id) else {
            let mut fate = Fate::default();
            fate.record(&packet_id, untaken);
            return Some((reply, fate));
        };
        let part = &mut parts[place];
        part.missing -= 1;
        part.fate.record(&packet_id, untaken);
        part.worst = worse(part.worst, reply);
        if part.missing > 0 {
            return None;
        }
        let part = parts.swap_remove(place);
        Some((part.worst, part.fate))
    }

    /// Settles messages that some receivers have no room for. The results arrive as another batch.
    #[cold]
    fn settle_later(&mut self, handle: &SessionHandle, open: Untaken<PacketId>, began: Instant) {
        self.work.batches_under_way += 1;
        let dispatcher = Arc::clone(&handle.node.dispatcher);
        let mailbox = Arc::clone(&handle.mailbox);
        let role = self.patience.role();
        // The number of tasks is bounded by the client's unacknowledged messages.
        tokio::spawn(async move {
            let (settled, reply) = settle(&dispatcher, open, role).await;
            let answer = DestinationAnswer {
                tickets: settled.iter().map(|(packet_id, _)| *packet_id).collect(),
                reply,
                untaken: Some(settled),
            };
            mailbox.answer(Event::Committed(answer, began));
        });
    }

    /// Acknowledges, refuses or withholds a publish whose result is known.
    fn answered(
        &mut self,
        client: &mut Client,
        packet_id: PacketId,
        reply: Reply,
        uptake: Uptake,
    ) -> Result<(), End> {
        let lacks_room = uptake.lacks_room() && reply == Ok(Decision::Taken);
        if lacks_room {
            client.node.metrics.limited(Limited::FairShare);
        }
        if self.withholds_answer(client, packet_id, reply, lacks_room) {
            return Ok(());
        }
        if lacks_room {
            return refuse_to_store(
                client,
                Some(packet_id),
                "",
                NotStored::Refused(Limited::FairShare),
            );
        }
        let is_full = uptake <= Uptake::QueuesFull && reply == Ok(Decision::Taken);
        conclude(client, Some(packet_id), reply, is_full, "")
    }

    /// Keeps a QoS 2 message in the publisher's shard until its PUBREL: the same shard then sends
    /// it on, once.
    pub(super) fn store_unreleased(&mut self, client: &Client, publish: &PendingPublish) {
        let Some(packet_id) = publish.packet_id else {
            return;
        };
        if client.session.unreleased_bytes() > Some(UNRELEASED_BYTES_MAX) {
            self.release_early(client);
        }
        let handle = &client.handle;
        let topic = publish.message.publication.topic();
        self.order.note_unreleased(packet_id, topic, self.has_released());
        self.follows_backlog(&handle.node, &publish.message);
        let mut publication = publish.position.stamp(publish.stored(handle.client()));
        // The client could otherwise withhold its PUBREL until it has lost a value.
        if handle.node.cluster.has_claims() {
            let tenant = client.access.tenant.as_ref();
            let seen = tenant.and_then(|tenant| tenant.leave_topic(topic));
            publication.author = author_of(client, seen.as_ref().unwrap_or(topic), &publish.message);
        }
        let size = Size::new(publish.message.uncharged_bytes() as u64, 0);
        charge_routed(&handle.node.cluster, size);
        let command = inbound_command(handle, publication, packet_id);
        self.work.batches_under_way += 1;
        let began = Instant::now();
        let answer = DestinationAnswer {
            tickets: SmallVec::from_iter([packet_id]),
            reply: Ok(Decision::Taken),
            untaken: Some(Untaken::new()),
        };
        handle.propose(command, self.patience.role(), move |_| {
            Event::Committed(answer, began)
        });
    }

    /// Handles a PUBREL. A persistent session stores it before the PUBCOMP. While the shard's
    /// outbox is behind, clients take turns with one PUBREL each.
    pub(crate) fn release(&mut self, client: &mut Client, operation: &mut Operation, packet_id: PacketId) {
        if !client.session.is_durable() {
            return client.session.released(packet_id, &mut client.out);
        }
        let permits = client.handle.shards().outbox_permits(client.handle.shard);
        let permit = Arc::clone(&permits).try_acquire_owned().ok();
        if permit.is_some() || self.work.is_ending {
            return self.store_pubrel(client, packet_id, permit);
        }
        let mailbox = Arc::clone(&client.handle.mailbox);
        let mut permit = Box::pin(timeout(PERMIT_TIMEOUT, permits.acquire_owned()));
        operation.start(std::future::poll_fn(move |cx| {
            // An ending connection polls this again. A DISCONNECT may be behind the PUBREL.
            if mailbox.has_ended() {
                return Poll::Ready(Answer::Permitted(packet_id, None));
            }
            let permit = ready!(permit.as_mut().poll(cx));
            Poll::Ready(Answer::Permitted(packet_id, permit.ok().and_then(Result::ok)))
        }));
        operation.hold_message(true);
    }

    /// Moves a QoS 2 message to the outbox.
    pub(crate) fn store_pubrel(&mut self, client: &Client, id: PacketId, permit: Option<Permit>) {
        // Messages that were received before the PUBREL are proposed first.
        self.flush(&client.handle);
        self.order.note_released(id);
        let command = release_command(&client.handle, id);
        self.work.releases_under_way += 1;
        let released = Arc::clone(&self.released);
        let handle = &client.handle;
        let (shards, shard) = (Arc::clone(handle.shards()), handle.shard);
        handle.propose(command, self.patience.role(), move |response| {
            released.fetch_max(outbox_number(&response), Relaxed);
            if let Some(permit) = permit {
                shards.return_permit(shard, outbox_number(&response), permit);
            }
            Event::Released(id)
        });
    }

    /// Answers a PUBREL that is stored.
    pub(crate) fn released(&mut self, client: &mut Client, packet_id: PacketId) {
        self.work.releases_under_way -= 1;
        self.patience
            .note_answer(client.steady, client.session.unacknowledged());
        client.session.released(packet_id, &mut client.out);
    }
}

/// Answers a publish with the result of all its destinations, and records a failure. `is_full`
/// means that no queue had room for it.
pub(super) fn conclude(
    client: &mut Client,
    packet_id: Option<PacketId>,
    reply: Reply,
    is_full: bool,
    topic: &str,
) -> Result<(), End> {
    match reply {
        Err(fault) => return fail(client, packet_id, topic, fault),
        Ok(_) if is_full => {
            client.record_message(Failure::QueuesFull, topic);
            acknowledge(client, packet_id, Decision::OverQuota);
        }
        Ok(decision @ (Decision::Taken | Decision::NoSubscribers)) => {
            acknowledge(client, packet_id, decision)
        }
        Ok(decision) => {
            client.record_message(Failure::Rejected(decision), topic);
            return refuse(client, packet_id, decision, "a shard has refused the message");
        }
    }
    Ok(())
}

/// Handles a fault that has kept a message from its receivers. The connection ends, so that the
/// client repeats the message, unless it has QoS 0 or the client reads error codes.
#[cold]
pub(in crate::connection) fn fail(
    client: &mut Client,
    packet_id: Option<PacketId>,
    topic: &str,
    fault: Fault,
) -> Result<(), End> {
    if packet_id.is_some() && !(client.is_v5() && client.wants_fault_codes()) {
        return Err(End::Fault(fault));
    }
    client.record_message(Failure::Fault(fault), topic);
    if let Some(packet_id) = packet_id {
        client
            .session
            .publish_done(packet_id, fault.code(), &mut client.out);
    }
    Ok(())
}

/// Refuses a message. Before MQTT 5.0, any acknowledgement means success, so the connection ends
/// instead.
pub(super) fn refuse(
    client: &mut Client,
    packet_id: Option<PacketId>,
    decision: Decision,
    detail: &'static str,
) -> Result<(), End> {
    if packet_id.is_some() && !client.is_v5() {
        return Err(End::Protocol(ProtocolError::new(decision.code(), detail)));
    }
    acknowledge(client, packet_id, decision);
    Ok(())
}

/// Refuses a message that has control characters. Before MQTT 5.0, it is dropped like a denied one:
/// after a close, its client would repeat it for ever, and get no later message through.
#[cold]
pub(super) fn refuse_text(client: &mut Client, publish: &PendingPublish) -> Result<(), End> {
    let topic = publish.message.publication.topic().as_str();
    let decision = if mqtt_codec::has_disallowed(topic) {
        Decision::InvalidTopic
    } else {
        Decision::Refused
    };
    client.record_message(Failure::ControlCharacters(decision), topic);
    if client.is_v5() || client.node.config.auth.deny_action == DenyAction::Disconnect {
        return refuse(client, publish.packet_id, decision, CONTROL_CHARACTERS);
    }
    client.node.metrics.lost(Loss::ControlCharacters, client.id(), 1);
    acknowledge(client, publish.packet_id, decision);
    Ok(())
}

/// Refuses a repeated message whose topic is not known.
#[cold]
pub(in crate::connection) fn refuse_alias(client: &mut Client, packet_id: PacketId) {
    client.record_message(Failure::UnknownAlias, "");
    client.node.metrics.lost(Loss::UnknownAlias, client.id(), 1);
    acknowledge(client, Some(packet_id), Decision::InvalidTopic);
}

/// Refuses a message whose topic or properties exceed a limit. The connection ends if there is no
/// acknowledgement that can carry the reason code.
#[cold]
pub(in crate::connection) fn refuse_beyond_limit(
    client: &mut Client,
    packet_id: Option<PacketId>,
    error: ProtocolError,
) -> Result<(), End> {
    let (Some(packet_id), true) = (packet_id, client.is_v5()) else {
        return Err(End::Protocol(error));
    };
    if let Some(limit) = error.limit {
        client.node.metrics.exceeded(limit);
    }
    client.record_message(Failure::BeyondLimit(error), "");
    client
        .session
        .publish_done(packet_id, error.reason_code, &mut client.out);
    Ok(())
}

/// Answers a message that is not stored, and records that.
pub(super) fn refuse_to_store(
    client: &mut Client,
    packet_id: Option<PacketId>,
    topic: &str,
    cause: NotStored,
) -> Result<(), End> {
    match cause {
        NotStored::Behind(limited) => fail(client, packet_id, topic, Fault::Behind(limited)),
        NotStored::Refused(limited) => {
            client.record_message(Failure::NotStored(limited), topic);
            refuse(client, packet_id, Decision::OverQuota, limited.lack_of_room())
        }
    }
}

pub(super) fn acknowledge(client: &mut Client, packet_id: Option<PacketId>, decision: Decision) {
    if let Some(packet_id) = packet_id {
        client
            .session
            .publish_done(packet_id, decision.code(), &mut client.out);
    }
}
