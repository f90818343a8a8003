//! The text that `sub` prints for a message, and the templates of `-F`.

use anyhow::{Context, Result};
use mqtt_codec::{PacketId, Publish};
use time::OffsetDateTime;

use crate::console::printable;
use crate::json;

#[derive(Clone, Debug)]
pub(crate) enum Format {
    Payload,
    Verbose,
    Template(Vec<Part>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Literal(char),
    Payload,
    Field(fn(&Publish) -> String),
    Time(fn(OffsetDateTime) -> String),
    Json { embed: bool },
}

const TOPIC: Part = Part::Field(|message| message.publication.topic().to_string());

impl Format {
    pub(crate) fn parse(template: &str) -> Result<Self> {
        let mut parts = Vec::new();
        let mut characters = template.chars();
        while let Some(first) = characters.next() {
            let (lookup, letters): (fn(char) -> Option<Part>, _) = match first {
                '%' => (field, "t p x X l q r m I U j J A C D E F P R S %"),
                '@' => (time_field, "Y m d H M S N F T s z @"),
                '\\' => (escape, "n r t 0 a e v \\"),
                _ => {
                    parts.push(Part::Literal(first));
                    continue;
                }
            };
            let part = characters.next().and_then(lookup);
            parts.push(part.with_context(|| format!("{first} must be followed by one of: {letters}"))?);
        }
        Ok(Self::Template(parts))
    }

    /// The text without a final line feed, or `None` if the message is not shown.
    pub(crate) fn render(
        &self,
        message: &Publish,
        now: OffsetDateTime,
        is_terminal: bool,
    ) -> Option<Vec<u8>> {
        let payload = message.publication.payload_slice();
        // Empty payloads appear as they do with mosquitto_sub.
        let parts: &[Part] = match self {
            Self::Payload if payload.is_empty() => return None,
            Self::Payload => &[Part::Payload],
            Self::Verbose if payload.is_empty() => &[TOPIC, Part::Field(|_| " (null)".to_owned())],
            Self::Verbose => &[TOPIC, Part::Literal(' '), Part::Payload],
            Self::Template(parts) => parts,
        };
        let mut text = Vec::new();
        let mut add = |bytes: &[u8], kept: &[char]| {
            if is_terminal {
                text.extend_from_slice(printable(bytes, kept).as_bytes());
            } else {
                text.extend_from_slice(bytes);
            }
        };
        for part in parts {
            match *part {
                Part::Literal(character) => add(character.encode_utf8(&mut [0; 4]).as_bytes(), &[character]),
                Part::Payload => add(payload, &['\n', '\t']),
                Part::Field(value) => add(value(message).as_bytes(), &[]),
                Part::Time(value) => add(value(now).as_bytes(), &[]),
                Part::Json { embed } => {
                    let time = format!("{}T{}.{:06}Z", now.date(), clock(now), now.microsecond());
                    add(json::line(message, &time, embed).as_bytes(), &['\t']);
                }
            }
        }
        Some(text)
    }
}

fn field(letter: char) -> Option<Part> {
    Some(match letter {
        '%' => Part::Literal('%'),
        't' => TOPIC,
        'p' => Part::Payload,
        'x' => Part::Field(|message| hex::encode(message.publication.payload_slice())),
        'X' => Part::Field(|message| hex::encode_upper(message.publication.payload_slice())),
        'l' => Part::Field(|message| message.publication.payload_len().to_string()),
        'q' => Part::Field(|message| (message.qos as u8).to_string()),
        'r' => Part::Field(|message| u8::from(message.retain).to_string()),
        'm' => Part::Field(|message| message.packet_id.map_or(0, PacketId::get).to_string()),
        'I' => Part::Time(|now| format!("{}T{}+0000", now.date(), clock(now))),
        'U' => Part::Time(|now| format!("{}.{:09}", now.unix_timestamp(), now.nanosecond())),
        'j' | 'J' => Part::Json { embed: letter == 'J' },
        _ => return property(letter),
    })
}

fn property(letter: char) -> Option<Part> {
    Some(Part::Field(match letter {
        'A' => |message| joined(message.topic_alias),
        'C' => |message| joined(message.publication.properties().content_type),
        'D' => |message| {
            let data = message.publication.properties().correlation_data;
            joined(data.as_deref().map(String::from_utf8_lossy))
        },
        'E' => |message| joined(message.publication.message_expiry_interval()),
        'F' => |message| {
            joined(
                message
                    .publication
                    .properties()
                    .payload_format_indicator
                    .map(u8::from),
            )
        },
        'P' => |message| {
            let pairs = message.publication.properties().user_properties;
            joined(pairs.iter().map(|(name, value)| format!("{name}:{value}")))
        },
        'R' => |message| joined(message.publication.properties().response_topic),
        'S' => |message| joined(message.subscription_ids.iter()),
        _ => return None,
    }))
}

fn time_field(letter: char) -> Option<Part> {
    Some(Part::Time(match letter {
        '@' => return Some(Part::Literal('@')),
        'Y' => |now| now.year().to_string(),
        'm' => |now| format!("{:02}", u8::from(now.month())),
        'd' => |now| format!("{:02}", now.day()),
        'H' => |now| format!("{:02}", now.hour()),
        'M' => |now| format!("{:02}", now.minute()),
        'S' => |now| format!("{:02}", now.second()),
        'N' => |now| format!("{:09}", now.nanosecond()),
        'F' => |now| now.date().to_string(),
        'T' => clock,
        's' => |now| now.unix_timestamp().to_string(),
        'z' => |_| "+0000".to_owned(),
        _ => return None,
    }))
}

fn escape(letter: char) -> Option<Part> {
    Some(Part::Literal(match letter {
        '\\' => '\\',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        '0' => '\0',
        'a' => '\x07',
        'e' => '\x1b',
        'v' => '\x0b',
        _ => return None,
    }))
}

fn clock(now: OffsetDateTime) -> String {
    format!("{:02}:{:02}:{:02}", now.hour(), now.minute(), now.second())
}

fn joined(values: impl IntoIterator<Item: ToString>) -> String {
    let texts: Vec<_> = values.into_iter().map(|value| value.to_string()).collect();
    texts.join(" ")
}

#[cfg(test)]
mod tests {
    use mqtt_codec::{Publication, QoS, SubscriptionIds};

