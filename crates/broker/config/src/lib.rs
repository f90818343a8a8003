//! The configuration tree: every key with its default, bounds and documentation. The `flotilla`
//! binary merges files, environment variables and flags, and generates `docs/reference/configuration.md` from
//! the comments here.

#[macro_use]
mod section;
mod admin;
mod auth;
mod auth_http;
mod budget;
mod choices;
mod cluster;
mod doubts;
mod integrations;
mod key;
mod kinds;
mod listener;
mod mqtt;
mod overload;
mod publish_token;
mod streams;
mod tenants;
mod token;
mod units;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use ::access::{CertificateName, Cidr, CidrError, ClientIds};
pub use ::access::{http_auth::ServicePreset, jwt::Algorithm as JwtAlgorithm};
pub use auth::{Access, Auth};
pub use auth_http::AuthHttp;
pub use choices::{
    AckLevel, AuthMethod, BodyFormat, BridgeVersion, ClientCertificate, Compression, ControlCharacters,
    DeniedWill, DenyAction, IntegrationKind, LogFormat, OnConflict, OrderBy, Protocol, ProxyProtocol,
    SaslMechanism, ServiceMethod, SharedStrategy, StreamKey, TenantSource, WhenFull, WideSubscriptions,
    WithoutTenant,
};
pub use cluster::{Cluster, ClusterTls, DOWN_MARGIN, PEER_PORT};
pub use integrations::Integration;
pub use key::{Form, Key, Mark};
pub use kinds::ClientKind;
pub use listener::Listener;
pub use overload::Overload;
pub use publish_token::PublishToken;
pub use section::{Problem, Section, SectionReference};
pub use streams::Stream;
pub use tenants::{TenantQuotas, Tenants};
pub use token::Token;
pub use units::{ByteSize, Rate, TimeSpan, UnitError};

/// The complete configuration of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Identity, data directory and process settings.
    pub node: Node,
    /// Draining the node before it stops.
    pub drain: Drain,
    /// Addresses for clients.
    pub listeners: Vec<Listener>,
    /// Authentication of clients.
    pub auth: Auth,
    /// Authorization of clients.
    pub access: Access,
    /// Limits for clients, packets and nodes.
    pub limits: Limits,
    /// The keys of `limits` that are not set, and so grow with the cluster.
    #[serde(skip)]
    pub growing_limits: Vec<&'static str>,
    /// Isolated customers and their quotas.
    pub tenants: Tenants,
    /// Message queues of sessions.
    pub queues: Queues,
    /// Declared streams and groups.
    pub streams: Vec<Stream>,
    /// Bridges and other targets for messages, by name.
    pub integrations: BTreeMap<String, Integration>,
    /// Memory budget of the node.
    pub overload: Overload,
    /// Optional MQTT features.
    pub mqtt: Mqtt,
    /// Meaning and timing of an acknowledgement.
    pub durability: Durability,
    /// Checkpoints and shards.
    pub storage: Storage,
    /// Health, metrics, the API and the dashboard over HTTP.
    pub admin: Admin,
    /// The node's log.
    pub log: Log,
    /// Other nodes.
    pub cluster: Cluster,
}

section! {
    /// Identity, data directory and process settings.
    pub struct Node {
        /// Name in logs, the dashboard and `flotilla ctl`, different for each node. A node with an
        /// empty data directory replaces the member of its name, if that is down. Empty: the host
        /// name.
        #[marks(PerNode)]
        name: String = String::new();
        /// Directory for the replicated log and its checkpoints; created if missing. Only one
        /// process can use it at a time; a second one waits for up to 30 seconds and then fails.
        #[marks(PerNode)]
        data_dir: PathBuf = PathBuf::from("./flotilla-data");
        /// Threads that serve connections. 0: one per core, at most 128.
        #[marks(PerNode)]
        worker_threads: u16 = 0, 0 => 1024;
        /// Polling interval for changed files: users, keys, rules, tokens, certificates and this
        /// configuration. A changed file is reloaded, as on SIGHUP, once it is the same on two
        /// polls in a row. 0s: reload only on SIGHUP and by `flotilla ctl config reload`.
        watch_files: TimeSpan = TimeSpan::from_millis(400), TimeSpan::ZERO => TimeSpan::from_secs(3600);
        /// Time limit for a shutdown on SIGTERM, including the drain. When it is over, the process
        /// exits even if the shutdown is not complete. Acknowledged messages are not lost.
        /// From 1s to 1h. Not set: 15 seconds, and one more for each 2,500 connections and for each
        /// 25,000 sessions on this node, up to five minutes.
        stop_timeout: Option<TimeSpan> = None;
    }
}

