//! A connection after its CONNACK: one task reads, publishes, delivers and writes until either side
//! ends it.

#[cfg(test)]
mod allocation_tests;
mod attachment;
mod behind;
mod borrowing;
mod connect;
mod deliver;
mod ending;
mod first_page;
mod first_subscribes;
mod live_order;
mod publish;
mod read;
mod reauthentication;
mod recheck;
mod refused;
mod refused_messages;
mod resume;
mod retained;
mod retained_page;
mod shed;
mod stall;
mod stored_filters;
mod subscribe;
mod superseded_topics;
#[cfg(test)]
mod testing;
mod throttle;
mod traced;
mod upload;
mod withdrawal;

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cluster::ProposeError;
use cluster::proto::{self, shard_command::Command, shard_response::Response};
use mqtt_codec::{Decoder, PacketCounts, PacketId, ReasonCode, Unsubscribe, WriteQueue};
use mqtt_session::{Action, Delivery, Session, SubscribeRequest};
use mqtt_topic::TopicName;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep};

use crate::auth::Exchange;
use crate::auth::client_access::ClientAccess;
use crate::limits::queue_memory::HeldMemory;
use crate::net::{Origin, Stream};
use crate::node::Node;
use crate::observe::traffic::{Flow, Sums};
use crate::routing::mailbox::{BUFFER_OVERHEAD, Close, Event};
use crate::routing::publisher::Publisher;
use crate::routing::registry::ConnectionInfo;

use attachment::Attachment;
pub(crate) use connect::{Accepted, accept};
use ending::End;
use first_page::AnnounceResult;
use live_order::LiveOrder;
use publish::{HeldPublish, PartialAck, RetainedRun, RouteLookup};
use refused_messages::Repeats;
use retained::Cursors;
use retained_page::Part;
use stall::Progress;
use subscribe::{PendingSubscribe, Stored, SubscribeCheck};
use superseded_topics::SupersededTopics;
use throttle::{DeliveryLimiter, Throttle};
use traced::Traced;
use upload::Upload;

/// Bytes that may wait for the socket. Beyond that nothing is encoded for the client, and nothing
/// is read.
const OUT_MAX: usize = 256 * 1024;
/// The same for messages while memory is short.
const OUT_SHORT_MAX: usize = 16 * 1024;
/// Unacknowledged messages of a client without Receive Maximum (before MQTT 5.0). Beyond that
/// nothing is read.
const UNACKNOWLEDGED_MAX: usize = 4096;
/// Finished deliveries are replicated after one or two of these periods.
const COMMIT_PERIOD_MS: u64 = 100;
/// Finished deliveries that may wait.
const ACKNOWLEDGE_COUNT: u64 = 1000;
/// Longest time that a timer is set to. It is set again when it fires early.
const LONGEST_SLEEP_MS: u64 = 24 * 3600 * 1000;
/// A connection that is busy for this long yields to other tasks.
const TURNS_MAX: Duration = Duration::from_millis(1);
/// Filters that one connection handles before it yields to other tasks. A packet or a session may
/// have hundreds of thousands.
const FILTERS_PER_BATCH: usize = 256;
/// Time for the last packets to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the cluster. Later packets wait for it.
type Operation = Pin<Box<dyn Future<Output = Answer> + Send>>;

enum Answer {
    /// The first filters of a SUBSCRIBE are checked.
    Checking(SubscribeCheck),
    /// The session's shard has stored a SUBSCRIBE; `None`: it has not.
    Subscribe(SubscribeRequest, Option<proto::Subscribed>),
    /// The first filters of a SUBSCRIBE are in the router.
    Stored(Box<Stored>),
    /// All nodes route by a SUBSCRIBE, and its first retained messages are read.
    Announced(PendingSubscribe, AnnounceResult),
    /// The session's shard has stored the first retained messages of a SUBSCRIBE.
    Queued(PendingSubscribe, Result<Vec<Part>, ProposeError>),
    /// The session's shard has removed the filters of an UNSUBSCRIBE. The error is the number of
    /// filters that it removed before it failed.
    Unsubscribe(Unsubscribe, Result<(), usize>),
    /// The first filters of an UNSUBSCRIBE, one for each reason code, are no longer in the router.
    Forgotten(Unsubscribe, Vec<ReasonCode>),
    /// Earlier publishes are complete: handle the action that waited for them.
    CaughtUp(Box<Action>),
    /// Other nodes have counted what the quotas of a retained message depend on.
    Counted(Box<publish::HeldPublish>),
}

