//! The flags of `pub` and `sub`. Their names are those of mosquitto_pub and mosquitto_sub.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{ArgAction, ArgGroup, Args, value_parser};
use mqtt_codec::{ProtocolVersion, QoS};
use mqtt_topic::{SubscriptionFilter, TopicFilter, TopicName};

use crate::format::Format;
use crate::net::TlsOptions;

const PUB_EXAMPLES: &str = "\
Examples:
  flotilla pub -t house/door -m open -q 1
  flotilla pub -h node1,node2,node3 -t readings -q 2 -l < readings.txt
  flotilla pub -h node1 --cafile ca.pem -u anna --password-file password -t photo -f door.jpg";

const SUB_EXAMPLES: &str = "\
Examples:
  flotilla sub -t 'house/#' -v
  flotilla sub -t house/door -C 1 -W 10
  flotilla sub -h ws://localhost:8083/mqtt -t '#' --json";

/// The command line of `flotilla pub`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, args_override_self = true, after_help = PUB_EXAMPLES)]
#[command(group = ArgGroup::new("payload").required(true))]
pub struct PubArguments {
    /// Topic to publish to.
    #[arg(short, long, value_parser = topic_name, required_unless_present = "url")]
    pub(crate) topic: Option<TopicName>,
    /// Publish this text.
    #[arg(
        short,
        long,
        value_name = "TEXT",
        group = "payload",
        allow_hyphen_values = true
    )]
    pub(crate) message: Option<OsString>,
    /// Publish the bytes of this file.
    #[arg(short, long, group = "payload")]
    pub(crate) file: Option<PathBuf>,
    /// Publish each line of standard input.
    #[arg(short = 'l', long, group = "payload")]
    pub(crate) stdin_line: bool,
    /// Publish all of standard input as one message.
    #[arg(short, long, group = "payload")]
    pub(crate) stdin_file: bool,
    /// Publish an empty message. With -r, this deletes the retained message.
    #[arg(short, long, group = "payload")]
    pub(crate) null_message: bool,
    /// Quality of service: 0, 1 or 2. With 0, the broker does not report a refused message.
    #[arg(short, long, default_value = "0", value_parser = qos)]
    pub(crate) qos: QoS,
    /// Have the broker retain the message for later subscribers.
    #[arg(short, long)]
    pub(crate) retain: bool,
    /// Publish the message this many times.
    #[arg(
        long,
        value_name = "COUNT",
        default_value = "1",
        conflicts_with = "stdin_line"
    )]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    pub(crate) repeat: u64,
    /// Pause between repeated messages, such as 0.5.
    #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
    pub(crate) repeat_delay: Duration,
    /// Most messages that wait for their acknowledgement.
    #[arg(short = 'M', long, value_name = "COUNT", default_value = "20")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(crate) max_inflight: u16,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// The command line of `flotilla sub`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, args_override_self = true, after_help = SUB_EXAMPLES)]
