//! `[integrations.NAME]`: targets that get the messages of topic filters. The crate `integrations`
//! checks addresses, placeholders and files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mqtt_topic::SubscriptionFilter;

use super::section::{Key, Problem, Section};
use super::{
    BodyFormat, BridgeVersion, ByteSize, Compression, IntegrationKind, OnConflict, OrderBy, SaslMechanism,
    TimeSpan, Token,
};

const INTEGRATIONS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 64;
const FROM_MAX: usize = 16;
const SUBSCRIBE_MAX: usize = 100;

section! {
    /// Integrations: bridges to other brokers, HTTP endpoints, PostgreSQL tables and Kafka topics.
    /// Each has a section `[integrations.NAME]`, at most 100. A key whose meaning starts with kinds
    /// belongs to those. `docs/guides/integrations.md` describes delivery and placeholders.
    pub struct Integration {
        /// The kind of the target.
        kind: Option<IntegrationKind> = None;
        /// Topic filters whose messages go to the target, at most 16.
        from: Vec<String> = Vec::new();
        /// Comparisons such as `'${payload.kw} > 10'`. Only messages that meet all of them are sent.
        when: Vec<String> = Vec::new();
        /// http, postgres: a list in the payload, such as `"${payload.readings}"`. Each of its
        /// elements becomes a line or a row, and is `${item}` there.
        each: Option<String> = None;
        /// mqtt, http, postgres: the target's address. That of `http` may have placeholders in its
        /// path and query.
        url: String = String::new();
        /// mqtt, http, postgres: file with that address, if it is a secret.
        url_file: Option<PathBuf> = None;
        /// User name at the target.
        username: Option<String> = None;
        /// Password at the target.
        password: Option<Token> = None;
        /// File with that password.
        password_file: Option<PathBuf> = None;
        /// Certificate authorities for the target's certificate (PEM). Not set: those of the
        /// operating system.
        tls_ca: Option<PathBuf> = None;
        /// Client certificate (PEM).
        tls_cert: Option<PathBuf> = None;
        /// Private key of the client certificate (PEM).
        tls_key: Option<PathBuf> = None;
        /// Most messages in one request or statement. 0: 1,000, but 1 for `http` unless its
        /// `format` has lines.
        batch_max: u32 = 0, 0 => 2000;
        /// Longest time for which a message waits until its batch is full.
        batch_wait: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_secs(60);
        /// The messages that stay in order, and so wait for each other.
        order_by: OrderBy = OrderBy::Publisher;
        /// Messages sent to the target per second. 0: no limit.
        messages_per_second_max: u32 = 0, 0 => 10_000_000;
        /// Time limit for a connection attempt, and for an answer of the target.
        timeout: TimeSpan = TimeSpan::from_secs(30), TimeSpan::from_secs(1) => TimeSpan::from_secs(600);
        /// Time for which delivered messages are kept, for a rewind.
        keep_for: TimeSpan = TimeSpan::ZERO, TimeSpan::ZERO => TimeSpan::from_days(3650);
        /// Size of the backlog. Beyond it, `queues.when_full` applies. 0B: only
        /// `queues.disk_bytes_max` limits it.
        bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1 << 20);
        /// http, postgres, kafka: partitions of the backlog, each with batches of its own. The
        /// number can be multiplied later, but not lowered. 0: four, or those of the existing
        /// backlog.
        partitions: u32 = 0, 0 => 16;
        /// mqtt, kafka: the topic at the target, with placeholders. Not set for `mqtt`: the
        /// message's own topic, changed by `prefixes`.
        topic: Option<String> = None;
        /// mqtt, http, kafka: the content at the target, with placeholders. It is JSON if it starts
        /// with `{` or `[`. Not set: the payload, or `format` for `http`.
        body: Option<String> = None;
        /// mqtt, http: most unacknowledged messages, or open requests. A remote broker's Receive
        /// Maximum lowers it. 0: 1,000 for `mqtt` 5.0, 20 for 3.1.1, and 32 for `http`.
        in_flight_max: u16 = 0, 0 => 2000;
        /// mqtt: topic filters at the remote broker whose messages are published here, at most 100.
        subscribe: Vec<String> = Vec::new();
        /// mqtt: pairs of a local and a remote topic prefix, such as `{ "" = "sites/7/" }`. The
        /// longest prefix that fits a topic is replaced, in both directions.
        prefixes: BTreeMap<String, String> = BTreeMap::new();
        /// mqtt: client id at the remote broker. Not set: `flotilla-`, a part of the cluster's id,
        /// and the integration's name.
        client_id: Option<String> = None;
        /// mqtt: the protocol version.
        version: BridgeVersion = BridgeVersion::V5;
        /// mqtt: QoS in both directions. With 0, a broken connection loses messages.
        qos: u8 = 1, 0 => 1;
        /// mqtt: whether the remote broker gets RETAIN flags, and the existing retained messages.
        retain: bool = true;
        /// mqtt: the largest packet that the remote broker takes. Its CONNACK may lower it.
        packet_size_max: ByteSize = ByteSize::from_mib(256), ByteSize::from_bytes(64) => ByteSize::from_mib(256);
        /// mqtt: the Keep Alive of the connection.
        keep_alive: TimeSpan = TimeSpan::from_secs(60), TimeSpan::from_secs(1) => TimeSpan::from_secs(65_535);
        /// mqtt: time for which the remote broker keeps messages for `subscribe` while the bridge
        /// is away. Only 5.0 can ask for it.
        session_expiry: TimeSpan = TimeSpan::from_days(7), TimeSpan::ZERO => TimeSpan::from_days(3650);
        /// mqtt: protocol name to offer in the TLS handshake.
        alpn: Option<String> = None;
        /// mqtt: name that the remote broker's certificate must have, such as the serial number of
        /// an appliance. Not set: the host in `url`.
        tls_server_name: Option<String> = None;
        /// mqtt: topic at the remote broker that retains `1` while the bridge is connected, and `0`
        /// otherwise.
        state_topic: Option<String> = None;
        /// http: the method of the requests.
        method: String = "POST".to_owned();
        /// http: the body of a request: the message's fields as JSON, its bare payload, lines of
        /// JSON, or InfluxDB's line protocol.
        format: BodyFormat = BodyFormat::Json;
        /// http: further headers, with placeholders in their values.
        headers: BTreeMap<String, String> = BTreeMap::new();
        /// http: file with a token, which is sent as `Authorization: Bearer TOKEN`.
        token_file: Option<PathBuf> = None;
        /// http: another header for that token, which then is sent without `Bearer`.
        token_header: Option<String> = None;
        /// http: the token endpoint of OAuth 2. `username` and its password are then the client's id
        /// and secret.
        oauth_url: Option<String> = None;
        /// http: a service account's key, as Google's JSON file or as PEM. It signs the token request.
        oauth_key_file: Option<PathBuf> = None;
        /// http: further fields of the token request, such as `{ scope = "write" }`.
        oauth_parameters: BTreeMap<String, String> = BTreeMap::new();
        /// http: file with `whsec_` keys, one in each line. Requests are signed with all of them,
        /// as in Standard Webhooks.
        secret_file: Option<PathBuf> = None;
        /// postgres: the table, or `SCHEMA.TABLE`. It is created if it is missing and `columns` is
        /// not set.
        table: String = "mqtt_messages".to_owned();
        /// postgres: the columns to fill, each with placeholders.
        columns: BTreeMap<String, String> = BTreeMap::new();
        /// postgres: a row that conflicts with a unique key becomes a dead letter unless it repeats
        /// the stored one, or is skipped, or updates the stored one.
        on_conflict: OnConflict = OnConflict::DeadLetter;
        /// postgres: whether an update leaves the columns alone whose fields a message lacks.
        partial_updates: bool = false;
        /// kafka: bootstrap servers, each as `HOST:PORT`.
        servers: Vec<String> = Vec::new();
        /// kafka: the key of a record, with placeholders. Records with one key keep their order.
        key: String = "${client}".to_owned();
        /// kafka: compression of batches.
        compression: Compression = Compression::None;
        /// kafka: whether the connections have TLS. `tls_ca` and `tls_cert` imply it.
        tls: bool = false;
        /// kafka: the mechanism for `username` and its password.
        sasl: SaslMechanism = SaslMechanism::Plain;
        /// kafka: further settings of librdkafka, such as `{ "linger.ms" = "20" }`.
        options: BTreeMap<String, String> = BTreeMap::new();
    }
}

