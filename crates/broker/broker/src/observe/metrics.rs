//! Prometheus metrics of the broker. Handles are created once, so that nothing is looked up per
//! message.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::ProposeError;
use cluster::proto::{DisconnectReason, words};
use config::Protocol;
use memory::Use;
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram,
};
use mqtt_codec::{Limit, ProtocolVersion, QoS};

use crate::auth::client_access::Denied;
use crate::limits::overload::MemoryKind;
use crate::limits::refusal::{Limited, Rejected};
use crate::net::proxy_protocol::Rejection;
use crate::observe::control_characters::ControlCharacters;
use crate::observe::drops::{Loss, RecentClients, RecentDrops};
use crate::observe::top::Top;
use crate::observe::traffic::Traffic;

/// The label `reason` of a closed connection.
pub(crate) fn close_label(reason: DisconnectReason) -> &'static str {
    match reason {
        DisconnectReason::Banned => DisconnectReason::AccessRevoked.as_str(),
        // No connection ends itself for these reasons, so they have no label of their own.
        DisconnectReason::Unknown | DisconnectReason::NodeDown => DisconnectReason::IoError.as_str(),
        reason => reason.as_str(),
    }
}

/// A counter whose value the `$SYS` topics also show.
pub(crate) struct SharedCounter {
    counter: Counter,
    total: AtomicU64,
}

impl SharedCounter {
    fn new(counter: Counter) -> Self {
        let total = AtomicU64::new(0);
        Self { counter, total }
    }

    pub(crate) fn increment(&self, count: u64) {
        self.counter.increment(count);
        self.total.fetch_add(count, Ordering::Relaxed);
    }

