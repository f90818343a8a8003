//! The values of `Refusal.kind`.

/// The category of a refusal. Operators filter by it, and nodes keep a separate list for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    Login,
    Ban,
    Rule,
    Tls,
    Plaintext,
    WebSocket,
    Proxy,
    Protocol,
    Oversized,
    Limit,
    Timeout,
    Takeover,
    Unavailable,
    Operator,
    Drop,
    Expiry,
    Certificate,
}

impl RefusalKind {
    /// All kinds, in the order of the variants.
    pub const ALL: [Self; 17] = [
        Self::Login,
        Self::Ban,
        Self::Rule,
        Self::Tls,
        Self::Plaintext,
        Self::WebSocket,
        Self::Proxy,
        Self::Protocol,
        Self::Oversized,
        Self::Limit,
        Self::Timeout,
        Self::Takeover,
        Self::Unavailable,
        Self::Operator,
        Self::Drop,
        Self::Expiry,
        Self::Certificate,
    ];

    /// The name in the API and between nodes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Ban => "ban",
            Self::Rule => "rule",
            Self::Tls => "tls",
            Self::Plaintext => "plaintext",
            Self::WebSocket => "websocket",
            Self::Proxy => "proxy",
            Self::Protocol => "protocol",
            Self::Oversized => "oversized",
            Self::Limit => "limit",
            Self::Timeout => "timeout",
            Self::Takeover => "takeover",
            Self::Unavailable => "unavailable",
            Self::Operator => "operator",
            Self::Drop => "drop",
            Self::Expiry => "expiry",
            Self::Certificate => "certificate",
        }
    }

    /// A short explanation for operators.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Login => "missing, wrong, expired or revoked credentials",
            Self::Ban => "a banned client id, user or address",
            Self::Rule => "denied by access rules, or a reserved topic",
            Self::Tls => "a failed TLS handshake, or TLS on a port without it",
            Self::Plaintext => "plain text on a TLS port",
            Self::WebSocket => "a wrong WebSocket path, subprotocol, origin or port",
            Self::Proxy => "a missing, invalid or untrusted PROXY protocol header",
            Self::Protocol => "invalid MQTT, or a feature that is switched off",
            Self::Oversized => "a packet that is too large",
            Self::Limit => "a limit or quota that is reached",
            Self::Timeout => "a handshake or keep alive that timed out",
            Self::Takeover => "another connection with the same client id",
            Self::Unavailable => "a node without quorum, memory or disk space",
            Self::Operator => "a drain, a rebalance or a disconnect by an operator",
            Self::Drop => "messages that were dropped for a receiver",
            Self::Expiry => "a session whose client has stayed away for too long",
            Self::Certificate => "a client certificate that will be refused soon",
        }
    }
}