struct Connection<S> {
    node: Arc<Node>,
    stream: S,
    session: Session,
    decoder: Decoder,
    /// Read and not decoded yet.
    input: Bytes,
    /// `None`: no packet holds memory of the node's account.
    upload: Option<Box<Upload>>,
    out: WriteQueue,
    received_bytes: Progress,
    sent_bytes: Progress,
    attachment: Attachment,
    facts: Arc<ConnectionInfo>,
    publisher: Publisher<PacketId>,
    events: Vec<Event>,
    operation: Option<Operation>,
    /// Held while a new connection has an operation.
    subscribe_room: Option<cluster::SubscribeRoom>,
    /// Publishes that wait for earlier messages, in order.
    held: VecDeque<HeldPublish>,
    /// Retained messages that are being published.
    run: Option<RetainedRun>,
    lookup: Option<Box<RouteLookup>>,
    /// Dropped when no publish waits any more, which wakes a waiting SUBSCRIBE.
    caught_up: Option<oneshot::Sender<()>>,
    /// Number of the client's last released QoS 2 message in the shard's outbox; 0: none.
    released: Arc<AtomicU64>,
    /// PUBRELs that are being stored.
    releases_under_way: usize,
    /// Publishes that more than one destination has to answer for.
    parts: Vec<PartialAck>,
    /// Batches of publishes that shards and other nodes have not answered.
    batches_under_way: usize,
    congested: bool,
    throttle: Throttle,
    /// `None`: deliveries are not rate limited.
    delivery_limiter: Option<Box<DeliveryLimiter>>,
    /// The session's replicated queue may have messages.
    pull: bool,
    /// False while an UNSUBSCRIBE may remove messages from that queue, or a SUBACK has to come
    /// first.
    may_pull: bool,
    fetch_from: u64,
    /// The replicated queue has no unsent messages before this number.
    sent_to: u64,
    /// `None`: no QoS 0 message has had to wait for the queue yet.
    live_order: Option<Box<LiveOrder>>,
    /// The next QoS 0 message of the client has to follow its earlier messages, or its will.
    has_earlier: bool,
    /// `None`: the client has room for the messages of its groups.
    behind: Option<behind::Period>,
    /// The current page of retained messages for new subscriptions.
    retained: VecDeque<Delivery>,
    /// `None`: no further pages follow.
    cursors: Option<Box<Cursors>>,
    superseded: SupersededTopics,
    received: Vec<u64>,
    acknowledge_at: Option<u64>,
    /// Milliseconds since the node started, as of this turn. Rate limits and keep alive do not
    /// depend on the wall clock.
    steady: u64,
    access: ClientAccess,
    will_topic: Option<TopicName>,
    /// The topic that was translated last into the tenant's topic space.
    entered: Option<TopicName>,
    origin: Origin,
    method: Option<Box<bytestring::ByteString>>,
    exchange: Option<Box<dyn Exchange>>,
    timer: Pin<Box<Sleep>>,
    /// The timer fires after this time of the steady clock.
    timer_due: u64,
    tally: TurnCounts,
    /// Version of the list of traces when it was last checked.
    traces_version: u32,
    /// Generation of the cluster's users, rules and bans when they were last checked.
    access_generation: u64,
    traced: Option<Box<Traced>>,
    /// `None`: no message was refused or dropped recently.
    repeats: Option<Box<Repeats>>,
    /// Memory of messages that wait in the session or for the socket.
    queued: HeldMemory,
    /// Messages that were waiting when the connection began to end.
    left_over: Vec<Event>,
}

/// Counts of one turn, which are then added to the metrics.
#[derive(Default)]
struct TurnCounts {
    received: Flow,
    received_packets: PacketCounts,
    sent: Flow,
}

/// The time at which deliveries that finish now are replicated. All connections of a node use the
/// same times, so that they share log entries and syncs.
fn next_commit_ms(steady: u64) -> u64 {
    (steady / COMMIT_PERIOD_MS + 2) * COMMIT_PERIOD_MS
}

/// Messages and bytes that a client may publish in a second; 0: no limit.
fn publish_rates(node: &Node) -> (u64, u64) {
    let limits = &node.live().limits;
    (
        limits.publish_messages_per_second_max.into(),
        limits.publish_bytes_per_second_max.get(),
    )
}

/// Messages and bytes that a client is sent in a second; 0: no limit.
fn deliver_rates(node: &Node) -> (u64, u64) {
    let limits = &node.live().limits;
    (
        limits.deliver_messages_per_second_max.into(),
        limits.deliver_bytes_per_second_max.get(),
    )
}

