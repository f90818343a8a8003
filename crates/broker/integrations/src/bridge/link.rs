//! One connection of a bridge, from CONNACK to its end.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cluster::Deadline;
use flotilla_client::net::{Accepted, Connection, Pings, describe, unsubscribe};
use mqtt_codec::{Acknowledgement, Disconnect, Packet, PacketId, Publication, Publish, QoS, ReasonCode};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::Submission;
use super::inbound::{Inbound, waits_for_disk};
use super::mirror::Mirror;
use super::outbound::Outbound;
use super::settings::Settings;
use super::state::State;
use super::subscriptions::{PACKET_ID, Subscriptions};
use crate::failure::{Failure, Kind};
use crate::lane::wait_for;
use crate::target::Context;

/// Time for the received messages at the end of a connection, and then for its last packets.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that may wait in the kernel. Behind more, a slow line would look like a dead one.
const UNSENT_BYTES_MAX: u32 = 8 << 10;
/// Pings that are answered while a message is not, after which other packets count as no progress.
const PONGS_MAX: u32 = 2;

pub(super) struct Link<'a> {
    settings: &'a Settings,
    context: &'a Context,
    mirror: &'a Mutex<Mirror>,
    connection: Connection,
    outbound: Outbound<'a>,
    inbound: Inbound<'a>,
    subscriptions: Subscriptions<'a>,
    pings: Pings,
    /// The time limit for the next answer, while one is awaited.
    answer_limit: Option<Deadline>,
    /// PINGRESP packets since the last PUBACK of the open batch.
    pongs: u32,
    /// The socket has not taken all bytes. Its progress counts then, since the line is slow.
    is_write_blocked: bool,
}

