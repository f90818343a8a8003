//! Turns a receipt, a shard's record that a message was delivered, was dropped or waits, into JSON
//! on `$SYS/receipts/EVENT/TOPIC`. It goes to the topic's tenant, unless its receiver is not a
//! client of that tenant.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::Receipt;
use cluster::proto::{Publication, ReceiptKind};
use mqtt_topic::TopicSpace;
use serde_json::{Map, Value, json};

use crate::node::Node;
use crate::routing::message::from_stored;
use crate::routing::receipts::{ID_PROPERTY, TOPIC_PREFIX};

/// The most payload bytes that a receipt quotes. Mobile push services take no more.
const PAYLOAD_BYTES_MAX: usize = 4096;
/// Larger properties are left out, since every receiver causes another copy.
const PROPERTIES_BYTES_MAX: usize = 16 << 10;
/// Topics are cut here, so that the receipt's topic stays within the 65,535 bytes of MQTT.
const TOPIC_BYTES_MAX: usize = 65_000;

/// The message for a receipt about `stored`. Its publisher is the receiver, which keeps the
/// receipts of one device in order in groups and integrations.
pub(super) fn publication(node: &Node, receipt: &Receipt, stored: &Publication) -> Publication {
    // A session from before tenants were turned on can have a tenant's name, and others' topics.
    let of_topic = TopicSpace::containing(&stored.topic).filter(|_| node.tenants().is_on());
    let (space, client) = match (of_topic, receipt.client.split_once('/')) {
        (Some(space), Some((tenant, client))) if tenant == space.name() => (Some(space), client),
        (space, None) if receipt.client.is_empty() => (space, ""),
        _ => (None, &*receipt.client),
    };
    let mut topic = stored.topic.as_str();
    let mut publisher = stored.publisher.as_str();
    if let Some(space) = &space {
        topic = space.to_local_topic_text(topic).unwrap_or(topic);
        publisher = publisher
            .strip_prefix(&space.to_global_text(""))
            .unwrap_or(publisher);
    }
    let (event, reason) = words(receipt.kind);
    let mut fields = json!({
        "event": event,
        "reason": reason,
        "topic": topic,
        "receiver": client,
        "publisher": publisher,
        "tenant": space.as_ref().map(TopicSpace::name),
        "ts": node.cluster.clock().date_of(receipt.at_ms).unix_ms(),
    });
    add_properties(&mut fields, stored);
    let is_waiting = receipt.kind == ReceiptKind::Waiting;
    if is_waiting && node.config.mqtt.receipts_waiting_payload {
        add_bytes(
            &mut fields,
            "payload",
            Some(beginning(&stored.payload, PAYLOAD_BYTES_MAX)),
        );
        fields["payload_truncated"] = (stored.payload.len() > PAYLOAD_BYTES_MAX).into();
    }
    let topic = String::from_utf8_lossy(beginning(topic.as_bytes(), TOPIC_BYTES_MAX));
    let topic = format!("{TOPIC_PREFIX}{event}/{topic}");
    Publication {
        topic: match &space {
            Some(space) => space.to_global_topic_text(&topic),
            None => topic,
        },
        payload: fields.to_string().into(),
        qos: 1,
        // No device should be woken for a command that has expired.
        expires_at_ms: if is_waiting { stored.expires_at_ms } else { 0 },
        publisher: receipt.client.to_string(),
        ..Publication::default()
    }
}

/// The name of the event, and the reason for a drop.
fn words(kind: ReceiptKind) -> (&'static str, Option<&'static str>) {
    let reason = match kind {
        ReceiptKind::Delivered => return ("delivered", None),
        ReceiptKind::Waiting => return ("waiting", None),
        ReceiptKind::Expired => "expired",
        ReceiptKind::QueueFull => "queue_full",
        ReceiptKind::NoRoom => "no_room",
        ReceiptKind::SessionEnded => "session_ended",
        ReceiptKind::Cancelled => "cancelled",
        ReceiptKind::Denied => "denied",
        ReceiptKind::TooLarge => "too_large",
        ReceiptKind::Refused => "refused",
        ReceiptKind::NoSubscribers => "no_subscribers",
    };
    ("dropped", Some(reason))
}

fn add_properties(fields: &mut Value, stored: &Publication) {
    let properties = from_stored(stored)
        .map(|message| message.publication.properties())
        .unwrap_or_default();
    let mut pairs = Map::new();
    for (name, value) in &properties.user_properties {
        let value = Value::from(&**value);
        // The values of a repeated name form a list.
        match pairs.entry(&**name).or_insert(Value::Null) {
            known @ Value::Null => *known = value,
            Value::Array(values) => values.push(value),
            known => *known = json!([known.take(), value]),
        }
    }
    fields["id"] = pairs.remove(ID_PROPERTY).into();
    if stored.properties.len() > PROPERTIES_BYTES_MAX {
        fields["properties_omitted"] = true.into();
        return;
    }
    fields["user_properties"] = pairs.into();
    add_bytes(fields, "correlation_data", properties.correlation_data.as_deref());
}

/// Adds bytes as text, or in base64 under `NAME_base64` if they are no text.
fn add_bytes(fields: &mut Value, name: &str, bytes: Option<&[u8]>) {
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
    fields[name] = text.into();
    if let (Some(bytes), None) = (bytes, text) {
        fields[format!("{name}_base64")] = STANDARD.encode(bytes).into();
    }
}

/// The first bytes of a payload. Text is never cut within a character.
pub fn beginning(payload: &[u8], bytes_max: usize) -> &[u8] {
    let first = &payload[..payload.len().min(bytes_max)];
    match std::str::from_utf8(first) {
        Err(error) if error.error_len().is_none() && payload.len() > bytes_max => {
            &first[..error.valid_up_to()]
        }
        _ => first,
    }
}
