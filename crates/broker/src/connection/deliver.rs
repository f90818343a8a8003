//! Delivery: from the mailbox, the replicated queue and retained messages to the client's socket.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use cluster::Fetch;
use mqtt_codec::{QoS, WriteQueue};
use mqtt_session::{Delivery, DeliveryOutcome, DeliveryRef};
use smallvec::SmallVec;
use tokio::io::AsyncWrite;

use crate::auth::client_access::Denied;
use crate::limits::queue_memory::LARGE_BYTES;
use crate::routing::mailbox::{Batch, Close, DeliveryOptions, Event, Flags, LiveMessage};
use crate::routing::message::{from_stored, qos_of};

use super::refused_messages::Failure;
use super::{Connection, End, OUT_MAX, OUT_SHORT_MAX, Stream};

/// Messages and bytes fetched from the replicated queue at once.
const FETCH_MESSAGES: usize = 256;
const FETCH_BYTES: usize = 512 * 1024;

impl<S: Stream> Connection<S> {
    /// Handles events from the mailbox, as long as the socket has room for messages.
    pub(super) fn poll_mailbox(&mut self, cx: &mut Context<'_>, now: u64) -> Result<bool, End> {
        let out_max = self.out_max();
        if self.out.len() >= out_max {
            let flags = self.attachment.mailbox.peek(cx.waker());
            self.follow(flags)?;
            return self.take_answers(now);
        }
        let mut events = std::mem::take(&mut self.events);
        let flags = self.attachment.mailbox.take(&mut events, cx.waker());
        let any = !events.is_empty();
        let mut failed = false;
        let mut waiting = events.drain(..);
        while self.out.len() < out_max
            && let Some(event) = waiting.next()
        {
            failed |= self.event(event, now).is_err();
        }
        if waiting.len() > 0 {
            self.attachment.mailbox.put_back(waiting);
        } else {
            drop(waiting);
        }
        self.events = events;
        if failed && flags.close.is_none() {
            return Err(End::Unavailable);
        }
        self.follow(flags)?;
        self.pull |= flags.queue_grew;
        Ok(any)
    }

    fn follow(&mut self, flags: Flags) -> Result<(), End> {
        if let Some(close) = flags.close {
            return Err(End::Closed(close));
        }
        if let Some(kept) = flags.shed_to {
            self.shed(kept);
        }
        match flags.recheck {
            true => self.recheck(),
            false => Ok(()),
        }
    }

    /// Handles the answers to large publishes although the socket is full, because other
    /// connections may wait for their memory.
    fn take_answers(&mut self, now: u64) -> Result<bool, End> {
        if self.upload.is_none() || self.batches_under_way + self.releases_under_way == 0 {
            return Ok(false);
        }
        let answers = self.attachment.mailbox.take_answers();
        let any = !answers.is_empty();
        for answer in answers {
            self.event(answer, now).map_err(|()| End::Unavailable)?;
        }
        Ok(any)
    }

    /// Bytes that may wait for the socket. Beyond that, messages wait in the mailbox.
    pub(super) fn out_max(&self) -> usize {
        match self.node.quotas.memory.is_short() {
            true => OUT_SHORT_MAX,
            false => OUT_MAX,
        }
    }

