//! Ending a connection: deliver what the client had sent, send the last packet, release the
//! session.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::DisconnectReason as Reason;
use mqtt_codec::{Disconnect, ReasonCode, WriteQueue};
use mqtt_session::{Delivery, ProtocolError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, info};

use crate::limits::rate_limit_carryover::Carryover;
use crate::node::Node;
use crate::observe::cause::LOGIN_REQUIRED;
use crate::routing::handover::{self, Handover};
use crate::routing::mailbox::{Close, Event};

use super::{CLOSE_TIMEOUT, Connection, Stream, TURNS_MAX};

/// Time for the client's last messages to reach their destinations. Electing a new shard leader
/// takes less.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for that during a takeover. The new connection waits a little longer than this.
const TAKEOVER_DRAIN_TIMEOUT: Duration = Duration::from_millis(700);
/// After the last packet, reading ends when the client has been silent for this long.
const SILENCE: Duration = Duration::from_millis(300);
/// Size of the buffer for discarded input.
const DISCARD: usize = 4096;

/// Why a connection ended.
#[derive(Debug)]
pub(super) enum End {
    Left(Disconnect),
    KeepAlive,
    Lost,
    Protocol(ProtocolError),
    Closed(Close),
    /// The replicated state did not take a command: this node may be cut off or stopping.
    Unavailable,
    /// The current users or rules no longer admit the client, or one of its subscriptions.
    Revoked,
    /// The client is anonymous, and the cluster has stored its first password.
    LoginRequired,
    /// A new ban applies to the client. The text describes it for operators.
    Banned(Box<str>),
    /// The client's credentials have expired.
    Expired,
}

impl End {
    fn reason(&self) -> Reason {
        match self {
            End::Left(_) => Reason::ClientDisconnect,
            End::KeepAlive => Reason::KeepaliveTimeout,
            End::Lost => Reason::IoError,
            // Some versions have no reason code for a quota, so that it ends the connection.
            End::Protocol(error)
                if error.limit.is_some() || error.reason_code == ReasonCode::QuotaExceeded =>
            {
                Reason::LimitExceeded
            }
            End::Protocol(_) => Reason::ProtocolError,
            End::Closed(Close::TakenOver) => Reason::Takeover,
            End::Closed(Close::Administrative) => Reason::Administrative,
            End::Closed(Close::ShuttingDown) => Reason::ServerShutdown,
            End::Closed(Close::Moving) => Reason::Moved,
            End::Closed(Close::Fenced) => Reason::Fenced,
            End::Unavailable => Reason::Unavailable,
            End::Revoked | End::LoginRequired => Reason::AccessRevoked,
            End::Banned(_) => Reason::Banned,
            End::Expired => Reason::CredentialsExpired,
        }
    }

    /// The label `reason` of the metric.
    pub(super) fn metric(&self) -> &'static str {
        match self.reason() {
            Reason::Banned => Reason::AccessRevoked.as_str(),
            reason => reason.as_str(),
        }
    }

    /// The reason code, where it says more than `reason`.
    fn reason_code(&self) -> Option<ReasonCode> {
        match self {
            End::Left(packet) => Some(packet.reason_code).filter(|code| *code != ReasonCode::Success),
            End::Protocol(error) => Some(error.reason_code),
            _ => None,
        }
    }

    /// Whether the client may have crashed on a message. A normal DISCONNECT, a takeover and
    /// everything that this side causes are no failures.
    fn is_failure(&self) -> bool {
        match self {
            End::Left(packet) => packet.reason_code as u8 >= 0x80,
            end => matches!(end, End::Lost | End::KeepAlive | End::Protocol(_)),
        }
    }

    /// Whether messages that are still in progress are delivered before the connection closes.
    fn drains_before_close(&self) -> bool {
        !matches!(
            self,
            End::Unavailable | End::Closed(Close::Fenced | Close::Administrative)
        )
    }

    /// Whether packets that are received but not decoded yet are handled, too.
    fn handles_buffered_packets(&self) -> bool {
        matches!(
            self,
            End::Lost | End::Closed(Close::TakenOver | Close::ShuttingDown | Close::Moving)
        )
    }
}

/// The state of a connection that delivers its last messages.
struct DrainState {
    end: End,
    /// Whether to continue reading from the socket.
    reads: bool,
    /// Another connection waits for the client id.
    is_taken_over: bool,
}

