//! One connection of a bridge, from CONNACK to its end.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flotilla_client::net::{Connection, describe};
use mqtt_codec::{Acknowledgement, ConnAck, Disconnect, Packet, PacketId, Publication, QoS, ReasonCode};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::Job;
use super::inbound::Inbound;
use super::outbound::Outbound;
use super::settings::Settings;
use super::state::State;
use super::subscriptions::Subscriptions;
use crate::failure::{Failure, Kind};
use crate::target::Context;

/// Time for the received messages at the end of a connection, and then for its last packets.
const END_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Link<'a> {
    settings: &'a Settings,
    context: &'a Context,
    connection: Connection,
    outbound: Outbound<'a>,
    inbound: Inbound<'a>,
    subscriptions: Subscriptions<'a>,
    keep_alive: Duration,
    ping_at: Instant,
    is_pinging: bool,
    /// The last answer, or the last time at which none was awaited.
    progress_at: Instant,
    /// The socket has not taken all bytes. Its progress counts then, since the line is slow.
    is_write_blocked: bool,
}

impl<'a> Link<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        context: &'a Context,
        state: &'a watch::Sender<State>,
        connection: Connection,
        ack: &ConnAck,
    ) -> Self {
        state.send_modify(|state| state.is_connected = Some(true));
        let demanded = ack.properties.server_keep_alive.filter(|seconds| *seconds > 0);
        let keep_alive = demanded.map_or(settings.entry.keep_alive.get(), |seconds| {
            Duration::from_secs(seconds.into())
        });
        let mut link = Self {
            settings,
            context,
            connection,
            outbound: Outbound::new(settings, &context.operator, &ack.properties),
            inbound: Inbound::new(settings, context),
            subscriptions: Subscriptions::new(settings, context, state, ack.session_present),
            keep_alive,
            ping_at: Instant::now() + keep_alive,
            is_pinging: false,
            progress_at: Instant::now(),
            is_write_blocked: false,
        };
        link.announce(b"1");
        link
    }

    pub(super) fn has_delivered(&self) -> bool {
        self.outbound.has_delivered
    }

    /// Runs until the connection fails. `None`: the integration stops.
    pub(super) async fn run(&mut self, jobs: &mut mpsc::Receiver<Job>) -> Option<Failure> {
        // The messages of a resumed session may have come with CONNACK.
        let mut result = self.receive_all();
        while result.is_ok() && !self.context.closing.is_cancelled() {
            result = self.step(jobs).await;
        }
        result.err()
    }

    async fn step(&mut self, jobs: &mut mpsc::Receiver<Job>) -> Result<(), Failure> {
        let (may_read, now) = (self.inbound.has_room(), Instant::now());
        let is_waiting = self.is_pinging || self.outbound.is_busy() || self.subscriptions.is_busy();
        // An answer may be unread while reads are paused.
        if !is_waiting || !may_read {
            self.progress_at = now;
        }
        let silent_at = self.progress_at + self.settings.timeout;
        if now >= silent_at {
            let text = format!(
                "no answer from {} within {:?}",
                self.settings.remote, self.settings.timeout
            );
            return Err(Failure::new(Kind::Retry, text));
        }
        if now >= self.ping_at {
            (self.ping_at, self.is_pinging) = (now + self.keep_alive, true);
            self.queue(&Packet::PingReq)?;
        }
        while let Some(packet) = self.subscriptions.next_request(now) {
            self.queue(&packet)?;
        }
        self.outbound.advance(&mut self.connection);
        let due = self
            .subscriptions
            .retry_at
            .into_iter()
            .chain([silent_at])
            .fold(self.ping_at, Instant::min);
        let (connection, is_blocked) = (&mut self.connection, &mut self.is_write_blocked);
        tokio::select! {
            biased;
            () = self.context.closing.cancelled() => {}
            stored = self.inbound.stored() => self.acknowledge(stored)?,
            Some(job) = jobs.recv(), if !self.outbound.is_busy() => {
                self.outbound.begin(job);
                self.progress_at = if is_waiting { self.progress_at } else { Instant::now() };
            }
            moved = poll_fn(|cx| poll_io(connection, is_blocked, may_read, cx)) => {
                let remote = &self.settings.remote;
                let is_progress = moved.map_err(|error| Failure::new(Kind::Dropped, format!("{remote}: {error}")))?;
                self.progress_at = if is_progress || !is_waiting { Instant::now() } else { self.progress_at };
                self.receive_all()?;
            }
            () = sleep_until(due) => self.progress_at = if is_waiting && may_read { self.progress_at } else { Instant::now() },
        }
        Ok(())
    }

    fn receive_all(&mut self) -> Result<(), Failure> {
        while let Some(packet) = self
            .connection
            .next_packet()
            .map_err(|error| Failure::new(Kind::Retry, error))?
        {
            match packet {
                Packet::Publish(publish) if publish.qos != QoS::ExactlyOnce => {
                    self.inbound.add(publish);
                    // The answer to a ping may be far behind.
                    if self.outbound.is_busy() {
                        continue;
                    }
                }
                Packet::PingResp => {
                    self.is_pinging = false;
                    if self.outbound.is_busy() {
                        continue;
                    }
                }
                Packet::PubAck(ack) => self.outbound.acknowledged(&ack),
                Packet::SubAck(ack) => self.subscriptions.answered(ack.packet_id, &ack.reason_codes),
                Packet::UnsubAck(ack) => self.subscriptions.answered(ack.packet_id, &[]),
                Packet::Disconnect(disconnect) => return Err(failure_of(&disconnect)),
                other => {
                    let name = other.packet_type().name();
                    return Err(Failure::new(
                        Kind::Retry,
                        format!("the remote broker sent an unexpected {name}"),
                    ));
                }
            }
            self.progress_at = Instant::now();
        }
        Ok(())
    }

    fn queue(&mut self, packet: &Packet) -> Result<(), Failure> {
        self.connection
            .queue(packet)
            .map_err(|error| Failure::new(Kind::Blocked, format!("{error:#}")))
    }

    fn acknowledge(&mut self, ids: Vec<PacketId>) -> Result<(), Failure> {
        let ack = |id| Packet::PubAck(Acknowledgement::new(id, ReasonCode::Success));
        ids.into_iter().try_for_each(|id| self.queue(&ack(id)))
    }

    /// Publishes the state at the remote broker.
    fn announce(&mut self, state: &'static [u8]) {
        if let Some(topic) = self
            .settings
            .state_topic
            .clone()
            .filter(|_| self.context.stream.is_some())
        {
            let publication = Publication::new(topic, Bytes::from_static(state));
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
        if failure.is_none() && self.acknowledge(stored).is_ok() {
            self.announce(b"0");
            let farewell = Packet::Disconnect(Disconnect::default());
            // Otherwise the will says the same.
            let _ = timeout(END_TIMEOUT, self.connection.send(&farewell)).await;
        }
        failure
    }
}