    pub(super) fn event(&mut self, event: Event, now: u64) -> Result<(), ()> {
        match event {
            Event::Deliver { batch, grant } => {
                self.deliver_batch(&batch, &grant, now);
                if let Some(from) = batch.measured_from {
                    self.node.metrics.delivery_duration.record(from.elapsed());
                }
            }
            Event::DeliverOne(mut delivery) => {
                if self.has_to_wait(delivery.qos) || delivery.publication.payload_len() >= LARGE_BYTES {
                    delivery.publication = self.queued.keep(&delivery.publication);
                }
                self.deliver(*delivery, now);
            }
            Event::Committed {
                packet_ids,
                reason_code,
                without_room,
                began,
            } => {
                self.batches_under_way -= 1;
                // The first publish of a batch stands for all of them.
                let exactly_once = packet_ids.first().is_some_and(|id| self.session.is_qos_2(*id));
                if !packet_ids.is_empty() {
                    self.node.metrics.ack_duration[usize::from(exactly_once)].record(began.elapsed());
                }
                for packet_id in packet_ids {
                    let has_room = !without_room.contains(&packet_id);
                    self.committed(packet_id, reason_code, has_room)?;
                }
            }
            Event::ReceivedStored(sequences) => {
                for sequence in sequences {
                    self.session.pubrec_stored(sequence, &mut self.out);
                }
            }
            Event::Released(packet_id) => {
                self.releases_under_way -= 1;
                self.session.released(packet_id, &mut self.out);
            }
            Event::Failed => return Err(()),
        }
        Ok(())
    }

