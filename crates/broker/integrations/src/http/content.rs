//! The body of a request: the part for each message, and the way in which parts make a batch.

use config::{BodyFormat, Integration};

use crate::definition::{Mistake, mistake, or_default};
use crate::message::Message;
use crate::target::BATCH_MESSAGES;
use crate::template::{Body, Each, InfluxLine, write_envelope};

pub(super) struct Content {
    form: Form,
    each: Each,
    has_lines: bool,
    pub(super) batch_max: usize,
}

enum Form {
    Envelope,
    Raw,
    Template(Body),
    Influx(InfluxLine),
}

impl Form {
    fn of(entry: &Integration) -> Result<Self, Mistake> {
        let in_body = |message| ("body", message);
        Ok(match (&entry.body, entry.format) {
            (Some(_), BodyFormat::Raw) => {
                return mistake("format", "has no effect beside `body`: remove one of them");
            }
            (None, BodyFormat::Influx) => {
                return Err(in_body(
                    "is missing: add a line such as 'power,meter=${client} kw=${payload.kw}'".to_owned(),
                ));
            }
            (Some(body), BodyFormat::Influx) => Self::Influx(InfluxLine::parse(body).map_err(in_body)?),
            (Some(body), _) => Self::Template(Body::parse(body).map_err(in_body)?),
            (None, BodyFormat::Raw) => Self::Raw,
            (None, _) => Self::Envelope,
        })
    }

    fn is_json(&self) -> bool {
        match self {
            Self::Envelope => true,
            Self::Template(body) => body.is_json(),
            Self::Raw | Self::Influx(_) => false,
        }
    }
}

impl Content {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let form = Form::of(entry)?;
        let has_lines = matches!(entry.format, BodyFormat::Ndjson | BodyFormat::Influx);
        if entry.format == BodyFormat::Ndjson && !form.is_json() {
            return mistake("body", "has to be JSON for `format = \"ndjson\"`");
        }
        if entry.batch_max > 1 && !has_lines && !form.is_json() {
            return mistake(
                "batch_max",
                "a batch is a JSON array, so its messages have to be JSON: see `body` and `format`",
            );
        }
        let has_batches = has_lines || entry.batch_max > 1;
        if entry.each.is_some() && !(has_batches && entry.body.is_some()) {
            return mistake(
                "each",
                "needs `body`, and either a `format` with lines or a `batch_max` above 1",
            );
        }
        let precision = entry
            .url
            .split(['?', '&'])
            .find_map(|pair| pair.strip_prefix("precision="));
        if entry.format == BodyFormat::Influx && precision.is_some_and(|unit| !unit.starts_with('n')) {
            return mistake("url", "times are sent in nanoseconds: remove `precision`");
        }
        Ok(Self {
            form,
            each: Each::of(entry)?,
            has_lines,
            batch_max: or_default(entry.batch_max, if has_lines { BATCH_MESSAGES } else { 1 }),
        })
    }

    /// `None`: that of the message.
    pub(super) fn media_type(&self) -> Option<&'static str> {
        match &self.form {
            Form::Raw => None,
            form if !form.is_json() => Some("text/plain"),
            _ if self.has_lines => Some("application/x-ndjson"),
            _ => Some("application/json"),
        }
    }

    /// The lines of InfluxDB's protocol in a message's part. 0: the body has another format.
    pub(super) fn influx_lines(&self, part: &[u8]) -> usize {
        match self.form {
            Form::Influx(_) => part.split_inclusive(|byte| *byte == b'\n').count(),
            _ => 0,
        }
    }

    fn is_array(&self) -> bool {
        !self.has_lines && self.batch_max > 1
    }

    /// The rows of a message, each with its separator behind it.
    pub(super) fn part(&self, message: &Message) -> Result<Vec<u8>, String> {
        let mut out = Vec::with_capacity(message.size() + 256);
        self.each.rows(message, |scope| {
            let start = out.len();
            match &self.form {
                Form::Envelope => write_envelope(message, &mut out)?,
                Form::Raw => out.extend_from_slice(&message.publication.payload),
                Form::Template(body) => body.write(scope, &mut out)?,
                Form::Influx(line) => out.extend_from_slice(line.render(scope)?.as_bytes()),
            }
            if self.has_lines && self.form.is_json() {
                // JSON has line ends only between its tokens.
                for byte in out[start..].iter_mut().filter(|byte| b"\r\n".contains(byte)) {
                    *byte = b' ';
                }
            }
            if self.has_lines {
                out.push(b'\n');
            } else if self.is_array() {
                out.push(b',');
            }
            Ok(out.len() - start)
        })?;
        Ok(out)
    }

    /// The body for the joined parts of a request.
    pub(super) fn body(&self, mut parts: Vec<u8>) -> Vec<u8> {
        if self.is_array() {
            parts.pop();
            parts.insert(0, b'[');
            parts.push(b']');
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    fn body(keys: &str, payload: &str) -> Result<String, String> {
        let keys =
            format!("each = '${{payload.all}}'\nbody = '[${{index}},${{item}},${{payload.site}}]'\n{keys}");
        let content = Content::of(&entry(&keys)).map_err(|(_, text)| text)?;
        let part = content.part(&Message::example(0, "c", "t", payload.as_bytes()))?;
        Ok(String::from_utf8(content.body(part)).unwrap())
    }

    #[test]
    fn the_elements_of_a_list_become_lines_or_an_array() {
        let payload = "{\"site\": 7, \"all\": [\"a\\n\", [\n1]]}";
        assert_eq!(
            body("format = 'ndjson'", payload).unwrap(),
            "[0,\"a\\n\",7]\n[1,[ 1],7]\n"
        );
        assert_eq!(
            body("batch_max = 2", payload).unwrap(),
            "[[0,\"a\\n\",7],[1,[\n1],7]]"
        );
    }

    #[test]
    fn a_missing_or_huge_list_is_an_error() {
        let list = |count, site: usize| {
            serde_json::json!({"all": vec![0; count], "site": "x".repeat(site)}).to_string()
        };
        for (payload, reason) in [
            ("{}".to_owned(), "lacks the list"),
            (list(10_001, 1), "the limit is 10000"),
            (list(100, 200_000), "exceed 16 MiB"),
        ] {
            assert!(
                body("batch_max = 2", &payload).unwrap_err().contains(reason),
                "{reason}"
            );
        }
    }
}