pub struct SubArguments {
    /// Topic filter to subscribe to (repeatable).
    #[arg(short, long, value_name = "FILTER", value_parser = subscription)]
    #[arg(required_unless_present_any = ["url", "unsubscribe"])]
    pub(crate) topic: Vec<SubscriptionFilter>,
    /// Highest quality of service: 0, 1 or 2.
    #[arg(short, long, default_value = "0", value_parser = qos)]
    pub(crate) qos: QoS,
    /// Do not print messages that match this filter (repeatable).
    #[arg(short = 'T', long, value_name = "FILTER", value_parser = topic_filter)]
    pub(crate) filter_out: Vec<TopicFilter>,
    /// Remove this subscription from the session (repeatable).
    #[arg(short = 'U', long, value_name = "FILTER", value_parser = subscription)]
    pub(crate) unsubscribe: Vec<SubscriptionFilter>,
    /// Exit after printing this many messages.
    #[arg(short = 'C', long, value_parser = value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Exit when the subscriptions are acknowledged. Queued messages stay in the session.
    #[arg(short = 'E', long)]
    pub(crate) exit_after_subscribe: bool,
    /// Print the current state, and exit: all retained messages, and with -c all queued ones. It
    /// publishes a marker to itself, and ends when that returns (MQTT 5.0).
    #[arg(long, conflicts_with_all = ["exit_after_subscribe", "retained_only", "count"])]
    pub(crate) snapshot: bool,
    /// The topic of that marker. Default: one below `flotilla/markers/`.
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, requires = "snapshot")]
    pub(crate) marker: Option<TopicName>,
    /// Exit with code 27 after this time.
    #[arg(short = 'W', long, value_name = "SECONDS", value_parser = positive_seconds)]
    pub(crate) wait: Option<Duration>,
    /// Do not print retained messages.
    #[arg(short = 'R', long, conflicts_with = "retained_only")]
    pub(crate) no_retained: bool,
    /// Print retained messages, and exit at the first other one.
    #[arg(long)]
    pub(crate) retained_only: bool,
    /// Delete each received retained message from the broker, unless it matches -T.
    #[arg(long)]
    pub(crate) remove_retained: bool,
    /// Receive the retain flag as the publisher set it (MQTT 5.0).
    #[arg(long)]
    pub(crate) retain_as_published: bool,
    /// Print the topic before each payload.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Print no line feed after a message.
    #[arg(short = 'N', long)]
    pub(crate) no_newline: bool,
    /// Print each message as a line of JSON, with its properties. Binary payloads are in Base64.
    #[arg(long, conflicts_with = "format")]
    pub(crate) json: bool,
    /// Print each message with a template: %t topic, %p payload, %x payload in hex, %l length, %q
    /// QoS, %r retain flag, %I time, %U Unix time, %P user properties, %j JSON.
    #[arg(short = 'F', long, value_name = "TEMPLATE", value_parser = Format::parse)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) format: Option<Format>,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Debug, Args)]
pub(crate) struct CommonArguments {
    /// Set an MQTT 5.0 property (repeatable): `-D publish content-type text/plain`, `-D connect
    /// user-property NAME VALUE`.
    #[arg(short = 'D', long, num_args = 3..=4, value_names = ["PACKET", "PROPERTY", "VALUE"])]
    #[arg(allow_negative_numbers = true)]
    pub(crate) property: Vec<String>,
    /// Show each packet on standard error.
    #[arg(short, long)]
    pub(crate) debug: bool,
    /// Print no warnings or errors, except mistakes in the command line.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Print help.
    #[arg(long, action = ArgAction::HelpShort)]
    help: Option<bool>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArguments,
    #[command(flatten)]
    pub(crate) session: SessionArguments,
    #[command(flatten)]
    pub(crate) tls: TlsOptions,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionArguments {
    /// The broker: HOST, HOST:PORT, or a URL with mqtt://, mqtts://, ws:// or wss://. Repeat it, or
    /// use commas, for failover. Default: localhost.
    #[arg(short, long, value_name = "ADDR", value_delimiter = ',')]
    pub(crate) host: Vec<String>,
    /// Port for addresses without one. Default: 1883, TLS 8883, WebSocket 8083, both 8084.
    #[arg(short, long, value_parser = value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// Broker, user and topic in one: `mqtt[s]://[USER[:PASSWORD]@]HOST[:PORT]/TOPIC`.
    #[arg(short = 'L', long)]
    pub(crate) url: Option<String>,
    /// Use WebSocket, with the path /mqtt.
    #[arg(long)]
    pub(crate) ws: bool,
    /// Local address to connect from.
    #[arg(short = 'A', long, value_name = "IP")]
    pub(crate) bind: Option<IpAddr>,
    /// MQTT version: 5, 311 or 31. Default: 5, or 311 if the broker refuses 5.
    #[arg(short = 'V', long, value_name = "VERSION", value_parser = version)]
    pub(crate) protocol_version: Option<ProtocolVersion>,
    /// Interval of pings; 0 for none.
    #[arg(short, long, value_name = "SECONDS", default_value = "60")]
    pub(crate) keepalive: u16,
    /// Longest wait for a connection or an answer, before the next address is tried.
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = positive_seconds)]
    pub(crate) timeout: Duration,
    /// Time to keep trying after a lost connection; 0 exits at once. Default: 60 for pub, no limit
    /// for sub.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub(crate) reconnect_for: Option<Duration>,
    /// Accepted for compatibility: TCP_NODELAY is always set.
    #[arg(long, hide = true)]
    nodelay: bool,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Login and session")]
