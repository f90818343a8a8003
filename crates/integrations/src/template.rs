//! Texts with placeholders, such as `sites/${topic[1]}`. A value from a device is escaped for the
//! place where it stands, so it stays text.

mod body;
mod field;
mod influx;
pub(crate) mod number;
mod path;
mod scope;

pub(crate) use body::{Body, write_envelope};
pub(crate) use field::{Field, Value};
pub(crate) use influx::InfluxLine;
pub(crate) use path::elements;
pub(crate) use scope::{Each, ROWS_BYTES_MAX, Scope};

use crate::message::Message;

/// A parsed text with placeholders.
#[derive(Debug, Default)]
pub(crate) struct Template(Vec<Part>);

#[derive(Debug)]
enum Part {
    Text(String),
    /// A placeholder, and its name as it was written.
    Field(Field, String),
}

/// Appends a field's value in the form that its place needs.
pub(crate) type Escape = fn(&Field, &[u8], &mut Vec<u8>);

pub(crate) fn unescaped(_: &Field, value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(value);
}

impl Template {
    /// Parses a text. `$${` stands for `${`.
    pub(crate) fn parse(mut text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        while let Some((before, rest)) = text.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                parts.push(Part::Text(format!("{before}${{")));
                text = rest;
                continue;
            }
            let (name, after) = rest
                .split_once('}')
                .ok_or("a placeholder has no `}` at its end")?;
            if !before.is_empty() {
                parts.push(Part::Text(before.to_owned()));
            }
            parts.push(Part::Field(Field::parse(name)?, name.to_owned()));
            text = after;
        }
        if !text.is_empty() {
            parts.push(Part::Text(text.to_owned()));
        }
        Ok(Self(parts))
    }

    pub(crate) fn has_placeholders(&self) -> bool {
        self.fields().next().is_some()
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = &Field> {
        self.0.iter().filter_map(|part| match part {
            Part::Field(field, _) => Some(field),
            Part::Text(_) => None,
        })
    }

    /// The placeholder, if it stands alone.
    pub(crate) fn only_field(&self) -> Option<&Field> {
        match &self.0[..] {
            [Part::Field(field, _)] => Some(field),
            _ => None,
        }
    }

    /// The text for a message, with `***` for its fixed parts, which may be secrets.
    pub(crate) fn masked(&self, message: &Message, escape: Escape) -> Result<String, String> {
        let mut out = Vec::new();
        for part in &self.0 {
            match part {
                Part::Text(_) => out.extend_from_slice(b"***"),
                Part::Field(field, _) => escape(
                    field,
                    field.of(&Scope::of(message))?.bytes().unwrap_or_default(),
                    &mut out,
                ),
            }
        }
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    /// The text with `sample` for each placeholder, for checks of its form.
    pub(crate) fn with_sample(&self, sample: &str) -> String {
        let texts = self.0.iter().map(|part| match part {
            Part::Text(text) => text,
            Part::Field(..) => sample,
        });
        texts.collect()
    }

    /// The text for an address, which needs a value for each placeholder.
    pub(crate) fn address(&self, message: &Message, escape: Escape) -> Result<String, String> {
        let mut out = Vec::new();
        if let Some(name) = self.write(&Scope::of(message), escape, &mut out)? {
            return Err(format!("the message has no value for ${{{name}}}"));
        }
        String::from_utf8(out).map_err(|_| "a value for the address is not UTF-8".to_owned())
    }

    /// The bytes for a message. A missing value is empty, and `None` if it stands alone.
    pub(crate) fn value(&self, scope: &Scope<'_>, escape: Escape) -> Result<Option<Vec<u8>>, String> {
        let mut out = Vec::new();
        let missing = self.write(scope, escape, &mut out)?;
        if missing.is_some() && self.0.len() == 1 {
            return Ok(None);
        }
        Ok(Some(out))
    }

    /// Returns the name of the first placeholder without a value.
    fn write(&self, scope: &Scope<'_>, escape: Escape, out: &mut Vec<u8>) -> Result<Option<&str>, String> {
        let mut missing = None;
        for part in &self.0 {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Field(field, name) => match field.of(scope)?.bytes() {
                    Some(value) => escape(field, value, out),
                    None => missing = missing.or(Some(name.as_str())),
                },
            }
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_codec::{MessageProperties, Publication};
    use mqtt_topic::TopicName;

    use super::*;

    fn text(template: &str, message: &Message) -> Result<Option<String>, String> {
        let value = Template::parse(template)?.value(&Scope::of(message), unescaped)?;
        Ok(value.map(|value| String::from_utf8(value).unwrap()))
    }

    #[test]
    fn placeholders_have_the_values_of_the_message() {
        let payload = br#"{"a": {"b": [1.50, "x\ny", null]}, "big": 12345678901234567890123, "a b": true,
            "PM2": 1, "PM2.5": 5}"#;
        let mut message = Message::example(5, "meter-1", "sites/7/power", payload);
        message.record.user = "ada".to_owned();
        let properties = MessageProperties {
            content_type: Some("text/plain".into()),
            user_properties: vec![("unit".into(), "kW".into())],
            ..MessageProperties::default()
        };
        message.publication.properties =
            Publication::from_parts(TopicName::empty(), &properties, Bytes::new()).properties_wire();
        for (template, expected) in [
            (
                "${topic} ${topic[1]} ${client} ${user} ${qos} ${retain}",
                Some("sites/7/power 7 meter-1 ada 1 false"),
            ),
            (
                "${time} ${time_ms}",
                Some("2026-03-01T08:00:00.007Z 1772352000007"),
            ),
            (
                "${payload.a.b[0]} ${payload.a.b[1]} ${payload.a b}",
                Some("1.50 x\ny true"),
            ),
            ("${clientid} ${username}", Some("meter-1 ada")),
            (
                r#"${payload.PM2.5} ${payload."PM2.5"} ${payload['PM2.5']}"#,
                Some("5 5 5"),
            ),
            ("${payload.big}", Some("12345678901234567890123")),
            ("${content_type} ${property.unit}", Some("text/plain kW")),
            (
                "${properties}",
                Some(r#"{"content_type":"text/plain","user_properties":[["unit","kW"]]}"#),
            ),
            ("$${topic} $5 ${topic[9]}.", Some("${topic} $5 .")),
            ("${payload.a.b[2]}", None),
            ("${payload.a.b.c}", None),
            ("${response_topic}", None),
        ] {
            assert_eq!(
                text(template, &message).unwrap().as_deref(),
                expected,
                "{template}"
            );
        }
    }

    #[test]
    fn mistakes_in_a_template_or_a_payload_are_named() {
        let message = Message::example(0, "c", "t", b"{\"a\": 1} and more");
        for (template, reason) in [
            ("${topic", "no `}`"),
            ("${device}", "${device} is not a placeholder"),
            ("${topic[-1]}", "is not a placeholder"),
            ("${payload..a}", "is not a placeholder"),
            ("${payload.a}", "the payload is not JSON"),
        ] {
            let error = text(template, &message).unwrap_err();
            assert!(error.contains(reason), "{template}: {error}");
        }
        let error = Template::parse("a/${user}")
            .unwrap()
            .address(&message, unescaped)
            .unwrap_err();
        assert_eq!(error, "the message has no value for ${user}");
    }
}
