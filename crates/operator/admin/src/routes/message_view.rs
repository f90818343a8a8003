//! The view of a message, wherever it is stored.

use api::MessageView;
use api::encoding::encode;
use broker::operator::{Operator, beginning};
use bytes::Bytes;
use cluster::proto::Publication;
use mqtt_topic::TopicName;

use super::saved::properties_text;

/// Shows the first `shown_bytes` of the payload. `None`: all of it, and the properties.
pub(super) fn message_view(
    operator: &Operator,
    message: &Publication,
    shown_bytes: Option<usize>,
) -> MessageView {
    let shown = beginning(&message.payload, shown_bytes.unwrap_or(usize::MAX));
    let (payload, encoding) = encode(shown);
    let expires_at_ms = match &message.timer {
        Some(timer) => timer
            .expiry_s
            .map(|seconds| timer.due_ms + u64::from(seconds) * 1000),
        None => (message.expires_at_ms != 0).then_some(message.expires_at_ms),
    };
    let complete = shown_bytes.is_none().then_some(message);
    MessageView {
        topic: message.topic.clone(),
        publisher: message.publisher.clone(),
        qos: message.qos as u8,
        bytes: message.payload.len() as u64,
        payload,
        encoding,
        truncated: shown.len() < message.payload.len(),
        properties: complete.and_then(properties_text),
        readable_properties: complete.map(readable_properties).unwrap_or_default(),
        expires_in_s: expires_at_ms.map(|at| at.saturating_sub(operator.now_ms()) / 1000),
    }
}

/// The names and values of the properties. Correlation data that is not UTF-8 is written in hex.
pub(super) fn readable_properties(message: &Publication) -> Vec<(String, String)> {
    let wire = message.properties.clone();
    let all =
        mqtt_codec::Publication::with_properties(TopicName::empty(), wire, None, Bytes::new()).properties();
    let text_or_hex =
        |data: Bytes| String::from_utf8(data.to_vec()).unwrap_or_else(|_| format!("0x{}", hex::encode(data)));
    let format = all
        .payload_format_indicator
        .map(|is_text| if is_text { "UTF-8" } else { "bytes" });
    let standard = [
        ("payload format", format.map(str::to_owned)),
        ("content type", all.content_type.map(|text| text.to_string())),
        ("response topic", all.response_topic.map(|text| text.to_string())),
        ("correlation data", all.correlation_data.map(text_or_hex)),
    ];
    let standard = standard
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let user = all.user_properties.iter();
    let user = user.map(|(name, value)| ("user property".to_owned(), format!("{name}={value}")));
    standard.chain(user).collect()
}
