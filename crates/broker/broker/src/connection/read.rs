//! Reads the client's packets, and passes each to the part of the connection that handles it.
//!
//! Packets are handled in order. Reading pauses while one waits for the cluster (an *operation*),
//! or a limit is reached, so that TCP slows the client down. During a long wait, `poll_ping` still
//! handles PINGREQ and PUBACK. Otherwise a slow SUBSCRIBE would make the client's ping time out.

use std::task::{Context, Poll};

use mqtt_codec::{Packet, QoS};
use mqtt_session::Action;
use tokio::time::Instant;

use super::borrowing::refused;
use super::publishing::{PendingPublish, fail, refuse_alias, refuse_beyond_limit};
use super::{Answer, Connection, End, Stream};
use crate::limits::decision::Fault;
use crate::net::arrivals;
use crate::node::Node;
use crate::routing::mailbox::Close;

/// Reading pauses at this many unacknowledged messages. This bounds clients before MQTT 5.0, which
/// have no Receive Maximum.
const UNACKNOWLEDGED_MAX: usize = 4096;
/// A connection that is taken over stops reading after this many bytes.
const LAST_BYTES_MAX: u64 = 16 << 10;

/// The bytes that a client's QoS 2 messages without PUBREL may take beyond the default limit of a
/// queue. Their PUBRELs may wait behind a long burst. They may take as much as remains until room
/// is tight, so a client that never releases them stops halfway.
fn unreleased_room(node: &Node) -> usize {
    if node.live().queues.bytes_max.is_some() {
        return 0;
    }
    let until_tight = node.cluster.room().verdict().until_tight;
    usize::try_from(until_tight.disk_bytes).unwrap_or(usize::MAX)
}

impl<S: Stream> Connection<S> {
    pub(super) fn may_read(&self) -> bool {
        !self.operation.is_running()
            && !self.publishing.pauses_reads()
            && !self.client.has_many_replies()
            && self.client.session.unacknowledged() < UNACKNOWLEDGED_MAX
            && (!self.socket.has_to_yield() || self.publishing.is_routed())
            && !self.socket.waits_for_memory()
    }

    /// Decodes buffered input, then reads once. Returns true on progress.
    pub(super) fn poll_input(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let steady = self.client.steady;
        if !self.may_read() || self.publishing.throttled_until(steady).is_some() {
            self.client.session.pause_keep_alive();
            return Ok(false);
        }
        self.client.session.resume_keep_alive(steady);
        self.operation.note_wait(false, steady);
        let before = self.socket.buffered();
        if before > 0 {
            self.decode()?;
            if self.socket.buffered() < before {
                return Ok(true);
            }
        }
        self.read(cx)
    }

    /// Answers a PINGREQ that is next in line, while earlier packets wait long for the cluster.
    /// PUBACKs are handled too, because the PINGREQ may be behind them. Returns true if a packet
    /// was handled.
    pub(super) fn poll_ping(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let steady = self.client.steady;
        let operation = &mut self.operation;
        operation.note_wait(operation.is_running() || self.publishing.pauses_reads(), steady);
        // A PINGRESP must not seem to confirm a PUBLISH or a CONNECT that may still be refused.
        if operation.answers_pings_from().is_none_or(|from| steady < from)
            || operation.holds_pings()
            || operation.holds_connack()
            || self.client.has_many_replies()
        {
            return Ok(false);
        }
        let before = self.socket.buffered();
        let has_packet = self.contained(|this| {
            if this.operation.holds_message() {
                this.socket.advance_ping(cx)?;
            }
            this.socket.has_ping_or_puback(cx)
        });
        self.client.tally.received.bytes += (self.socket.buffered() - before) as u64;
        match has_packet {
            Ok(true) => self.decode_packets(true),
            Ok(false) => Ok(false),
            Err(error) => {
                self.client.record_read_error(&error);
                // Earlier packets keep their wait. The next ordinary read ends the connection.
                Ok(false)
            }
        }
    }

