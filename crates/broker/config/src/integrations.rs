//! `[integrations.NAME]`: targets that get the messages of topic filters. The crate `integrations`
//! checks addresses, placeholders and files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mqtt_topic::SubscriptionFilter;

use super::section::{Problem, Section};
use super::{
    BodyFormat, BridgeVersion, ByteSize, Compression, IntegrationKind, OnConflict, OrderBy, SaslMechanism,
    TimeSpan, Token,
};

const INTEGRATIONS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 64;
const FROM_MAX: usize = 100;
const SUBSCRIBE_MAX: usize = 100;
/// The keys of `kind = "kafka"` that have an effect in only one direction.
const FOR_CONSUMING: [&str; 6] = ["group", "each", "qos", "retain", "age_max", "expiry"];
const FOR_PRODUCING: [&str; 7] = [
    "from",
    "key",
    "compression",
    "partitions",
    "order_by",
    "batch_wait",
    "keep_for",
];

section! {
    /// Integrations: bridges to other brokers, HTTP endpoints, PostgreSQL tables, Kafka topics and
    /// republishing. Each has a section `[integrations.NAME]`, at most 100. A key whose meaning
    /// starts with kinds belongs to those. `docs/guides/integrations.md` describes delivery and
    /// placeholders.
    #[marks(Reloadable)]
    pub struct Integration {
        /// The kind of the target.
        #[marks(Required)]
        kind: Option<IntegrationKind> = None;
        /// Topic filters whose messages go to the target, at most 100.
        #[marks(Filters(FROM_MAX))]
        from: Vec<String> = Vec::new();
        /// Comparisons such as `'${payload.kw} > 10'`. Only messages that meet all of them are sent.
        when: Vec<String> = Vec::new();
        /// A list in the payload, such as `"${payload.readings}"`. Each of its
        /// elements becomes a line, a row or a message, and is `${item}` there.
        #[marks(For(&[Http, Postgres, Kafka, Republish]))]
        each: Option<String> = None;
        /// The target's address. That of `http` may have placeholders in its
        /// path and query.
        #[marks(For(&[Mqtt, Http, Postgres]))]
        url: String = String::new();
        /// File with that address, if it is a secret.
        #[marks(For(&[Mqtt, Http, Postgres]))]
        url_file: Option<PathBuf> = None;
        /// User name at the target.
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]))]
        username: Option<String> = None;
        /// Password at the target.
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]))]
        password: Option<Token> = None;
        /// File with that password.
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]))]
        password_file: Option<PathBuf> = None;
        /// Certificate authorities for the target's certificate (PEM). Not set: those of the
        /// operating system.
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]), PublicFile)]
        tls_ca: Option<PathBuf> = None;
        /// Client certificate (PEM).
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]), PerNode)]
        tls_cert: Option<PathBuf> = None;
        /// Private key of the client certificate (PEM).
        #[marks(For(&[Mqtt, Http, Postgres, Kafka]), PerNode)]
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
        /// Size of the backlog and its dead letters. Beyond it, `queues.when_full` applies, but
        /// `consume` deletes nothing. 0B: only `queues.disk_bytes_max` limits it.
        bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1 << 20);
        /// Partitions of the backlog, each with batches of its own. The
        /// number can be multiplied later, but not lowered. 0: four, or those of the existing
        /// backlog.
        #[marks(For(&[Http, Postgres, Kafka]))]
        partitions: u32 = 0, 0 => 16;
        /// The topic at the target, with placeholders. With `consume`, it is the topic here. Not
        /// set for `mqtt`: the message's own topic, changed by `prefixes`.
        #[marks(For(&[Mqtt, Kafka, Republish]))]
        topic: Option<String> = None;
        /// The content at the target, with placeholders. It is JSON if it starts
        /// with `{` or `[`. Not set: the payload, or `format` for `http`.
        #[marks(For(&[Mqtt, Http, Kafka, Republish]))]
        body: Option<String> = None;
        /// Most unacknowledged messages, or open requests. A remote broker's Receive
        /// Maximum lowers it. 0: 1,000 for `mqtt` 5.0, 20 for 3.1.1, and 32 for `http`.
        #[marks(For(&[Mqtt, Http]))]
        in_flight_max: u16 = 0, 0 => 2000;
        /// Topic filters at the remote broker whose messages are published here, at most 100.
        #[marks(For(&[Mqtt]), Filters(SUBSCRIBE_MAX))]
        subscribe: Vec<String> = Vec::new();
        /// Pairs of a local and a remote topic prefix, such as `{ "" = "sites/7/" }`. The
        /// longest prefix that fits a topic is replaced, in both directions.
        #[marks(For(&[Mqtt]))]
        prefixes: BTreeMap<String, String> = BTreeMap::new();
        /// Whether Response Topics follow `prefixes` too, in both directions.
        #[marks(For(&[Mqtt]))]
        map_response_topics: bool = false;
        /// A bridge's outgoing messages and consumed records are dropped at this age, except
        /// retained ones. With 0s, a bridge sends only what was published during the present
        /// connection. Not set: no limit.
        #[marks(For(&[Mqtt, Kafka]))]
        age_max: Option<TimeSpan> = None;
        /// The messages of a consumed record expire this long after the record's time, also in a
        /// device's queue. Not set: `mqtt.message_expiry_default` applies.
        #[marks(For(&[Kafka]))]
        expiry: Option<TimeSpan> = None;
        /// Whether the bridge has no session at the remote broker, which then keeps no messages for
        /// `subscribe` while the bridge is away.
        #[marks(For(&[Mqtt]))]
        clean_session: bool = false;
        /// Client id at the remote broker. Not set: `flotilla-`, a part of the cluster's id,
        /// and the integration's name.
        #[marks(For(&[Mqtt]))]
        client_id: Option<String> = None;
        /// The protocol version.
        #[marks(For(&[Mqtt]))]
        version: BridgeVersion = BridgeVersion::V5;
        /// The QoS of the new messages. A bridge has 0 or 1, in both directions. With 0, a broken
        /// connection loses messages.
        #[marks(For(&[Mqtt, Kafka, Republish]))]
        qos: u8 = 1, 0 => 2;
        /// The RETAIN flag of the new messages. Not set: that of the original, and none for a
        /// consumed record. A bridge passes flags and existing retained messages on unless this is
        /// false.
        #[marks(For(&[Mqtt, Kafka, Republish]))]
        retain: Option<bool> = None;
        /// The largest packet that the remote broker takes. Its CONNACK may lower it.
        #[marks(For(&[Mqtt]))]
        packet_size_max: ByteSize = ByteSize::from_mib(256), ByteSize::from_bytes(64) => ByteSize::from_mib(256);
        /// The Keep Alive of the connection.
        #[marks(For(&[Mqtt]))]
        keep_alive: TimeSpan = TimeSpan::from_secs(60), TimeSpan::from_secs(1) => TimeSpan::from_secs(65_535);
        /// Time for which the remote broker keeps messages for `subscribe` while the bridge
        /// is away. Only 5.0 can ask for it.
        #[marks(For(&[Mqtt]))]
        session_expiry: TimeSpan = TimeSpan::from_days(7), TimeSpan::ZERO => TimeSpan::from_days(3650);
        /// Protocol name to offer in the TLS handshake.
        #[marks(For(&[Mqtt]))]
        alpn: Option<String> = None;
        /// Name that the remote broker's certificate must have, such as the serial number of
        /// an appliance. Not set: the host in `url`.
        #[marks(For(&[Mqtt]))]
        tls_server_name: Option<String> = None;
        /// Topic at the remote broker that retains `1` while the bridge is connected, and `0`
        /// otherwise.
        #[marks(For(&[Mqtt]))]
        state_topic: Option<String> = None;
        /// Topic in this cluster that retains the same state. Not set:
        /// `$SYS/broker/connection/NAME/state`.
        #[marks(For(&[Mqtt]))]
        local_state_topic: Option<String> = None;
        /// The method of the requests.
        #[marks(For(&[Http]))]
        method: String = "POST".to_owned();
        /// The body of a request: the message's fields as JSON, its bare payload, lines of
        /// JSON, or InfluxDB's line protocol.
        #[marks(For(&[Http]))]
        format: BodyFormat = BodyFormat::Json;
        /// Further headers, with placeholders in their values.
        #[marks(For(&[Http]))]
        headers: BTreeMap<String, String> = BTreeMap::new();
        /// File with a token, which is sent as `Authorization: Bearer TOKEN`. For `kafka`, it is the
        /// token of SASL/OAUTHBEARER, and is read again every few seconds.
        #[marks(For(&[Http, Kafka]))]
        token_file: Option<PathBuf> = None;
        /// Another header for that token, which then is sent without `Bearer`.
        #[marks(For(&[Http]))]
        token_header: Option<String> = None;
        /// The token endpoint of OAuth 2. `username` and its password are then the client's id
        /// and secret.
        #[marks(For(&[Http, Kafka]))]
        oauth_url: Option<String> = None;
        /// A service account's key, as Google's JSON file or as PEM. It signs the token request.
        #[marks(For(&[Http, Kafka]))]
        oauth_key_file: Option<PathBuf> = None;
        /// Further fields of the token request, such as `{ scope = "write" }`.
        #[marks(For(&[Http, Kafka]))]
        oauth_parameters: BTreeMap<String, String> = BTreeMap::new();
        /// File with `whsec_` keys, one in each line. Requests are signed with all of them,
        /// as in Standard Webhooks.
        #[marks(For(&[Http]))]
        secret_file: Option<PathBuf> = None;
        /// The table, or `SCHEMA.TABLE`. It is created if it is missing and `columns` is
        /// not set.
        #[marks(For(&[Postgres]))]
        table: String = "mqtt_messages".to_owned();
        /// The columns to fill, each with placeholders.
        #[marks(For(&[Postgres]))]
        columns: BTreeMap<String, String> = BTreeMap::new();
        /// A row that conflicts with a unique key becomes a dead letter unless it repeats
        /// the stored one, or is skipped, or updates the stored one.
        #[marks(For(&[Postgres]))]
        on_conflict: OnConflict = OnConflict::DeadLetter;
        /// Whether an update leaves the columns alone whose fields a message lacks.
        #[marks(For(&[Postgres]))]
        partial_updates: bool = false;
        /// Bootstrap servers, each as `HOST:PORT`.
        #[marks(For(&[Kafka]))]
        servers: Vec<String> = Vec::new();
        /// Topics in Kafka whose records are published here. It replaces `from`.
        #[marks(For(&[Kafka]))]
        consume: Vec<String> = Vec::new();
        /// The consumer group for `consume`. Not set: `flotilla-`, a part of the cluster's id, and
        /// the integration's name.
        #[marks(For(&[Kafka]))]
        group: Option<String> = None;
        /// The key of a record, with placeholders. Records with one key keep their order.
        #[marks(For(&[Kafka]))]
        key: String = "${client}".to_owned();
        /// Compression of batches.
        #[marks(For(&[Kafka]))]
        compression: Compression = Compression::None;
        /// Whether the connections have TLS. `tls_ca` and `tls_cert` imply it.
        #[marks(For(&[Kafka]))]
        tls: bool = false;
        /// The mechanism for `username` and its password.
        #[marks(For(&[Kafka]))]
        sasl: SaslMechanism = SaslMechanism::Plain;
        /// SASL extensions for the login with `oauth_url`, such as `{ logicalCluster = "lkc-1" }`.
        #[marks(For(&[Kafka]))]
        sasl_extensions: BTreeMap<String, String> = BTreeMap::new();
        /// Further settings of librdkafka, such as `{ "linger.ms" = "20" }`.
        #[marks(For(&[Kafka]))]
        options: BTreeMap<String, String> = BTreeMap::new();
    }
}