section! {
    /// Taking a node out of service, on SIGTERM or by `flotilla ctl drain`. The node fails its
    /// readiness check, hands its shard leaderships to other nodes and disconnects its clients at a
    /// bounded rate. MQTT 5.0 clients get DISCONNECT with 0x9C (use another server) if another node
    /// serves, and 0x8B (server shutting down) otherwise. The node stays a member of the cluster.
    pub struct Drain {
        /// Delay between failing the readiness check and the first disconnect, so that load
        /// balancers can send clients elsewhere. New clients are accepted during the delay and
        /// turned away after it. It is part of `node.stop_timeout`, has to be shorter, and is at
        /// most 10m. Not set: five seconds or a third of `node.stop_timeout`, whichever is less,
        /// and no delay if no other node serves.
        load_balancer_wait: Option<TimeSpan> = None;
        /// Clients disconnected per second, so that the other nodes can take them. A shutdown on
        /// SIGTERM disconnects faster if `node.stop_timeout` requires it, or if no other node serves.
        /// The steps after the drain get ten seconds and one more for each 25,000 sessions, but at
        /// most half of the time after the delay.
        #[marks(Reloadable)]
        connections_per_second: u32 = 500, 1 => 1_000_000;
    }
}

section! {
    /// Limits for clients, packets and nodes. CONNACK announces those that MQTT 5.0 has a property
    /// for. `docs/operation/overload.md` lists the metric of each.
    #[marks(Reloadable)]
    pub struct Limits {
        /// Client connections of this node. Further ones are closed after accept; MQTT clients get
        /// reason code 0x97 (quota exceeded).
        /// Not set: one for each 10 KiB of the memory budget, if that is above the default.
        connections_max: u32 = 100_000, 1 => 10_000_000;
        /// Connections of this node from one IP address, or from one /64 block of IPv6. Behind a
        /// trusted proxy, the address in the PROXY header counts. Further ones are refused with
        /// 0x97 (quota exceeded). Connections that have not finished CONNECT are limited to the
        /// same number on each listener: a new one replaces a silent one, or is closed. 0: no
        /// limit, since a whole fleet may share one address.
        connections_per_address_max: u32 = 0, 0 => 10_000_000;
        /// Connections of this node by one authenticated user. Further ones are refused with 0x97
        /// (quota exceeded). 0: no limit.
        connections_per_user_max: u32 = 0, 0 => 10_000_000;
        /// Sessions of one authenticated user in the whole cluster, connected or
        /// not. At the limit, a client without a stored session is refused with 0x97 (quota
        /// exceeded). Clients that connect at the same moment may exceed it. 0: no limit.
        sessions_per_user_max: u32 = 0, 0 => 100_000_000;
        /// Messages a client may publish per second, with bursts of one second's worth. Above the
        /// limit, the node stops reading from the client until the rate is met again. Reconnecting
        /// to this node does not reset it. It may be a fraction: 0.1 is one message in ten seconds.
        /// 0: no limit.
        publish_messages_per_second_max: Rate = Rate(0.0), Rate(0.0) => Rate(10_000_000.0);
        /// Bytes a client may publish per second, limited in the same way. 0B: no limit.
        publish_bytes_per_second_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(64);
        /// Messages delivered to a client per second, with bursts of one second's worth. Above the
        /// limit, QoS 1 and 2 messages wait in the client's queue, within the bounds of `[queues]`;
        /// QoS 0 messages are dropped and counted. Other clients are not delayed. 0: no limit.
        deliver_messages_per_second_max: Rate = Rate(0.0), Rate(0.0) => Rate(10_000_000.0);
        /// Bytes delivered to a client per second, limited in the same way. 0B: no limit.
        deliver_bytes_per_second_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(64);
        /// Time from accept to a complete CONNECT, including a WebSocket handshake. The connection
        /// is closed when it is over. A PROXY header has the same time for itself. So has a TLS
        /// handshake, and up to six times as much over a slow line while bytes arrive.
        connect_timeout: TimeSpan = TimeSpan::from_secs(10), TimeSpan::from_millis(10) => TimeSpan::from_secs(600);
        /// Largest packet accepted from a client (Maximum Packet Size in CONNACK). A larger one
        /// closes the connection with 0x95 (packet too large). 16 MiB is the maximum, since a
        /// message is one entry of a shard's log.
        packet_size_max: ByteSize = ByteSize::from_mib(16), ByteSize::from_bytes(128) => ByteSize::from_mib(16);
        /// Largest first packet of a connection; at most `packet_size_max`. The default has room
        /// for the largest will message that MQTT allows, in addition to client id, user name and
        /// password. A larger packet closes the connection without an answer, since the protocol
        /// version is not known yet.
        packet_size_before_connect: ByteSize = ByteSize::from_kib(128),
            ByteSize::from_bytes(128) => ByteSize::from_mib(16);
        /// Levels of a topic name or topic filter. Deeper ones are refused with 0x90 (topic name
        /// invalid) or 0x8F (topic filter invalid).
        topic_levels_max: u16 = 128, 1 => 65_535;
        /// Length of a topic name or topic filter in bytes. Longer ones are refused with the same
        /// reason codes.
        topic_bytes_max: u16 = 1024, 1 => 65_535;
        /// Subscriptions of one session. Further ones are refused with 0x97 (quota exceeded) in
        /// SUBACK.
        subscriptions_per_client_max: u32 = 100_000, 1 => 1_000_000;
        /// Sessions in the whole cluster, of connected and of disconnected clients. At the limit, a
        /// client without a stored session is refused with 0x97 (quota exceeded); clients that
        /// resume a session are accepted. 0: no limit.
        /// Not set: one for each 4 KiB of the memory budget, if that is above the default. It
        /// then also grows with the cluster.
        sessions_max: u32 = 1_000_000, 0 => 100_000_000;
        /// Retained messages in the whole cluster, counted ten times a second. At the limit, a new
        /// one is refused with 0x97 (quota exceeded), and so is a CONNECT with a retained will.
        /// Where MQTT has no reason code (QoS 1 and 2 before 5.0), the connection is closed. A
        /// message that replaces one of at least the same size is accepted. 0: no limit.
        /// Not set: one for each 2 KiB of the memory budget, if that is above the default. It
        /// then also grows with the cluster.
        retained_messages_max: u32 = 1_000_000, 0 => 100_000_000;
        /// Bytes of retained messages in the whole cluster, counted and refused in the same way.
        /// Each node that has a replica holds them in memory. 0B: no limit.
        /// Not set: a quarter of the memory budget, if that is above the default. It
        /// then also grows with the cluster.
        retained_bytes_max: ByteSize = ByteSize::from_gib(1), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Timers in the whole cluster, counted and refused like retained messages. A timer that
        /// replaces one with its key is not counted again. 0: no limit.
        /// Not set: one for each 4 KiB of the memory budget, if that is above the default. It
        /// then also grows with the cluster.
        timers_max: u32 = 1_000_000, 0 => 100_000_000;
        /// Bytes of the messages of all timers, which are kept on disk. 0B: no limit.
        /// Not set: it grows with the cluster.
        timer_bytes_max: ByteSize = ByteSize::from_gib(1), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Retained messages in the whole cluster set by one authenticated user. Clients without a
        /// user name count as one user; messages retained by an operator are not counted. Counted
        /// and refused in the same way. 0: no limit.
        retained_messages_per_user_max: u32 = 0, 0 => 100_000_000;
        /// Bytes of retained messages of one user, counted and refused in the same way. 0B: no
        /// limit.
        retained_bytes_per_user_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Timers in the whole cluster set by one authenticated user, as for `timers_max`. Clients
        /// without a user name count as one user; tenants have their own limit. 0: no limit.
        timers_per_user_max: u32 = 0, 0 => 100_000_000;
        /// Bytes of the messages of one user's timers. 0B: no limit.
        timer_bytes_per_user_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Idempotency keys that one user or API token has used in the last 24 hours. Each takes
        /// about 250 bytes of memory. Messages with further keys are refused with 0x97 (quota
        /// exceeded), while repeats are still answered.
        idempotency_keys_per_sender_max: u32 = 1_000_000, 1 => 1_000_000_000;
        /// Topic filters in one SUBSCRIBE. Further ones are refused with 0x97 (quota exceeded) in
        /// SUBACK. More than 262,144 filters in a SUBSCRIBE or UNSUBSCRIBE close the connection
        /// with 0x97.
        filters_per_packet_max: u32 = 262_144, 1 => 262_144;
        /// Unacknowledged QoS 1 and 2 messages that a client may have sent (Receive Maximum in
        /// CONNACK). The node stops reading from a client that exceeds it until earlier messages
        /// are acknowledged. It disconnects the client with 0x93 (receive maximum exceeded) only if
        /// its QoS 2 messages without PUBREL also exceed the size of a queue.
        receive_maximum: u16 = 4096, 1 => 65_535;
        /// QoS 1 and 2 messages in flight to a client, even if its own Receive Maximum is higher.
        /// Further messages wait in the queue.
        in_flight_max: u16 = 1024, 1 => 65_535;
        /// The same at first, for a client that states no Receive Maximum, such as any with MQTT 3.
        /// Its window then follows its acknowledgements, up to `in_flight_max`. See
        /// `docs/operation/slow-devices.md`.
        in_flight_min: u16 = 20, 1 => 65_535;
        /// Topic aliases that a client may use (Topic Alias Maximum in CONNACK), and that the
        /// broker uses at most when it sends to a client. 0: none.
        /// Not set: 32, but a client may use them only with Clean Start and a session expiry of 0.
        /// Paho for Java loses messages if it has aliases in a persistent session.
        topic_alias_maximum: Option<u16> = None, 0 => 65_535;
        /// User properties in one packet. More are refused with 0x97 (quota exceeded): in PUBACK or
        /// PUBREC for a message with QoS 1 or 2, and otherwise by closing the connection.
        user_properties_max: u16 = 64, 0 => 65_535;
        /// Length of a client identifier in bytes. Longer ones are refused with 0x85 (client
        /// identifier not valid).
        client_id_bytes_max: u16 = 256, 23 => 65_535;
        /// Longest session expiry interval. Longer ones are reduced to this, and CONNACK says so.
        /// 0s: every session ends with its connection.
        /// Not set: a session lasts as long as its client asks, with MQTT 3 for ever. Shortly before
        /// room gets tight or `sessions_max` is reached, sessions that have been away for over seven
        /// days are ended, until they hold a tenth.
        session_expiry_max: Option<TimeSpan> = None, TimeSpan::ZERO => TimeSpan::from_secs(4_294_967_294);
        /// Longest will delay interval. Longer ones are reduced to this.
        /// Not set: a will waits as long as its client asks, or until its session ends.
        will_delay_max: Option<TimeSpan> = None, TimeSpan::ZERO => TimeSpan::from_secs(4_294_967_294);
        /// Longest keep alive, in whole seconds (Server Keep Alive in CONNACK). 0s: the client's
        /// choice, including none.
        keep_alive_max: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_secs(65_535);
        /// Connections of one listener that have not finished CONNECT. Further ones wait, or are
        /// closed if that would take over two seconds. They replace connections that have sent
        /// nothing for 100 ms, no complete request for a second, or no answer for ten seconds.
        /// 0: one for each 512 KiB of the memory budget, up to a quarter of the limit of open
        /// files, and at least 1,000.
        #[marks(NeedsRestart)]
        handshakes_max: u32 = 0, 0 => 1_000_000;
        /// Connections accepted per second on all listeners of this node, with bursts of one
        /// second's worth. Further ones wait in the kernel's accept queue, so that a reconnecting
        /// fleet does not slow down connected clients. 0: no limit.
        connects_per_second_max: u32 = 0, 0 => 1_000_000;
        /// Other limits for some clients, in sections such as `[limits.kinds.devices]`. The lists
        /// `groups` and `listeners` select the clients. A kind can set the four rates of a client,
        /// `subscriptions_per_client_max`, `connections_per_user_max`, `sessions_per_user_max` and a
        /// lower `session_expiry_max`. See `docs/operation/overload.md`.
        kinds: BTreeMap<String, ClientKind> = BTreeMap::new();
    }
}

