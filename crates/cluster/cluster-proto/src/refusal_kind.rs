//! The values of `Refusal.kind`.

use crate::words;

words! {
    /// The category of a refusal. Operators filter by it, and nodes keep a separate list for each.
    pub enum RefusalKind {
        Login = "login",
        Ban = "ban",
        Rule = "rule",
        Tls = "tls",
        Plaintext = "plaintext",
        WebSocket = "websocket",
        Proxy = "proxy",
        Protocol = "protocol",
        Oversized = "oversized",
        Limit = "limit",
        Timeout = "timeout",
        Takeover = "takeover",
        Unavailable = "unavailable",
        Operator = "operator",
        Drop = "drop",
        Expiry = "expiry",
        Certificate = "certificate",
        Throttle = "throttle",
    }
}

impl RefusalKind {
    /// A short explanation for operators.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Login => "missing, wrong, expired or revoked credentials",
            Self::Ban => "a banned client id, user, address or certificate",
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
            Self::Throttle => "a client that a rate limit has slowed down",
        }
    }
}