    /// The count since the start of the node.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

words! {
    /// An event after which messages may arrive out of order.
    pub(crate) enum Overtaking {
        /// A connection has ended while its messages were on their way.
        ConnectionEnded = "connection_ended",
        /// Another node has not confirmed a client's QoS 0 messages in time.
        Qos0Unconfirmed = "qos0_unconfirmed",
        /// QoS 0 messages were sent although the end of the subscriber's queue is not known.
        QueueUnknown = "queue_unknown",
        /// The leader has not answered for retained messages, so this node publishes them again.
        RetainedResent = "retained_resent",
        /// A subscriber got a retained message although earlier values may still be on their way.
        RetainedUnrouted = "retained_unrouted",
        /// Too many topics have changed while a subscriber receives its retained messages.
        TooManyTopics = "too_many_topics",
        /// Too many of a client's own messages have waited for its retained messages.
        TooManyOwn = "too_many_own",
    }
}

pub(crate) struct Metrics {
    /// Open connections by transport and protocol version.
    connections: [[Gauge; 3]; Protocol::ALL.len()],
    opened: [Counter; Protocol::ALL.len()],
    closed: BTreeMap<DisconnectReason, Counter>,
    rejected: [Counter; Rejected::WORDS.len()],
    limited: [Counter; Limited::WORDS.len()],
    exceeded: [Counter; Limit::ALL.len()],
    pub(crate) tls_done: Counter,
    pub(crate) tls_resumed: Counter,
    pub(crate) tls_failed: Counter,
    pub(crate) tls_late: Counter,
    pub(crate) tls_duration: Histogram,
    /// Duration for QoS 1 and for QoS 2.
    pub(crate) ack_duration: [Histogram; 2],
    pub(crate) delivery_duration: Histogram,
    proxy_rejected: [Counter; 4],
    denied: [Counter; Denied::WORDS.len()],
    overtakings: [Counter; Overtaking::WORDS.len()],
    pub(crate) traffic: Traffic,
    pub(crate) top: Top,
    pub(crate) trace_lines_lost: Counter,
    pub(crate) no_subscribers: Counter,
    pub(crate) control_characters: ControlCharacters,
    /// The client ids of `Rejected::OtherUser`.
    pub(crate) kept_out: RecentClients,
    /// The clients that a rate limit has paused.
    pub(crate) throttled: RecentClients,
    losses: [SharedCounter; Loss::ALL.len()],
    pub(crate) drops: RecentDrops,
    pub(crate) dropped_peer_congested: SharedCounter,
    pub(crate) dropped_overload: SharedCounter,
    pub(crate) connections_lost: SharedCounter,
    pub(crate) clients_missing: Gauge,
    pub(crate) forwarded_in: Counter,
    forwarded_out: Counter,
    forward_refused: Counter,
    forward_gone: Counter,
    forward_unknown: Counter,
    announced: Counter,
    announce_failed: Counter,
    pub(crate) kicks: Counter,
    pub(crate) fences: Counter,
    pub(crate) takeovers: Counter,
    pub(crate) sessions_expired: SharedCounter,
    pub(crate) overload_level: Gauge,
    memory_budget: Gauge,
    /// Reserved bytes and waiting requests of each use.
    memory_pools: [[Gauge; 2]; Use::ALL.len()],
    memory_used: [Gauge; MemoryKind::WORDS.len()],
    pub(crate) draining: Gauge,
    pub(crate) drain_remaining: Gauge,
}

/// One counter for each value of a label.
pub(super) fn counters<const N: usize>(
    name: &'static str,
    label: &'static str,
    values: [&'static str; N],
) -> [Counter; N] {
    values.map(|value| counter!(name, label => value))
}

fn open_connections(transport: Protocol) -> [Gauge; 3] {
    ["3.1", "3.1.1", "5.0"].map(
        |protocol| gauge!("flotilla_connections", "transport" => transport.as_str(), "protocol" => protocol),
    )
}

fn closed_connections() -> BTreeMap<DisconnectReason, Counter> {
    let reasons = (0..=u8::MAX).filter_map(|number| DisconnectReason::try_from(i32::from(number)).ok());
    let counter = |reason| counter!("flotilla_connections_closed_total", "reason" => close_label(reason));
    reasons.map(|reason| (reason, counter(reason))).collect()
}

fn dropped(reason: &'static str) -> SharedCounter {
    SharedCounter::new(counter!("flotilla_messages_dropped_total", "reason" => reason))
}

fn ack_duration(qos: &'static str) -> Histogram {
    histogram!("flotilla_publish_ack_duration_seconds", "qos" => qos)
}

fn memory_pool(of: Use) -> [Gauge; 2] {
    [
        gauge!("flotilla_memory_reserved_bytes", "use" => of.as_str()),
        gauge!("flotilla_memory_waiting", "use" => of.as_str()),
    ]
}

fn memory_used(counted: &'static str) -> Gauge {
    gauge!("flotilla_memory_used_bytes", "counted" => counted)
}

fn forward_errors(reason: &'static str) -> Counter {
    counter!("flotilla_forward_errors_total", "reason" => reason)
}

impl Metrics {
    pub(crate) fn new() -> Self {
        describe();
        let handshakes = |result: &'static str| counter!("flotilla_tls_handshakes_total", "result" => result);
        Self {
            connections: Protocol::ALL.map(open_connections),
            opened: counters(
                "flotilla_connections_opened_total",
                "transport",
                Protocol::ALL.map(Protocol::as_str),
            ),
            closed: closed_connections(),
            rejected: counters("flotilla_connects_rejected_total", "reason", Rejected::WORDS),
            limited: counters("flotilla_rate_limited_total", "kind", Limited::WORDS),
            exceeded: Limit::ALL
                .map(|limit| counter!("flotilla_limit_exceeded_total", "limit" => limit.as_str())),
            tls_done: handshakes("done"),
            tls_resumed: counter!("flotilla_tls_resumptions_total"),
            tls_failed: handshakes("failed"),
            tls_late: handshakes("late"),
            tls_duration: histogram!("flotilla_tls_handshake_duration_seconds"),
            ack_duration: ["1", "2"].map(ack_duration),
            delivery_duration: histogram!("flotilla_message_delivery_duration_seconds"),
            proxy_rejected: counters(
                "flotilla_proxy_headers_rejected_total",
                "reason",
                ["untrusted", "missing", "malformed", "late"],
            ),
            denied: counters("flotilla_access_denied_total", "action", Denied::WORDS),
            overtakings: counters("flotilla_overtakings_total", "reason", Overtaking::WORDS),
            traffic: Traffic::new(),
            top: Top::default(),
            trace_lines_lost: counter!("flotilla_trace_lines_lost_total"),
            no_subscribers: counter!("flotilla_messages_dropped_total", "reason" => "no_subscribers"),
            control_characters: ControlCharacters::new(),
            kept_out: RecentClients::default(),
            throttled: RecentClients::default(),
            losses: Loss::WORDS.map(dropped),
            drops: RecentDrops::default(),
            dropped_peer_congested: dropped("peer_congested"),
            dropped_overload: dropped("overload"),
            connections_lost: SharedCounter::new(counter!("flotilla_connections_lost_total")),
            clients_missing: gauge!("flotilla_clients_missing"),
            forwarded_in: counter!("flotilla_forwarded_messages_total", "direction" => "in"),
            forwarded_out: counter!("flotilla_forwarded_messages_total", "direction" => "out"),
            forward_refused: forward_errors("congested"),
            forward_gone: forward_errors("node_gone"),
            forward_unknown: forward_errors("unanswered"),
            announced: counter!("flotilla_subscribe_announcements_total", "outcome" => "announced"),
            announce_failed: counter!("flotilla_subscribe_announcements_total", "outcome" => "failed"),
            kicks: counter!("flotilla_session_kicks_total"),
            fences: counter!("flotilla_fences_total"),
            takeovers: counter!("flotilla_session_takeovers_total"),
            sessions_expired: SharedCounter::new(counter!("flotilla_sessions_expired_total")),
            overload_level: gauge!("flotilla_overload_level"),
            memory_budget: gauge!("flotilla_memory_budget_bytes"),
            memory_pools: Use::ALL.map(memory_pool),
            memory_used: MemoryKind::WORDS.map(memory_used),
            draining: gauge!("flotilla_draining"),
            drain_remaining: gauge!("flotilla_drain_remaining_connections"),
        }
    }

    /// Sets the memory in use. Only one kind is compared with the budget at a time; the other one
    /// is set to 0.
    pub(crate) fn set_memory(&self, kind: MemoryKind, in_use: u64, budget: u64) {
        self.memory_budget.set(budget as f64);
        for (other, used) in self.memory_used.iter().enumerate() {
            let is_counted = other == kind as usize;
            used.set(if is_counted { in_use as f64 } else { 0.0 });
        }
    }

    /// Sets the state of the account's pools.
    pub(crate) fn set_pools(&self, account: &memory::Account) {
        for (of, [reserved, waiting]) in Use::ALL.into_iter().zip(&self.memory_pools) {
            reserved.set(account.pool(of).used() as f64);
            waiting.set(account.pool(of).waiting() as f64);
        }
    }

    /// Messages dropped on their way to a subscriber.
    pub(crate) fn dropped_total(&self) -> u64 {
        let others = [&self.dropped_peer_congested, &self.dropped_overload];
        self.losses.iter().chain(others).map(SharedCounter::total).sum()
    }

    pub(crate) fn overtaking(&self, reason: Overtaking) {
        self.overtakings[reason as usize].increment(1);
    }

    /// Gauge of open connections by transport and protocol version.
    pub(crate) fn connections(&self, transport: Protocol, version: ProtocolVersion) -> &Gauge {
        let [v3_1, v3_1_1, v5] = &self.connections[transport as usize];
        match version {
            ProtocolVersion::V3_1 => v3_1,
            ProtocolVersion::V3_1_1 => v3_1_1,
            ProtocolVersion::V5 => v5,
        }
    }

    /// Counts an accepted CONNECT.
    pub(crate) fn opened(&self, transport: Protocol) {
        self.opened[transport as usize].increment(1);
    }

    /// Counts a closed connection.
    pub(crate) fn closed(&self, reason: DisconnectReason) {
        self.closed[&reason].increment(1);
    }

    /// Counts a batch for another node. `refused_qos_0` is set if the batch was refused: it is the
    /// number of QoS 0 messages that are lost.
    pub(crate) fn forwarded(&self, messages: u64, refused_qos_0: Option<u64>) {
        match refused_qos_0 {
            None => self.forwarded_out.increment(messages),
            Some(lost) => {
                self.dropped_peer_congested.increment(lost);
                self.forward_refused.increment(1);
            }
        }
    }

    /// Counts a failed batch for another node.
    pub(crate) fn not_forwarded(&self, error: &ProposeError) {
        match error {
            ProposeError::Gone => self.forward_gone.increment(1),
            // `forwarded` counts it.
            ProposeError::Busy => {}
            _ => self.forward_unknown.increment(1),
        }
    }

    /// Counts a SUBSCRIBE whose routes were announced to the other nodes.
    pub(crate) fn announced(&self, every_node_knows: bool) {
        if every_node_knows {
            self.announced.increment(1);
        } else {
            self.announce_failed.increment(1);
        }
    }

    /// Counts a refused connection.
    pub(crate) fn rejected(&self, why: Rejected) {
        self.rejected[why as usize].increment(1);
    }

    /// Counts the start of a delay, or a refusal, because of a limit.
    pub(crate) fn limited(&self, by: Limited) {
        self.limited[by as usize].increment(1);
    }

    /// Counts a client that exceeded a limit on packets or clients.
    pub(crate) fn exceeded(&self, limit: Limit) {
        self.exceeded[limit as usize].increment(1);
    }

    /// Counts an action that the access rules denied.
    pub(crate) fn denied(&self, what: Denied) {
        self.denied[what as usize].increment(1);
    }

    /// Counts a connection closed because of its PROXY protocol header.
    pub(crate) fn proxy_rejected(&self, rejection: Rejection) {
        let [untrusted, missing, malformed, late] = &self.proxy_rejected;
        match rejection {
            Rejection::Untrusted => untrusted.increment(1),
            Rejection::Missing => missing.increment(1),
            Rejection::Malformed(_) => malformed.increment(1),
            Rejection::Late => late.increment(1),
        }
    }

    /// Counts messages that found no room before their receivers were known.
    pub(crate) fn dropped(&self, qos: QoS, messages: usize) {
        self.losses[Loss::no_room(qos) as usize].increment(messages as u64);
    }

    /// Counts messages that a client or a shared subscription has lost, and records its name.
    #[cold]
    pub(crate) fn lost(&self, loss: Loss, client: &str, count: u64) {
        if count > 0 {
            self.drops.note_client(loss, client, count);
            self.losses[loss as usize].increment(count);
        }
    }

    /// Like `lost`, for the id of a stream or of a group's backlog.
    pub(crate) fn lost_by_stream(&self, loss: Loss, stream: u64, count: u64) {
        if count > 0 {
            self.drops.note_stream(loss, stream, count);
            self.losses[loss as usize].increment(count);
        }
    }
}

fn describe() {
    describe_connections();
    describe_fleet();
    describe_limits();
    describe_messages();
    describe_sessions();
    describe_cluster();
}

fn describe_connections() {
    describe_gauge!(
        "flotilla_connections",
        "Open client connections, by transport and MQTT version"
    );
    describe_counter!(
        "flotilla_connections_opened_total",
        "Connections whose CONNECT was accepted, by transport"
    );
    describe_counter!(
        "flotilla_tls_handshakes_total",
        "TLS handshakes with clients, by result"
    );
    describe_counter!(
        "flotilla_tls_resumptions_total",
        "Completed TLS handshakes with clients that resumed a session"
    );
    describe_histogram!(
        "flotilla_tls_handshake_duration_seconds",
        "Duration of completed TLS handshakes"
    );
    describe_counter!(
        "flotilla_connections_closed_total",
        "Accepted connections that were closed, by reason"
    );
    describe_counter!(
        "flotilla_connects_rejected_total",
        "Connections refused before or in CONNACK, by reason"
    );
    describe_gauge!(
        "flotilla_connects_waiting",
        "CONNECTs that wait for their turn, because their shard has as many under way as it commits promptly"
    );
    describe_counter!(
        "flotilla_proxy_headers_rejected_total",
        "Connections closed because their PROXY protocol header was missing, malformed, late, or from an \
         untrusted address"
    );
    describe_counter!(
        "flotilla_session_takeovers_total",
        "Connections closed because another connection took over their client id"
    );
    describe_counter!(
        "flotilla_session_kicks_total",
        "Connections closed because their client id connected to another node"
    );
    describe_gauge!("flotilla_draining", "1 while the node is draining or drained");
    describe_gauge!(
        "flotilla_drain_remaining_connections",
        "Client connections that a drain has not closed yet"
    );
}

fn describe_fleet() {
    describe_counter!(
        "flotilla_connections_lost_total",
        "Established connections that ended without the client asking for it"
    );
    describe_gauge!(
        "flotilla_clients_missing",
        "Lost clients of the whole cluster that have not returned; 0 unless they are a large share"
    );
    describe_gauge!(
        "flotilla_client_certificates_expiring",
        "Clients of the last day whose certificates near their end; at most 10,000 are counted"
    );
    describe_gauge!(
        "flotilla_clients_locked_out",
        "Known clients whose logins fail; 0 unless most logins of known clients fail"
    );
    describe_gauge!(
        "flotilla_subscribers_stalled",
        "Connected clients that have stopped acknowledging messages"
    );
}

fn describe_limits() {
    describe_counter!(
        "flotilla_rate_limited_total",
        "Times that a limit started to delay a client or a listener, or refused a subscription or a message \
         to be stored, by kind"
    );
    describe_counter!(
        "flotilla_limit_exceeded_total",
        "Times that a client exceeded a limit on packets or clients, by its key in [limits]; the topic \
         filter or the connection was refused"
    );
    describe_gauge!(
        "flotilla_overload_level",
        "Memory pressure: 0 none, 1 publishers are slowed down, 2 new connections are refused, 3 QoS 0 \
         messages are dropped"
    );
    describe_gauge!(
        "flotilla_memory_budget_bytes",
        "Memory budget of the node: overload.memory_max, or nine tenths of the memory of its control group \
         or machine"
    );
    describe_gauge!(
        "flotilla_memory_reserved_bytes",
        "Memory reserved for messages, by use: reads and uploads (unfinished packets), routing, log, bodies \
         (of persistent queues), deliveries (only in memory), retained. Shared bytes count once for each use"
    );
    describe_gauge!(
        "flotilla_memory_waiting",
        "Connections or shards that wait for their turn to reserve memory, by use"
    );
    describe_gauge!(
        "flotilla_memory_used_bytes",
        "Memory in use that is compared with the budget, by kind: control_group is all memory charged to the \
         control group (resident memory, socket buffers, other kernel memory) without cached file pages, \
         resident is the resident memory of the process. The kind that is not compared is 0"
    );
    describe_counter!(
        "flotilla_access_denied_total",
        "Actions denied by access rules, by action: publishing, subscribing, resuming a subscription, \
         storing a will, delivering a queued message"
    );
}

fn describe_messages() {
    describe_histogram!(
        "flotilla_publish_ack_duration_seconds",
        "Time from reading PUBLISH packets of QoS 1 and 2 until every destination (a shard or another node) \
         has accepted them, so that they can be acknowledged; one value per batch, by the QoS of its first \
         packet"
    );
    describe_histogram!(
        "flotilla_message_delivery_duration_seconds",
        "Time from the arrival of messages at this node, from their publisher or another node, until they \
         are ready to be sent to a connected subscriber; measured for one batch in 64, without messages from \
         the queue of a persistent session"
    );
    describe_counter!(
        "flotilla_messages_received_total",
        "PUBLISH packets from clients, by QoS"
    );
    describe_counter!(
        "flotilla_messages_sent_total",
        "PUBLISH packets to clients, by QoS"
    );
    describe_counter!(
        "flotilla_bytes_received_total",
        "Bytes read from clients, after TLS, by transport"
    );
    describe_counter!(
        "flotilla_bytes_sent_total",
        "Bytes written to clients, before TLS, by transport"
    );
    describe_counter!(
        "flotilla_packets_received_total",
        "MQTT packets from clients, by type"
    );
    describe_counter!("flotilla_packets_sent_total", "MQTT packets to clients, by type");
    describe_counter!(
        "flotilla_trace_lines_lost_total",
        "Lines of traces and watches dropped because their reader was too slow"
    );
    describe_counter!(
        "flotilla_messages_dropped_total",
        "Messages not delivered to a subscriber, by reason"
    );
    describe_counter!(
        "flotilla_control_characters_total",
        "Messages with control characters that were published, or read again from storage"
    );
}

fn describe_sessions() {
    describe_counter!("flotilla_sessions_expired_total", "Sessions that expired");
    describe_gauge!(
        "flotilla_sessions",
        "Sessions in the shards that this node leads, by state"
    );
    describe_gauge!("flotilla_subscriptions", "Subscriptions of persistent sessions");
    describe_gauge!(
        "flotilla_topic_filters",
        "Topic filters with a connected subscriber"
    );
    describe_gauge!(
        "flotilla_shared_subscription_groups",
        "Shared subscriptions with members on any node"
    );
    describe_gauge!("flotilla_retained_messages", "Retained messages");
    describe_gauge!("flotilla_retained_bytes", "Bytes of retained messages");
    describe_gauge!("flotilla_timers", "Delayed messages that are not published yet");
    describe_gauge!(
        "flotilla_receipts_pending",
        "Receipts that are recorded, but not published yet"
    );
    describe_gauge!(
        "flotilla_inflight_messages",
        "QoS 1 and 2 messages sent to clients and not acknowledged yet"
    );
    describe_gauge!(
        "flotilla_queued_messages",
        "Messages queued for persistent sessions"
    );
    describe_gauge!(
        "flotilla_queued_bytes",
        "Bytes of messages queued for persistent sessions"
    );
    describe_gauge!(
        "flotilla_queues_near_limit",
        "Persistent sessions whose queue is filled to more than four fifths of its limit"
    );
}

fn describe_cluster() {
    describe_counter!(
        "flotilla_forwarded_messages_total",
        "Messages forwarded to and from other nodes, by direction"
    );
    describe_counter!(
        "flotilla_forward_errors_total",
        "Failed batches of messages for another node, by reason: the node was congested, was declared down \
         (other members of shared subscriptions get its messages), or did not answer"
    );
    describe_counter!(
        "flotilla_subscribe_announcements_total",
        "Subscriptions announced to the other nodes before SUBACK, by outcome"
    );
    describe_counter!(
        "flotilla_overtakings_total",
        "Events after which messages may have arrived out of order, by reason"
    );
    describe_counter!(
        "flotilla_fences_total",
        "Times that the node closed all client connections because it lost contact with a majority of the \
         cluster"
    );
}