impl<S: Stream> Connection<S> {
    /// Delivers the client's last messages. Returns the reason for the end, which changes if a
    /// DISCONNECT is among the last packets.
    pub(super) async fn drain_deliveries(&mut self, end: End) -> End {
        if !end.drains_before_close() {
            return end;
        }
        if !end.handles_buffered_packets() {
            self.input.clear();
            self.upload = None;
        }
        self.cursors = None;
        self.left_over = self.attachment.mailbox.close_and_take_messages();
        let mut rest = DrainState {
            // A write may fail while received data is still waiting to be read.
            reads: matches!(end, End::Lost),
            is_taken_over: matches!(end, End::Closed(Close::TakenOver)),
            end,
        };
        let mut deadline = Instant::now() + DRAIN_TIMEOUT;
        loop {
            let was_taken_over = rest.is_taken_over;
            if was_taken_over {
                deadline = deadline.min(Instant::now() + TAKEOVER_DRAIN_TIMEOUT);
            }
            let turns = std::future::poll_fn(|cx| self.poll_rest(cx, &mut rest));
            // `unconstrained`, because a read that yields to other tasks would look like the end of
            // the input.
            let is_late = timeout_at(deadline, tokio::task::unconstrained(turns))
                .await
                .is_err();
            if is_late {
                debug!(client_id = ?&*self.attachment.client, "the client's last messages are not delivered yet");
            }
            if is_late || rest.is_taken_over == was_taken_over {
                return rest.end;
            }
        }
    }

    /// Ready when everything is delivered, or when a takeover begins.
    fn poll_rest(&mut self, cx: &mut Context<'_>, rest: &mut DrainState) -> Poll<()> {
        let now = self.node.clock.now_ms();
        self.steady = self.node.steady_ms();
        let began = Instant::now();
        loop {
            if began.elapsed() > TURNS_MAX {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if matches!(rest.end, End::Lost) {
                // The client is gone, and a full buffer would stop the input.
                self.out.clear();
            }
            let waiting = self.input.len();
            let was_taken_over = rest.is_taken_over;
            let turn = self.drain_turn(cx, now, rest);
            self.settle();
            if rest.is_taken_over != was_taken_over {
                return Poll::Ready(());
            }
            let progress = match turn {
                Ok(progress) => progress,
                Err(End::Unavailable | End::Closed(_)) => return Poll::Ready(()),
                Err(later) => {
                    rest.reads = false;
                    if !matches!(later, End::Lost) {
                        // Ignore everything after a DISCONNECT or a protocol error.
                        self.input.clear();
                    }
                    if matches!(later, End::Left(_)) {
                        rest.end = later;
                    }
                    true
                }
            };
            if progress || self.input.len() < waiting {
                continue;
            }
            let throttled = self.throttle.waits_until(self.steady).filter(|_| waiting > 0);
            if let Some(deadline) = throttled {
                return self.sleep_until(cx, deadline).map(|_| ());
            }
            let waits = self.operation.is_some() || self.waits_for_memory();
            return match waits || self.is_publishing() || self.batches_under_way > 0 {
                true => Poll::Pending,
                false => Poll::Ready(()),
            };
        }
    }

    fn drain_turn(&mut self, cx: &mut Context<'_>, now: u64, rest: &mut DrainState) -> Result<bool, End> {
        let mut progress = self.poll_operation(cx, now)?;
        progress |= self.poll_answers(cx, now, &mut rest.is_taken_over)?;
        progress |= self.poll_held(cx)?;
        progress |= self.poll_upload(cx);
        if rest.reads && self.poll_input(cx, now)? {
            return Ok(true);
        }
        if self.may_read() && !self.input.is_empty() {
            self.decode(now)?;
        }
        Ok(progress)
    }

    /// Handles answers from the mailbox, which takes no messages any more.
    fn poll_answers(
        &mut self,
        cx: &mut Context<'_>,
        now: u64,
        is_taken_over: &mut bool,
    ) -> Result<bool, End> {
        let mut events = std::mem::take(&mut self.events);
        let flags = self.attachment.mailbox.take(&mut events, cx.waker());
        let any = !events.is_empty();
        for answer in events.drain(..) {
            self.event(answer, now).map_err(|()| End::Unavailable)?;
        }
        self.events = events;
        match flags.close {
            Some(close @ (Close::Fenced | Close::Administrative)) => return Err(End::Closed(close)),
            Some(Close::TakenOver) => *is_taken_over = true,
            _ => {}
        }
        Ok(any)
    }

    /// Ends the connection: sends the last packet and gives back all that the connection held.
    pub(super) async fn finish(mut self: Box<Self>, end: End) {
        self.node.metrics.closed(end.metric());
        self.attachment.ending = (end.reason(), end.reason_code());
        self.carry_rates_over();
        self.report_repeats();
        // A fenced node must not acknowledge anything. The output may be cut off within a packet,
        // so nothing can follow it.
        let withheld = !self.out.is_empty() && !self.node.cluster.may_acknowledge();
        let has_left = matches!(&end, End::Left(_) | End::Closed(Close::Moving));
        self.write_disconnect(&end);
        if withheld {
            self.out.clear();
        }
        self.count_traffic();
        self.trace_sent(self.node.clock.now_ms());
        self.trace_end(&end);
        let finished = self.session.take_finished();
        if !finished.is_empty() {
            self.attachment.acknowledge(finished);
        }
        self.attachment.sent_before = Some(self.session.next_sequence());
        if let Some(borrowing) = &mut self.attachment.borrowing {
            borrowing.take_acknowledged(&mut self.session);
            borrowing.has_failed = end.is_failure();
        }
        let transferred = self.end_transfer().await;
        let shared_messages = self.undelivered_shared(transferred);
        // The client may reconnect at once, and to another node. Commit the end of this connection
        // before the last packet, so that its will and acknowledgements are settled by then.
        let left = has_left && !self.node.cluster.is_alone();
        let committed = left.then(|| self.attachment.end_committed());
        let Self {
            attachment,
            mut stream,
            mut out,
            node,
            ..
        } = *self;
        node.farewells.fetch_add(1, Relaxed);
        // Frees the client id before the last packet is written.
        drop(attachment);
        hand_over(&node, shared_messages);
        let farewell = write_rest(&mut stream, &mut out, committed);
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, farewell).await;
        node.farewells.fetch_sub(1, Relaxed);
    }

