//! Reasons for refused connections and for limited clients, as they appear in metrics.

use cluster::proto::words;

words! {
    /// Reason for refusing a connection, before or in CONNACK.
    pub(crate) enum Rejected {
        /// No complete CONNECT, TLS or WebSocket handshake within `limits.connect_timeout`.
        Timeout = "timeout",
        /// The client closed before its CONNECT was complete.
        Closed = "closed",
        /// Too many handshakes: the client was silent while others waited, or would have waited too
        /// long.
        Handshakes = "handshakes",
        Tls = "tls",
        WebSocket = "websocket",
        /// The first packet was not a valid CONNECT.
        Protocol = "protocol",
        NotReady = "not_ready",
        /// The node is short of memory.
        Overload = "overload",
        /// The node is drained.
        Draining = "draining",
        Connections = "connections",
        ConnectionsPerAddress = "connections_per_address",
        ConnectionsPerUser = "connections_per_user",
        /// `tenants.connections_max`
        ConnectionsPerTenant = "connections_per_tenant",
        /// The client has no tenant, or its tenant name is invalid.
        Tenant = "tenant",
        /// Authentication failed: user, password, token, certificate or AUTH exchange.
        Credentials = "credentials",
        Will = "will",
        /// The session's shard has no leader with a quorum.
        Unavailable = "unavailable",
        /// Another connection took over the client id in the meantime.
        Takeover = "takeover",
        /// The session of the client id belongs to another user.
        OtherUser = "other_user",
        /// The CONNECT exceeds a limit on packets.
        Limit = "limit_exceeded",
        /// `limits.sessions_max`
        Sessions = "sessions",
        /// `limits.sessions_per_user_max`
        SessionsPerUser = "sessions_per_user",
        /// `tenants.sessions_max`
        SessionsPerTenant = "sessions_per_tenant",
        /// The disk is nearly full, and the client would need a new persistent session.
        Disk = "disk",
        /// The address, the user or the client id is banned.
        Banned = "banned",
        /// More CONNECTs wait for the session's shard than it commits within a few seconds.
        Busy = "busy",
    }
}

/// Reason string for clients that ask for something to be stored while the disk is nearly full.
pub(crate) const SHORT_OF_DISK: &str = "the broker's disk has too little room";
/// Reason string for a message that no receiver has room for.
pub(crate) const ABOVE_FAIR_SHARE: &str = "the receivers have used up their share of the room";

words! {
    /// Limit that delayed a client or refused it something.
    pub(crate) enum Limited {
        /// `limits.publish_messages_per_second_max`
        Messages = "messages",
        /// `limits.publish_bytes_per_second_max`
        Bytes = "bytes",
        /// The node is short of memory.
        Overload = "overload",
        /// `limits.connects_per_second_max`
        Connects = "connects",
        /// `limits.subscriptions_per_client_max`
        Subscriptions = "subscriptions",
        /// `limits.retained_messages_max`, `limits.retained_bytes_max`
        Retained = "retained",
        /// `limits.deliver_messages_per_second_max`
        DeliveredMessages = "delivered_messages",
        /// `limits.deliver_bytes_per_second_max`
        DeliveredBytes = "delivered_bytes",
        /// `limits.retained_messages_per_user_max`, `limits.retained_bytes_per_user_max`
        RetainedPerUser = "retained_per_user",
        /// `tenants.publish_messages_per_second_max`, `tenants.publish_bytes_per_second_max`
        Tenant = "tenant",
        /// `tenants.retained_messages_max`, `tenants.retained_bytes_max`
        RetainedPerTenant = "retained_per_tenant",
        /// `tenants.subscriptions_max`
        SubscriptionsPerTenant = "subscriptions_per_tenant",
        /// The disk is nearly full.
        Disk = "disk",
        /// `limits.timers_max`, `limits.timer_bytes_max`
        Timers = "timers",
        /// `tenants.timers_max`, `tenants.timer_bytes_max`
        TimersPerTenant = "timers_per_tenant",
        /// `limits.timers_per_user_max`, `limits.timer_bytes_per_user_max`
        TimersPerUser = "timers_per_user",
        /// `limits.idempotency_keys_per_sender_max`
        Keys = "idempotency_keys",
        /// Receipts arise faster than they are published.
        Receipts = "receipts",
        /// All receivers of a message have used up their share of the room.
        FairShare = "fair_share",
        /// `tenants.stored_bytes_max`
        StoredPerTenant = "stored_per_tenant",
        /// An integration repeats a message from before its tenant's deletion.
        TenantDeleted = "tenant_deleted",
    }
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
}