section! {
    /// Message queues of sessions. Payloads that do not fit into memory are read back from disk.
    #[marks(Reloadable)]
    pub struct Queues {
        /// Messages waiting for one session. A connected client may have its messages in flight in
        /// addition. Beyond it, `when_full` applies.
        /// Not set: 100,000, and more for a persistent session while there is room. See
        /// `docs/operation/when-full.md`.
        messages_max: Option<u32> = None, 1 => 100_000_000;
        /// Bytes of messages waiting for one session. The entries of the queue, 17 bytes each, are
        /// limited to the same size, so a small value may allow fewer than `messages_max` messages.
        /// Not set: 64MiB, and more for a persistent session while there is room.
        bytes_max: Option<ByteSize> = None, ByteSize::from_kib(1) => ByteSize::from_gib(1024);
        /// Memory for the waiting messages of all sessions of this node. Payloads of persistent
        /// sessions beyond it stay on disk only; their queue entries stay in memory with 17 bytes
        /// each. Messages that are only in memory can use three quarters of it; beyond that, the
        /// sessions that hold most lose messages, which are counted. A message counts once for all
        /// its receivers. Queues get less while memory is short, see `[overload]`.
        #[marks(NeedsRestart, PerNode)]
        node_bytes_max: ByteSize = ByteSize::from_mib(256), ByteSize::from_mib(1) => ByteSize::from_gib(1024);
        /// Disk space for all streams and backlogs of shared subscriptions on this node. Beyond it,
        /// those above their part of it lose messages as `when_full` says.
        /// 0B: half of the volume, or half of what other files leave if they take over an eighth of
        /// it. Backlogs then refuse new messages, unless `when_full` is set.
        #[marks(PerNode)]
        disk_bytes_max: ByteSize = ByteSize::from_kib(0), ByteSize::from_kib(0) => ByteSize::from_gib(1 << 20);
        /// Message that is dropped when a queue or backlog is full: the oldest or the new one. Both
        /// are counted. With `drop-new`, an MQTT 5.0 publisher gets 0x97 (quota exceeded) if no
        /// matching queue had room. If it is set, no queue grows beyond `messages_max` and
        /// `bytes_max`.
        /// Not set: `drop-oldest` at the limits that are set, and for clean sessions. Otherwise no
        /// stored message is deleted to make room.
        when_full: Option<WhenFull> = None;
        /// Memory for messages in transit to one connection that do not survive a restart: QoS 0,
        /// and sessions that end with the connection. Further QoS 0 messages are dropped and
        /// counted. A message of 100 bytes takes about 0.5 KiB, so the default has room for a burst
        /// of 80,000.
        live_bytes_max: ByteSize = ByteSize::from_mib(48), ByteSize::from_kib(1) => ByteSize::from_gib(1);
    }
}