    /// Keeps what the client has used up of its rate limits: reconnecting does not reset them.
    fn carry_rates_over(&self) {
        let limiter = self.delivery_limiter.as_ref();
        let used = Carryover {
            published: self.throttle.debt(),
            delivered: limiter.map(|limiter| limiter.debt()).unwrap_or_default(),
        };
        let now_us = self.node.steady_ms() * 1000;
        let client = &self.attachment.client;
        self.node.quotas.rate_limits.note(client, used, now_us);
    }

    /// Prepares the last packet, where the client's protocol version has one for this end.
    fn write_disconnect(&mut self, end: &End) {
        let reason_code = match end {
            End::Lost => return,
            End::Left(packet) => return self.attachment.left(packet),
            End::Protocol(error) => {
                self.report_protocol_error(error);
                self.record_end(end, error.reason_code);
                let detail = Some(error.detail);
                return self.session.refuse(error.reason_code, detail, &mut self.out);
            }
            End::KeepAlive => {
                debug!(client_id = ?&*self.attachment.client, "keep-alive timeout");
                ReasonCode::KeepAliveTimeout
            }
            End::Closed(Close::TakenOver) => {
                self.node.metrics.takeovers.increment(1);
                if let Some(left_out) = self.node.audit.takeovers[1].line() {
                    self.audit_with("taken over", self.attachment.mailbox.taken_by(), left_out);
                }
                ReasonCode::SessionTakenOver
            }
            End::Closed(Close::Administrative) => ReasonCode::AdministrativeAction,
            End::Closed(Close::Moving) if self.node.cluster.ops().others_serve() => {
                ReasonCode::UseAnotherServer
            }
            End::Closed(Close::Moving | Close::ShuttingDown) => ReasonCode::ServerShuttingDown,
            End::Closed(Close::Fenced) => match self.node.server_reference() {
                Some(_) => ReasonCode::UseAnotherServer,
                None => ReasonCode::ServerBusy,
            },
            End::Unavailable => ReasonCode::ServerUnavailable,
            End::Revoked | End::LoginRequired => {
                self.audit("access revoked");
                ReasonCode::NotAuthorized
            }
            // DISCONNECT has no reason code for a ban.
            End::Banned(_) => {
                self.audit("banned");
                ReasonCode::NotAuthorized
            }
            End::Expired => {
                self.audit("credentials expired");
                ReasonCode::MaximumConnectTime
            }
        };
        self.record_end(end, reason_code);
        let detail = matches!(end, End::LoginRequired).then_some(LOGIN_REQUIRED);
        match reason_code {
            ReasonCode::UseAnotherServer => {
                self.session.redirect(self.node.server_reference(), &mut self.out)
            }
            _ => self.session.refuse(reason_code, detail, &mut self.out),
        }
    }