    /// Writes packets to the socket.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut any = false;
        while !self.out.is_empty() {
            match poll_write_queue(Pin::new(&mut self.stream), cx, &mut self.out) {
                Poll::Ready(Ok(0)) | Poll::Ready(Err(_)) => return Err(End::Lost),
                Poll::Ready(Ok(written)) => {
                    self.tally.sent.bytes += written as u64;
                    self.sent_bytes.add(written);
                    if self.out.len() + written >= OUT_MAX {
                        // Reading waits for this download.
                        self.received_bytes.add(written);
                    }
                    any = true;
                }
                Poll::Pending => {
                    self.trace_written();
                    return Ok(any);
                }
            }
        }
        self.trace_written();
        match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Ready(Err(_)) => Err(End::Lost),
            _ => Ok(any),
        }
    }

    /// Applies changed rules to a client with a wide subscription: messages that are no longer
    /// allowed are not sent, wherever they wait.
    pub(super) fn reauthorize_queued(&mut self) {
        self.access
            .filter_deliveries(&self.attachment.mailbox.receive_filter);
        self.node.dispatcher.router.renew_routes();
        self.access.judges_each = true;
        let access = &self.access;
        let dropped = self
            .session
            .retain_queued(|delivery| access.may_receive(delivery.publication.topic()));
        for _ in 0..dropped {
            self.node.metrics.denied(Denied::Deliver);
        }
    }

    pub(super) fn deliver_batch(&mut self, batch: &Arc<Batch>, grant: &DeliveryOptions, now: u64) {
        let goes_as_it_is =
            self.access.tenant.is_none() && self.delivery_limiter.is_none() && !self.access.judges_each;
        for (number, message) in batch.messages.iter().enumerate() {
            let LiveMessage {
                publication,
                qos,
                retain,
                expires_at,
            } = message;
            let qos = (*qos).min(grant.qos);
            // A durable session gets messages above QoS 0 from its replicated queue.
            if self.session.is_durable() && qos > QoS::AtMostOnce {
                continue;
            }
            let is_value = *retain && self.awaits_copies();
            let retain = *retain && grant.retain_as_published;
            let follows = batch
                .follows
                .filter(|follows| message.qos == QoS::AtMostOnce && self.would_overtake(*follows));
            // Fast path: most messages are encoded without being copied.
            if goes_as_it_is && follows.is_none() && self.session.may_send(qos) {
                let sending = DeliveryRef {
                    publication,
                    qos,
                    retain,
                    subscription_ids: &grant.subscription_ids,
                    expires_at: *expires_at,
                };
                let outcome = self.session.send_now(sending, now, &mut self.out);
                let topic = publication.topic().as_str();
                self.note(outcome, topic, qos, publication.payload_len(), publication.size());
                if is_value && outcome == DeliveryOutcome::Sent {
                    let payload = publication.payload_slice();
                    self.superseded.note(topic, payload);
                }
                continue;
            }
            let kept = if follows.is_some() || self.has_to_wait(qos) {
                batch.compact(&self.queued)
            } else {
                batch
            };
            let delivery = Delivery {
                publication: kept.messages[number].publication.clone(),
                qos,
                retain,
                subscription_ids: grant.subscription_ids.clone(),
                expires_at: *expires_at,
                share: None,
            };
            match follows {
                Some(follows) => self.hold(delivery, is_value, follows),
                None => self.deliver_live(delivery, is_value, now),
            }
        }
    }

    /// Delivers a message from a publisher. `is_value`: it replaces a retained one on its way here.
    pub(super) fn deliver_live(&mut self, delivery: Delivery, is_value: bool, now: u64) {
        let value = is_value.then(|| delivery.publication.clone());
        if let (true, Some(value)) = (self.deliver(delivery, now), value) {
            self.superseded
                .note(value.topic().as_str(), value.payload_slice());
        }
    }

    /// Whether copies of retained messages are on their way to the client.
    fn awaits_copies(&self) -> bool {
        self.superseded.may_have_copies() || self.cursors.is_some() || !self.retained.is_empty()
    }

    /// Whether a message of this QoS would be queued in the session.
    fn has_to_wait(&self, qos: QoS) -> bool {
        qos > QoS::AtMostOnce && (self.paced_until().is_some() || !self.session.may_send(qos))
    }

    /// Sends or queues a message. One that has to wait comes from `HeldMemory::keep`. False: the
    /// client does not get it.
    pub(super) fn deliver(&mut self, delivery: Delivery, now: u64) -> bool {
        let Some(delivery) = self.seen(delivery) else {
            return false;
        };
        if self.access.judges_each && !self.access.may_receive(delivery.publication.topic()) {
            self.node.metrics.denied(Denied::Deliver);
            return false;
        }
        let (qos, publication) = (delivery.qos, &delivery.publication);
        let (payload, size) = (publication.payload_len(), publication.size());
        if qos == QoS::AtMostOnce && self.paced_until().is_some() {
            self.node.metrics.dropped_rate_limited.increment(1);
            return false;
        }
        let (waits, mailbox) = (self.has_to_wait(qos), &self.attachment.mailbox);
        if waits
            && !self
                .queued
                .has_room(self.session.queued().1 + size, qos, mailbox.caused_shortage())
        {
            // The queue memory of the node is used up.
            self.node.metrics.dropped_queue_full.increment(1);
            return false;
        }
        let outcome = match waits {
            true => self.session.deliver_later(delivery),
            false => self.session.deliver(delivery, now, &mut self.out),
        };
        self.note(outcome, "", qos, payload, size);
        matches!(outcome, DeliveryOutcome::Sent | DeliveryOutcome::Queued)
    }

    /// Translates a message from the tenant's topic space. `None`: it is not for this tenant.
    #[inline]
    pub(super) fn seen(&self, delivery: Delivery) -> Option<Delivery> {
        let Some(tenant) = &self.access.tenant else {
            return Some(delivery);
        };
        let publication = tenant.leave(delivery.publication);
        if publication.is_none() {
            self.node.metrics.denied(Denied::Deliver);
        }
        publication.map(|publication| Delivery {
            publication,
            ..delivery
        })
    }

    /// When the client may be sent the next message; `None`: now.
    pub(super) fn paced_until(&self) -> Option<u64> {
        self.delivery_limiter.as_ref()?.waits_until(self.steady)
    }

    /// Whether there may be messages that wait for the client.
    pub(super) fn has_waiting(&self) -> bool {
        self.pull
            || self.attachment.borrowing.is_some()
            || self.session.queued().0 > 0
            || !self.retained.is_empty()
    }

    /// Counts the outcome of a delivery. `topic` is empty if the session has taken the message.
    pub(super) fn note(
        &mut self,
        outcome: DeliveryOutcome,
        topic: &str,
        qos: QoS,
        payload: usize,
        size: usize,
    ) {
        let metrics = &self.node.metrics;
        match outcome {
            DeliveryOutcome::Sent => {
                self.tally.sent.messages[qos as usize] += 1;
                self.tally.sent.payload_bytes += payload as u64;
                if let Some(limiter) = &mut self.delivery_limiter
                    && let Some(limited) = limiter.charge(size, self.steady)
                {
                    metrics.limited(limited);
                }
            }
            DeliveryOutcome::Queued => {}
            DeliveryOutcome::TooLarge => {
                metrics.dropped_too_large.increment(1);
                self.record_message(Failure::OversizedDelivery, topic);
            }
            DeliveryOutcome::Expired => metrics.dropped_expired.increment(1),
            DeliveryOutcome::QueueFull(dropped) => metrics.dropped_queue_full.increment(dropped as u64),
        }
    }

    /// Sends queued and then retained messages, as far as window, socket and rate limits allow.
    pub(super) fn send_waiting(&mut self, now: u64) {
        let out_max = self.out_max();
        self.release_held(now);
        while self.out.len() < out_max && self.session.queued().0 > 0 && self.paced_until().is_none() {
            let Some((outcome, qos, payload, size)) = self.session.send_next(now, &mut self.out) else {
                break;
            };
            self.note(outcome, "", qos, payload, size);
            self.release_held(now);
        }
        while self.out.len() < out_max && self.session.queued().0 == 0 && self.paced_until().is_none() {
            let Some(next) = self.retained.front() else {
                self.retained.shrink_to_fit();
                if !self.awaits_copies() {
                    self.superseded.clear();
                }
                return;
            };
            let copy = &next.publication;
            if self
                .superseded
                .replaces(copy.topic().as_str(), copy.payload_slice())
            {
                self.retained.pop_front();
                continue;
            }
            if next.qos > QoS::AtMostOnce && self.session.send_quota() == 0 {
                return;
            }
            if let Some(delivery) = self.retained.pop_front() {
                self.deliver(delivery, now);
            }
        }
    }

    /// Fetches messages from the replicated queue, as far as the client's window has room.
    pub(super) fn pull(&mut self, now: u64) -> Result<(), End> {
        let out_max = self.out_max();
        while self.pull
            && self.may_pull
            && self.out.len() < out_max
            && self.session.send_quota() > 0
            && self.session.has_free_packet_id(self.fetch_from)
            && self.paced_until().is_none()
        {
            let limiter = self.delivery_limiter.as_ref();
            let (messages, bytes) =
                limiter.map_or((usize::MAX, usize::MAX), |limiter| limiter.room(self.steady));
            let messages_max = self.session.send_quota().min(FETCH_MESSAGES).min(messages);
            let bytes_max = FETCH_BYTES.min(bytes);
            let (client, epoch) = (&self.attachment.client, self.attachment.epoch);
            match self
                .node
                .cluster
                .shards()
                .fetch(client, epoch, self.fetch_from, messages_max, bytes_max)
            {
                Fetch::Gone => return Err(End::Closed(Close::TakenOver)),
                Fetch::Loading => self.pull = false,
                Fetch::Ready {
                    messages,
                    next_sequence,
                } if messages.is_empty() => {
                    (self.pull, self.sent_to) = (false, self.sent_to.max(next_sequence));
                    self.copies_fetched(usize::MAX);
                    // A SUBSCRIBE under way, or a further page, may still add copies.
                    self.superseded.in_queue &= self.operation.is_some() || self.cursors.is_some();
                }
                Fetch::Ready {
                    messages,
                    next_sequence,
                } => {
                    self.fetch_from = next_sequence;
                    for queued in messages {
                        if !self.session.has_free_packet_id(queued.sequence) {
                            self.fetch_from = queued.sequence;
                            break;
                        }
                        self.sent_to = queued.sequence;
                        self.release_held(now);
                        self.send_queued(queued, now);
                    }
                    self.sent_to = self.fetch_from;
                }
            }
        }
        Ok(())
    }

    fn send_queued(&mut self, queued: cluster::Queued, now: u64) {
        if queued.received {
            self.session.send_pubrel(queued.sequence, &mut self.out);
            return;
        }
        let Some(message) = from_stored(&queued.publication) else {
            return;
        };
        let qos = qos_of(u32::from(queued.qos));
        // Only a copy of a retained message has RETAIN in the queue but not in the message.
        let is_copy = queued.retain && !message.retain;
        self.copies_fetched(usize::from(is_copy));
        let topic = queued.publication.topic.as_str();
        if is_copy && self.superseded.replaces(topic, &queued.publication.payload) {
            return self.session.skip_durable(queued.sequence);
        }
        // A copy stored by another version has no publisher; it is not a new value.
        let is_published = !(queued.retain && queued.publication.publisher.is_empty());
        let is_value = message.retain && is_published && self.awaits_copies();
        let delivery = self.seen(Delivery {
            publication: message.publication,
            qos,
            retain: queued.retain,
            subscription_ids: SmallVec::from_vec(queued.subscription_ids),
            expires_at: message.expires_at,
            share: None,
        });
        // Rules may have changed since it was queued.
        let Some(delivery) = delivery.filter(|delivery| self.may_receive(delivery)) else {
            self.session.skip_durable(queued.sequence);
            return;
        };
        let (payload, size) = (delivery.publication.payload_len(), delivery.publication.size());
        let outcome = self
            .session
            .send_durable(queued.sequence, &delivery, now, &mut self.out);
        self.note(outcome, topic, qos, payload, size);
        if is_value && outcome == DeliveryOutcome::Sent {
            self.superseded.note(topic, &queued.publication.payload);
        }
    }

    pub(super) fn may_receive(&self, delivery: &Delivery) -> bool {
        let topic = delivery.publication.topic();
        let may_receive = self.access.may_receive(topic);
        match may_receive {
            true => {}
            // Expected with a wide subscription: count it, but do not log each one.
            false if self.attachment.mailbox.receive_filter.is_set() => {
                self.node.metrics.denied(Denied::Deliver);
            }
            false => self
                .node
                .audit
                .denied(&self.access, Denied::Deliver, topic.as_str()),
        }
        may_receive
    }
}