impl Limits {
    /// The longest session expiry interval in seconds. `u32::MAX` means that a session never expires.
    pub fn session_expiry_max_s(&self) -> u32 {
        self.session_expiry_max.map_or(u32::MAX, TimeSpan::as_secs_u32)
    }
}

impl Queues {
    /// The messages that any session may have waiting.
    pub fn messages(&self) -> u32 {
        self.messages_max.unwrap_or(100_000)
    }

    /// The bytes that any session may have waiting.
    pub fn bytes(&self) -> ByteSize {
        self.bytes_max.unwrap_or(ByteSize::from_mib(64))
    }
}

section! {
    /// Optional MQTT features, and choices that the standard leaves to the server.
    pub struct Mqtt {
        /// Highest QoS accepted and granted (Maximum QoS in CONNACK).
        maximum_qos: u8 = 2, 0 => 2;
        /// Whether messages can be retained.
        retain_available: bool = true;
        /// Whether topic filters can contain `+` and `#`.
        wildcard_subscription_available: bool = true;
        /// Whether shared subscriptions (`$share/...`) are accepted.
        shared_subscription_available: bool = true;
        /// Whether subscriptions can have an identifier.
        subscription_identifiers_available: bool = true;
        /// Whether a client with overlapping subscriptions gets one copy of a message for each of
        /// their identifiers, up to 32. Otherwise it gets one copy with all identifiers, which
        /// Node-RED discards.
        copy_per_subscription_identifier: bool = true;
        /// Message Expiry Interval of messages that have none, which includes all from MQTT 3. They
        /// then expire in queues, streams, and the backlogs of workers and integrations. Those with
        /// RETAIN never get it. 0s: none.
        message_expiry_default: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_secs(4_294_967_295);
        /// Whether payloads marked as UTF-8 are checked. Invalid ones are refused with 0x99
        /// (payload format invalid).
        validate_payload_format: bool = false;
        /// Member of a shared subscription that gets the next message. `sticky` keeps the same
        /// member as long as possible; `hash-client` and `hash-topic` choose by publisher or by
        /// topic.
        shared_strategy: SharedStrategy = SharedStrategy::RoundRobin;
        /// Whether connected members of a shared subscription come before disconnected ones.
        shared_prefer_connected: bool = true;
        /// Whether members connected to the publisher's node come first. This saves a hop between
        /// nodes and distributes messages less evenly.
        shared_prefer_local: bool = false;
        /// Interval at which the `$SYS` topics are published. 0s: never.
        sys_interval: TimeSpan = TimeSpan::from_secs(10), TimeSpan::ZERO => TimeSpan::from_days(1);
        /// Whether the start and the end of each connection to this node are published below
        /// `$SYS/brokers/`. `docs/guides/presence.md` describes the events.
        presence_events: bool = false;
        /// Topic filters whose messages get their publisher and time of arrival as user properties.
        /// See `docs/guides/sender.md`.
        sender_properties: Vec<String> = Vec::new();
        /// Subscriptions that clients get at CONNECT, with the placeholders and conditions of
        /// access rules: `"commands/${client} qos=1 group=meters"`. See
        /// `docs/guides/auto-subscribe.md`.
        #[marks(Ordered)]
        auto_subscribe: Vec<String> = Vec::new();
        /// Topic filters whose QoS 1 and 2 messages for persistent sessions are reported below
        /// `$SYS/receipts/`. See `docs/guides/commands.md`.
        receipts: Vec<String> = Vec::new();
        /// Whether every message for an absent client causes a `waiting` receipt, instead of one
        /// in three minutes.
        receipts_waiting_each: bool = false;
        /// Whether `waiting` receipts have the message's payload, up to 4 KiB.
        receipts_waiting_payload: bool = false;
        /// Whether a message to `$delayed/SECONDS/TOPIC` sets a timer that publishes it to `TOPIC`
        /// later. See `docs/guides/timers.md`.
        delayed_messages: bool = false;
        /// Whether a client gets a CONNACK with 0x88, 0x89, 0x9C or 0x9F if it is refused for a
        /// passing reason, such as a start, a drain or overload. Otherwise its connection is only
        /// closed, because some libraries never reconnect after a refusing CONNACK.
        refuse_with_connack: bool = false;
        /// Client ids that get an error code if a passing fault, such as an election or a stalled
        /// disk, keeps a request from completing. A `*` at the end matches any rest. Other clients
        /// are disconnected instead, because most libraries never repeat a refused request.
        #[marks(Reloadable)]
        fault_codes_for: Vec<String> = Vec::new();
        /// Treatment of control characters and Unicode non-characters in the topics and properties
        /// of messages. Some libraries close their connection at such a message, and get it again
        /// for ever. `encode` sends them percent-encoded, as `%0D`, and `allow` unchanged. `refuse`
        /// refuses new messages, and drops stored ones instead of sending them. All raise an alarm.
        #[marks(Reloadable)]
        control_characters: ControlCharacters = ControlCharacters::Encode;
        /// Time for which a will on `will_grace_topics` waits. It is dropped if the same user
        /// connects with the same client id meanwhile, even with a clean session. This departs from
        /// the standard. 0s: no grace.
        will_grace: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_days(1);
        /// Topic filters whose wills get `will_grace`.
        will_grace_topics: Vec<String> = Vec::new();
    }
}