    fn report_protocol_error(&self, error: &ProtocolError) {
        if let Some(limit) = error.limit {
            self.node.metrics.exceeded(limit);
        }
        let Some(left_out) = self.node.audit.protocol_errors.line() else {
            return;
        };
        let client_id = &*self.attachment.client;
        match error.limit.map(|limit| limit.as_str()) {
            Some(limit) => {
                info!(?client_id, %error, limit, left_out, "connection closed: the client exceeded a limit")
            }
            None => info!(?client_id, %error, left_out, "connection closed: protocol error"),
        }
    }

    /// Logs why the server ends a connection.
    fn audit(&self, event: &'static str) {
        self.audit_with(event, None, 0);
    }

    /// Like `audit`, with the address of the connection that takes over and the number of
    /// suppressed log lines.
    fn audit_with(&self, event: &'static str, next: Option<SocketAddr>, left_out: u64) {
        let client_id = &*self.attachment.client;
        info!(target: "audit", event, ?client_id, user = ?self.access.user().unwrap_or_default(), address = %self.origin.peer,
            next = next.map(tracing::field::display), left_out);
    }

    /// Translates messages of the session, which have topics as the client sees them.
    pub(super) fn in_cluster_view(&mut self, messages: Vec<Delivery>) -> Vec<Delivery> {
        let enter = |delivery: Delivery| {
            let publication = self.enter(delivery.publication).ok()?;
            Some(Delivery {
                publication,
                ..delivery
            })
        };
        messages.into_iter().filter_map(enter).collect()
    }

    /// Undelivered messages of shared subscriptions, for other members. [MQTT-4.8.2-5]
    fn undelivered_shared(&mut self, transferred: Vec<Delivery>) -> Vec<Delivery> {
        let held = self.live_order.as_ref().map_or(0, |order| order.len());
        self.node.metrics.dropped_session_ended.increment(held as u64);
        let borrowed = self
            .attachment
            .borrowing
            .as_ref()
            .map_or(0, |borrowing| borrowing.in_flight());
        let waiting =
            self.session.in_flight() + self.session.queued().0 + self.retained.len() + transferred.len();
        let waiting = waiting.saturating_sub(borrowed);
        let mut messages = self.session.take_shared();
        messages.extend(transferred);
        let mut messages = self.in_cluster_view(messages);
        let mut lost = waiting.saturating_sub(messages.len());
        let left_over = std::mem::take(&mut self.left_over);
        for event in left_over.into_iter().chain(self.attachment.mailbox.drain()) {
            match event {
                Event::DeliverOne(delivery) => messages.push(*delivery),
                Event::Deliver { batch, .. } => lost += batch.messages.len(),
                _ => {}
            }
        }
        // A durable session's messages stay in its shard.
        if !self.session.is_durable() {
            self.node.metrics.dropped_session_ended.increment(lost as u64);
        }
        messages
    }
}

/// Passes messages of shared subscriptions on to other members.
pub(super) fn hand_over(node: &Arc<Node>, messages: Vec<Delivery>) {
    let messages: Vec<_> = messages.into_iter().filter_map(Handover::left_behind).collect();
    if !messages.is_empty() {
        let dispatcher = Arc::clone(&node.dispatcher);
        // The number of messages is bounded by the client's window and queue.
        node.finish_later(async move {
            handover::all(&dispatcher, messages).await;
        });
    }
}

/// Writes the last packets and closes the stream, once the end of the connection is committed or
/// has failed.
async fn write_rest<S: Stream>(
    stream: &mut S,
    out: &mut WriteQueue,
    committed: Option<oneshot::Receiver<()>>,
) {
    if let Some(committed) = committed {
        // The wait also ends if there will be no answer.
        let _ = committed.await;
    }
    while !out.is_empty() {
        if stream.write_buf(out).await.is_err() {
            return;
        }
    }
    close(stream).await;
}

/// Closes a stream after its last packet. Closing with unread input resets the connection, and the
/// client would lose that packet: discard input until the client stops writing. The caller sets a
/// time limit.
pub(super) async fn close<S: Stream>(stream: &mut S) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut discarded = [0; DISCARD];
    while let Ok(Ok(1..)) = tokio::time::timeout(SILENCE, stream.read(&mut discarded)).await {}
}
