//! The settings of librdkafka for both directions, and those of a producer.

use std::sync::Arc;
use std::time::Duration;

use config::Integration;
use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;

use super::login::{OAuth, add_extensions};
use super::observer::Observer;
use super::producer::Producer;
use crate::definition::{Mistake, mistake, or_default};
use crate::secrets;
use crate::target::BATCH_MESSAGES;
use crate::template::{Body, Template, body_of};

const TOPIC_BYTES_MAX: usize = 249;
/// Longest wait for a new topic to reach all servers. It is the default of librdkafka.
const PROPAGATION_MS_MAX: u128 = 30_000;
const CREATES_TOPICS: &str = "allow.auto.create.topics";
/// Settings that the guarantees depend on, with their aliases, and those that run other code.
const FIXED: [&str; 8] = [
    "acks",
    "request.required.acks",
    "enable.idempotence",
    "transactional.id",
    "delivery.report.only.error",
    "message.timeout.ms",
    "delivery.timeout.ms",
    "plugin.library.paths",
];
/// The same for a consumer. `auto.offset.reset` has to stay `earliest`, or a partition that has no
/// commit yet would lose the records that arrive while no node consumes.
const FIXED_FOR_CONSUMER: [&str; 10] = [
    "auto.offset.reset",
    "plugin.library.paths",
    "group.id",
    "group.protocol",
    "partition.assignment.strategy",
    "enable.auto.commit",
    "auto.commit.enable",
    "enable.auto.offset.store",
    "offset.store.method",
    "enable.partition.eof",
];

/// Pairs of names for one setting. rdkafka applies settings in a random order, so only the first
/// name of a pair is used.
const ALIASES: [[&str; 2]; 8] = [
    ["bootstrap.servers", "metadata.broker.list"],
    ["compression.codec", "compression.type"],
    ["linger.ms", "queue.buffering.max.ms"],
    ["max.in.flight", "max.in.flight.requests.per.connection"],
    ["retries", "message.send.max.retries"],
    ["sasl.mechanism", "sasl.mechanisms"],
    [
        "sasl.oauthbearer.client.id",
        "sasl.oauthbearer.client.credentials.client.id",
    ],
    [
        "sasl.oauthbearer.client.secret",
        "sasl.oauthbearer.client.credentials.client.secret",
    ],
];

pub(super) struct Settings {
    pub(super) client: ClientConfig,
    pub(super) oauth: Option<Arc<OAuth>>,
    pub(super) topic: Template,
    pub(super) key: Template,
    pub(super) body: Option<Body>,
    pub(super) batch_max: usize,
    pub(super) timeout: Duration,
}

impl Settings {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let topic = parse_topic(entry.topic.as_deref()).map_err(|message| ("topic", message))?;
        let sets_creation = entry
            .options
            .keys()
            .any(|name| without_prefix(name) == CREATES_TOPICS);
        if sets_creation && topic.has_placeholders() {
            return mistake("options", format!("{CREATES_TOPICS:?} cannot be changed"));
        }
        let mut client = producer_config(entry, !topic.has_placeholders());
        let oauth = complete(entry, &mut client)?;
        if !entry.options.is_empty() {
            check_options(client.clone())?;
        }
        Ok(Self {
            client,
            oauth,
            topic,
            key: Template::parse(&entry.key).map_err(|message| ("key", message))?,
            body: body_of(entry)?,
            batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
            timeout: entry.timeout.get(),
        })
    }
}

/// Adds the servers, the login and `options` to the settings of one direction.
pub(super) fn complete(
    entry: &Integration,
    client: &mut ClientConfig,
) -> Result<Option<Arc<OAuth>>, Mistake> {
    if entry.servers.is_empty() {
        return mistake("servers", "is missing: add `servers = [\"HOST:9092\"]`");
    }
    client
        .set("bootstrap.servers", entry.servers.join(","))
        .set("client.id", "flotilla")
        // Azure drops a connection that is idle for four minutes.
        .set("connections.max.idle.ms", "180000")
        .set("socket.keepalive.enable", "true")
        .set("socket.nagle.disable", "true")
        .set("enable.metrics.push", "false")
        .set_log_level(RDKafkaLogLevel::Warning);
    let oauth = OAuth::of(entry)?;
    if !entry.sasl_extensions.is_empty() {
        add_extensions(entry, client)?;
    }
    add_security(entry, oauth.is_some(), client)?;
    add_options(entry, client)?;
    client.create_native_config().map_err(mistake_of)?;
    Ok(oauth)
}