    /// Reads once, and decodes the input. Returns true on progress.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let size = self.socket.packet_size();
        let Some(room) = self
            .socket
            .room_for(&self.client.node.quotas.memory.account, size)
        else {
            // The next turn registers the wait.
            return Ok(true);
        };
        let (read, has_arrived) = arrivals::during(|| self.contained(|this| this.socket.poll_read(cx, room)));
        if has_arrived || read.is_ready() {
            self.client.session.data_received(self.client.steady);
        }
        match read {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0)) => Err(End::Lost),
            Poll::Ready(Err(error)) => {
                self.client.record_read_error(&error);
                Err(End::Lost)
            }
            Poll::Ready(Ok(read)) => {
                self.client.tally.received.bytes += read as u64;
                self.socket
                    .note_read(&self.client.node.quotas.memory.account, read, size);
                // The process may have been frozen since this turn checked the lease.
                if !self.client.node.cluster.has_lapsed_at(Instant::now()) {
                    self.decode()?;
                }
                Ok(true)
            }
        }
    }

    /// Handles what the client had sent before another connection took over: messages,
    /// acknowledgements, or a DISCONNECT.
    pub(super) fn handle_remaining_input(&mut self, cx: &mut Context<'_>) -> End {
        // TLS and WebSocket may return a single packet for each read.
        let limit = self.client.tally.received.bytes + LAST_BYTES_MAX;
        while self.client.tally.received.bytes < limit {
            // A DISCONNECT may be behind packets that wait for a commit. There is no later read.
            let awaits_commit = self.publishing.pauses_reads() || self.operation.is_running();
            let read = arrivals::as_last_reads(|| {
                if awaits_commit && self.socket.can_read_ahead() {
                    self.read(cx)
                } else {
                    self.poll_input(cx)
                }
            });
            self.settle();
            match read {
                Ok(true) if !self.client.node.cluster.has_lapsed_at(Instant::now()) => {}
                Err(End::Left(packet)) => return End::Left(packet),
                _ => break,
            }
        }
        End::Closed(Close::TakenOver)
    }

    /// Handles complete packets, up to one that later packets have to wait for.
    pub(super) fn decode(&mut self) -> Result<(), End> {
        if self.takes_packets() {
            self.decode_packets(false)?;
        }
        Ok(())
    }

    fn takes_packets(&mut self) -> bool {
        !self.operation.is_running()
            && !self.publishing.fills_entries()
            && self.socket.buffered() > 0
            && !self.socket.waits_for_memory()
            && !self.client.has_many_replies()
            && self.publishing.throttled_until(self.client.steady).is_none()
    }

    /// Handles the next packet, and those that may follow it. Returns false if a packet is
    /// incomplete.
    fn decode_packets(&mut self, only_one: bool) -> Result<bool, End> {
        while self.decode_packet()? {
            if only_one || !self.takes_packets() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Handles one packet. A second caller would prevent inlining, and packets would be copied.
    fn decode_packet(&mut self) -> Result<bool, End> {
        let before = self.socket.buffered();
        let packet = match self.contained(|this| this.socket.decode()) {
            Ok(Some(packet)) => packet,
            Ok(None) => return Ok(false),
            Err(error) => return Err(End::Protocol(error)),
        };
        if matches!(packet, Packet::PingReq) {
            self.release_buffers();
        }
        let client = &mut self.client;
        client.tally.received_packets.add(packet.packet_type());
        if client.is_traced() {
            client.trace_received(&packet, before - self.socket.buffered());
        }
        if let Packet::Publish(publish) = &packet {
            self.publishing.count(client, publish);
            if publish.qos == QoS::ExactlyOnce {
                client.session.set_unreleased_room(unreleased_room(&client.node));
            }
        }
        let handled = self
            .contained(|Self { client, .. }| client.session.handle(packet, client.steady, &mut client.out));
        if let Some(action) = handled.map_err(End::Protocol)? {
            self.act(action)?;
        }
        Ok(true)
    }

    /// Runs a step that changes only this connection. A panic in it ends the task, not the process.
    fn contained<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        panics::catch(|| step(self)).unwrap_or_else(|panic| {
            // Receivers of earlier messages of this read still wait to be woken.
            self.publishing.flush(&self.client.handle);
            std::panic::resume_unwind(panic)
        })
    }

    /// Carries out an action that the session asks for.
    #[inline(always)]
    pub(super) fn act(&mut self, action: Action) -> Result<(), End> {
        let client = &mut self.client;
        match action {
            // These wait for the client's earlier retained messages: a new subscription has to find
            // them, and a released QoS 2 message has to come after them.
            Action::Subscribe(_) | Action::Unsubscribe(_) | Action::Release(_)
                if self.publishing.has_unpublished() =>
            {
                let caught_up = self.publishing.caught_up();
                self.operation.start(async move {
                    // The sender is dropped without a value.
                    let _ = caught_up.await;
                    Answer::CaughtUp(Box::new(action))
                });
            }
            Action::Publish {
                publication,
                qos,
                retain,
                packet_id,
            } => self.publishing.publish(
                client,
                &mut self.operation,
                PendingPublish::new(publication, qos, retain, packet_id),
            )?,
            Action::UnknownAlias(packet_id) => refuse_alias(client, packet_id),
            Action::BeyondLimit(packet_id, error) => refuse_beyond_limit(client, Some(packet_id), error)?,
            Action::Overrun(packet_id) => fail(client, Some(packet_id), "", Fault::Congested)?,
            Action::Release(packet_id) => self.publishing.release(client, &mut self.operation, packet_id),
            Action::StorePubRec(sequence) => self.delivering.store_pubrec(client, sequence),
            Action::Refused(reason_code, shared) => refused(client, reason_code, shared),
            Action::Subscribe(request) => self.subscribe_with_next(request),
            Action::Unsubscribe(packet) => self.subscribe_handler().unsubscribe(packet)?,
            Action::Authenticate(packet) => self.access_handler().authenticate(packet)?,
            Action::Disconnect(packet) => return Err(self.attachment.end_for(packet)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::task::Waker;
    use std::time::Duration;

    use mqtt_codec::{Acknowledgement, Disconnect, PacketId, ProtocolVersion, ReasonCode};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::connection::testing::{connect, connect_over, encoded};
    use crate::net::handshakes::Handshakes;
    use crate::testing::node;

    /// A new socket is read at once, so its CONNECT can overtake the runtime's report of older
    /// input.
    #[tokio::test]
    async fn a_takeover_reads_input_that_the_runtime_has_not_reported() {
        let (_files, node) = node().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0.into_std().unwrap();
        let stream = TcpStream::from_std(accepted.try_clone().unwrap()).unwrap();
        let stream = Handshakes::new(1, 0).take().await.unwrap().watch(stream);
        let mut connection = connect_over(stream, &mut client, &node, "c", ProtocolVersion::V5, true).await;
        let cx = &mut Context::from_waker(Waker::noop());
        assert!(connection.poll(cx).is_pending());

        // Nothing below awaits, so the runtime cannot notice the packet.
        let mut client = client.into_std().unwrap();
        let disconnect = encoded(&Packet::Disconnect(Disconnect::default()), ProtocolVersion::V5);
        client.write_all(&disconnect).unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        while accepted.peek(&mut [0]).is_err() {
            assert!(Instant::now() < deadline, "the DISCONNECT did not arrive");
            std::thread::yield_now();
        }
        assert!(connection.poll(cx).is_pending(), "an ordinary read has found it");
        connection.client.handle.mailbox.take_over(None);

        let end = connection.poll(cx);
        assert!(matches!(end, Poll::Ready(End::Left(_))), "{end:?}");
    }

    /// Sends packets, and runs the connection until the client has its first `N` bytes.
    async fn exchange<const N: usize>(
        connection: &mut Connection<DuplexStream>,
        client: &mut DuplexStream,
        packets: &[Packet],
    ) -> [u8; N] {
        for packet in packets {
            let bytes = encoded(packet, ProtocolVersion::V3_1_1);
            client.write_all(&bytes).await.unwrap();
        }
        let mut answers = [0; N];
        let reading = tokio::time::timeout(Duration::from_secs(30), client.read_exact(&mut answers));
        tokio::select! {
            end = std::future::poll_fn(|cx| connection.poll(cx)) => panic!("{end:?}"),
            read = reading => read.unwrap().unwrap(),
        };
        answers
    }

    #[tokio::test]
    async fn pings_are_answered_while_other_packets_wait_for_the_cluster() {
        let (_files, node) = node().await;
        let (mut connection, mut client) = connect(&node, "c", ProtocolVersion::V3_1_1, true).await;
        connection.operation.start(std::future::pending());
        let ack = Acknowledgement::new(PacketId::new(1).unwrap(), ReasonCode::Success);
        let disconnect = Packet::Disconnect(Disconnect::default());
        let packets = [Packet::PingReq, Packet::PubAck(ack), Packet::PingReq, disconnect];
        let answers: [u8; 8] = exchange(&mut connection, &mut client, &packets).await;
        assert_eq!(answers[4..], [0xD0, 0, 0xD0, 0], "two follow the CONNACK");
    }

    #[tokio::test]
    async fn a_pubrel_without_a_permit_holds_up_neither_pings_nor_the_end() {
        let (_files, node) = node().await;
        let (mut connection, mut client) = connect(&node, "c", ProtocolVersion::V3_1_1, false).await;
        let handle = &connection.client.handle;
        let permits = handle.shards().outbox_permits(handle.shard);
        permits.forget_permits(permits.available_permits());
        let id = |number| PacketId::new(number).unwrap();
        connection.act(Action::Release(id(1))).unwrap();
        let next = Acknowledgement::new(id(2), ReasonCode::Success);
        let packets = [Packet::PubRel(next), Packet::PingReq];
        let answers: [u8; 6] = exchange(&mut connection, &mut client, &packets).await;
        assert_eq!(answers[4..], [0xD0, 0], "the PINGRESP follows the CONNACK");

        let cx = &mut Context::from_waker(Waker::noop());
        assert!(connection.operation.poll(cx).is_none());
        connection.client.handle.mailbox.close_and_take_messages();
        let answer = connection.operation.poll(cx);
        assert!(matches!(answer, Some(Answer::Permitted(_, None))));
    }
}