/// Writes and reads. True: a slow line has taken further bytes.
fn poll_io(
    connection: &mut Connection,
    is_blocked: &mut bool,
    may_read: bool,
    cx: &mut std::task::Context<'_>,
) -> Poll<std::io::Result<bool>> {
    // Reading comes first: a DISCONNECT explains more than a failed write.
    let has_read = may_read && connection.poll_fill(cx)?.is_ready();
    let before = connection.unwritten();
    let was_blocked = match connection.poll_flush(cx) {
        Poll::Ready(Err(error)) if !has_read => return Poll::Ready(Err(error)),
        flushed => std::mem::replace(is_blocked, flushed.is_pending()),
    };
    let has_written = connection.unwritten() < before;
    match has_read || has_written {
        true => Poll::Ready(Ok(has_written && was_blocked)),
        false => Poll::Pending,
    }
}

fn failure_of(disconnect: &Disconnect) -> Failure {
    use ReasonCode::*;
    let (kind, step) = match disconnect.reason_code {
        SessionTakenOver => (Kind::Retry, "Give each bridge its own `client_id`"),
        MessageRateTooHigh | QuotaExceeded => (Kind::Retry, "Set `messages_per_second_max`"),
        Success | ServerBusy | ServerShuttingDown | KeepAliveTimeout | AdministrativeAction => {
            (Kind::Retry, "")
        }
        UseAnotherServer | ServerMoved | MaximumConnectTime | ConnectionRateExceeded => (Kind::Retry, ""),
        _ => (Kind::Dropped, ""),
    };
    let reason = describe(disconnect.reason_code, disconnect.reason_string.as_deref(), step);
    Failure::new(kind, format!("the remote broker ended the connection: {reason}"))
}