fn add_options(entry: &Integration, client: &mut ClientConfig) -> Result<(), Mistake> {
    let mut given = Vec::new();
    for (name, value) in &entry.options {
        let name = without_prefix(name);
        let fixed = if entry.consume.is_empty() {
            &FIXED[..]
        } else {
            &FIXED_FOR_CONSUMER[..]
        };
        if fixed.contains(&name) {
            return mistake("options", format!("{name:?} cannot be changed"));
        }
        let name = ALIASES
            .iter()
            .find(|pair| pair.contains(&name))
            .map_or(name, |pair| pair[0]);
        if given.contains(&name) {
            return mistake(
                "options",
                format!("{name:?} is also set under another name: remove one of them"),
            );
        }
        given.push(name);
        client.set(name, value);
    }
    Ok(())
}

/// librdkafka also takes the settings of topics with the prefix `topic.`.
fn without_prefix(name: &str) -> &str {
    match name.strip_prefix("topic.") {
        Some(rest) if !rest.starts_with("metadata.") && rest != "blacklist" => rest,
        _ => name,
    }
}

fn parse_topic(text: Option<&str>) -> Result<Template, String> {
    let topic = Template::parse(text.ok_or("is missing: add the topic in Kafka")?)?;
    check_topic(&topic.with_sample("x"))?;
    Ok(topic)
}

fn producer_config(entry: &Integration, may_create_topics: bool) -> ClientConfig {
    let timeout_ms = entry.timeout.get().as_millis();
    let mut client = ClientConfig::new();
    client
        .set("enable.idempotence", "true")
        .set("acks", "all")
        // The partitioner of the Java client.
        .set("partitioner", "murmur2_random")
        .set("compression.codec", entry.compression.as_str())
        .set(CREATES_TOPICS, may_create_topics.to_string())
        .set("message.timeout.ms", timeout_ms.to_string())
        // An unknown topic has to be reported before its messages time out.
        .set(
            "topic.metadata.propagation.max.ms",
            (timeout_ms / 3).min(PROPAGATION_MS_MAX).to_string(),
        )
        .set("linger.ms", "2")
        .set("queue.buffering.max.kbytes", "65536");
    client
}

/// The settings of a client that reaches no server and no provider.
pub(super) fn offline(mut client: ClientConfig) -> ClientConfig {
    client
        .remove("bootstrap.servers")
        .remove("sasl.oauthbearer.method");
    client
}

/// Makes a producer without servers. Only that finds settings that contradict each other.
fn check_options(client: ClientConfig) -> Result<(), Mistake> {
    Producer::new(&offline(client), Observer::default())
        .map(drop)
        .map_err(mistake_of)
}

pub(super) fn mistake_of(error: KafkaError) -> Mistake {
    match error {
        // The text of this error would repeat the value, which may be a secret.
        KafkaError::ClientConfig(_, reason, name, _) => ("options", format!("{name:?}: {reason}")),
        other => ("options", other.to_string()),
    }
}

fn add_security(entry: &Integration, has_oauth: bool, client: &mut ClientConfig) -> Result<(), Mistake> {
    let has_tls = entry.tls || entry.tls_ca.is_some() || entry.tls_cert.is_some();
    if has_tls {
        // librdkafka reads the files itself, but explains less.
        secrets::tls_config(&secrets::tls_options(entry))?;
        // A static OpenSSL does not know where the system has its authorities.
        client.set("ssl.ca.location", "probe");
    }
    for (name, file) in [
        ("ssl.ca.location", &entry.tls_ca),
        ("ssl.certificate.location", &entry.tls_cert),
        ("ssl.key.location", &entry.tls_key),
    ] {
        if let Some(file) = file {
            client.set(name, file.to_string_lossy());
        }
    }
    let with_sasl = if has_tls { "sasl_ssl" } else { "sasl_plaintext" };
    let protocol = match (&entry.username, secrets::password(entry)?) {
        _ if has_oauth => {
            client.set("sasl.mechanism", "OAUTHBEARER");
            with_sasl
        }
        (Some(user), Some(password)) => {
            client.set("sasl.mechanism", entry.sasl.as_str().to_ascii_uppercase());
            client.set("sasl.username", user).set("sasl.password", password);
            with_sasl
        }
        (Some(_), None) => {
            return mistake("password_file", "is missing: `username` needs a password");
        }
        (None, Some(_)) => return mistake("username", "is missing: a password needs it"),
        (None, None) if has_tls => "ssl",
        (None, None) => "plaintext",
    };
    client.set("security.protocol", protocol);
    Ok(())
}