/// Writes the front of the queue. A single piece takes `send`, which costs less than `writev`.
fn poll_write_queue(
    stream: Pin<&mut impl AsyncWrite>,
    cx: &mut Context<'_>,
    out: &mut WriteQueue,
) -> Poll<std::io::Result<usize>> {
    if out.chunk().len() < out.len() {
        return tokio_util::io::poll_write_buf(stream, cx, out);
    }
    let written = ready!(stream.poll_write(cx, out.chunk()))?;
    out.advance(written);
    Poll::Ready(Ok(written))
}

#[cfg(test)]
mod tests {
    use cluster::proto::{self, shard_command::Command};
    use mqtt_codec::{DecodeLimits, Decoder, Packet, ProtocolVersion};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::connection::testing::connect;
    use crate::testing::{grant, message, node};

    fn value(topic: &str, payload: &str, retain: bool) -> LiveMessage {
        let stored = message("p", topic, payload, 0).publication.unwrap();
        LiveMessage {
            retain,
            ..from_stored(&stored).unwrap()
        }
    }

    fn copy(topic: &str, payload: &str) -> Delivery {
        Delivery {
            publication: value(topic, payload, true).publication,
            qos: QoS::AtMostOnce,
            retain: true,
            subscription_ids: SmallVec::new(),
            expires_at: None,
            share: None,
        }
    }

