//! Compares the imported sessions with the limits of the configuration.

use config::{ByteSize, Limits, Queues};
use toml::{Table, Value};

use crate::findings::{Findings, SourceLine};
use crate::mosquitto_db::{Database, QueueEntry};
use crate::output::Output;

/// Size of a queue entry. `queues.bytes_max` limits their sum, too.
const ENTRY_BYTES: u64 = 17;

/// Raises the limits of `output` that are too low. Without one, warns of them. `configuration` has
/// the limits so far. A limit that it does not set grows with the room, and stays unset.
pub(super) fn make(
    database: &Database<'_>,
    configuration: &Table,
    mut output: Option<&mut Output>,
    place: &SourceLine,
    findings: &mut Findings,
) {
    let (messages, bytes) = needed(database);
    let (messages_max, bytes_max) = limits(configuration);
    let window = limit(configuration, "in_flight_max", Limits::default().in_flight_max);
    // Twice the need, since more messages arrive before a device returns.
    let mut raised = Vec::new();
    if messages_max.is_some_and(|max| messages > max + window) {
        raised.push(format!("`queues.messages_max = {}`", 2 * messages));
        if let Some(output) = &mut output {
            output.number("queues", "messages_max", 2 * messages);
        }
    }
    if bytes_max.is_some_and(|max| bytes > max) {
        raised.push(format!(
            "`queues.bytes_max = \"{}\"`",
            ByteSize::from_bytes(2 * bytes)
        ));
        if let Some(output) = &mut output {
            output.bytes("queues", "bytes_max", 2 * bytes);
        }
    }
    let keys = raised.join(" and ");
    if raised.is_empty() {
        let text = format!(
            "if the nodes set these limits, the restore needs at least {messages} as `queues.messages_max` \
             plus `limits.in_flight_max`, and {bytes}B as `queues.bytes_max`, and shortens sessions to \
             `limits.session_expiry_max`"
        );
        findings.note(place, "", text);
    } else if output.is_some() {
        findings.note(
            place,
            "",
            format!("the import sets {keys}, so that all queues fit"),
        );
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
    if longest <= limit(configuration, key, Limits::default().client_id_bytes_max) {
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

/// The limits that a queue cannot outgrow, in messages and in bytes. `when_full` makes both final.
fn limits(configuration: &Table) -> (Option<u64>, Option<u64>) {
    let get = |key| value(configuration, "queues", key);
    let messages = get("messages_max")
        .and_then(Value::as_integer)
        .map(i64::unsigned_abs);
    let size = get("bytes_max").and_then(|size| size.as_str()?.parse::<ByteSize>().ok());
    let default = get("when_full").map(|_| Queues::default());
    (
        messages.or(default.as_ref().map(|queues| queues.messages().into())),
        size.or(default.as_ref().map(Queues::bytes)).map(ByteSize::get),
    )
}

/// A number in `[limits]`.
fn limit(configuration: &Table, key: &str, default: impl Into<u64>) -> u64 {
    let number = value(configuration, "limits", key).and_then(Value::as_integer);
    number.map_or(default.into(), i64::unsigned_abs)
}

fn value<'a>(configuration: &'a Table, section: &str, key: &str) -> Option<&'a Value> {
    configuration.get(section)?.get(key)
}
