//! The placeholders, and their values for a message.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mqtt_codec::MessageProperties;
use serde_json::json;
use template::{Placeholder, Value, Values};

use super::Scope;
use super::path::Path;
use crate::message::Message;

/// A part of a message.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Field {
    Topic,
    /// A level of the topic, counted from 0.
    Level(usize),
    Client,
    User,
    Id,
    Time,
    TimeMs,
    Qos,
    Retain,
    Payload,
    PayloadBase64,
    /// A part of a JSON payload.
    Json(Path),
    /// A part of the present element of `each`, and the place of that element.
    Item(Path),
    Index,
    ContentType,
    ResponseTopic,
    CorrelationData,
    /// The first user property with this name.
    Property(String),
    Properties,
    /// The key of a record from Kafka.
    Key,
}

const NAMED: [(&str, Field); 20] = [
    ("topic", Field::Topic),
    ("client", Field::Client),
    ("clientid", Field::Client),
    ("user", Field::User),
    ("username", Field::User),
    ("id", Field::Id),
    ("time", Field::Time),
    ("time_ms", Field::TimeMs),
    ("qos", Field::Qos),
    ("retain", Field::Retain),
    ("payload", Field::Payload),
    ("payload_base64", Field::PayloadBase64),
    ("payload_json", Field::Json(Path::WHOLE)),
    ("item", Field::Item(Path::WHOLE)),
    ("index", Field::Index),
    ("content_type", Field::ContentType),
    ("response_topic", Field::ResponseTopic),
    ("correlation_data", Field::CorrelationData),
    ("properties", Field::Properties),
    ("key", Field::Key),
];

impl Placeholder for Field {
    fn parse(name: &str) -> Result<Self, String> {
        Self::parse(name)
    }

    fn is_json(&self) -> bool {
        matches!(self, Self::Json(path) | Self::Item(path) if *path == Path::WHOLE)
    }
}

impl Values<Field> for Scope<'_> {
    fn value(&self, field: &Field) -> Result<Value<'_>, String> {
        field.of(self)
    }
}

impl Values<Field> for Message {
    fn value(&self, field: &Field) -> Result<Value<'_>, String> {
        field.of(&Scope::of(self))
    }
}

impl Field {
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        if let Some((_, field)) = NAMED.into_iter().find(|(known, _)| *known == name) {
            return Ok(field);
        }
        if let Some(level) = parse_level(name) {
            return Ok(Self::Level(level));
        }
        if let Some(property) = name.strip_prefix("property.") {
            return Ok(Self::Property(property.to_owned()));
        }
        if let Some(path) = name.strip_prefix("payload").and_then(Path::parse) {
            return Ok(Self::Json(path));
        }
        if let Some(path) = name.strip_prefix("item").and_then(Path::parse) {
            return Ok(Self::Item(path));
        }
        let names = NAMED.map(|(name, _)| name).join(", ");
        Err(format!(
            "${{{name}}} is not a placeholder: use {names}, topic[N], payload.FIELD or property.NAME"
        ))
    }

    pub(crate) fn needs_item(&self) -> bool {
        matches!(self, Self::Item(_) | Self::Index)
    }

    /// Whether the message lacks this field. An explicit `null` is present, and a payload that is
    /// not JSON is left for `of` to report.
    pub(crate) fn is_absent(&self, scope: &Scope<'_>) -> bool {
        match self {
            Self::Json(path) => matches!(scope.part(path), Ok(None)),
            Self::Item(path) => scope.item.and_then(|item| path.find(item)).is_none(),
            _ => matches!(self.of(scope), Ok(Value::Missing)),
        }
    }

    /// The error says why the message does not fit.
    pub(crate) fn of<'a>(&self, scope: &Scope<'a>) -> Result<Value<'a>, String> {
        let message = scope.message;
        let stored = &message.publication;
        Ok(match self {
            Self::Topic => Value::borrowed(Some(&stored.topic)),
            Self::Level(level) => Value::borrowed(stored.topic.split('/').nth(*level)),
            Self::Client => Value::borrowed(Some(&stored.publisher)),
            Self::User => Value::borrowed(message.user()),
            Self::Id => Value::Bytes(message.id().into_bytes().into()),
            Self::Time => Value::Bytes(message.time().into_bytes().into()),
            Self::TimeMs => Value::Json(message.time_ms().to_string().into()),
            Self::Qos => Value::Json(["0", "1", "2"][stored.qos.min(2) as usize].into()),
            Self::Retain => Value::Json(if stored.retain { "true" } else { "false" }.into()),
            Self::Payload => Value::Bytes(stored.payload[..].into()),
            Self::PayloadBase64 => Value::Bytes(STANDARD.encode(&stored.payload).into_bytes().into()),
            Self::Json(path) => match scope.part(path)? {
                Some(whole) if *path == Path::WHOLE => Value::Json(whole.get().into()),
                part => Value::of_json(part)?,
            },
            Self::Item(path) => Value::of_json(scope.item.and_then(|item| path.find(item)))?,
            Self::Index => Value::Json(scope.index.to_string().into()),
            Self::ContentType => {
                Value::owned(message.properties().content_type.map(|text| text.into_bytes()))
            }
            Self::ResponseTopic => {
                Value::owned(message.properties().response_topic.map(|text| text.into_bytes()))
            }
            Self::CorrelationData => Value::owned(message.properties().correlation_data),
            Self::Property(name) => {
                let mut all = message.properties().user_properties.into_iter();
                Value::owned(
                    all.find(|(key, _)| key == name)
                        .map(|(_, value)| value.into_bytes()),
                )
            }
            Self::Key => message
                .key
                .as_deref()
                .map_or(Value::Missing, |key| Value::Bytes(key.into())),
            Self::Properties if stored.properties.is_empty() => Value::Missing,
            Self::Properties => Value::Json(properties_json(&message.properties()).into()),
        })
    }
}

/// Parses a name such as `topic[1]`.
fn parse_level(name: &str) -> Option<usize> {
    name.strip_prefix("topic[")?.strip_suffix(']')?.parse().ok()
}

fn properties_json(properties: &MessageProperties) -> String {
    let pairs = properties
        .user_properties
        .iter()
        .map(|(name, value)| [&**name, &**value]);
    let pairs: Vec<_> = pairs.collect();
    let all = [
        ("content_type", json!(properties.content_type.as_deref())),
        ("response_topic", json!(properties.response_topic.as_deref())),
        (
            "correlation_data",
            json!(
                properties
                    .correlation_data
                    .as_ref()
                    .map(|data| STANDARD.encode(data))
            ),
        ),
        ("payload_is_utf8", json!(properties.payload_format_indicator)),
        ("user_properties", json!((!pairs.is_empty()).then_some(pairs))),
    ];
    let present = all.into_iter().filter(|(_, value)| !value.is_null());
    serde_json::Value::from_iter(present).to_string()
}