section! {
    /// Meaning and timing of an acknowledgement to a publisher.
    pub struct Durability {
        /// When PUBACK and PUBREC are sent for messages that sessions or the retained store keep:
        /// after a majority of nodes has synced them to disk, after a majority has received them,
        /// or after this node has received them.
        #[marks(MustAgree)]
        ack: AckLevel = AckLevel::QuorumSynced;
        /// Whether messages may wait up to 16 ms to share a commit, which saves CPU time. With
        /// `false`, acknowledgements come sooner, and promise the same.
        rounds: bool = true;
    }
}

/// The largest value of `storage.shards`.
pub const SHARDS_MAX: u16 = 256;

section! {
    /// Replicated state on disk.
    pub struct Storage {
        /// Longest time between two checkpoints of a shard that changes. A shorter interval means
        /// less log to replay at start.
        checkpoint_interval: TimeSpan = TimeSpan::from_secs(60), TimeSpan::from_secs(1) => TimeSpan::from_days(1);
        /// Growth of a shard's log after which a checkpoint is taken as well.
        checkpoint_log_bytes: ByteSize = ByteSize::from_mib(64), ByteSize::from_mib(1) => ByteSize::from_gib(64);
        /// Raft groups that sessions and retained messages are distributed over, 1 to 256. Fixed
        /// when the cluster is founded; the same on all nodes. Not set: the number in the data
        /// directory, else that of the seeds, else 16.
        #[marks(MustAgree, Between(1, SHARDS_MAX as u32))]
        shards: Option<u16> = None;
    }
}