impl Integration {
    /// The keys that name files, with their values.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let files = [
            ("url_file", &self.url_file),
            ("password_file", &self.password_file),
            ("tls_ca", &self.tls_ca),
            ("tls_cert", &self.tls_cert),
            ("tls_key", &self.tls_key),
            ("token_file", &self.token_file),
            ("oauth_key_file", &self.oauth_key_file),
            ("secret_file", &self.secret_file),
        ];
        files
            .into_iter()
            .filter_map(|(key, file)| Some((key, file.as_ref()?)))
    }

    fn check(&self, path: &str, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        let mut problem =
            |key: &str, message: String| problems.push(Problem::new(format!("{path}.{key}"), message));
        let Some(kind) = self.kind else {
            return problem(
                "kind",
                "is missing: add `kind = \"mqtt\"`, `\"http\"`, `\"postgres\"` or `\"kafka\"`".into(),
            );
        };
        for key in self.foreign_keys(kind) {
            problem(
                key,
                format!("has no effect with `kind = \"{kind}\"`: remove this key"),
            );
        }
        if self.from.is_empty() && self.subscribe.is_empty() {
            problem(
                "from",
                "is missing: add topic filters, such as `from = [\"sensors/#\"]`".into(),
            );
        }
        for (key, filters, max) in [
            ("from", &self.from, FROM_MAX),
            ("subscribe", &self.subscribe, SUBSCRIBE_MAX),
        ] {
            if let Some(message) = filters_problem(filters, max, key == "subscribe") {
                problem(key, message);
            }
        }
        for (key, is_set, file) in [
            ("url", !self.url.is_empty(), &self.url_file),
            ("password", self.password.is_some(), &self.password_file),
        ] {
            if is_set && file.is_some() {
                problem(key, format!("is also given by `{key}_file`: remove one of them"));
            }
        }
        match (&self.tls_cert, &self.tls_key) {
            (Some(_), None) => problem("tls_key", "is missing: `tls_cert` needs its private key".into()),
            (None, Some(_)) => problem("tls_cert", "is missing: `tls_key` needs its certificate".into()),
            _ => {}
        }
    }

    /// The changed keys that belong to other kinds.
    fn foreign_keys(&self, kind: IntegrationKind) -> Vec<&'static str> {
        let changed = self.keys_unlike(&Self::default());
        let keys = Self::reference("").keys.into_iter();
        keys.filter(|key| changed.contains(&key.name) && !kind.has(key))
            .map(|key| key.name)
            .collect()
    }
}