impl<'a> Link<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        context: &'a Context,
        state: &'a watch::Sender<State>,
        mirror: &'a Mutex<Mirror>,
        mut connection: Connection,
        accepted: &Accepted,
        is_session_unknown: bool,
    ) -> Self {
        state.send_modify(|state| state.is_connected = Some(true));
        // Pings also detect a silent broker, so they go on if the broker needs none.
        let keep_alive = match accepted.keep_alive {
            Duration::ZERO => settings.entry.keep_alive.get(),
            keep_alive => keep_alive,
        };
        connection.limit_unsent(UNSENT_BYTES_MAX);
        let mut link = Self {
            settings,
            context,
            mirror,
            connection,
            outbound: Outbound::new(settings, &context.operator, mirror, accepted),
            inbound: Inbound::new(settings, context, mirror),
            subscriptions: Subscriptions::new(
                settings,
                context,
                state,
                accepted.session_present,
                is_session_unknown,
            ),
            pings: Pings::every(keep_alive),
            answer_limit: None,
            pongs: 0,
            is_write_blocked: false,
        };
        mirror.lock().begin_connection(accepted.session_present);
        if link.subscriptions.replays {
            mirror.lock().begin_replay(1);
        }
        link.announce(b"1");
        link
    }

    pub(super) fn has_subscribed(&self) -> bool {
        self.subscriptions.is_complete()
    }

    pub(super) fn has_sent(&self) -> bool {
        self.outbound.has_sent
    }

    /// Runs until the connection fails. `None`: the integration stops.
    pub(super) async fn run(
        &mut self,
        submissions: &mut mpsc::Receiver<Submission>,
        requests: &mut mpsc::Receiver<Vec<Packet>>,
    ) -> Option<Failure> {
        // The messages of a resumed session may have come with CONNACK.
        let mut result = self.receive_all().map(drop);
        while result.is_ok() && !self.context.closing.is_cancelled() {
            result = self.step(submissions, requests).await;
        }
        result.err().map(|failure| self.subscriptions.explain(failure))
    }

    async fn step(
        &mut self,
        submissions: &mut mpsc::Receiver<Submission>,
        requests: &mut mpsc::Receiver<Vec<Packet>>,
    ) -> Result<(), Failure> {
        if self.inbound.needs_redelivery() && self.connection.unwritten() == 0 {
            return Err(Failure::new(
                Kind::Unavailable,
                "reconnecting to get the skipped messages again",
            ));
        }
        let now = Instant::now();
        let has_room = self.inbound.has_room();
        let context = self.context;
        // Acknowledgements of outgoing messages may free the disk, so they have to be read.
        let may_read = || has_room || waits_for_disk(context);
        self.queue_requests(now)?;
        self.report_to_mirror(!has_room);
        let check_at = self.check_answer_limit(may_read(), now)?;
        // Some brokers disconnect for a filter. A message in flight would get the blame.
        let held_until = self.subscriptions.answer_due().filter(|due| now < *due);
        let may_send = !self.outbound.is_busy() && held_until.is_none();
        let deadlines = [check_at, held_until, self.subscriptions.retry_at];
        let due = deadlines.into_iter().flatten().min();
        let connection = &mut self.connection;
        let is_blocked = &mut self.is_write_blocked;
        tokio::select! {
            biased;
            () = self.context.closing.cancelled() => {}
            () = poll_fn(|cx| self.pings.poll_due(cx)) => {
                let ping = self.pings.ping();
                self.queue(&ping)?;
            }
            stored = self.inbound.stored() => self.queue_all(&stored)?,
            Some(packets) = requests.recv() => self.queue_all(&packets)?,
            Some(submission) = submissions.recv(), if may_send => self.outbound.begin(submission),
            moved = poll_fn(|cx| poll_io(connection, is_blocked, may_read(), cx)) => {
                let broken =
                    |error| Failure::new(Kind::RetryableError, format!("{}: {error}", self.settings.remote));
                self.note_progress(moved.map_err(broken)?)?;
            }
            () = wait_for(due.map(sleep_until)) => {}
        }
        Ok(())
    }

    fn report_to_mirror(&self, is_paused: bool) {
        let link = &mut self.mirror.lock().link;
        link.has_subscribed = self.subscriptions.is_complete();
        link.is_paused = is_paused;
    }

    /// Bytes that flow are progress, since an answer may wait behind them.
    fn note_progress(&mut self, moved: Moved) -> Result<(), Failure> {
        let has_packet = self.receive_all()?;
        let is_within_packet = moved.has_read && !has_packet;
        if is_within_packet {
            self.mirror.lock().link.fragment_at = Some(Instant::now());
        }
        // Some brokers discard messages, and go on answering everything else.
        if moved.has_drained || is_within_packet || moved.has_read && self.pongs < PONGS_MAX {
            self.answer_limit = None;
        }
        Ok(())
    }

    fn queue_requests(&mut self, now: Instant) -> Result<(), Failure> {
        if let Some(packet) = self.subscriptions.next_request(now) {
            self.queue(&packet)?;
        }
        // A written QoS 0 message counts as an answer.
        if self.outbound.advance(&mut self.connection) {
            self.answer_limit = None;
        }
        Ok(())
    }

    /// The time of the next check for an answer. The error says that the time limit is over.
    fn check_answer_limit(&mut self, may_read: bool, now: Instant) -> Result<Option<Instant>, Failure> {
        let is_waiting =
            self.pings.awaits_answer() || self.outbound.is_busy() || self.subscriptions.is_busy();
        // An answer may be unread while reads are paused.
        if !is_waiting || !may_read {
            self.answer_limit = None;
            return Ok(None);
        }
        let Settings { remote, timeout, .. } = self.settings;
        let limit = self
            .answer_limit
            .get_or_insert_with(|| Deadline::despite_stall(now, *timeout));
        if limit.has_passed(now) {
            let text = format!("no answer from {remote} within {timeout:?}");
            return Err(Failure::new(Kind::Busy, text));
        }
        Ok(Some(limit.next_check()))
    }

    /// False: no packet was complete.
    fn receive_all(&mut self) -> Result<bool, Failure> {
        // A prefix may shorten the topic. The exact limit applies when the message is published.
        let size_max = self.context.operator.packet_size_max() + u32::from(u16::MAX);
        let broken = |error| Failure::new(Kind::RetryableError, error);
        let mut has_packet = false;
        while let Some(packet) = self.connection.next_packet_or_discard(size_max).map_err(broken)? {
            has_packet = true;
            if matches!(packet, Ok(Packet::PubAck(_))) || !self.outbound.is_busy() {
                self.pongs = 0;
            } else if matches!(packet, Ok(Packet::PingResp)) {
                self.pongs += 1;
            }
            match packet {
                Ok(packet) => self.receive(packet)?,
                Err(undecoded) => self.inbound.refuse(&undecoded),
            }
        }
        Ok(has_packet)
    }

    fn receive(&mut self, packet: Packet) -> Result<(), Failure> {
        match packet {
            Packet::Publish(publish) => self.receive_message(publish)?,
            Packet::PubRel(release) => {
                self.queue(&Packet::PubComp(Acknowledgement::new(
                    release.packet_id,
                    ReasonCode::Success,
                )))?;
            }
            Packet::PingResp => self.pings.record_answer(),
            Packet::PubAck(ack) => self.outbound.acknowledged(&ack),
            Packet::SubAck(ack) if ack.packet_id.get() != PACKET_ID => {
                let link = &mut self.mirror.lock().link;
                link.open_requests = link.open_requests.saturating_sub(1);
            }
            Packet::SubAck(ack) => self.subscriptions.answered(ack.packet_id, &ack.reason_codes),
            Packet::UnsubAck(ack) => self.subscriptions.answered(ack.packet_id, &[]),
            Packet::Disconnect(disconnect) => return Err(failure_of(&disconnect)),
            other => {
                let text = format!(
                    "the remote broker sent an unexpected {}",
                    other.packet_type().name()
                );
                return Err(Failure::new(Kind::Unavailable, text));
            }
        }
        Ok(())
    }

    /// Passes a message on, unless it is an echo or only answers a read of the comparison.
    fn receive_message(&mut self, publish: Publish) -> Result<(), Failure> {
        let topics = &self.settings.topics;
        let message = &publish.publication;
        let topic = message.topic();
        let is_qos_0 = publish.qos == QoS::AtMostOnce;
        let is_answer = is_qos_0
            && self.outbound.may_retain
            && topics.may_send_to(topic.as_str())
            && topics.subscriptions_for(topic) == 0;
        let mut mirror = self.mirror.lock();
        let may_be_replay =
            publish.retain && (is_answer || mirror.link.is_replaying) && !message.payload().is_empty();
        let is_replay = may_be_replay && mirror.received(message, topics.subscriptions_for(topic).max(1));
        mirror.link.is_readable |= is_replay && topics.may_send_to(topic.as_str());
        if !is_qos_0 {
            mirror.link.queued_at = Some(Instant::now());
        }
        let echoes = mirror.link.echoes.as_mut();
        if !publish.retain && echoes.is_some_and(|echoes| echoes.take(message, Instant::now())) {
            self.inbound.queue_acknowledgement(publish.packet_id, publish.qos);
        } else if !is_answer {
            self.inbound.add(publish, is_replay);
        } else if !mirror.is_comparing()
            && let Some(id) = PacketId::new(PACKET_ID - 1)
        {
            // An earlier connection has ended during a read.
            self.queue(&unsubscribe(id, &[topic.as_str().to_owned()]))?;
        }
        Ok(())
    }

    fn queue(&mut self, packet: &Packet) -> Result<(), Failure> {
        self.connection
            .queue(packet)
            .map_err(|error| Failure::new(Kind::Blocked, format!("{error:#}")))
    }

    fn queue_all(&mut self, packets: &[Packet]) -> Result<(), Failure> {
        packets.iter().try_for_each(|packet| self.queue(packet))
    }

    /// Publishes the state at the remote broker.
    fn announce(&mut self, state: &'static [u8]) {
        if let Some(topic) = &self.settings.state_topic
            && self.context.stream.is_some()
        {
            let publication = Publication::new(topic.clone(), Bytes::from_static(state));
            self.connection
                .queue_publish(&publication, QoS::AtMostOnce, self.outbound.may_retain, None);
        }
    }

    /// Publishes what was received, and closes the connection. Returns the failure.
    pub(super) async fn end(mut self, failure: Option<Failure>) -> Option<Arc<Failure>> {
        let failure = failure.map(Arc::new);
        self.outbound.end(failure.as_ref());
        // The remote broker sends the unacknowledged ones again.
        let stored = timeout(END_TIMEOUT, self.inbound.drain())
            .await
            .unwrap_or_default();
        if failure.is_none() && self.queue_all(&stored).is_ok() {
            self.announce(b"0");
            let farewell = Packet::Disconnect(Disconnect::default());
            // Otherwise the will says the same.
            let _ = timeout(END_TIMEOUT, self.connection.send(&farewell)).await;
        }
        failure
    }
}

