//! A connection after its CONNACK: one task reads, publishes, delivers and writes until either side
//! ends it.
//!
//! Each part of a connection owns its fields, and is given the other parts that it uses.
//! `Connection` only joins them: here for a turn, in `read` for the client's packets, in `events`
//! for the mailbox, and in `ending` for the last turns.
//!
//! A *turn* is one poll of the task. The *mailbox* brings messages from publishers and answers from
//! the cluster. The *line* is the network path to the client, and the *window* limits its
//! unacknowledged deliveries. A topic in the *cluster's view* has its tenant's prefix.
//!
//! A turn neither reads nor writes while the node's lease has lapsed.

#[cfg(test)]
mod allocation_tests;
mod asking;
mod attachment;
mod borrowing;
mod client;
mod connect;
mod delivering;
mod ending;
mod events;
mod handle;
mod login;
mod on_behalf;
mod operation;
mod publishing;
mod read;
mod recheck;
mod socket;
mod subscribing;
#[cfg(test)]
mod testing;
mod throttle;
mod timer;

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mqtt_codec::WriteQueue;
use mqtt_topic::TopicName;
use tokio::time::Instant;

use crate::limits::crowd::{Tickets, Urgency};
use crate::net::Stream;
use crate::routing::mailbox::{Close, Event};

use attachment::Attachment;
use borrowing::Borrowing;
use client::Client;
pub(crate) use connect::accept;
use delivering::Delivering;
use ending::End;
use operation::{Answer, Operation};
use publishing::Publishing;
use recheck::{AccessHandler, AccessState};
use socket::Socket;
use subscribing::SubscribeHandler;
use timer::Timer;

/// The most bytes of deliveries that wait in the output. Reading pauses while replies, such as
/// PUBACKs, take up this many bytes.
const OUT_MAX: usize = 256 * 1024;
/// Finished deliveries are replicated after one or two of these periods.
const COMMIT_PERIOD_MS: u64 = 100;
/// A connection that is busy for this long yields to other tasks.
const TURN_TIME_MAX: Duration = Duration::from_millis(1);
/// Filters that one connection handles before it yields to other tasks. A packet or a session may
/// have hundreds of thousands.
const FILTERS_PER_BATCH: usize = 256;
/// Time for the last packets to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection of an accepted client.
pub(crate) struct Connection<S> {
    socket: Socket<S>,
    client: Client,
    /// Holds the subscriptions, because they have to be withdrawn however the task ends.
    attachment: Attachment,
    publishing: Publishing,
    delivering: Delivering,
    access: AccessState,
    operation: Operation,
    /// An empty buffer that is swapped with the mailbox's.
    events: Vec<Event>,
    timer: Timer,
}

/// The time at which deliveries that finish now are replicated. All connections of a node use the
/// same times, so that they share log entries and syncs.
fn next_commit_ms(steady: u64) -> u64 {
    (steady / COMMIT_PERIOD_MS + 2) * COMMIT_PERIOD_MS
}

/// Serves an accepted connection until it ends.
#[allow(
    clippy::manual_async_fn,
    reason = "an async fn stores its argument twice, which doubles the size of the task"
)]
pub(crate) fn serve<S: Stream>(mut connection: Box<Connection<S>>) -> impl Future<Output = ()> {
    async move {
        // The closing future is boxed, so that the task of an idle connection stays small.
        let ending = {
            let mut tickets = Tickets::default();
            let end = std::future::poll_fn(|cx| connection.poll_in_turn(&mut tickets, cx)).await;
            let crowd = Arc::clone(&connection.client.node.crowd);
            crowd.in_turns(connection.end(end))
        };
        ending.await;
    }
}

impl<S: Stream> Connection<S> {
    /// `has_earlier` is true if an earlier connection may have left a will or messages in the
    /// queues of subscribers. `will_topic` is in the cluster's view.
    fn new(
        socket: Socket<S>,
        client: Client,
        attachment: Attachment,
        access: AccessState,
        has_earlier: bool,
        will_topic: Option<&TopicName>,
    ) -> Box<Self> {
        // Reconnecting does not reset a client's rate limits.
        let used = client.node.quotas.rate_limits.take(client.id());
        Box::new(Self {
            publishing: Publishing::new(&client, used.published, has_earlier, will_topic),
            delivering: Delivering::new(&client, used.delivered),
            socket,
            client,
            attachment,
            access,
            operation: Operation::default(),
            events: Vec::new(),
            timer: Timer::new(),
        })
    }

