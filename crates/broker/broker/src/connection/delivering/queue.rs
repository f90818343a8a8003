//! The replicated queue of a persistent session: fetches its messages, and stores the client's
//! acknowledgements.
//!
//! A message stays in the queue until its delivery is *finished* (acknowledged or skipped), and the
//! session's shard has committed that. Finished deliveries are proposed in batches, so a crash may
//! repeat some. A PUBREC is always committed before its PUBREL is sent.
//!
//! A *copy* is a retained message that was queued for a new subscription. It is skipped if the
//! client already has a newer value. A *round* is a periodic batch of proposals: one that `Joins`
//! waits for it, and one that `Skips` is sent at once.

use std::num::NonZeroU64;

use cluster::proto::{self, ReceiptKind, SequenceRange, shard_command::Command};
use cluster::{Fetch, LONG_ROUND, RoundRole};
use mqtt_session::{Delivery, DeliveryEnd, DeliveryOutcome};
use smallvec::SmallVec;

use super::Delivering;
use crate::connection::subscribing::Subscriptions;
use crate::connection::{Client, End, Operation, next_commit_ms};
use crate::routing::mailbox::{Close, Event};
use crate::routing::message::{from_stored, qos_of};

/// Messages fetched from the replicated queue at once.
const FETCH_MESSAGES: usize = 256;
/// The most bytes in a fetch, on a fast network link.
const FETCH_BYTES: usize = 512 * 1024;
/// The most finished deliveries that may wait to be proposed.
const FINISHED_MAX: usize = 1000;
/// The value of `Work::collects_until` while a request awaits the receipt of a sent message.
const AWAITED: u64 = u64::MAX;

impl Delivering {
    pub(crate) fn queue_grew(&mut self) {
        self.work.pull = true;
    }

    /// Stops fetching while a SUBSCRIBE or UNSUBSCRIBE changes the queue.
    pub(crate) fn pause_queue(&mut self) {
        self.work.is_queue_paused = true;
    }

    pub(crate) fn resume_queue(&mut self) {
        self.work.is_queue_paused = false;
    }

    /// Whether the queue has no unsent messages before this number.
    pub(crate) fn has_sent_before(&self, sequence: u64) -> bool {
        self.sent_to >= sequence
    }