    use super::*;
    use crate::arguments::topic_name;

    fn on_terminal(template: &str, topic: &str, payload: &'static [u8]) -> String {
        let message = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            packet_id: None,
            topic_alias: None,
            subscription_ids: SubscriptionIds::default(),
            publication: Publication::new(topic_name(topic).unwrap(), payload.into()),
        };
        let now = OffsetDateTime::from_unix_timestamp(2_862_306).unwrap();
        String::from_utf8(
            Format::parse(template)
                .unwrap()
                .render(&message, now, true)
                .unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn only_the_template_can_control_the_terminal() {
        let text = on_terminal("\\e[1m%t %p", "ä\n\u{9b}", b"\x1b[2J\xff\n");
        assert_eq!(text, "\x1b[1mä\\u000a\\u009b \\u001b[2J\\xff\n");
    }

    #[test]
    fn json_is_one_valid_line_that_keeps_the_payload() {
        for (template, payload, end) in [
            ("%j", &b"\"\n\x7f"[..], r#""utf8","payload":"\"\n\u007f"}"#),
            ("%J", b"\xff\0", r#""base64","payload":"/wA="}"#),
            ("%J", b"{", r#""utf8","payload":"{"}"#),
            ("%J", b"[1.10,\n2]", r#""json","payload":[1.10, 2]}"#),
        ] {
            let line = on_terminal(template, "a\"b", payload);
            assert!(line.ends_with(end), "{line}");
            assert_eq!(
                serde_json::from_str::<serde_json::Value>(&line).unwrap()["topic"],
                "a\"b"
            );
        }
    }

    #[test]
    fn times_are_padded() {
        for template in ["%I", "@FT@T@z", "@Y-@m-@dT@H:@M:@S@z"] {
            assert_eq!(on_terminal(template, "a", b""), "1970-02-03T03:05:06+0000");
        }
    }
}
