//! Causes of refusals: the kind of each, and advice for the operator. Clients never see the advice,
//! since it names configuration keys.

use std::borrow::Cow;
use std::io;

use cluster::RefusalKind as Kind;
use mqtt_codec::{Limit, ReasonCode};
use mqtt_session::ProtocolError;

use crate::limits::decision::Fault;
use crate::limits::refusal::{ABOVE_FAIR_SHARE, Limited, Rejected, SHORT_OF_DISK};
use crate::net::websocket::Failed;
use crate::net::{handshakes, tls};

pub(crate) const CHECK_CLUSTER: &str =
    "check `flotilla ctl cluster status`: each shard needs a majority of its nodes";
pub(crate) const CHECK_RULES: &str = "correct the client's topic, or allow it in the access rules";
pub(crate) const HAS_LEFT: &str = "this node has left the cluster";
pub(crate) const LOGIN_REQUIRED: &str = "anonymous access has ended: log in with a user name and password";
pub(crate) const UNDECIDED: &str = "the login service has not decided";
const CHECK_CREDENTIALS: &str = "check the client's user name and its password, token or certificate";
const FREE_MEMORY: &str = "give the nodes more memory (overload.memory_max), add nodes, or delete stored data; `flotilla ctl \
    overview` shows what takes it";
const FREE_DISK: &str =
    "enlarge the disks, or delete stored data; `flotilla ctl overview` shows what takes them";
pub(crate) const FREE_QUEUES: &str = "enlarge the nodes, or empty the queues that `flotilla ctl clients behind` and `flotilla ctl shares` list";
const FIX_CLIENT: &str =
    "check the client's MQTT settings; `flotilla ctl trace --client ID` shows its packets";

/// The explanation of a refusal.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{reason}: {advice}")]
pub struct Cause {
    /// The category.
    pub kind: Kind,
    /// A description of the failure.
    pub reason: Cow<'static, str>,
    /// The remedy.
    pub advice: Cow<'static, str>,
}

