//! Compares the imported sessions with the limits of the configuration.

use config::{ByteSize, Limits, Queues};
use toml::{Table, Value};

use crate::findings::{Findings, SourceLine};
use crate::mosquitto_db::{Database, QueueEntry};
use crate::output::Output;

/// Size of a queue entry. `queues.bytes_max` limits their sum, too.
const ENTRY_BYTES: u64 = 17;

/// Raises the limits of `output` that are too low. Without one, warns of them. `configuration` has
/// the limits so far; a missing key has its default.
pub(super) fn make(
    database: &Database<'_>,
    configuration: &Table,
    output: Option<&mut Output>,
    place: &SourceLine,
    findings: &mut Findings,
) {
    let (messages, bytes) = needed(database);
    let (messages_max, bytes_max) = limits(configuration);
    let window = number(
        configuration,
        "limits",
        "in_flight_max",
        Limits::default().in_flight_max.into(),
    );
    if messages <= messages_max + window && bytes <= bytes_max {
        let text = format!(
            "the restore needs at least {messages} as `queues.messages_max` plus `limits.in_flight_max`, \
             and {bytes}B as `queues.bytes_max`, and shortens sessions to `limits.session_expiry_max`"
        );
        return findings.note(place, "", text);
    }
    // Twice the need, since more messages arrive before a device returns.
    let (messages, bytes) = (messages_max.max(2 * messages), bytes_max.max(2 * bytes));
    let size = ByteSize::from_bytes(bytes);
    let keys = format!("`queues.messages_max = {messages}` and `queues.bytes_max = \"{size}\"`");
    if let Some(output) = output {
        output.number("queues", "messages_max", messages);
        output.bytes("queues", "bytes_max", bytes);
        findings.note(place, "", format!("{keys} are set, so that all queues fit"));
    } else {
        let text = format!("the restore would drop queued messages: first set {keys} on all nodes");
        findings.warning(place, "", text);
    }
}

/// Like `make`, for the length of client ids.
pub(super) fn admit_client_ids(
    database: &Database<'_>,
    configuration: &Table,
    output: Option<&mut Output>,
    place: &SourceLine,
    findings: &mut Findings,
) {
    let key = "client_id_bytes_max";
    let longest = database
        .clients
        .keys()
        .map(|id| id.len() as u64)
        .max()
        .unwrap_or(0);
    if longest
        <= number(
            configuration,
            "limits",
            key,
            Limits::default().client_id_bytes_max.into(),
        )
    {
        return;
    }
    let setting = format!("`limits.{key} = {longest}`");
    if let Some(output) = output {
        output.number("limits", key, longest);
        findings.note(place, "", format!("{setting} is set, so that all client ids fit"));
    } else {
        let text = format!("clients with long ids would be refused: set {setting} on all nodes");
        findings.warning(place, "", text);
    }
}

/// The most messages, and the most bytes, in any queue.
fn needed(database: &Database<'_>) -> (u64, u64) {
    let size = |delivery: &QueueEntry| {
        let message = &database.messages[&delivery.message];
        (message.topic.len() + message.properties.len() + message.payload.len()) as u64
    };
    let (mut messages, mut bytes) = (0_u64, 0_u64);
    for client in database.clients.values() {
        messages = messages.max(client.queue.len() as u64);
        bytes = bytes.max(client.queue.iter().map(size).sum());
    }
    (messages, bytes.max(messages * ENTRY_BYTES))
}

/// The limits of a queue, in messages and in bytes.
fn limits(configuration: &Table) -> (u64, u64) {
    let size = value(configuration, "queues", "bytes_max").and_then(Value::as_str);
    let size = size.and_then(|text| text.parse::<ByteSize>().ok());
    let default = Queues::default();
    (
        number(configuration, "queues", "messages_max", default.messages().into()),
        size.unwrap_or(default.bytes()).get(),
    )
}

fn number(configuration: &Table, section: &str, key: &str, default: u64) -> u64 {
    let number = value(configuration, section, key).and_then(Value::as_integer);
    number.map_or(default, i64::unsigned_abs)
}

fn value<'a>(configuration: &'a Table, section: &str, key: &str) -> Option<&'a Value> {
    configuration.get(section)?.get(key)
}
