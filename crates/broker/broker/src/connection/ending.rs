//! Ends a connection without losing what its client has already sent.
//!
//! A sensor may send PUBLISH and DISCONNECT, and close its socket at once. Its message must still
//! reach the subscribers, and its will must not be published. So `drain` first finishes the
//! client's packets, within a time limit. `finish` then releases the session and writes the last
//! packet. Neither the will nor the client's next connection overtakes a drained message.
//!
//! A message is *pending* while it waits in this connection for earlier messages or for its route.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::DisconnectReason as Reason;
use cluster::{Deadline, TAKEOVER_WAIT, fault, timeout_despite_stall};
use mqtt_codec::{Disconnect, ReasonCode, WriteQueue};
use mqtt_session::{Delivery, ProtocolError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use crate::limits::decision::Fault;
use crate::limits::rate_limit_carryover::Carryover;
use crate::observe::drops::Loss;
use crate::observe::metrics::close_label;
use crate::routing::mailbox::{Close, Event};

use super::delivering::hand_over;
use super::recheck::has_old_answers;
use super::{CLOSE_TIMEOUT, Connection, Stream, TURN_TIME_MAX};

/// Time for the client's last messages to reach their destinations. Electing a new shard leader
/// takes less.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for draining during a takeover. It is renewed while packets are held up.
const TAKEOVER_DRAIN_TIMEOUT: Duration = Duration::from_millis(700);
/// Limit for those renewals. The new connection waits a little longer.
const TAKEOVER_DRAIN_MAX: Duration = TAKEOVER_WAIT.saturating_sub(Duration::from_millis(300));
/// After the last packet, reading ends when the client has been silent for this long.
const SILENCE: Duration = Duration::from_millis(300);
/// A fault closes no connection sooner than this after its CONNECT. That spaces the retries of a
/// client that meets the same fault again at once.
const FAULT_RETRY_MS: u64 = 5_000;
/// After a fault, healthy destinations get this long to answer for the client's other messages.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_millis(500);
const DISCARD_BYTES: usize = 4096;
/// A shorter connection never counts as lost: many devices wake, publish and power off.
const ESTABLISHED_MS: u64 = 60_000;

/// Why a connection ended.
#[derive(Debug)]
pub(super) enum End {
    /// The client has sent DISCONNECT.
    Left(Disconnect),
    KeepAlive,
    /// The stream has ended or failed without a DISCONNECT.
    Lost,
    Protocol(ProtocolError),
    Closed(Close),
    /// A request of the client has no answer. The client repeats it on its next connection.
    Fault(Fault),
    /// The current users or rules no longer allow the client, or one of its subscriptions.
    Revoked,
    /// A PUBLISH or SUBSCRIBE was denied, and `auth.deny_action` is `disconnect`.
    Denied,
    /// The client is anonymous, and the cluster has stored its first password.
    LoginRequired,
    /// A new ban applies to the client. The text describes it for operators.
    Banned(Box<str>),
    Expired,
}

impl End {
    /// A shard or another node did not take a command.
    pub(super) const UNCONFIRMED: Self = Self::Fault(Fault::Unconfirmed);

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
            End::Fault(_) => Reason::Unavailable,
            End::Revoked | End::Denied | End::LoginRequired => Reason::AccessRevoked,
            End::Banned(_) => Reason::Banned,
            End::Expired => Reason::CredentialsExpired,
        }
    }

    /// The label `reason` of the metric.
    pub(super) fn metric(&self) -> &'static str {
        close_label(self.reason())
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

    /// Whether an established connection has ended against the will of its client. A takeover
    /// is no loss, because the client is still connected.
    fn is_loss(&self, lived_ms: u64, keep_alive_s: u16) -> bool {
        let is_unwanted = matches!(
            self,
            End::KeepAlive
                | End::Lost
                | End::Protocol(_)
                | End::Revoked
                | End::Denied
                | End::LoginRequired
                | End::Expired
                | End::Closed(Close::ShuttingDown | Close::Moving)
        );
        is_unwanted && lived_ms >= ESTABLISHED_MS + self.silent_ms(keep_alive_s)
    }

    /// The time for which the client may have been gone unnoticed.
    fn silent_ms(&self, keep_alive_s: u16) -> u64 {
        match self {
            End::KeepAlive => u64::from(keep_alive_s) * 1500,
            _ => 0,
        }
    }

    /// The reason under which a clean session's remaining messages count as dropped. A client that
    /// says DISCONNECT wants no more of them.
    fn drop_reason(&self) -> Option<Loss> {
        match self {
            End::Left(_) => None,
            // A client often notices a broken line first, and takes its own connection over.
            End::Lost | End::KeepAlive | End::Closed(Close::TakenOver) => Some(Loss::ConnectionLost),
            _ => Some(Loss::SessionEnded),
        }
    }

    /// Whether messages that are still in progress are delivered before the connection closes.
    fn drains_before_close(&self) -> bool {
        !matches!(
            self,
            End::Fault(_) | End::Closed(Close::Fenced | Close::Administrative)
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
    pub(super) async fn end(mut self: Box<Self>, mut end: End) {
        if self.attachment.has_will_grace {
            let silent_ms = end.silent_ms(self.client.facts.keep_alive);
            self.attachment.lost_at_ms = self.client.node.clock.now_ms().saturating_sub(silent_ms);
        }
        let mut left_over = Vec::new();
        if end.drains_before_close() {
            left_over = self.client.handle.mailbox.close_and_take_messages();
            end = self.drain(end).await;
        }
        if matches!(end, End::Fault(_)) {
            self.delay_retry().await;
            self.acknowledge_stored().await;
        }
        if self.leaves_will(&end) && has_old_answers(&self.client.node, &self.client.access) {
            Box::pin(self.access_handler().check_due_will()).await;
        }
        self.finish(end, left_over).await;
    }

    /// Keeps a new connection open for the rest of `FAULT_RETRY_MS`, unless it is asked to close.
    async fn delay_retry(&mut self) {
        let client = &self.client;
        let lived_ms = client.node.clock.now_ms().saturating_sub(client.facts.since_ms);
        let rest = Duration::from_millis(FAULT_RETRY_MS.saturating_sub(lived_ms));
        let mailbox = Arc::clone(&client.handle.mailbox);
        let closed = std::future::poll_fn(|cx| match mailbox.peek(cx.waker()).close {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        });
        let _ = tokio::time::timeout(rest, closed).await;
    }

    /// Acknowledges the messages that a fault has spared. Otherwise the client would repeat them
    /// on each connection for as long as the fault lasts.
    async fn acknowledge_stored(&mut self) {
        fault!(self.client.node.cluster.faults(), withholds_last_answers => return);
        let answered = std::future::poll_fn(|cx| {
            let is_closed = self.client.handle.mailbox.peek(cx.waker()).close.is_some();
            if is_closed || !self.client.node.cluster.may_acknowledge() {
                return Poll::Ready(());
            }
            // A message may count as done while it is still in a batch for this node's subscribers.
            self.publishing.flush(&self.client.handle);
            // A further failure changes nothing: the connection is ending.
            let _ = self.take_answers();
            self.publishing.poll_last_results(&mut self.client, cx)
        });
        let _ = tokio::time::timeout(LAST_ANSWERS_TIMEOUT, answered).await;
        if self.client.node.cluster.may_acknowledge() {
            self.client.session.abandon_publishes(&mut self.client.out);
        }
    }

    /// Delivers the client's last messages. Returns the reason for the end, which changes if a
    /// DISCONNECT is among the last packets.
    async fn drain(&mut self, end: End) -> End {
        if !end.handles_buffered_packets() {
            self.socket.discard_input();
            self.socket.cancel_upload();
        }
        self.publishing.begin_ending();
        self.delivering.drop_cursors();
        let mut state = DrainState {
            // A write may fail while received data is still waiting to be read.
            reads: matches!(end, End::Lost),
            is_taken_over: matches!(end, End::Closed(Close::TakenOver)),
            end,
        };
        let mut deadline = Deadline::despite_stall(Instant::now(), DRAIN_TIMEOUT);
        let mut is_done = false;
        while !state.is_taken_over {
            let pending = self.publishing.pending_messages();
            is_done = self.drain_until(&mut deadline, &mut state).await;
            // A burst that still moves gets more time, unless a will waits for its end. The loop
            // ends, because it only repeats with fewer pending messages than before.
            if is_done || self.publishing.pending_messages() >= pending || self.leaves_will(&state.end) {
                break;
            }
            deadline = Deadline::despite_stall(Instant::now(), DRAIN_TIMEOUT);
        }
        // The takeover may have begun meanwhile.
        if state.is_taken_over {
            // The new connection waits in real time, perhaps on another node.
            let deadline = Instant::now() + deadline.left().min(TAKEOVER_DRAIN_MAX);
            is_done = self.drain_for_takeover(deadline, &mut state).await;
        }
        if !is_done {
            debug!(client_id = ?&**self.client.id(), "the client's last messages are not delivered yet");
        }
        state.end
    }

    /// Drains for a short period, and for more of them while packets are held up. Returns false if
    /// the time ran out.
    async fn drain_for_takeover(&mut self, deadline: Instant, state: &mut DrainState) -> bool {
        loop {
            let was_held_up = self.delays_successor();
            let period_end = deadline.min(Instant::now() + TAKEOVER_DRAIN_TIMEOUT);
            if self.drain_until(&mut Deadline::at(period_end), state).await {
                return true;
            }
            // Messages that were released just now get a whole period to arrive.
            let needs_more_time = was_held_up || self.delays_successor();
            if period_end == deadline || !needs_more_time {
                return false;
            }
        }
    }

    /// Drains until everything is delivered or a takeover begins. Returns false at the deadline.
    async fn drain_until(&mut self, deadline: &mut Deadline, state: &mut DrainState) -> bool {
        let turns = std::future::poll_fn(|cx| self.poll_drain(cx, state));
        // `unconstrained`, because a read that yields to other tasks would look like the end of the
        // input.
        deadline.run(tokio::task::unconstrained(turns)).await.is_ok()
    }

    /// Whether the next connection has to wait for packets that are held up. Ending now would
    /// drop them, including a DISCONNECT that cancels the will.
    fn delays_successor(&self) -> bool {
        fault!(self.client.node.cluster.faults(), cuts_takeovers_short => return false);
        let is_awaited = self.client.handle.mailbox.taken_by().is_some();
        let has_blocked_input = self.operation.is_running() && self.socket.buffered() > 0;
        is_awaited
            && (self.publishing.has_unpublished() || self.operation.holds_message() || has_blocked_input)
    }

    /// Returns `Ready` when everything is delivered, or when a takeover begins.
    fn poll_drain(&mut self, cx: &mut Context<'_>, state: &mut DrainState) -> Poll<()> {
        let began = self.client.begin_turn();
        loop {
            if began.elapsed() > TURN_TIME_MAX {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if matches!(state.end, End::Lost) {
                // The client is gone, and a full buffer would stop the input.
                self.client.out.clear();
            }
            let waiting = self.socket.buffered();
            let was_taken_over = state.is_taken_over;
            let turn = self.drain_turn(cx, state);
            self.settle();
            if state.is_taken_over != was_taken_over {
                return Poll::Ready(());
            }
            let progress = match turn {
                Ok(progress) => progress,
                Err(End::Fault(_) | End::Closed(_)) => return Poll::Ready(()),
                Err(later) => {
                    state.reads = false;
                    if !matches!(later, End::Lost) {
                        // Ignore everything after a DISCONNECT or a protocol error.
                        self.socket.discard_input();
                    }
                    if matches!(later, End::Left(_)) {
                        state.end = later;
                    }
                    true
                }
            };
            if progress || self.socket.buffered() < waiting {
                continue;
            }
            // A write can meet the client's reset before the runtime reports its last packets.
            let expects_input = state.reads && self.socket.has_failed_write();
            if (waiting > 0 || expects_input)
                && let Some(deadline) = self.publishing.throttled_until(self.client.steady)
            {
                self.timer.wake_at(&self.client, deadline, cx);
                return Poll::Pending;
            }
            let waits = (expects_input && self.may_read())
                || self.operation.is_running()
                || self.socket.waits_for_memory()
                || !self.publishing.is_routed();
            if waits {
                return Poll::Pending;
            }
            if !self.await_qos_0(&state.end) {
                return Poll::Ready(());
            }
        }
    }

    fn leaves_will(&self, end: &End) -> bool {
        let is_normal = matches!(end, End::Left(packet) if packet.reason_code == ReasonCode::Success);
        self.access.has_will() && !is_normal
    }

    /// Begins to wait until other nodes have the client's QoS 0 messages, which its will and its
    /// next connection must not overtake. Returns false if there is nothing to wait for.
    fn await_qos_0(&mut self, end: &End) -> bool {
        let within = if self.leaves_will(end) {
            DRAIN_TIMEOUT
        } else {
            TAKEOVER_DRAIN_TIMEOUT
        };
        self.publishing.await_qos_0(&self.client.handle, within)
    }

    fn drain_turn(&mut self, cx: &mut Context<'_>, state: &mut DrainState) -> Result<bool, End> {
        let mut progress = self.poll_operation(cx)?;
        progress |= self.poll_answers(cx, &mut state.is_taken_over)?;
        progress |= self.publishing.poll_pending(&mut self.client, cx)?;
        progress |= self.socket.poll_upload(cx, self.publishing.is_routed());
        if state.reads && self.poll_input(cx)? {
            return Ok(true);
        }
        if self.may_read() && self.socket.buffered() > 0 {
            self.decode()?;
        }
        Ok(progress)
    }

    /// Handles answers from the mailbox, which takes no messages any more.
    fn poll_answers(&mut self, cx: &mut Context<'_>, is_taken_over: &mut bool) -> Result<bool, End> {
        let mut events = std::mem::take(&mut self.events);
        let flags = self.client.handle.mailbox.take(&mut events, cx.waker());
        let any = !events.is_empty();
        for answer in events.drain(..) {
            self.event(answer)?;
        }
        self.events = events;
        match flags.close {
            Some(close @ (Close::Fenced | Close::Administrative)) => return Err(End::Closed(close)),
            Some(Close::TakenOver) => *is_taken_over = true,
            _ => {}
        }
        Ok(any)
    }

    /// Sends the last packet, and gives back all that the connection held.
    async fn finish(mut self: Box<Self>, end: End, left_over: Vec<Event>) {
        if self.leaves_will(&end) {
            self.publishing.release_early(&self.client);
            if !self.publishing.is_routed() {
                // Otherwise the will would overtake messages that wait for a round.
                self.client.handle.shards().skip_round();
            }
        }
        let client = &mut self.client;
        client.begin_turn();
        client.node.metrics.closed(end.reason());
        let lived_ms = client.node.clock.now_ms().saturating_sub(client.facts.since_ms);
        if end.is_loss(lived_ms, client.facts.keep_alive) {
            client.node.metrics.connections_lost.increment(1);
        }
        self.publishing.count_abandoned(client);
        client.note_end(end.reason(), end.reason_code());
        self.attachment.ending = (end.reason(), end.reason_code());
        if let End::Left(packet) = &end {
            self.attachment.left(packet, client);
        }
        // Reconnecting does not reset a client's rate limits.
        let used = Carryover {
            published: self.publishing.debt(),
            delivered: self.delivering.debt(),
        };
        let rate_limits = &client.node.quotas.rate_limits;
        rate_limits.note(client.id(), used, client.steady * 1000);
        client.write_last_packet(&end);
        self.delivering.acknowledge_finished(client);
        self.attachment.sent_before = Some(self.delivering.sent_before(client));
        let shared_messages = self.take_shared(&end, left_over).await;
        // The client may reconnect at once, and to another node. Commit the end of this connection
        // before the last packet, so that its will and acknowledgements are settled by then. On a
        // single node, only a crash that publishes the will could show the difference.
        let has_left = matches!(&end, End::Left(_) | End::Closed(Close::Moving));
        let awaits_commit = has_left && (self.attachment.has_will || !self.client.node.cluster.is_alone());
        let committed = awaits_commit.then(|| self.attachment.end_committed());
        let node = &self.client.node;
        node.closing_connections.fetch_add(1, Relaxed);
        // Frees the client id before the last packet is written.
        drop(self.attachment);
        hand_over(node, shared_messages);
        if !self.client.out.is_empty() {
            // The kernel goes on sending to a slow network link after the socket is closed.
            self.socket.limit_unsent(mqtt_codec::PACKET_SIZE_MAX);
        }
        let farewell = write_rest(self.socket.stream(), &mut self.client.out, committed);
        let _ = timeout_despite_stall(CLOSE_TIMEOUT, farewell).await;
        node.closing_connections.fetch_sub(1, Relaxed);
    }

    /// Takes the undelivered messages of shared subscriptions, which go to other members. Messages
    /// that were borrowed from a stream return to that stream instead. A clean session's other
    /// messages count as dropped, unless its client has sent DISCONNECT.
    async fn take_shared(&mut self, end: &End, left_over: Vec<Event>) -> Vec<Delivery> {
        let mut borrowed = 0;
        let mut transferred = Vec::new();
        if let Some(borrowing) = self.attachment.subscriptions.borrowing_mut() {
            borrowing.take_acknowledged(&mut self.client.session);
            borrowing.has_failed = end.is_failure();
            transferred = borrowing.end_transfer().await;
            borrowed = borrowing.in_flight();
        }
        let client = &mut self.client;
        let (shared, discarded) = self
            .delivering
            .take_undelivered(client, borrowed, transferred, left_over);
        if let Some(reason) = end.drop_reason() {
            client.node.metrics.lost(reason, client.id(), discarded as u64);
        }
        shared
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
    let mut discarded = [0; DISCARD_BYTES];
    while let Ok(Ok(1..)) = tokio::time::timeout(SILENCE, stream.read(&mut discarded)).await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_wakes_and_takeovers_are_no_losses() {
        assert!(End::Lost.is_loss(60_000, 60));
        assert!(End::KeepAlive.is_loss(150_000, 60));
        assert!(!End::Lost.is_loss(5_000, 60));
        assert!(!End::KeepAlive.is_loss(95_000, 60));
        assert!(!End::Closed(Close::TakenOver).is_loss(150_000, 60));
        for close in [Close::ShuttingDown, Close::Moving] {
            assert!(End::Closed(close).is_loss(150_000, 60));
        }
    }
}