    /// Fetches messages, as far as the client's window has room. Returns true after a batch of which
    /// nothing was sent: millions of such messages may follow, so other tasks get their turn.
    pub(super) fn pull(
        &mut self,
        client: &mut Client,
        subscriptions: &mut Subscriptions,
        operation: &Operation,
    ) -> Result<bool, End> {
        let out_max = client.out_max();
        while self.work.pull
            && !self.work.is_queue_paused
            && client.out.len() < out_max
            && client.session.send_quota() > 0
            && (!self.work.needs_packet_id || client.session.has_free_packet_id(self.fetch_from))
            && self.paced_until(client).is_none()
        {
            self.work.needs_packet_id = false;
            match self.fetch(client) {
                Fetch::Gone => return Err(End::Closed(Close::TakenOver)),
                Fetch::Loading => self.work.pull = false,
                Fetch::Ready {
                    messages,
                    next_sequence,
                } if messages.is_empty() => {
                    self.work.pull = false;
                    self.sent_to = self.sent_to.max(next_sequence);
                    self.finish_check(client, subscriptions, next_sequence);
                    self.copies_fetched(usize::MAX);
                    // A SUBSCRIBE under way, or a further page of retained messages, may still add
                    // copies.
                    let may_follow = operation.is_running() || self.work.cursors.is_some();
                    let superseded = &mut self.work.superseded;
                    superseded.in_queue &= may_follow || superseded.lacks_copies(next_sequence);
                }
                Fetch::Ready {
                    messages,
                    next_sequence,
                } => {
                    self.fetch_from = next_sequence;
                    self.catch_up_with_mailbox(client);
                    let written = client.out.len();
                    for queued in messages {
                        if self.passes_by(client, &queued) {
                            continue;
                        }
                        let is_qos_2 = queued.received || queued.qos == 2;
                        if is_qos_2 && !client.session.has_free_packet_id(queued.sequence) {
                            self.work.needs_packet_id = true;
                            self.fetch_from = queued.sequence;
                            break;
                        }
                        self.sent_to = queued.sequence;
                        self.release_postponed(client);
                        if !self.release_before(client, &queued.publication) {
                            self.fetch_from = queued.sequence;
                            break;
                        }
                        self.send_queued(client, subscriptions, queued);
                    }
                    self.sent_to = self.fetch_from;
                    if client.out.len() == written {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn fetch(&self, client: &Client) -> Fetch {
        let (messages, bytes) = match &self.limiter {
            Some(limiter) => limiter.room(client.steady),
            None => (usize::MAX, usize::MAX),
        };
        let messages_max = client.session.send_quota().min(FETCH_MESSAGES).min(messages);
        let bytes_max = FETCH_BYTES.min(bytes).min(client.line_room as usize);
        let handle = &client.handle;
        if self.awaits_copies() {
            handle.shards().forget_queue_end(client.id(), handle.epoch);
        }
        handle.shards().fetch(
            client.id(),
            handle.epoch,
            self.fetch_from,
            messages_max,
            bytes_max,
        )
    }

    fn send_queued(
        &mut self,
        client: &mut Client,
        subscriptions: &mut Subscriptions,
        mut queued: cluster::Queued,
    ) {
        let missed = self.release_held(&queued);
        if queued.received {
            client.session.send_pubrel(queued.sequence, &mut client.out);
            return;
        }
        let Some(message) = from_stored(&queued.publication) else {
            return;
        };
        let qos = qos_of(u32::from(queued.qos));
        if queued.qos == 1 && client.node.dispatcher.tracked.is_awaited(&message) {
            self.work.collects_until = AWAITED;
        }
        // Only a copy of a retained message has RETAIN in the queue but not in the message.
        let is_copy = queued.retain && !message.retain;
        self.copies_fetched(usize::from(is_copy));
        let topic = queued.publication.topic.as_str();
        // A copy stored by another broker version has no publisher; it is not a new value.
        let is_published = !(queued.retain && queued.publication.publisher.is_empty());
        let is_new_value = message.retain && is_published && self.awaits_copies();
        let delivery = client.seen(Delivery {
            publication: message.publication,
            qos,
            retain: queued.retain,
            subscription_ids: SmallVec::from_vec(std::mem::take(&mut queued.subscription_ids)),
            expires_at: message.expires_at.map(u64::from),
            share: None,
        });
        // Access rules may have changed since it was queued.
        let queued_at_ms = if is_copy { 0 } else { queued.publication.as_of_ms };
        let delivery = delivery.filter(|delivery| client.may_receive(delivery, queued_at_ms));
        if delivery.is_none() && self.hold(client, subscriptions, &queued) {
            return;
        }
        if missed > 0 {
            client.session.miss_before(queued.sequence, missed);
        }
        if is_copy && self.work.superseded.replaces(topic, &queued.publication.payload) {
            return client
                .session
                .skip_durable(queued.sequence, DeliveryEnd::Outdated);
        }
        let Some(delivery) = delivery else {
            client.session.skip_durable(queued.sequence, DeliveryEnd::Denied);
            return;
        };
        if client.session.has_redeliveries() {
            let control_characters = &client.node.metrics.control_characters;
            control_characters.detect(&queued.publication.publisher, &delivery.publication);
        }
        let now = client.now_for(delivery.expires_at);
        let outcome = client
            .session
            .send_durable(queued.sequence, &delivery, now, &mut client.out);
        let sent = &delivery.publication;
        self.note(client, outcome, topic, qos, sent.payload_len(), sent.size());
        if is_new_value && outcome == DeliveryOutcome::Sent {
            self.work
                .superseded
                .note(topic, &queued.publication.payload, &client.node.metrics);
        }
    }

    /// Handles a PUBREC. A persistent session stores it before the PUBREL.
    pub(crate) fn store_pubrec(&mut self, client: &mut Client, sequence: u64) {
        if client.session.is_durable() {
            self.work.received.push(sequence);
        } else {
            client.session.pubrec_stored(sequence, &mut client.out);
        }
    }

    /// After a read from the socket: proposes its PUBRECs, and the finished deliveries if their
    /// time has come.
    pub(crate) fn flush_acknowledgements(&mut self, client: &mut Client) {
        if !self.work.received.is_empty() {
            let sequences = std::mem::take(&mut self.work.received);
            let command = Command::Receive(proto::Receive {
                client: client.id().to_string(),
                epoch: client.handle.epoch.0,
                sequences: sequences.clone(),
            });
            client.handle.propose(command, RoundRole::Skips, move |_| {
                Event::ReceivedStored(sequences)
            });
        }
        if !client.session.has_finished() {
            return;
        }
        if self.work.collects_until == AWAITED {
            if client.session.in_flight() == 0 {
                self.work.collects_until = 0;
            }
            return self.propose_finished(client, RoundRole::Starts);
        }
        let is_alone = client.session.finished_count() == 1 && client.steady >= self.work.collects_until;
        self.work.collects_until = client.steady + LONG_ROUND.as_millis() as u64;
        if is_alone && self.work.acknowledge_at.is_none() && !has_many_finished(client) {
            // A single acknowledgement shares the shard's next log entry.
            let command = take_acknowledgements(client);
            return client
                .handle
                .shards()
                .propose_soon(client.handle.shard, command, LONG_ROUND);
        }
        let next_commit = NonZeroU64::new(next_commit_ms(client.steady)).unwrap_or(NonZeroU64::MIN);
        let at = self.work.acknowledge_at.get_or_insert(next_commit).get();
        if client.steady >= at || has_many_finished(client) {
            self.acknowledge_finished(client);
        }
    }

    /// Removes finished deliveries from the queue.
    pub(crate) fn acknowledge_finished(&mut self, client: &mut Client) {
        if client.session.has_finished() {
            self.propose_finished(client, RoundRole::Joins);
        }
    }

    fn propose_finished(&mut self, client: &mut Client, mut role: RoundRole) {
        self.work.acknowledge_at = None;
        if has_many_finished(client) {
            role = RoundRole::Skips;
        }
        let command = take_acknowledgements(client);
        let handle = &client.handle;
        handle.shards().propose_soon_as(handle.shard, command, role);
    }
}

/// The command that removes the finished deliveries from the queue.
fn take_acknowledgements(client: &mut Client) -> proto::ShardCommand {
    let finished = client.session.take_finished();
    let mut outcomes = Vec::new();
    if finished.iter().any(|(.., end)| *end != DeliveryEnd::Acknowledged) {
        outcomes.extend(finished.iter().map(|(.., end)| i32::from(outcome_of(*end))));
    }
    // Lost acknowledgements mean repeated deliveries with DUP, which QoS 1 allows. With QoS 2, the
    // stored PUBREC prevents a second PUBLISH.
    cluster::command(Command::Acknowledge(proto::Acknowledge {
        client: client.id().to_string(),
        epoch: client.handle.epoch.0,
        outcomes,
        holds_denied: None,
        ranges: finished
            .into_iter()
            .map(|(first, last, _)| SequenceRange { first, last })
            .collect(),
    }))
}

/// Whether finished deliveries have to be stored at once. They take up room in the queue until
/// then.
fn has_many_finished(client: &Client) -> bool {
    let messages_max = client.node.live().session.queue_messages_max;
    let room = messages_max.saturating_add(client.session.send_quota_max());
    client.session.finished_count() >= (room / 2).clamp(1, FINISHED_MAX) as u64
}

fn outcome_of(end: DeliveryEnd) -> ReceiptKind {
    match end {
        DeliveryEnd::Acknowledged => ReceiptKind::Delivered,
        DeliveryEnd::Refused => ReceiptKind::Refused,
        DeliveryEnd::TooLarge => ReceiptKind::TooLarge,
        DeliveryEnd::Outdated => ReceiptKind::Expired,
        DeliveryEnd::Denied => ReceiptKind::Denied,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mqtt_codec::{Acknowledgement, Packet, PacketId, ProtocolVersion, ReasonCode};

    use crate::connection::testing::connect;
    use crate::routing::message::{from_stored, to_stored};
    use crate::routing::receipts::ID_PROPERTY;
    use crate::routing::sender_properties::replace;
    use crate::testing::{message, node_with};

    fn command(sequence: u64, id: &str) -> cluster::Queued {
        let stored = message("p", "commands/door", "open", 1).publication.unwrap();
        let mut live = from_stored(&stored).unwrap();
        replace(&mut live.publication, &[(ID_PROPERTY, Some(id))]);
        cluster::Queued {
            sequence,
            publication: Arc::new(to_stored(&live, "p")),
            qos: 1,
            retain: false,
            subscription_ids: Vec::new(),
            received: false,
            from_share: false,
            missed: 0,
        }
    }

    #[tokio::test]
    async fn acknowledgements_are_collected_unless_a_request_awaits_one() {
        let mut config = config::Config::default();
        config.mqtt.receipts = vec!["commands/#".to_owned()];
        let (_files, node) = node_with(config).await;
        let (mut connection, _door) = connect(&node, "door", ProtocolVersion::V5, false).await;
        let connection = &mut *connection;
        let mut uncommitted = Vec::new();
        for (number, id) in (1_u16..).zip(["1", "2", "3", "w4", "w5", "6", "7"]) {
            let subscriptions = &mut connection.attachment.subscriptions;
            let queued = command(u64::from(number - 1), id);
            connection
                .delivering
                .send_queued(&mut connection.client, subscriptions, queued);
            let ack = Acknowledgement::new(PacketId::new(number).unwrap(), ReasonCode::Success);
            let client = &mut connection.client;
            let handled = client
                .session
                .handle(Packet::PubAck(ack), client.steady, &mut client.out);
            assert!(handled.is_ok());
            connection.delivering.flush_acknowledgements(client);
            uncommitted.push(client.session.finished_count());
        }
        assert_eq!(uncommitted, [0, 1, 2, 0, 0, 0, 1]);
    }
}