    /// Keep alive as agreed in CONNACK, in seconds, or 0 if there is none.
    pub(crate) fn keep_alive_s(&self) -> u16 {
        self.client.facts.keep_alive
    }

    fn subscribe_handler(&mut self) -> SubscribeHandler<'_> {
        SubscribeHandler {
            subscriptions: &mut self.attachment.subscriptions,
            client: &mut self.client,
            publishing: &mut self.publishing,
            delivering: &mut self.delivering,
            operation: &mut self.operation,
        }
    }

    fn access_handler(&mut self) -> AccessHandler<'_> {
        AccessHandler {
            state: &mut self.access,
            client: &mut self.client,
            attachment: &mut self.attachment,
            delivering: &mut self.delivering,
            operation: &mut self.operation,
        }
    }

    /// Runs a turn once the node's scheduler for connections (`crowd`) allows it.
    fn poll_in_turn(&mut self, tickets: &mut Tickets, cx: &mut Context<'_>) -> Poll<End> {
        let urgency = || match self.client.handle.mailbox.urgency(cx.waker()) {
            // Waiting output is urgent, because it may be a CONNACK.
            Urgency::Unasked if !self.client.out.is_empty() => Urgency::UnderWay,
            urgency => urgency,
        };
        ready!(self.client.node.crowd.poll_turn(tickets, cx, urgency));
        self.poll(cx)
    }

    /// One turn of the task.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        let began = self.client.begin_turn();
        self.client.follow_traces(self.client.out.len());
        self.client.report_due_repeats();
        self.socket.forget_old_pace(&mut self.client);
        let result = self.work(cx, began);
        self.operation.count_first_subscribes(&self.client);
        self.publishing.expect_reply(&self.client);
        self.client.count_traffic();
        self.delivering.count_waiting(&self.client);
        match result {
            Ok(()) => Poll::Pending,
            Err(end) => Poll::Ready(end),
        }
    }

    /// Handles answers, messages, packets and output, as long as there is anything to do.
    fn work(&mut self, cx: &mut Context<'_>, began: Instant) -> Result<(), End> {
        if self.client.has_expired() {
            return Err(End::Expired);
        }
        let mut now = began;
        loop {
            // The client may be connected to another node by now. Its old packets must stay unread.
            if self.client.node.cluster.has_lapsed_at(now) {
                return self.pause(cx);
            }
            if self.access.is_outdated(&self.client.node) {
                self.access_handler().apply_cluster_changes()?;
                self.reload_limits();
            }
            let mut progress = self.poll_operation(cx)?;
            progress |= match self.poll_mailbox(cx) {
                Err(End::Closed(Close::TakenOver)) => return Err(self.handle_remaining_input(cx)),
                other => other?,
            };
            progress |= self.publishing.poll_pending(&mut self.client, cx)?;
            progress |= self
                .publishing
                .poll_withheld(&mut self.client, &mut self.operation)?;
            let subscriptions = &mut self.attachment.subscriptions;
            progress |= self
                .delivering
                .poll(&mut self.client, subscriptions, &self.operation, cx)?;
            progress |= self.socket.poll_upload(cx, self.publishing.is_routed());
            // Replies pass waiting deliveries only on a line that has proved too slow for them.
            let read = if self.client.probes_line() {
                Ok(false)
            } else {
                self.poll_input(cx)
            };
            self.settle();
            progress |= read.inspect_err(|end| self.answer_half_closed(end, cx))?;
            progress |= self.adapt_window();
            progress |= self.poll_ping(cx)?;
            if self.client.is_fenced() {
                return self.pause(cx);
            }
            if !self.operation.holds_connack() {
                progress |= self.socket.poll_write(&mut self.client, cx)?;
            }
            // A change during this turn may have come before the mailbox had a waker.
            if !progress && !self.access.is_outdated(&self.client.node) {
                return self.check_deadlines(cx);
            }
            now = Instant::now();
            // A single read may bring a thousand messages for a thousand receivers.
            if now - began > TURN_TIME_MAX {
                cx.waker().wake_by_ref();
                return Ok(());
            }
        }
    }

    /// Writes the CONNACK of a client that has closed its side right after CONNECT.
    #[cold]
    fn answer_half_closed(&mut self, end: &End, cx: &mut Context<'_>) {
        let owes_connack = matches!(end, End::Lost) && !self.socket.has_written;
        if owes_connack && !self.client.is_fenced() && !self.operation.holds_connack() {
            // The connection ends either way.
            let _ = self.socket.poll_write(&mut self.client, cx);
        }
    }

    /// Adapts the window to the client's acknowledgements. Returns true if the window has grown.
    fn adapt_window(&mut self) -> bool {
        let steady = self.client.steady;
        let has_grown = self.client.session.follow_client(steady);
        if self.client.session.window_deadline().is_none_or(|at| steady < at) {
            return has_grown;
        }
        // A full line or paused reads would explain why no acknowledgement has come.
        let is_silent =
            self.client.line_room > 0 && self.may_read() && self.publishing.throttled_until(steady).is_none();
        self.client.session.pass_window_deadline(is_silent, steady);
        has_grown || is_silent
    }

    fn poll_operation(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        match self.operation.poll(cx) {
            None => return self.start_on_behalf(cx),
            Some(Answer::Decided(asked)) => {
                self.publishing
                    .decided(&mut self.client, &mut self.operation, *asked)?
            }
            Some(Answer::Subscribing(step)) => self.subscribe_handler().continue_with(step)?,
            Some(Answer::Prepared(publish, room)) => {
                self.publishing
                    .publish_or_refuse(&mut self.client, *publish, room)?
            }
            Some(Answer::Permitted(id, permit)) => self.publishing.store_pubrel(&self.client, id, permit),
            Some(Answer::TokenChecked(judgement)) => self.access_handler().token_checked(*judgement)?,
            Some(Answer::Renewed(renewal, decisions)) => {
                self.access_handler().renewed(*renewal, decisions)?;
                self.reload_limits();
            }
            Some(Answer::Rechecked(slot, decisions)) => self.access_handler().rechecked(slot, decisions)?,
            Some(Answer::CaughtUp(action)) => self.act(*action)?,
        }
        // Before the client's next packet, which may start another request.
        self.start_on_behalf(cx)?;
        Ok(true)
    }

    /// After every read: sends messages to their receivers and commands to their shards.
    fn settle(&mut self) {
        self.publishing.flush(&self.client.handle);
        self.delivering.flush_acknowledgements(&mut self.client);
    }

    /// Frees the empty buffers that earlier messages have left. It is called for a PINGREQ, which
    /// marks an idle client without the cost of a timer.
    #[cold]
    fn release_buffers(&mut self) {
        let client = &mut self.client;
        if !client.out.is_empty() {
            return;
        }
        // The output also holds the counts of the packets that this turn has written.
        client.count_traffic();
        client.out = WriteQueue::new();
        client.session.release_buffers();
        client.handle.mailbox.release_buffer();
        self.events.shrink_to_fit();
        self.publishing.release_buffers(client);
    }

    /// Ends the connection if the client is silent or has stalled. Otherwise sets the timer.
    fn check_deadlines(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        let throttled = self.publishing.throttled_until(self.client.steady);
        // While reads are paused, a PINGREQ may be unread: skip the keep-alive check. If the client
        // is gone, the TCP user timeout notices.
        let is_read = throttled.is_none() && self.may_read();
        if is_read && self.client.session.check_keep_alive_expiry(self.client.steady) {
            return Err(End::KeepAlive);
        }
        let client = &self.client;
        let borrowing = self.attachment.subscriptions.borrowing();
        let deadlines = [
            client.session.keep_alive_deadline().filter(|_| is_read),
            throttled,
            self.publishing.retry_deadline(&self.operation),
            self.operation
                .answers_pings_from()
                .filter(|from| *from > client.steady),
            self.socket.check_progress(client, is_read)?,
            client.deadline(),
            self.delivering.deadline(client, borrowing.is_some()),
            borrowing.and_then(Borrowing::deadline),
        ];
        if let Some(deadline) = deadlines.into_iter().flatten().min() {
            self.timer.wake_at(client, deadline, cx);
        }
        Ok(())
    }
}