impl Integration {
    /// Whether a bridge passes RETAIN flags and retained messages on.
    pub fn passes_retain(&self) -> bool {
        self.retain != Some(false)
    }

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
                r#"is missing: add `kind = "mqtt"`, `"http"`, `"postgres"`, `"kafka"` or `"republish"`"#
                    .into(),
            );
        };
        for key in self.foreign_keys(kind) {
            problem(
                key,
                format!("has no effect with `kind = \"{kind}\"`: remove this key"),
            );
        }
        if kind == IntegrationKind::Kafka {
            self.check_direction(&mut problem);
        }
        if kind == IntegrationKind::Mqtt && self.qos == 2 {
            problem("qos", "a bridge has QoS 0 or 1".into());
        }
        if self.from.is_empty() && self.subscribe.is_empty() && self.consume.is_empty() {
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

    /// An entry for Kafka either produces or consumes.
    fn check_direction(&self, problem: &mut impl FnMut(&str, String)) {
        let (unused, message) = if self.consume.is_empty() {
            (
                &FOR_CONSUMING[..],
                "has no effect without `consume`: remove this key",
            )
        } else {
            (
                &FOR_PRODUCING[..],
                "has no effect with `consume`: each direction needs an integration of its own",
            )
        };
        for key in self.changed_keys().into_iter().filter(|key| unused.contains(key)) {
            problem(key, message.to_owned());
        }
    }

    fn changed_keys(&self) -> Vec<&'static str> {
        let mut changed = self.keys_unlike(&Self::default());
        // Every kind accepts `retain = true`, the default of a bridge.
        changed.retain(|key| *key != "retain" || !self.passes_retain());
        changed
    }

    /// The changed keys that belong to other kinds.
    fn foreign_keys(&self, kind: IntegrationKind) -> Vec<&'static str> {
        let changed = self.changed_keys();
        let keys = Self::reference("").keys.into_iter();
        keys.filter(|key| changed.contains(&key.name) && !key.is_for(kind))
            .map(|key| key.name)
            .collect()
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
            retain: Some(false),
            table: "t".to_owned(),
            batch_max: 7,
            ..Integration::default()
        };
        assert_eq!(mixed.foreign_keys(IntegrationKind::Mqtt), ["table"]);
        assert_eq!(mixed.foreign_keys(IntegrationKind::Postgres), ["topic", "retain"]);
        assert_eq!(mixed.foreign_keys(IntegrationKind::Republish), ["url", "table"]);
    }

    #[test]
    fn keys_of_the_other_direction_and_qos_2_for_a_bridge_are_mistakes() {
        let entry = |kind, from: &[&str], consume: &[&str]| Integration {
            kind: Some(kind),
            from: from.iter().map(|filter| (*filter).to_owned()).collect(),
            consume: consume.iter().map(|topic| (*topic).to_owned()).collect(),
            qos: 2,
            ..Integration::default()
        };
        for (entry, expected) in [
            (entry(IntegrationKind::Kafka, &["a"], &[]), &["i.qos"][..]),
            (entry(IntegrationKind::Kafka, &["a"], &["t"]), &["i.from"]),
            (entry(IntegrationKind::Kafka, &[], &["t"]), &[]),
            (entry(IntegrationKind::Mqtt, &["a"], &[]), &["i.qos"]),
        ] {
            let mut problems = Vec::new();
            entry.check("i", &mut problems);
            let keys: Vec<_> = problems.into_iter().map(|problem| problem.path).collect();
            assert_eq!(keys, expected);
        }
    }
}