    /// Topics and payloads of what was sent, behind the CONNACK.
    fn sent(connection: &mut Connection<DuplexStream>) -> Vec<(String, String)> {
        let mut decoder = Decoder::client(ProtocolVersion::V5, DecodeLimits::default());
        let mut bytes = connection.out.copy_behind(0);
        let mut sent = Vec::new();
        while let Some(packet) = decoder.decode(&mut bytes).unwrap() {
            if let Packet::Publish(publish) = packet {
                let payload = String::from_utf8(publish.publication.payload().to_vec()).unwrap();
                sent.push((publish.publication.topic().to_string(), payload));
            }
        }
        sent
    }

    fn texts<const N: usize>(expected: [(&str, &str); N]) -> Vec<(String, String)> {
        let owned = |(topic, payload): (&str, &str)| (topic.to_owned(), payload.to_owned());
        expected.map(owned).into()
    }

    #[tokio::test]
    async fn a_copy_of_a_retained_message_does_not_come_behind_the_value_that_replaced_it() {
        let (_files, node) = node().await;
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
        connection
            .retained
            .extend([copy("t/1", "old"), copy("t/2", "old"), copy("t/3", "old")]);
        let live = [value("t/1", "new", true), value("t/2", "event", false)];
        let batch = Arc::new(Batch::new(live.into_iter().collect(), None));

        connection.deliver_batch(&batch, &grant(QoS::AtMostOnce), 0);
        connection.superseded.begin_reading();
        connection.superseded.read_anew("t/3", 1);
        connection.send_waiting(0);

        let expected = [("t/1", "new"), ("t/2", "event"), ("t/2", "old"), ("t/3", "old")];
        assert_eq!(sent(&mut connection), texts(expected));
    }

