//! Enums for configuration keys that accept one of a few words.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Form;
use super::section::Value;

/// Declares enums whose variants are read and written as the given words.
macro_rules! choices {
    ($(
        $(#[doc = $choice_doc:literal])*
        pub enum $choice:ident { $($(#[doc = $doc:literal])* $variant:ident = $word:literal,)* }
    )*) => {$(
        $(#[doc = $choice_doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum $choice {
            $($(#[doc = $doc])* #[serde(rename = $word)] $variant,)*
        }

        impl $choice {
            /// All variants. `variant as usize` is the index of each.
            pub const ALL: [Self; [$($word),*].len()] = [$(Self::$variant),*];

            /// The word for this variant in a configuration.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// The variant with this word, if there is one.
            pub fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$variant),)* _ => None }
            }
        }

        impl fmt::Display for $choice {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Value for $choice {
            fn form() -> Form {
                Form::Words(&[$($word),*])
            }

            fn show(&self) -> Option<String> {
                Some(format!("\"{self}\""))
            }
        }
    )*};
}

choices! {
    /// Transport of a listener below MQTT.
    pub enum Protocol {
        /// MQTT over TCP.
        Tcp = "tcp",
        /// MQTT over TLS.
        Tls = "tls",
        /// MQTT over WebSocket (MQTT 5.0, section 6).
        Ws = "ws",
        /// MQTT over WebSocket over TLS.
        Wss = "wss",
    }

    /// Whether a proxy in front of a listener sends the client's address.
    pub enum ProxyProtocol {
        /// No proxy: a PROXY header is treated as invalid MQTT.
        Off = "off",
        /// Trusted addresses may send a header.
        Optional = "optional",
        /// Connections are accepted only from trusted addresses and with a header.
        Required = "required",
    }

    /// Message that is dropped when a session's queue is full.
    pub enum WhenFull {
        /// The message that has waited longest.
        DropOldest = "drop-oldest",
        /// The new message.
        DropNew = "drop-new",
    }

    /// Treatment of messages with text that MQTT allows a receiver to close its connection for.
    pub enum ControlCharacters {
        /// They are delivered with that text percent-encoded.
        Encode = "encode",
        /// They are delivered unchanged.
        Allow = "allow",
        /// They are refused.
        Refuse = "refuse",
    }

    /// Selection of the shared subscription member that gets the next message.
    pub enum SharedStrategy {
        /// Each member in turn.
        RoundRobin = "round-robin",
        /// A random member.
        Random = "random",
        /// The same member as long as it can take messages.
        Sticky = "sticky",
        /// The same member for all messages of a publisher.
        HashClient = "hash-client",
        /// The same member for all messages of a topic.
        HashTopic = "hash-topic",
    }

    /// Durability that a stored message has reached when the publisher gets its acknowledgement.
    pub enum AckLevel {
        /// Synced to disk by a majority of the replicas.
        QuorumSynced = "quorum-synced",
        /// Received by a majority of the replicas, possibly only in memory.
        Quorum = "quorum",
        /// Received by this node, possibly only in memory.
        Received = "received",
    }

    /// Authentication method.
    pub enum AuthMethod {
        /// A verified client certificate, which contains the user name.
        Certificate = "certificate",
        /// User name and password, checked against the password file.
        Password = "password",
        /// A JSON Web Token in the password field.
        Jwt = "jwt",
        /// A web service that is called for each login.
        Http = "http",
    }

    /// Whether clients of a listener with `client_ca` have to present a certificate.
    pub enum ClientCertificate {
        /// The TLS handshake fails without a certificate.
        Required = "required",
        /// A client without a certificate can authenticate in another way; an invalid one is still
        /// refused.
        Optional = "optional",
        /// The TLS handshake fails without a certificate. It belongs to a load balancer, and never
        /// identifies a client.
        Proxy = "proxy",
    }

    /// Handling of a SUBSCRIBE that asks for more than the access rules allow.
    pub enum WideSubscriptions {
        /// The subscription is refused.
        Deny = "deny",
        /// The subscription is accepted if the client may read a part of it, and delivers only that
        /// part.
        Filter = "filter",
    }

    /// Handling of a client whose PUBLISH or SUBSCRIBE is denied.
    pub enum DenyAction {
        /// The client stays connected.
        Ignore = "ignore",
        /// The connection is closed.
        Disconnect = "disconnect",
    }

    /// Handling of a client whose will is denied.
    pub enum DeniedWill {
        /// The client is refused.
        Refuse = "refuse",
        /// The client is accepted without its will.
        Drop = "drop",
    }

    /// Format of the log.
    pub enum LogFormat {
        /// Plain text.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }

    /// Source of a client's tenant name.
    pub enum TenantSource {
        /// The client certificate.
        Certificate = "certificate",
        /// A claim of the token, or of the authentication service's answer.
        Claim = "claim",
        /// The user name.
        User = "user",
    }

    /// Handling of a client without a tenant.
    pub enum WithoutTenant {
        /// The client is refused.
        Refuse = "refuse",
        /// The client is accepted and sees the topics of all tenants, prefixed with the tenant
        /// name.
        Allow = "allow",
    }

    /// Part of a message that selects its partition of a stream.
    pub enum StreamKey {
        /// The client id of the publisher.
        Client = "client",
        /// The topic.
        Topic = "topic",
    }

    /// The kind of an integration's target.
    pub enum IntegrationKind {
        /// Another MQTT broker.
        Mqtt = "mqtt",
        /// An HTTP endpoint.
        Http = "http",
        /// A table in PostgreSQL.
        Postgres = "postgres",
        /// Topics in Kafka.
        Kafka = "kafka",
        /// Other topics of this cluster.
        Republish = "republish",
    }

    /// The MQTT version of a bridge.
    pub enum BridgeVersion {
        /// MQTT 5.0.
        V5 = "5.0",
        /// MQTT 3.1.1.
        V3_1_1 = "3.1.1",
    }

    /// The method of a request to a login service.
    pub enum ServiceMethod {
        /// The fields are in the body.
        Post = "POST",
        /// The fields are in the query.
        Get = "GET",
    }

    /// The body of an integration's HTTP request.
    pub enum BodyFormat {
        /// The message's fields as a JSON object. A batch is an array of them.
        Json = "json",
        /// The payload.
        Raw = "raw",
        /// One line of JSON for each message.
        Ndjson = "ndjson",
        /// One line of InfluxDB's line protocol for each message, as `body` describes it.
        Influx = "influx",
    }

    /// The messages that an integration keeps in order.
    pub enum OrderBy {
        /// Those of one client.
        Publisher = "client",
        /// Those with one topic.
        Topic = "topic",
    }

    /// The treatment of a row that conflicts with a unique key.
    pub enum OnConflict {
        /// A repetition is left out. Any other row becomes a dead letter.
        DeadLetter = "dead-letter",
        /// The row is left out and counted.
        Skip = "skip",
        /// The row replaces the stored one.
        Update = "update",
    }

    /// Compression of batches for Kafka.
    pub enum Compression {
        /// No compression.
        None = "none",
        /// gzip.
        Gzip = "gzip",
        /// Snappy.
        Snappy = "snappy",
        /// LZ4.
        Lz4 = "lz4",
        /// Zstandard.
        Zstd = "zstd",
    }

    /// The SASL mechanism for Kafka.
    pub enum SaslMechanism {
        /// The password is sent as it is.
        Plain = "plain",
        /// SCRAM with SHA-256.
        ScramSha256 = "scram-sha-256",
        /// SCRAM with SHA-512.
        ScramSha512 = "scram-sha-512",
    }
}

impl Protocol {
    /// Whether the bytes on the wire are encrypted.
    pub const fn is_encrypted(self) -> bool {
        matches!(self, Self::Tls | Self::Wss)
    }

    /// Whether MQTT is carried in WebSocket frames.
    pub const fn is_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }

    /// Default name of a listener with this protocol. The flag of `flotilla start` that adds such a
    /// listener has the same name.
    pub const fn default_listener_name(self) -> &'static str {
        match self {
            Self::Tcp => "mqtt",
            Self::Tls => "mqtts",
            Self::Ws => "ws",
            Self::Wss => "wss",
        }
    }
}