/// Rate limiters of a client that connects. They continue with the state of its previous
/// connection.
fn limiters(node: &Node, client: &str, access: &ClientAccess) -> (Throttle, Option<Box<DeliveryLimiter>>) {
    let used = node.quotas.rate_limits.take(client);
    let (messages, bytes) = publish_rates(node);
    let tenant = access.tenant.clone().filter(|tenant| tenant.is_rate_limited());
    let mut throttle = Throttle::new(messages, bytes, tenant);
    throttle.restore_debt(used.published);
    let (messages, bytes) = deliver_rates(node);
    let mut delivery_limiter = DeliveryLimiter::new(messages, bytes);
    if let Some(limiter) = &mut delivery_limiter {
        limiter.restore_debt(used.delivered);
    }
    (throttle, delivery_limiter)
}

/// Serves an accepted connection until it ends.
pub(crate) async fn serve<S: Stream>(node: Arc<Node>, accepted: Box<Accepted<S>>) {
    let mut connection = Connection::new(node, accepted);
    // The closing future is boxed, so that the task of an idle connection stays small.
    let ending = {
        let end = std::future::poll_fn(|cx| connection.poll(cx)).await;
        Box::pin(async move {
            let end = connection.drain_deliveries(end).await;
            connection.finish(end).await;
        })
    };
    ending.await;
}

