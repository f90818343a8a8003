//! The placeholders for messages, such as `${topic[1]}`, and the formats that are made of them.

mod body;
mod field;
mod flatten;
mod influx;
pub(crate) mod number;
mod path;
mod scope;

pub(crate) use body::{body_of, payload_of, with_json_payload, write_envelope};
pub(crate) use field::Field;
pub(crate) use influx::InfluxLine;
pub(crate) use path::elements;
pub(crate) use scope::{Each, ROWS_BYTES_MAX, Scope};
pub(crate) use template::{Part, Value, percent_encoded, unescaped};

pub(crate) type Template = template::Template<Field>;
pub(crate) type Body = template::Body<Field>;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_codec::{MessageProperties, Publication};
    use mqtt_topic::TopicName;

    use super::*;
    use crate::message::Message;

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