pub(super) fn check_topic(name: &str) -> Result<(), String> {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && name.len() <= TOPIC_BYTES_MAX && !matches!(name, "" | "." | "..") {
        return Ok(());
    }
    Err(format!(
        "{name:?} is no topic in Kafka: it has up to {TOPIC_BYTES_MAX} letters, digits, `.`, `_` and `-`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    fn settings(text: &str) -> Result<Settings, Mistake> {
        Settings::of(&entry(&format!("servers = ['h:1']\n{text}")))
    }

    #[test]
    fn an_alias_replaces_the_default() {
        let client = settings("topic = 't'\noptions = { 'queue.buffering.max.ms' = '50' }")
            .unwrap()
            .client;
        assert_eq!(
            [client.get("linger.ms"), client.get("queue.buffering.max.ms")],
            [Some("50"), None]
        );
        for options in [
            "'linger.ms' = '5', 'queue.buffering.max.ms' = '6'",
            "'topic.acks' = '0'",
        ] {
            assert!(
                settings(&format!("topic = 't'\noptions = {{ {options} }}")).is_err(),
                "{options}"
            );
        }
    }

    #[test]
    fn devices_cannot_create_topics() {
        for (topic, expected) in [("t", "true"), ("t-${topic[1]}", "false")] {
            let settings = settings(&format!("topic = '{topic}'")).unwrap();
            assert_eq!(settings.client.get("allow.auto.create.topics"), Some(expected));
        }
    }

    #[test]
    fn this_build_has_every_compression_and_login_of_the_configuration() {
        for (compression, sasl) in [
            ("gzip", "plain"),
            ("snappy", "scram-sha-256"),
            ("lz4", "scram-sha-512"),
            ("zstd", "plain"),
        ] {
            let text = format!(
                "topic = 't'\ncompression = '{compression}'\nsasl = '{sasl}'\nusername = 'u'\npassword = 'p'"
            );
            let mut client = settings(&text).unwrap().client;
            client.set("security.protocol", "sasl_ssl");
            assert_eq!(check_options(client), Ok(()), "{compression} {sasl}");
        }
    }

    #[test]
    fn librdkafka_checks_an_entry_without_options() {
        assert!(settings("topic = 't'\npassword = 'p'\nusername = 'u'").is_ok());
        assert!(settings("topic = 't'\npassword = 'p'\nusername = \"u\\u0000\"").is_err());
    }

    #[test]
    fn mistakes_name_their_key() {
        for (text, key) in [
            ("", "topic"),
            ("topic = 'a/b'", "topic"),
            ("topic = 't'\nkey = '${what}'", "key"),
            ("topic = 't'\noptions = { acks = '0' }", "options"),
            ("topic = 't'\noptions = { 'no.such' = '1' }", "options"),
            (
                "topic = '${client}'\noptions = { 'allow.auto.create.topics' = 'true' }",
                "options",
            ),
            (
                "topic = '${client}'\noptions = { 'topic.allow.auto.create.topics' = 'true' }",
                "options",
            ),
            ("topic = 't'\noptions = { 'max.in.flight' = '6' }", "options"),
            ("topic = 't'\noptions = { 'linger.ms' = '60000' }", "options"),
            ("topic = 't'\nusername = 'u'", "password_file"),
            ("topic = 't'\nusername = 'u'\ntoken_file = 'f'", "token_file"),
            ("topic = 't'\nsasl_extensions = { a = 'b' }", "sasl_extensions"),
            (
                "topic = 't'\noauth_url = 'http://h/'\nusername = 'u'\npassword = 'p'\nsasl_extensions = { a = 'b,c=d' }",
                "sasl_extensions",
            ),
        ] {
            assert_eq!(settings(text).err().map(|(key, _)| key), Some(key), "{text}");
        }
    }
}