impl<S: Stream> Connection<S> {
    #[expect(
        clippy::boxed_local,
        reason = "the caller lives as long as the connection; taking the box here frees it at once"
    )]
    fn new(node: Arc<Node>, accepted: Box<Accepted<S>>) -> Box<Self> {
        let Accepted {
            stream,
            session,
            decoder,
            input,
            out,
            attachment,
            access,
            will_topic,
            origin,
            facts,
            method,
            read,
            outbox_number,
            has_earlier,
            cursors,
        } = *accepted;
        let publisher = Publisher::new((&*attachment.client).into());
        let (throttle, delivery_limiter) = limiters(&node, &attachment.client, &access);
        let mut connection = Box::new(Self {
            fetch_from: session.next_sequence(),
            sent_to: session.next_sequence(),
            live_order: None,
            has_earlier,
            behind: None,
            queued: attachment.mailbox.memory(),
            left_over: Vec::new(),
            pull: session.is_durable(),
            may_pull: true,
            node,
            stream,
            session,
            decoder,
            input,
            upload: None,
            out,
            received_bytes: Progress::default(),
            sent_bytes: Progress::default(),
            attachment,
            facts,
            publisher,
            events: Vec::new(),
            operation: None,
            subscribe_room: None,
            held: VecDeque::new(),
            run: None,
            lookup: None,
            caught_up: None,
            released: Arc::default(),
            releases_under_way: 0,
            parts: Vec::new(),
            batches_under_way: 0,
            congested: false,
            throttle,
            delivery_limiter,
            retained: VecDeque::new(),
            cursors: None,
            superseded: SupersededTopics::default(),
            received: Vec::new(),
            acknowledge_at: None,
            steady: 0,
            access,
            will_topic,
            entered: None,
            origin,
            method: method.map(Box::new),
            exchange: None,
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            timer_due: 0,
            tally: TurnCounts {
                received: Flow {
                    bytes: read.bytes,
                    ..Flow::default()
                },
                received_packets: read.packets,
                ..TurnCounts::default()
            },
            traces_version: 0,
            access_generation: 0,
            traced: None,
            repeats: None,
        });
        if connection.node.audit.traces.version() > 0 {
            connection.refresh_traces(0);
        }
        connection.follow_outbox(outbox_number);
        connection.continue_retained(cursors);
        connection
    }

    /// One turn: answers, messages, packets, output; repeated while there is anything to do.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        let now = self.node.clock.now_ms();
        let began = Instant::now();
        self.steady = self.node.steady_ms_at(began);
        if self.traces_version != self.node.audit.traces.version() {
            self.refresh_traces(self.out.len());
        }
        if self
            .repeats
            .as_ref()
            .is_some_and(|repeats| repeats.report_at <= self.steady)
        {
            self.report_repeats();
        }
        let result = self.turns(cx, now, began);
        self.count_first_subscribes(now);
        self.count_traffic();
        self.count_queued();
        let in_flight = u32::try_from(self.session.in_flight()).unwrap_or(u32::MAX);
        self.facts.in_flight.store(in_flight, Relaxed);
        result
    }

    fn turns(&mut self, cx: &mut Context<'_>, now: u64, began: Instant) -> Poll<End> {
        if self.access.is_over(now) {
            return Poll::Ready(End::Expired);
        }
        loop {
            if let Err(end) = self.follow_stored_access() {
                return Poll::Ready(end);
            }
            let mut progress = match self.poll_operation(cx, now) {
                Ok(any) => any,
                Err(end) => return Poll::Ready(end),
            };
            match self.poll_mailbox(cx, now) {
                Ok(any) => progress |= any,
                Err(End::Closed(Close::TakenOver)) => {
                    return Poll::Ready(self.handle_remaining_input(cx, now));
                }
                Err(end) => return Poll::Ready(end),
            }
            match self.poll_held(cx) {
                Ok(any) => progress |= any,
                Err(end) => return Poll::Ready(end),
            }
            match self.poll_deliveries(cx, now) {
                Ok(any) => progress |= any,
                Err(end) => return Poll::Ready(end),
            }
            progress |= self.poll_upload(cx);
            let read = match self.poll_input(cx, now) {
                Ok(any) => any,
                Err(end) => {
                    self.settle();
                    return Poll::Ready(end);
                }
            };
            progress |= read;
            self.settle();
            // A node that may be cut off must not acknowledge anything.
            if !self.out.is_empty() && !self.node.cluster.may_acknowledge() {
                return Poll::Ready(End::Closed(Close::Fenced));
            }
            if self.traced.is_some() {
                self.trace_sent(now);
            }
            match self.poll_write(cx) {
                Ok(any) => progress |= any,
                Err(end) => return Poll::Ready(end),
            }
            // A change during this turn may have come before the mailbox had a waker.
            if !progress && self.access_generation == self.node.cluster.access_generation() {
                return self.poll_timer(cx, now);
            }
            // A single read may bring a thousand messages for a thousand receivers.
            if began.elapsed() > TURNS_MAX {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Sends what waits for the client, and reads the next retained messages.
    fn poll_deliveries(&mut self, cx: &mut Context<'_>, now: u64) -> Result<bool, End> {
        let is_ordered = self.poll_live_order(cx);
        self.pull(now)?;
        self.send_waiting(now);
        self.check_behind();
        Ok(is_ordered | self.poll_borrowing(cx, now)? | self.poll_retained(cx)?)
    }

    /// Handles what the client had sent before another connection took over: acknowledgements, or a
    /// DISCONNECT.
    fn handle_remaining_input(&mut self, cx: &mut Context<'_>, now: u64) -> End {
        let last = self.poll_input(cx, now);
        self.settle();
        match last {
            Err(End::Left(packet)) => End::Left(packet),
            _ => End::Closed(Close::TakenOver),
        }
    }

    fn poll_operation(&mut self, cx: &mut Context<'_>, now: u64) -> Result<bool, End> {
        let Some(operation) = &mut self.operation else {
            return Ok(false);
        };
        let Poll::Ready(answer) = operation.as_mut().poll(cx) else {
            return Ok(false);
        };
        self.operation = None;
        match answer {
            Answer::Checking(judged) => self.check_filters(judged, now),
            Answer::Subscribe(request, result) => self.subscribe_stored(request, result, now),
            Answer::Stored(stored) => self.enter_stored(*stored, now),
            Answer::Announced(entering, told) => self.subscribe_announced(entering, told, now),
            Answer::Queued(entering, parts) => self.finish_subscribe(entering, parts, now),
            Answer::Unsubscribe(packet, result) => self.finish_unsubscribe(packet, result)?,
            Answer::Forgotten(packet, codes) => self.forget_next(packet, codes),
            Answer::Counted(publish) => self.admit_publish(*publish)?,
            Answer::CaughtUp(action) => self.act(*action, now)?,
        }
        Ok(true)
    }

    fn may_read(&self) -> bool {
        self.operation.is_none()
            && self.held.is_empty()
            && self.out.len() < OUT_MAX
            && self.session.unacknowledged() < UNACKNOWLEDGED_MAX
            && !self.is_held_up()
            && !self.waits_for_memory()
    }

    /// Whether reading pauses because destinations are behind.
    fn is_held_up(&self) -> bool {
        let has_to_yield = self.upload.as_deref().is_some_and(Upload::has_to_yield);
        self.congested && self.batches_under_way > 0
            || has_to_yield && (self.batches_under_way > 0 || self.is_publishing())
    }

    /// After every read: sends messages to their receivers and commands to their shards.
    fn settle(&mut self) {
        self.flush_publishes();
        self.flush_received();
        if !self.session.has_finished() {
            return;
        }
        let at = *self.acknowledge_at.get_or_insert(next_commit_ms(self.steady));
        if self.steady >= at || self.session.finished_count() >= ACKNOWLEDGE_COUNT {
            self.acknowledge_at = None;
            self.attachment.acknowledge(self.session.take_finished());
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>, now: u64) -> Poll<End> {
        // Reads are paused, so a PINGREQ may be unread: skip the keep-alive check. If the client is
        // gone, the TCP user timeout notices.
        let steady = self.steady;
        let throttled = self.throttle.waits_until(steady);
        let is_read = throttled.is_none() && self.may_read();
        let keep_alive = self.session.keep_alive_deadline().filter(|_| is_read);
        if keep_alive.is_some_and(|deadline| deadline <= steady) {
            return Poll::Ready(End::KeepAlive);
        }
        let progress = match self.check_progress(is_read) {
            Ok(progress) => progress,
            Err(end) => return Poll::Ready(end),
        };
        let expiry = self.access.admission.expires_at_ms;
        let expiry = expiry.map(|at| steady + at.saturating_sub(now).min(LONGEST_SLEEP_MS));
        let paced = self.paced_until().filter(|_| self.has_waiting());
        let report = self.repeats.as_ref().map(|repeats| repeats.report_at);
        let deadlines = [
            keep_alive,
            self.acknowledge_at,
            expiry,
            throttled,
            paced,
            report,
            progress,
            self.behind.map(|period| period.ends_at),
            self.attachment
                .borrowing
                .as_ref()
                .and_then(|borrowing| borrowing.deadline()),
        ];
        let Some(deadline) = deadlines.into_iter().flatten().min() else {
            return Poll::Pending;
        };
        self.sleep_until(cx, deadline)
    }

    /// Wakes the task at a time of the node's steady clock.
    fn sleep_until(&mut self, cx: &mut Context<'_>, deadline: u64) -> Poll<End> {
        let steady = self.steady;
        // Firing too early is cheaper than moving the timer with every packet.
        if steady < self.timer_due && self.timer_due <= deadline {
            return Poll::Pending;
        }
        self.timer_due = deadline.clamp(steady, steady + LONGEST_SLEEP_MS);
        let due = self.node.instant_of(self.timer_due + 1);
        self.timer.as_mut().reset(due);
        // The timer is polled only once, so it must take the waker even if the task has no budget.
        let timer = std::pin::pin!(tokio::task::unconstrained(self.timer.as_mut()));
        if timer.poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn count_traffic(&mut self) {
        let (tally, sent_packets) = (std::mem::take(&mut self.tally), self.out.take_packets());
        self.node.metrics.traffic.count(|Sums { received, sent }| {
            received.add_packets(&tally.received_packets);
            received.add_flow(&tally.received, self.origin.transport);
            sent.add_packets(&sent_packets);
            sent.add_flow(&tally.sent, self.origin.transport);
        });
    }

    /// Counts the memory of waiting messages beyond their buffers, which count themselves.
    fn count_queued(&mut self) {
        let (messages, bytes) = self.session.queued();
        let held = self.live_order.as_ref().map_or(0, |order| order.len());
        let slots = (messages + held) * (size_of::<Delivery>() * 3 / 2 + BUFFER_OVERHEAD);
        self.queued.set(slots + self.out.copied_len());
        let is_caught_up = messages == 0 && self.out.is_empty();
        self.attachment.mailbox.note_session(bytes, is_caught_up);
    }

    fn receive(&mut self, sequence: u64) {
        if self.session.is_durable() {
            self.received.push(sequence);
        } else {
            self.session.pubrec_stored(sequence, &mut self.out);
        }
    }

    fn flush_received(&mut self) {
        if self.received.is_empty() {
            return;
        }
        let sequences = std::mem::take(&mut self.received);
        let command = Command::Receive(proto::Receive {
            client: self.attachment.client.to_string(),
            epoch: self.attachment.epoch.0,
            sequences: sequences.clone(),
        });
        self.attachment.propose(command, move |stored| match stored {
            true => Event::ReceivedStored(sequences),
            false => Event::Failed,
        });
    }

    fn release(&mut self, packet_id: PacketId) {
        if !self.session.is_durable() {
            self.session.released(packet_id, &mut self.out);
            return;
        }
        // Messages that were received before the PUBREL are proposed first.
        self.flush_publishes();
        let command = Command::Release(proto::Release {
            client: self.attachment.client.to_string(),
            epoch: self.attachment.epoch.0,
            packet_id: u32::from(packet_id.get()),
        });
        self.releases_under_way += 1;
        let released = Arc::clone(&self.released);
        self.attachment
            .propose_and_read(command, move |response| match response {
                Some(response) => {
                    if let Some(Response::Done(done)) = response.response {
                        released.fetch_max(done.outbox_number, Relaxed);
                    }
                    Event::Released(packet_id)
                }
                None => Event::Failed,
            });
    }
}