#[derive(Clone, Copy)]
struct Moved {
    has_read: bool,
    /// A slow line has taken further bytes.
    has_drained: bool,
}

/// Writes and reads.
fn poll_io(
    connection: &mut Connection,
    is_blocked: &mut bool,
    may_read: bool,
    cx: &mut std::task::Context<'_>,
) -> Poll<std::io::Result<Moved>> {
    // Reading comes first: a DISCONNECT explains more than a failed write.
    let has_read = may_read && connection.poll_fill(cx)?.is_ready();
    let before = connection.unwritten();
    let was_blocked = match connection.poll_flush(cx) {
        Poll::Ready(Err(error)) if !has_read => return Poll::Ready(Err(error)),
        flushed => std::mem::replace(is_blocked, flushed.is_pending()),
    };
    let has_written = connection.unwritten() < before;
    if !has_read && !has_written {
        return Poll::Pending;
    }
    Poll::Ready(Ok(Moved {
        has_read,
        has_drained: has_written && was_blocked,
    }))
}

fn failure_of(disconnect: &Disconnect) -> Failure {
    use ReasonCode::*;
    let (kind, step) = match disconnect.reason_code {
        SessionTakenOver => (Kind::Unavailable, "Give each bridge its own `client_id`"),
        MessageRateTooHigh | QuotaExceeded => (Kind::Busy, "Set `messages_per_second_max`"),
        Success | ServerBusy | ServerShuttingDown | KeepAliveTimeout | AdministrativeAction => {
            (Kind::Unavailable, "")
        }
        UseAnotherServer | ServerMoved | MaximumConnectTime | ConnectionRateExceeded => {
            (Kind::Unavailable, "")
        }
        _ => (Kind::RetryableError, ""),
    };
    let reason = describe(disconnect.reason_code, disconnect.reason_string.as_deref(), step);
    Failure::new(kind, format!("the remote broker ended the connection: {reason}"))
}