impl IntegrationKind {
    /// Whether a key of an integration belongs to this kind. The key's documentation says so.
    pub fn has(self, key: &Key) -> bool {
        let words = key.documentation.split_once(": ").map_or("", |(words, _)| words);
        let kinds: Option<Vec<_>> = words.split(", ").map(Self::from_word).collect();
        kinds.is_none_or(|kinds| kinds.contains(&self))
    }
}

fn filters_problem(filters: &[String], max: usize, may_share: bool) -> Option<String> {
    if filters.len() > max {
        return Some(format!(
            "{} filters are more than {max}: combine some with wildcards",
            filters.len()
        ));
    }
    filters
        .iter()
        .find_map(|filter| match SubscriptionFilter::parse(filter.as_str().into()) {
            Err(error) => Some(format!("{filter:?} is not a valid topic filter: {error}")),
            Ok(parsed) if parsed.share().is_some() && !may_share => Some(format!(
                "{filter:?} is a shared subscription: write only its filter"
            )),
            Ok(_) => None,
        })
}

/// Checks each integration and its name.
pub(super) fn check_all(integrations: &BTreeMap<String, Integration>, problems: &mut Vec<Problem>) {
    if integrations.len() > INTEGRATIONS_MAX {
        let message = format!(
            "{} integrations are more than {INTEGRATIONS_MAX}",
            integrations.len()
        );
        problems.push(Problem::new("integrations", message));
    }
    for (name, integration) in integrations {
        let path = format!("integrations.{name}");
        let is_plain = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            let message =
                format!("is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits, `-` and `_`");
            problems.push(Problem::new(&path, message));
        }
        integration.check(&path, problems);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_other_kinds_are_mistakes() {
        let mixed = Integration {
            url: "x".to_owned(),
            topic: Some("t".to_owned()),
            retain: false,
            table: "t".to_owned(),
            batch_max: 7,
            ..Integration::default()
        };
        assert_eq!(mixed.foreign_keys(IntegrationKind::Mqtt), ["table"]);
        assert_eq!(mixed.foreign_keys(IntegrationKind::Postgres), ["topic", "retain"]);
        assert_eq!(
            mixed.foreign_keys(IntegrationKind::Kafka),
            ["url", "retain", "table"]
        );
    }
}
