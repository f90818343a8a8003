//! The placeholders, and their values for a message.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mqtt_codec::MessageProperties;
use serde_json::json;
use serde_json::value::RawValue;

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
    /// A part of a JSON payload. An empty path is the whole.
    Json(Vec<Step>),
    ContentType,
    ResponseTopic,
    CorrelationData,
    /// The first user property with this name.
    Property(String),
    Properties,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Step {
    Key(String),
    Index(usize),
}

const NAMED: [(&str, Field); 15] = [
    ("topic", Field::Topic),
    ("client", Field::Client),
    ("user", Field::User),
    ("id", Field::Id),
    ("time", Field::Time),
    ("time_ms", Field::TimeMs),
    ("qos", Field::Qos),
    ("retain", Field::Retain),
    ("payload", Field::Payload),
    ("payload_base64", Field::PayloadBase64),
    ("payload_json", Field::Json(Vec::new())),
    ("content_type", Field::ContentType),
    ("response_topic", Field::ResponseTopic),
    ("correlation_data", Field::CorrelationData),
    ("properties", Field::Properties),
];

/// The value of a field.
pub(super) enum Value<'a> {
    Missing,
    /// Text, or binary data.
    Bytes(Cow<'a, [u8]>),
    /// JSON other than a string or `null`.
    Json(Cow<'a, str>),
}

impl<'a> Value<'a> {
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Missing => None,
            Self::Bytes(bytes) => Some(bytes),
            Self::Json(text) => Some(text.as_bytes()),
        }
    }

    fn borrowed(text: Option<&'a str>) -> Self {
        text.map_or(Self::Missing, |text| Self::Bytes(text.as_bytes().into()))
    }

    fn owned(bytes: Option<impl AsRef<[u8]>>) -> Self {
        bytes.map_or(Self::Missing, |bytes| Self::Bytes(bytes.as_ref().to_vec().into()))
    }
}

impl Field {
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        if let Some((_, field)) = NAMED.into_iter().find(|(known, _)| *known == name) {
            return Ok(field);
        }
        if let Some(level) = parse_level(name) {
            return Ok(Self::Level(level));
        }
        if let Some(property) = name.strip_prefix("property.") {
            return Ok(Self::Property(property.to_owned()));
        }
        if let Some(path) = name.strip_prefix("payload").and_then(parse_path) {
            return Ok(Self::Json(path));
        }
        let names = NAMED.map(|(name, _)| name).join(", ");
        Err(format!(
            "${{{name}}} is not a placeholder: use {names}, topic[N], payload.FIELD or property.NAME"
        ))
    }

    /// The error says why the message does not fit.
    pub(super) fn of<'a>(&self, message: &'a Message) -> Result<Value<'a>, String> {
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
            Self::Json(path) => part_of(&stored.payload, path)?,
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
            Self::Properties if stored.properties.is_empty() => Value::Missing,
            Self::Properties => Value::Json(properties_json(&message.properties()).into()),
        })
    }
}

/// Parses a name such as `topic[1]`.
fn parse_level(name: &str) -> Option<usize> {
    name.strip_prefix("topic[")?.strip_suffix(']')?.parse().ok()
}

/// Parses a path such as `.a.b[0]`.
fn parse_path(mut text: &str) -> Option<Vec<Step>> {
    let mut path = Vec::new();
    while !text.is_empty() {
        if let Some(rest) = text.strip_prefix('[') {
            let (index, rest) = rest.split_once(']')?;
            path.push(Step::Index(index.parse().ok()?));
            text = rest;
        } else {
            let rest = text.strip_prefix('.')?;
            let (key, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
            if key.is_empty() {
                return None;
            }
            path.push(Step::Key(key.to_owned()));
            text = rest;
        }
    }
    Some(path)
}

/// Numbers keep their digits, since the part is never parsed.
fn part_of<'a>(payload: &'a [u8], path: &[Step]) -> Result<Value<'a>, String> {
    let not_json = |error: serde_json::Error| format!("the payload is not JSON: {error}");
    let mut part: &RawValue = serde_json::from_slice(payload).map_err(not_json)?;
    for step in path {
        let inner = match step {
            Step::Key(key) => {
                let object = serde_json::from_str::<BTreeMap<String, &RawValue>>(part.get());
                object.ok().and_then(|object| object.get(key).copied())
            }
            Step::Index(index) => {
                let array = serde_json::from_str::<Vec<&RawValue>>(part.get());
                array.ok().and_then(|array| array.get(*index).copied())
            }
        };
        let Some(inner) = inner else {
            return Ok(Value::Missing);
        };
        part = inner;
    }
    Ok(match part.get() {
        text if path.is_empty() => Value::Json(text.into()),
        "null" => Value::Missing,
        text if text.starts_with('"') => Value::Bytes(
            serde_json::from_str::<String>(text)
                .map_err(not_json)?
                .into_bytes()
                .into(),
        ),
        text => Value::Json(text.into()),
    })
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
