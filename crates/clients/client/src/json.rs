//! A message as one line of JSON, with the field names of `mosquitto_sub -F %j`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use mqtt_codec::Publish;
use serde_json::{Map, Value, json};

/// Formats a message. With `embed`, a payload that is JSON appears as a value instead of a string.
pub(crate) fn line(publish: &Publish, time: &str, embed: bool) -> String {
    let bytes = publish.publication.payload_slice();
    let (payload, encoding) = match encoded(bytes) {
        // The text is kept, since parsing would round large numbers.
        (text, _) if embed && serde_json::from_slice::<Value>(bytes).is_ok() => {
            (text.replace(['\n', '\r'], " "), "json")
        }
        (text, encoding) => (json!(text).to_string(), encoding),
    };
    let mut line = format!(
        r#"{{"tst":"{time}","topic":{},"qos":{},"retain":{},"payloadlen":{}"#,
        json!(publish.publication.topic().as_str()),
        publish.qos as u8,
        u8::from(publish.retain),
        bytes.len()
    );
    if let Some(id) = publish.packet_id {
        line += &format!(r#","mid":{id}"#);
    }
    let properties = properties(publish);
    if !properties.is_empty() {
        line += &format!(r#","properties":{}"#, Value::Object(properties));
    }
    format!(r#"{line},"encoding":"{encoding}","payload":{payload}}}"#)
}

fn encoded(bytes: &[u8]) -> (String, &'static str) {
    match str::from_utf8(bytes) {
        Ok(text) => (text.to_owned(), "utf8"),
        Err(_) => (BASE64_STANDARD.encode(bytes), "base64"),
    }
}

fn properties(publish: &Publish) -> Map<String, Value> {
    let all = publish.publication.properties();
    let (correlation, encoding) = all.correlation_data.as_deref().map(encoded).unzip();
    // A list, because names may repeat.
    let user = all
        .user_properties
        .iter()
        .map(|(name, value)| json!({ &**name: &**value }));
    let fields = [
        ("content-type", json!(all.content_type.as_deref())),
        ("correlation-data", json!(correlation)),
        ("correlation-data-encoding", json!(encoding)),
        (
            "message-expiry-interval",
            json!(publish.publication.message_expiry_interval()),
        ),
        (
            "payload-format-indicator",
            json!(all.payload_format_indicator.map(u8::from)),
        ),
        ("response-topic", json!(all.response_topic.as_deref())),
        ("subscription-identifiers", json!(publish.subscription_ids[..])),
        ("user-properties", user.collect()),
    ];
    let present = fields
        .into_iter()
        .filter(|(_, value)| !value.is_null() && *value != json!([]));
    present.map(|(name, value)| (name.to_owned(), value)).collect()
}