pub(crate) struct SessionArguments {
    /// User name.
    #[arg(short, long, value_name = "NAME")]
    pub(crate) username: Option<String>,
    /// Password or token. It shows in the process list: prefer --password-file, or the variable
    /// FLOTILLA_MQTT_PASSWORD.
    #[arg(short = 'P', long, alias = "pw", allow_hyphen_values = true)]
    pub(crate) password: Option<OsString>,
    /// File with the password in its first line.
    #[arg(long, value_name = "FILE", conflicts_with = "password")]
    pub(crate) password_file: Option<PathBuf>,
    /// Client id. Default: a random one.
    #[arg(short, long)]
    pub(crate) id: Option<String>,
    /// Start of the random client id.
    #[arg(
        short = 'I',
        long,
        value_name = "PREFIX",
        default_value = "flotilla-",
        conflicts_with = "id"
    )]
    pub(crate) id_prefix: String,
    /// Resume the session of the client id, and leave it on the broker at exit.
    #[arg(short = 'c', long, requires = "id")]
    pub(crate) disable_clean_session: bool,
    /// Time for which the session outlives a connection (MQTT 5.0). -1, the default with -c, is for
    /// ever.
    #[arg(short = 'x', long, value_name = "SECONDS", value_parser = expiry, allow_negative_numbers = true)]
    pub(crate) session_expiry_interval: Option<u32>,
    /// Topic of the will, which the broker publishes if the connection breaks.
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    pub(crate) will_topic: Option<TopicName>,
    /// Payload of the will.
    #[arg(
        long,
        value_name = "TEXT",
        requires = "will_topic",
        allow_hyphen_values = true
    )]
    pub(crate) will_payload: Option<OsString>,
    /// Quality of service of the will.
    #[arg(long, value_name = "QOS", default_value = "0", value_parser = qos, requires = "will_topic")]
    pub(crate) will_qos: QoS,
    /// Have the broker retain the will.
    #[arg(long, requires = "will_topic")]
    pub(crate) will_retain: bool,
}

pub(crate) fn topic_name(text: &str) -> Result<TopicName> {
    Ok(TopicName::parse(text.into())?)
}

pub(crate) fn subscription(text: &str) -> Result<SubscriptionFilter> {
    Ok(SubscriptionFilter::parse(text.into())?)
}

fn topic_filter(text: &str) -> Result<TopicFilter> {
    Ok(TopicFilter::parse(text.into())?)
}

fn qos(text: &str) -> Result<QoS> {
    let level = text.parse::<u8>().ok();
    level
        .and_then(|level| level.try_into().ok())
        .context("expected 0, 1 or 2")
}

fn version(text: &str) -> Result<ProtocolVersion> {
    Ok(match text.strip_prefix("mqttv").unwrap_or(text) {
        "5" | "5.0" => ProtocolVersion::V5,
        "311" | "3.1.1" => ProtocolVersion::V3_1_1,
        "31" | "3.1" => ProtocolVersion::V3_1,
        _ => bail!("expected 5, 311 or 31"),
    })
}

fn seconds(text: &str) -> Result<Duration> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (0.0..=f64::from(u32::MAX)).contains(number));
    number
        .map(Duration::from_secs_f64)
        .context("expected seconds, such as 10 or 0.5")
}

fn positive_seconds(text: &str) -> Result<Duration> {
    Some(seconds(text)?)
        .filter(|time| !time.is_zero())
        .context("expected more than 0 seconds")
}

fn expiry(text: &str) -> Result<u32> {
    match text {
        "-1" | "∞" => Ok(u32::MAX),
        _ => text.parse().context("expected 0 to 4294967295 seconds, or -1"),
    }
}