section! {
    /// HTTP for operators. Health (`/livez`, `/readyz`, `/startupz`) and metrics (`/metrics`) are
    /// open to everybody who reaches the address. Their only client data are the names of streams
    /// and groups, and the client ids of the groups' members. The API (`/api/v1`) and the dashboard
    /// (`/`) require a token. Without any token configured, they answer requests from this machine
    /// only. Once there are users or rules, these need the token in the file `API_TOKEN` of the data
    /// directory.
    #[marks(Reloadable)]
    pub struct Admin {
        /// Address and port. Port 0: any free port, printed at start. If this key is not set and
        /// the default port is in use, the node takes the next free one up to 9199.
        #[marks(NeedsRestart, PerNode)]
        bind: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 9100));
        /// Certificate chain in PEM. With it, the listener serves HTTPS, and answers only the health
        /// checks in plain HTTP, too. The file is reloaded when it changes.
        #[marks(NeedsRestart, PerNode)]
        cert: Option<PathBuf> = None;
        /// Private key of the certificate in PEM.
        #[marks(NeedsRestart, PerNode)]
        key: Option<PathBuf> = None;
        /// Tokens with read access, each of at least 32 characters, as `openssl rand -hex 32` makes
        /// them. `"@NAME TOKEN"` gives any kind of token a name for the audit log, and
        /// `"tenant=acme @NAME TOKEN"` also binds it to a tenant.
        read_tokens: Vec<Token> = Vec::new();
        /// Tokens with read and write access.
        write_tokens: Vec<Token> = Vec::new();
        /// File with further read tokens, one per line.
        read_token_file: Option<PathBuf> = None;
        /// File with further write tokens, one per line.
        write_token_file: Option<PathBuf> = None;
        /// Tokens that may only publish, for application back ends. Each is followed by the topic
        /// filters that it may publish to: `"TOKEN commands/# news/+"`.
        publish_tokens: Vec<Token> = Vec::new();
        /// File with further publish tokens, one per line with its topic filters.
        publish_token_file: Option<PathBuf> = None;
        /// URL of the key set (JWKS) of the identity provider with which people sign in;
        /// `docs/operation/sign-in.md` explains it. It is fetched every ten minutes, and for an
        /// unknown key. With it or `jwt_keys`, every request needs a JWT or a token.
        jwt_keys_url: Option<String> = None;
        /// CA certificates in PEM that the server of `jwt_keys_url` is verified against, for
        /// `https`.
        #[marks(PublicFile)]
        jwt_keys_ca: Option<PathBuf> = None;
        /// Files with the identity provider's keys, as for `auth.jwt_keys`.
        jwt_keys: Vec<PathBuf> = Vec::new();
        /// Accepted signature algorithms.
        #[marks(Ordered)]
        jwt_algorithms: Vec<JwtAlgorithm> = vec![JwtAlgorithm::Rs256, JwtAlgorithm::Es256];
        /// Issuer (`iss`) that JWTs must have, if set.
        jwt_issuer: Option<String> = None;
        /// Audience (`aud`) that JWTs must have. Required with keys. It must differ from
        /// `auth.jwt_audience`, so that no device's token passes.
        jwt_audience: Option<String> = None;
        /// Header in which a proxy passes the JWT on, such as `Cf-Access-Jwt-Assertion`. Without
        /// it, a node reads `Authorization`, and then `X-Forwarded-Access-Token`.
        jwt_header: Option<String> = None;
        /// Claim that names the person in the audit log. JWTs without it are refused.
        jwt_user_claim: String = String::from("email");
        /// Claim with the person's groups. Dots reach nested claims, as in `realm_access.roles`.
        /// A text is one group, except in `scope` and `scp`.
        jwt_groups_claim: String = String::from("groups");
        /// Claim with the person's tenant. If a JWT has it, any role is bound to that tenant.
        jwt_tenant_claim: String = String::from("tenant");
        /// Groups whose members may read.
        jwt_read_groups: Vec<String> = Vec::new();
        /// Groups whose members may read and change.
        jwt_write_groups: Vec<String> = Vec::new();
        /// Groups whose members may read only within their tenant. A JWT without a tenant gets
        /// nothing from them.
        jwt_tenant_read_groups: Vec<String> = Vec::new();
        /// Groups whose members may read and change only within their tenant.
        jwt_tenant_write_groups: Vec<String> = Vec::new();
    }
}

