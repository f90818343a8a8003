//! Turns presence events (a client has connected or disconnected) into messages, with the topics
//! and fields of EMQX.

use std::fmt::Write as _;

use cluster::Date;
use cluster::proto::{DisconnectReason, PresenceEvent, Publication};
use serde_json::json;

/// Escaped names are cut here, so that the topic stays within the 65,535 bytes of MQTT.
const LEVEL_BYTES_MAX: usize = 32_000;

/// The message for an event. Its publisher is the client, which keeps the client's events in order
/// in groups and integrations.
pub(crate) fn publication(event: &PresenceEvent, date_of: impl Fn(u64) -> Date) -> Publication {
    let connection = event.connection.clone().unwrap_or_default();
    let user = cluster::shown_user(&event.user);
    let mut fields = json!({
        "clientid": event.client,
        "username": if user.is_empty() { "undefined" } else { &*user },
        "ipaddress": connection.address,
        "sockport": connection.port,
        "proto_name": if connection.version == 3 { "MQIsdp" } else { "MQTT" },
        "proto_ver": connection.version,
        "connected_at": date_of(connection.connected_at_ms).unix_ms(),
        "ts": date_of(event.ending.map_or(connection.connected_at_ms, |ending| ending.at_ms)).unix_ms(),
    });
    let name = match event.ending {
        None => {
            fields["connack"] = 0.into();
            fields["keepalive"] = connection.keep_alive_s.into();
            fields["clean_start"] = event.clean_start.into();
            fields["expiry_interval"] = event.session_expiry_s.into();
            "connected"
        }
        Some(ending) => {
            fields["reason"] = reason(ending.reason(), event.is_discarded).into();
            fields["disconnected_at"] = date_of(ending.at_ms).unix_ms().into();
            "disconnected"
        }
    };
    let node = level(&connection.node_name);
    let client = level(&event.client);
    Publication {
        topic: format!("$SYS/brokers/{node}/clients/{client}/{name}"),
        payload: fields.to_string().into(),
        qos: 1,
        publisher: event.client.clone(),
        ..Publication::default()
    }
}

/// EMQX's word for a reason, where it has one.
fn reason(reason: DisconnectReason, is_discarded: bool) -> &'static str {
    match reason {
        DisconnectReason::ClientDisconnect => "normal",
        DisconnectReason::Administrative => "kicked",
        DisconnectReason::IoError => "tcp_closed",
        DisconnectReason::Takeover if is_discarded => "discarded",
        DisconnectReason::Takeover => "takenover",
        other => other.as_str(),
    }
}

/// A name as a single topic level.
fn level(name: &str) -> String {
    let mut level = String::with_capacity(name.len());
    for character in name.chars() {
        match character {
            _ if level.len() >= LEVEL_BYTES_MAX => break,
            _ if "/+#%".contains(character) || mqtt_codec::is_disallowed(character) => {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    // Writing to a String cannot fail.
                    let _ = write!(level, "%{byte:02X}");
                }
            }
            _ => level.push(character),
        }
    }
    level
}

#[cfg(test)]
mod tests {
    use mqtt_topic::TopicName;

    use super::*;

    #[test]
    fn any_client_id_is_one_level_of_a_valid_topic() {
        assert_eq!(level("a/b+#%2F ü"), "a%2Fb%2B%23%252F ü");
        let event = PresenceEvent {
            client: "#".repeat(65_535),
            ..PresenceEvent::default()
        };
        let topic = TopicName::parse(publication(&event, Date::from_unix_ms).topic.into()).unwrap();
        assert_eq!(topic.levels(), 6);
    }
}