impl Cause {
    pub(crate) fn new(
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        advice: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            kind,
            reason: reason.into(),
            advice: advice.into(),
        }
    }

    /// A connection that is not accepted.
    pub(crate) fn rejected(why: Rejected, reason: impl Into<Cow<'static, str>>) -> Self {
        let (kind, advice) = match why {
            Rejected::Timeout => (
                Kind::Timeout,
                "check the client's network, or raise limits.connect_timeout",
            ),
            Rejected::Closed => (Kind::Protocol, "check the client's log and its connect timeout"),
            Rejected::Handshakes => (Kind::Limit, "raise limits.handshakes_max"),
            Rejected::Tls => (
                Kind::Tls,
                "compare the client's TLS settings with `flotilla ctl certificates`",
            ),
            Rejected::WebSocket => (
                Kind::WebSocket,
                "check the client's URL; `flotilla ctl node` lists the protocol of each port",
            ),
            Rejected::Protocol => (Kind::Protocol, FIX_CLIENT),
            Rejected::NotReady | Rejected::Unavailable => (Kind::Unavailable, CHECK_CLUSTER),
            Rejected::Overload => (Kind::Unavailable, FREE_MEMORY),
            Rejected::Disk => (Kind::Unavailable, FREE_DISK),
            Rejected::Draining => (
                Kind::Operator,
                "connect to another node; `flotilla ctl node` shows why this one is out of service",
            ),
            Rejected::Connections => (Kind::Limit, "raise limits.connections_max, or add nodes"),
            Rejected::ConnectionsPerAddress => (Kind::Limit, "raise limits.connections_per_address_max"),
            Rejected::ConnectionsPerUser => (Kind::Limit, "raise limits.connections_per_user_max"),
            Rejected::ConnectionsPerTenant => (Kind::Limit, "raise tenants.connections_max"),
            Rejected::Sessions => (Kind::Limit, "raise limits.sessions_max"),
            Rejected::SessionsPerUser => (Kind::Limit, "raise limits.sessions_per_user_max"),
            Rejected::SessionsPerTenant => (Kind::Limit, "raise tenants.sessions_max"),
            Rejected::Limit => (Kind::Limit, "compare the CONNECT with the section [limits]"),
            Rejected::Will => (Kind::Limit, "delete retained messages, or raise their limits"),
            Rejected::Tenant => (
                Kind::Login,
                "compare the client's credentials and id with the section [tenants]",
            ),
            Rejected::Credentials => (Kind::Login, CHECK_CREDENTIALS),
            Rejected::Busy => (
                Kind::Limit,
                "let clients reconnect with a random back-off; if it lasts, add nodes or use faster disks",
            ),
            Rejected::Banned => (
                Kind::Ban,
                "wait for the end that `flotilla ctl bans` shows, or remove the ban",
            ),
            Rejected::Takeover => (
                Kind::Takeover,
                "if this repeats, two clients share a client id: give each its own",
            ),
            Rejected::OtherUser => (
                Kind::Takeover,
                "give the client an id of its own, or delete the session with `flotilla ctl clients \
                 disconnect --end-session`",
            ),
        };
        Self::new(kind, reason, advice)
    }

    /// A CONNECT whose authentication did not finish in time.
    pub(crate) fn slow_login() -> Self {
        let advice = "check the authentication service, the node's CPU load and that the client answers \
                      AUTH packets, or raise limits.connect_timeout";
        Self::new(Kind::Timeout, "authentication took too long", advice)
    }

    /// A topic on which the login service has not decided.
    pub(crate) fn undecided() -> Self {
        Self::new(
            Kind::Rule,
            UNDECIDED,
            "check the service of [auth.http]: the log has the error",
        )
    }

    /// A request that a passing fault has kept from completing.
    pub(crate) fn fault(fault: Fault) -> Self {
        match fault {
            Fault::Unconfirmed | Fault::ShardLost => Self::new(
                Kind::Unavailable,
                "the cluster did not confirm the request",
                CHECK_CLUSTER,
            ),
            Fault::Congested => Self::new(
                Kind::Unavailable,
                "too many requests wait for a shard or another node",
                "check `flotilla ctl cluster status`, the disks, and the links between the nodes",
            ),
            Fault::Undecided => Self::undecided(),
            Fault::Behind(limited) => Self::limited(limited),
        }
    }

    /// A message that no subscriber had room for.
    pub(crate) fn queues_full() -> Self {
        let advice = "find them with `flotilla ctl clients behind`, or raise queues.messages_max and \
                      queues.bytes_max; for a group, see `flotilla ctl shares`";
        Self::new(Kind::Limit, "the queues of the subscribers are full", advice)
    }

    /// A connection to a node that has left the cluster.
    pub(crate) fn node_left() -> Self {
        let advice = "connect to another node; stop this one, and remove it from the load balancer";
        Self::new(Kind::Unavailable, HAS_LEFT, advice)
    }

    /// A CONNECT that is answered with an error.
    pub(crate) fn connack(why: Rejected, error: &ProtocolError) -> Self {
        let (kind, advice) = match (why, error.reason_code) {
            (Rejected::Limit | Rejected::Protocol, _) => return Self::protocol(error),
            (Rejected::Will, ReasonCode::TopicNameInvalid) => {
                (Kind::Protocol, "correct the will in the client")
            }
            (Rejected::Will, ReasonCode::NotAuthorized) => (Kind::Rule, CHECK_RULES),
            (Rejected::Credentials, ReasonCode::ClientIdentifierNotValid) => {
                (Kind::Login, "use a client id that auth.client_ids permits")
            }
            (Rejected::Credentials, ReasonCode::ConnectionRateExceeded) => (
                Kind::Login,
                "correct the credentials of all clients with this user name, and wait for the back-off to end",
            ),
            (Rejected::Credentials, ReasonCode::ServerUnavailable) => (
                Kind::Login,
                "check the authentication service or key server; the node's log has details",
            ),
            (Rejected::Credentials, ReasonCode::ServerBusy) => {
                (Kind::Limit, "let clients reconnect with a random delay")
            }
            _ => return Self::rejected(why, error.detail),
        };
        Self::new(kind, error.detail, advice)
    }

    /// A packet that is answered with an error.
    pub(crate) fn protocol(error: &ProtocolError) -> Self {
        if let Some(limit) = error.limit {
            return Self::exceeded(limit, error.detail);
        }
        let (kind, advice) = match error.reason_code {
            ReasonCode::NotAuthorized
            | ReasonCode::BadUserNameOrPassword
            | ReasonCode::BadAuthenticationMethod
            | ReasonCode::ConnectionRateExceeded => (Kind::Login, CHECK_CREDENTIALS),
            ReasonCode::ServerBusy => (Kind::Unavailable, FREE_MEMORY),
            ReasonCode::QuotaExceeded => (
                Kind::Limit,
                "make room, or raise the limit; `flotilla ctl overview` shows what is full. MQTT 3 \
                 clients are disconnected if their message cannot be stored",
            ),
            ReasonCode::RetainNotSupported
            | ReasonCode::QoSNotSupported
            | ReasonCode::SharedSubscriptionsNotSupported
            | ReasonCode::SubscriptionIdentifiersNotSupported
            | ReasonCode::WildcardSubscriptionsNotSupported => (
                Kind::Protocol,
                "switch the feature on in the section [mqtt], or change the client",
            ),
            _ => (Kind::Protocol, FIX_CLIENT),
        };
        Self::new(kind, error.detail, advice)
    }

    /// A packet beyond a limit.
    pub(crate) fn exceeded(limit: Limit, reason: &'static str) -> Self {
        let (kind, remedy) = match limit {
            Limit::PacketSize | Limit::PacketSizeBeforeConnect => (Kind::Oversized, "send smaller packets"),
            _ => (Kind::Limit, "change the client"),
        };
        Self::new(
            kind,
            reason,
            format!("{remedy}, or raise limits.{}", limit.as_str()),
        )
    }

    /// A subscription or message for which there is no room.
    pub(crate) fn limited(limited: Limited) -> Self {
        let (reason, advice) = match limited {
            Limited::Disk => return Self::rejected(Rejected::Disk, SHORT_OF_DISK),
            Limited::Overload => return Self::rejected(Rejected::Overload, "a node is short of memory"),
            Limited::FairShare => (ABOVE_FAIR_SHARE, FREE_QUEUES),
            Limited::Subscriptions => (
                "too many subscriptions of this client",
                "raise limits.subscriptions_per_client_max",
            ),
            Limited::SubscriptionsPerTenant => (
                "too many subscriptions of this tenant",
                "raise tenants.subscriptions_max",
            ),
            Limited::Retained => (
                "too many retained messages",
                "raise limits.retained_messages_max or limits.retained_bytes_max",
            ),
            Limited::RetainedPerUser => (
                "too many retained messages of this user",
                "raise limits.retained_messages_per_user_max or limits.retained_bytes_per_user_max",
            ),
            Limited::RetainedPerTenant => (
                "too many retained messages of this tenant",
                "raise tenants.retained_messages_max or tenants.retained_bytes_max",
            ),
            Limited::Timers => (
                "too many or too large timers",
                "raise limits.timers_max or limits.timer_bytes_max",
            ),
            Limited::TimersPerUser => (
                "too many or too large timers of this user",
                "raise limits.timers_per_user_max or limits.timer_bytes_per_user_max",
            ),
            Limited::TimersPerTenant => (
                "too many or too large timers of this tenant",
                "raise tenants.timers_max or tenants.timer_bytes_max",
            ),
            Limited::StoredPerTenant => (
                "this tenant stores too many bytes",
                "let its receivers catch up, delete what `flotilla ctl tenants show` lists, or raise \
                 tenants.stored_bytes_max",
            ),
            Limited::Keys => (
                "too many idempotency keys of this sender in 24 hours",
                "raise limits.idempotency_keys_per_sender_max",
            ),
            Limited::TenantDeleted => (
                "the tenant was deleted after the original message had arrived",
                "discard this message",
            ),
            Limited::Receipts => (
                "too many receipts wait to be published",
                "publish more slowly to the topics of mqtt.receipts",
            ),
            Limited::Connects => ("a rate limit is reached", "raise limits.connects_per_second_max"),
            Limited::Messages => return Self::throttled("publish_messages_per_second_max"),
            Limited::Bytes => return Self::throttled("publish_bytes_per_second_max"),
            Limited::DeliveredMessages => return Self::throttled("deliver_messages_per_second_max"),
            Limited::DeliveredBytes => return Self::throttled("deliver_bytes_per_second_max"),
            Limited::Tenant => return Self::throttled("its tenant's publish rate"),
        };
        Self::new(Kind::Limit, reason, advice)
    }

    fn throttled(limit: &str) -> Self {
        let reason = format!("throttled by {limit}, which delays its messages");
        Self::new(
            Kind::Throttle,
            reason,
            "reduce the client's traffic, or raise the limit",
        )
    }

    /// A failed TLS handshake.
    pub(crate) fn tls(error: &io::Error) -> Self {
        let reason = tls::describe(error);
        if tls::is_plain_text(error) {
            Self::new(
                Kind::Plaintext,
                reason,
                "switch TLS on in the client (mqtts:// or wss://)",
            )
        } else {
            Self::rejected(Rejected::Tls, reason)
        }
    }

    /// A failed WebSocket handshake. Returns `None` if the client only closed the connection, as
    /// health checks do.
    pub(crate) fn websocket(failed: Failed) -> Option<Self> {
        use tokio_tungstenite::tungstenite::error::{Error, ProtocolError};
        let (reason, advice) = match failed {
            Failed::Handshake(Error::Io(error)) => return Self::unreadable(&error),
            Failed::Handshake(Error::Protocol(ProtocolError::HandshakeIncomplete)) => return None,
            Failed::Handshake(Error::Protocol(ProtocolError::HttparseError(_))) => {
                let reason = "the client sent plain MQTT, TLS or other data instead of a WebSocket request";
                return Some(Self::rejected(Rejected::WebSocket, reason));
            }
            Failed::Handshake(error) => (
                error.to_string(),
                "connect with a WebSocket client; a proxy has to forward the Upgrade headers".to_owned(),
            ),
            Failed::ForeignPage(page) => (
                format!("web pages of {page:?} may not connect"),
                "add the origin to allowed_origins of the listener".to_owned(),
            ),
            Failed::Path { requested, expected } => (
                format!("wrong WebSocket path {requested:?}"),
                format!("connect to the path {expected}, or change `path` of the listener"),
            ),
            Failed::Subprotocol => (
                "the client did not offer the WebSocket subprotocol mqtt".to_owned(),
                "send the header `Sec-WebSocket-Protocol: mqtt`".to_owned(),
            ),
        };
        Some(Self::new(Kind::WebSocket, reason, advice))
    }

    /// A failed read. Returns `None` if the client or the network ended the connection.
    pub(crate) fn unreadable(error: &io::Error) -> Option<Self> {
        if handshakes::was_evicted(error) {
            let reason = "silent for too long while other clients waited to connect";
            return Some(Self::rejected(Rejected::Handshakes, reason));
        }
        if error.kind() != io::ErrorKind::InvalidData {
            return None;
        }
        let inner = error.get_ref()?;
        Some(if inner.is::<rustls::Error>() {
            Self::rejected(Rejected::Tls, format!("TLS failed after the handshake: {inner}"))
        } else {
            Self::new(
                Kind::WebSocket,
                inner.to_string(),
                "send MQTT in masked, binary WebSocket frames",
            )
        })
    }

    /// Recognizes another protocol by the bytes that a client sent instead of CONNECT.
    pub(crate) fn other_protocol(first: &[u8]) -> Option<Self> {
        let (kind, reason, advice) = match first {
            [0x16, 0x03, ..] => (
                Kind::Tls,
                "the client started TLS on a listener without TLS",
                "connect to a TLS listener, or switch TLS off in the client",
            ),
            _ if first.starts_with(b"GET ") => (
                Kind::WebSocket,
                "the client sent an HTTP or WebSocket request to a listener without WebSocket",
                "connect to a WebSocket listener: `flotilla ctl node` lists them",
            ),
            _ if first.starts_with(b"PROXY ") || first.starts_with(b"\r\n\r\n\0") => (
                Kind::Proxy,
                "unexpected PROXY protocol header",
                "set proxy_protocol of the listener, and add the address to proxy_trusted",
            ),
            _ => return None,
        };
        Some(Self::new(kind, reason, advice))
    }
}