section! {
    /// The node's log, written to standard error.
    pub struct Log {
        /// Plain text, or one JSON object per line.
        format: LogFormat = LogFormat::Text;
        /// `error`, `warn`, `info`, `debug` or `trace`, also per module: `info,broker=debug`. The
        /// storage engine (`sled`) is limited to `info`, because its finer levels contain published
        /// messages.
        #[marks(Reloadable)]
        level: String = String::from("info");
    }
}

impl Node {
    /// `stop_timeout` if it is set, and otherwise that of a node with few clients.
    pub fn shortest_stop_timeout(&self) -> TimeSpan {
        self.stop_timeout.unwrap_or(TimeSpan::from_secs(15))
    }

    /// Name of the node in logs and the dashboard: the configured one, or the host name.
    pub fn shown_name(&self) -> String {
        let name = if self.name.is_empty() {
            rustix::system::uname().nodename().to_string_lossy().into_owned()
        } else {
            self.name.clone()
        };
        match name.trim() {
            "" => "flotilla".to_owned(),
            name => name.to_owned(),
        }
    }
}

impl Default for Config {
    /// Defaults for a broker that serves only this machine, with MQTT on port 1883 and WebSocket on
    /// port 8083 of the loopback address.
    fn default() -> Self {
        Self {
            node: Node::default(),
            drain: Drain::default(),
            listeners: Listener::defaults(),
            auth: Auth::default(),
            access: Access::default(),
            limits: Limits::default(),
            growing_limits: Vec::new(),
            tenants: Tenants::default(),
            queues: Queues::default(),
            streams: Vec::new(),
            integrations: BTreeMap::new(),
            overload: Overload::default(),
            mqtt: Mqtt::default(),
            durability: Durability::default(),
            storage: Storage::default(),
            admin: Admin::default(),
            log: Log::default(),
            cluster: Cluster::default(),
        }
    }
}

impl Config {
    /// Every section with its keys, in the order of the reference.
    pub fn reference() -> Vec<SectionReference> {
        vec![
            Node::reference("node"),
            Drain::reference("drain"),
            Listener::reference("listeners"),
            Auth::reference("auth"),
            AuthHttp::reference("auth.http"),
            Access::reference("access"),
            Limits::reference("limits"),
            Tenants::reference("tenants"),
            Queues::reference("queues"),
            Stream::reference("streams"),
            Integration::reference("integrations"),
            Overload::reference("overload"),
            Mqtt::reference("mqtt"),
            Durability::reference("durability"),
            Storage::reference("storage"),
            Admin::reference("admin"),
            Log::reference("log"),
            Cluster::reference("cluster"),
            ClusterTls::reference("cluster.tls"),
        ]
    }

    /// Fills in values that depend on other keys: names of unnamed listeners, and limits capped by
    /// other limits.
    pub fn complete(&mut self) {
        listener::name_all(&mut self.listeners);
        let limits = &mut self.limits;
        limits.packet_size_before_connect = limits.packet_size_before_connect.min(limits.packet_size_max);
    }

    /// Whether access rules apply to the clients of all listeners.
    pub fn has_rules(&self) -> bool {
        self.access.has_rules() || listener::all_have_rules(&self.listeners)
    }

    /// The name in a certificate that is the client id on this listener.
    pub fn certificate_client_id(&self, listener: &str) -> Option<CertificateName> {
        let listener = self.listeners.iter().find(|known| known.name == listener);
        let own = listener.and_then(|listener| listener.certificate_client_id);
        own.or(self.auth.certificate_client_id)
    }

