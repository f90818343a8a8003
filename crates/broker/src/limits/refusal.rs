//! Reasons for refused connections and for limited clients, as they appear in metrics.

/// Reason for refusing a connection, before or in CONNACK.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejected {
    /// No complete CONNECT, TLS or WebSocket handshake within `limits.connect_timeout`.
    Timeout,
    /// The client closed before its CONNECT was complete.
    Closed,
    /// Too many handshakes: the client was silent while others waited, or would have waited too
    /// long.
    Handshakes,
    Tls,
    WebSocket,
    /// The first packet was not a valid CONNECT.
    Protocol,
    NotReady,
    /// The node is short of memory.
    Overload,
    /// The node is drained.
    Draining,
    Connections,
    ConnectionsPerAddress,
    ConnectionsPerUser,
    /// `tenants.connections_max`
    ConnectionsPerTenant,
    /// The client has no tenant, or its tenant name is invalid.
    Tenant,
    /// Authentication failed: user, password, token, certificate or AUTH exchange.
    Credentials,
    Will,
    /// The session's shard has no leader with a quorum.
    Unavailable,
    /// Another connection took over the client id in the meantime.
    Takeover,
    /// The CONNECT exceeds a limit on packets.
    Limit,
    /// `limits.sessions_max`
    Sessions,
    /// `tenants.sessions_max`
    SessionsPerTenant,
    /// The disk is nearly full, and the client would need a new persistent session.
    Disk,
    /// The address, the user or the client id is banned.
    Banned,
    /// More CONNECTs wait for the session's shard than it commits within a few seconds.
    Busy,
}

impl Rejected {
    pub(crate) fn as_str(self) -> &'static str {
        Self::WORDS[self as usize]
    }

    /// Values of the label `reason`, in the order of the variants.
    pub(crate) const WORDS: [&'static str; 24] = [
        "timeout",
        "closed",
        "handshakes",
        "tls",
        "websocket",
        "protocol",
        "not_ready",
        "overload",
        "draining",
        "connections",
        "connections_per_address",
        "connections_per_user",
        "connections_per_tenant",
        "tenant",
        "credentials",
        "will",
        "unavailable",
        "takeover",
        "limit_exceeded",
        "sessions",
        "sessions_per_tenant",
        "disk",
        "banned",
        "busy",
    ];
}

/// Reason string for clients that ask for something to be stored while the disk is nearly full.
pub(crate) const SHORT_OF_DISK: &str = "the broker's disk has too little room";
/// Reason string for a message that only absent sessions above their fair share would store.
pub(crate) const ABOVE_FAIR_SHARE: &str = "room is tight, and the absent receivers have used up their share";

/// Limit that delayed a client or refused it something.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limited {
    /// `limits.publish_messages_per_second_max`
    Messages,
    /// `limits.publish_bytes_per_second_max`
    Bytes,
    /// The node is short of memory.
    Overload,
    /// `limits.connects_per_second_max`
    Connects,
    /// `limits.subscriptions_per_client_max`
    Subscriptions,
    /// `limits.retained_messages_max`, `limits.retained_bytes_max`
    Retained,
    /// `limits.deliver_messages_per_second_max`
    DeliveredMessages,
    /// `limits.deliver_bytes_per_second_max`
    DeliveredBytes,
    /// `limits.retained_messages_per_user_max`, `limits.retained_bytes_per_user_max`
    RetainedPerUser,
    /// `tenants.publish_messages_per_second_max`, `tenants.publish_bytes_per_second_max`
    Tenant,
    /// `tenants.retained_messages_max`, `tenants.retained_bytes_max`
    RetainedPerTenant,
    /// `tenants.subscriptions_max`
    SubscriptionsPerTenant,
    /// The disk is nearly full.
    Disk,
    /// `limits.timers_max`, `limits.timer_bytes_max`
    Timers,
    /// `tenants.timers_max`, `tenants.timer_bytes_max`
    TimersPerTenant,
    /// `limits.timers_per_user_max`, `limits.timer_bytes_per_user_max`
    TimersPerUser,
    /// Receipts arise faster than they are published.
    Receipts,
    /// Room is tight, and all receivers are absent sessions above their fair share.
    FairShare,
    /// `tenants.stored_bytes_max`
    StoredPerTenant,
}

impl Limited {
    /// The reason string for a client whose message cannot be stored.
    pub(crate) fn lack_of_room(self) -> &'static str {
        match self {
            Self::Disk => SHORT_OF_DISK,
            Self::Overload => "the broker is short of memory",
            Self::FairShare => ABOVE_FAIR_SHARE,
            Self::Timers | Self::TimersPerTenant | Self::TimersPerUser => "no more timers can be stored",
            Self::StoredPerTenant => "the tenant's quota for stored messages is used up",
            Self::Receipts => "too many receipts wait to be published",
            _ => "no more retained messages can be stored",
        }
    }

    /// Values of the label `kind`, in the order of the variants.
    pub(crate) const WORDS: [&'static str; 19] = [
        "messages",
        "bytes",
        "overload",
        "connects",
        "subscriptions",
        "retained",
        "delivered_messages",
        "delivered_bytes",
        "retained_per_user",
        "tenant",
        "retained_per_tenant",
        "subscriptions_per_tenant",
        "disk",
        "timers",
        "timers_per_tenant",
        "timers_per_user",
        "receipts",
        "fair_share",
        "stored_per_tenant",
    ];
}