    #[tokio::test]
    async fn who_asks_again_for_a_retained_message_gets_it_again() {
        let (_files, node) = node().await;
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, true).await;
        connection
            .retained
            .extend([copy("t/1", "old"), copy("t/2", "old")]);
        let batch = Arc::new(Batch::new(
            [value("t/2", "new", true)].into_iter().collect(),
            None,
        ));
        connection.deliver_batch(&batch, &grant(QoS::AtMostOnce), 0);

        connection.superseded.begin_reading();
        connection.superseded.read_anew("t/2", 1);
        connection.superseded.end_reading();
        connection.retained.push_back(copy("t/2", "new"));
        connection.send_waiting(0);

        let sent = sent(&mut connection);
        assert_eq!(sent.last(), texts([("t/2", "new")]).last(), "{sent:?}");
        assert!(!connection.superseded.replaces("t/2", b"old"));
    }

    #[tokio::test]
    async fn a_copy_in_the_queue_of_a_kept_session_does_not_come_behind_the_value_that_replaced_it() {
        let (_files, node) = node().await;
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, false).await;
        let (client, epoch) = (
            connection.attachment.client.to_string(),
            connection.attachment.epoch,
        );
        let subscribe = Command::Subscribe(proto::Subscribe {
            client: client.clone(),
            epoch: epoch.0,
            subscriptions: vec![proto::Subscription {
                filter: "t/#".into(),
                qos: 1,
                retain_as_published: true,
                ..proto::Subscription::default()
            }],
        });
        let append = |topic: &str, payload: &str, is_copy: bool| {
            let stored = message("p", topic, payload, 1).publication.unwrap();
            let publication = proto::Publication {
                retain: !is_copy,
                ..stored
            };
            let (only_client, share_filter) = match is_copy {
                true => (client.clone(), "t/#".to_owned()),
                false => Default::default(),
            };
            Command::Append(proto::Append {
                publication: Some(publication),
                only_client,
                share_filter,
                retained: is_copy,
                ..proto::Append::default()
            })
        };
        for command in [
            subscribe,
            append("t/1", "new", false),
            append("t/1", "old", true),
            append("t/2", "old", true),
        ] {
            let command = cluster::command(command);
            let stored = node
                .cluster
                .shards()
                .request(connection.attachment.shard, command);
            stored.await.unwrap();
        }

        connection.superseded.in_queue = true;
        connection.pull = true;
        connection.pull(0).unwrap();

        let expected = [("t/1", "new"), ("t/2", "old")];
        assert_eq!(sent(&mut connection), texts(expected));
        assert!(!connection.superseded.in_queue, "all copies have come");
        assert_eq!(connection.session.in_flight(), 2);
        assert_eq!(
            connection.session.take_finished().len(),
            1,
            "the queue may drop it"
        );
    }
}