    /// Copies the reloadable values from `new` and keeps the others.
    pub fn adopt(&mut self, new: &Self) {
        self.drain.adopt(&new.drain);
        self.limits.adopt(&new.limits);
        self.growing_limits.clone_from(&new.growing_limits);
        self.tenants.adopt(&new.tenants);
        self.queues.adopt(&new.queues);
        self.mqtt.adopt(&new.mqtt);
        self.streams.clone_from(&new.streams);
        self.integrations.clone_from(&new.integrations);
        self.overload.adopt(&new.overload);
        self.admin.adopt(&new.admin);
        self.log.adopt(&new.log);
        self.cluster.adopt(&new.cluster);
    }

    /// All mistakes that can be found without opening files or sockets: values out of range,
    /// contradictions and unsafe listeners.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        self.node.check_bounds("node", &mut problems);
        self.drain.check_bounds("drain", &mut problems);
        self.auth.check("auth", &mut problems);
        self.access.check("access", &mut problems);
        self.limits.check_bounds("limits", &mut problems);
        self.limits.check_kinds(&self.listeners, &mut problems);
        self.tenants.check("tenants", self.has_rules(), &mut problems);
        self.queues.check_bounds("queues", &mut problems);
        let shards = self.storage.shards.unwrap_or(SHARDS_MAX);
        if !(1..=SHARDS_MAX).contains(&shards) {
            let message = format!("{shards} is out of range (1 to {SHARDS_MAX})");
            problems.push(Problem::new("storage.shards", message));
        }
        streams::check_all(&self.streams, shards, &mut problems);
        integrations::check_all(&self.integrations, &mut problems);
        self.overload.check_bounds("overload", &mut problems);
        self.mqtt.check_bounds("mqtt", &mut problems);
        self.durability.check_bounds("durability", &mut problems);
        self.storage.check_bounds("storage", &mut problems);
        self.admin.check_bounds("admin", &mut problems);
        self.log.check_bounds("log", &mut problems);
        self.cluster.check_bounds("cluster", &mut problems);
        listener::check_all(&self.listeners, &self.auth, &mut problems);
        self.check_relations(&mut problems);
        problems
    }

    fn check_relations(&self, problems: &mut Vec<Problem>) {
        if self.limits.keep_alive_max.get().subsec_nanos() != 0 {
            problems.push(Problem::new(
                "limits.keep_alive_max",
                "must be a whole number of seconds".to_owned(),
            ));
        }
        let stop_timeout = self.node.shortest_stop_timeout();
        if !(TimeSpan::from_secs(1)..=TimeSpan::from_secs(3600)).contains(&stop_timeout) {
            let message = format!("{stop_timeout} is out of range (1s to 1h)");
            problems.push(Problem::new("node.stop_timeout", message));
        }
        let wait = self.drain.load_balancer_wait.unwrap_or(TimeSpan::ZERO);
        if wait > TimeSpan::from_secs(600) {
            let message = format!("{wait} is out of range (0s to 10m)");
            problems.push(Problem::new("drain.load_balancer_wait", message));
        } else if wait >= stop_timeout {
            let message = format!(
                "{wait} has to be shorter than `node.stop_timeout` ({stop_timeout}), which includes it: raise \
                 `node.stop_timeout`"
            );
            problems.push(Problem::new("drain.load_balancer_wait", message));
        }
        self.admin.check(problems);
        self.admin.check_jwt(&self.auth, problems);
        self.mqtt.check(problems);
        self.cluster.check(problems);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(change: impl FnOnce(&mut Config)) -> Vec<String> {
        let mut config = Config::default();
        change(&mut config);
        config.problems().iter().map(Problem::to_string).collect()
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Config::default().problems(), []);
    }

    #[test]
    fn each_value_out_of_bounds_is_reported() {
        let problems = problems_of(|config| {
            config.limits.receive_maximum = 0;
            config.limits.connect_timeout = TimeSpan::ZERO;
            config.mqtt.maximum_qos = 3;
        });
        assert_eq!(
            problems,
            [
                "limits.connect_timeout: 0s is out of range (10ms to 10m)",
                "limits.receive_maximum: 0 is out of range (1 to 65535)",
                "mqtt.maximum_qos: 3 is out of range (0 to 2)",
            ]
        );
    }

    #[test]
    fn load_balancer_wait_is_shorter_than_stop_timeout() {
        let problems = problems_of(|config| config.drain.load_balancer_wait = Some(TimeSpan::from_secs(15)));
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].starts_with("drain.load_balancer_wait: 15s has to be shorter"),
            "{problems:?}"
        );
        let problems = problems_of(|config| config.drain.load_balancer_wait = Some(TimeSpan::from_secs(14)));
        assert_eq!(problems, [""; 0]);
    }

    #[test]
    fn every_section_and_key_is_documented() {
        for section in Config::reference() {
            assert!(!section.documentation.is_empty(), "{}", section.name);
            for key in section.keys {
                assert!(key.documentation.len() > 10, "{}.{}", section.name, key.name);
            }
        }
    }
}
