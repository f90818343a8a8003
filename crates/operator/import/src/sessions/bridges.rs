//! Moves the queues of Mosquitto's own bridges to the backlogs of the imported ones.

use mqtt_topic::{TopicFilter, TopicName};
use toml::{Table, Value};

use super::{BRIDGE_PREFIX, Backup, lines};
use crate::findings::{Findings, SourceLine};
use crate::mosquitto_db::{Database, QueueEntry};

/// Moves the messages that a configured bridge forwards, and removes its session if none is
/// left. An ambiguous session stays, since its messages could reach the wrong broker.
pub(super) fn move_queues(
    backup: &mut Backup<'_>,
    keys: &Table,
    place: &SourceLine,
    findings: &mut Findings,
) {
    let bridges = keys.get("integrations").and_then(Value::as_table);
    for (name, bridge) in bridges.into_iter().flatten() {
        let Database {
            clients, messages, ..
        } = &mut backup.database;
        let mut sessions = clients.iter_mut().filter(|(id, _)| owns(name, bridge, id));
        let (Some((&id, client)), None) = (sessions.next(), sessions.next()) else {
            continue;
        };
        let mut all = bridges.into_iter().flatten();
        if all.any(|(other, keys)| other != name && owns(other, keys, id)) {
            continue;
        }
        let from = bridge.get("from").and_then(Value::as_array).into_iter().flatten();
        let filters: Vec<_> = from.filter_map(Value::as_str).collect();
        let is_forwarded = |one: &mut QueueEntry| covers(&filters, messages[&one.message].topic);
        let queue: Vec<_> = client.queue.extract_if(.., is_forwarded).collect();
        if client.queue.is_empty() {
            clients.remove(id);
        }
        if !queue.is_empty() {
            let text = format!("{} queued messages move to the bridge `{name}`", queue.len());
            findings.note(place, id, text);
            let lines = lines::backlog(backup, name, &filters, &queue);
            backup.backlogs.extend(lines);
        }
    }
}

/// Whether `id` is the default `local_clientid` of a bridge. Its default remote id is `HOST.NAME`.
fn owns(name: &str, bridge: &Value, id: &str) -> bool {
    let text = |key: &str| bridge.get(key).and_then(Value::as_str);
    match (text("kind"), id.strip_prefix(BRIDGE_PREFIX), text("client_id")) {
        (Some("mqtt"), Some(remote_id), Some(client_id)) => remote_id == client_id,
        (Some("mqtt"), Some(remote_id), None) => remote_id.ends_with(&format!(".{name}")),
        _ => false,
    }
}

fn covers(filters: &[&str], topic: &str) -> bool {
    let mut filters = filters.iter().flat_map(|&text| TopicFilter::parse(text.into()));
    TopicName::parse(topic.into()).is_ok_and(|topic| filters.any(|filter| filter.matches(&topic)))
}
