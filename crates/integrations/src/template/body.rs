//! The content of a message at its target: a template, or the standard JSON object.

use serde_json::value::RawValue;

use super::field::Value;
use super::path::Path;
use super::{Field, Part, Scope, Template, unescaped};
use crate::message::Message;

/// A template for content. It is JSON if it starts with `{` or `[`.
#[derive(Debug)]
pub(crate) struct Body {
    template: Template,
    /// Whether each part begins inside a string. `None`: the template is not JSON.
    in_string: Option<Vec<bool>>,
}

impl Body {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let template = Template::parse(text)?;
        if !text.trim_start().starts_with(['{', '[']) {
            let in_string = matches!(text, "${payload_json}" | "${item}").then(|| vec![false]);
            return Ok(Self { template, in_string });
        }
        let mut in_string = Vec::new();
        let mut sample = String::new();
        let mut is_inside = false;
        let mut is_escaped = false;
        for part in &template.0 {
            in_string.push(is_inside);
            let text = match part {
                Part::Text(text) => text,
                // Neither fits into an escape sequence or a number.
                Part::Field(..) => {
                    if is_inside {
                        "?"
                    } else {
                        "null"
                    }
                }
            };
            for letter in text.chars() {
                is_inside ^= letter == '"' && !is_escaped;
                is_escaped = letter == '\\' && !is_escaped;
            }
            sample += text;
        }
        serde_json::from_str::<&RawValue>(&sample)
            .map_err(|error| format!("starts like JSON, but is not: {error}"))?;
        let in_string = Some(in_string);
        Ok(Self { template, in_string })
    }

    /// Makes a `${payload}` outside of quotes stand for its JSON, and not for a string.
    pub(crate) fn with_json_payload(mut self) -> Self {
        for (part, is_inside) in self.template.0.iter_mut().zip(self.in_string.iter().flatten()) {
            if let Part::Field(field @ Field::Payload, _) = part
                && !is_inside
            {
                *field = Field::Json(Path::WHOLE);
            }
        }
        self
    }

    pub(crate) fn is_json(&self) -> bool {
        self.in_string.is_some()
    }

    /// Appends the content for a message. The error says why the message does not fit.
    pub(crate) fn write(&self, scope: &Scope<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        let Some(in_string) = &self.in_string else {
            return self.template.write(scope, unescaped, out).map(drop);
        };
        for (part, is_inside) in self.template.0.iter().zip(in_string) {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Field(field, name) => write_json(&field.of(scope)?, *is_inside, out)
                    .ok_or_else(|| format!("${{{name}}} is not UTF-8, so JSON cannot hold it"))?,
            }
        }
        Ok(())
    }

    pub(crate) fn render(&self, message: &Message) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        self.write(&Scope::of(message), &mut out).map(|()| out)
    }
}

/// Appends a value as JSON, or as a part of a JSON string. `None`: it is binary.
fn write_json(value: &Value<'_>, is_inside: bool, out: &mut Vec<u8>) -> Option<()> {
    match (value, value.bytes()) {
        (Value::Json(text), _) if !is_inside => out.extend_from_slice(text.as_bytes()),
        (_, None) => out.extend_from_slice(if is_inside { b"" } else { b"null" }),
        (_, Some(bytes)) => {
            let start = out.len();
            serde_json::to_writer(&mut *out, std::str::from_utf8(bytes).ok()?).ok()?;
            if is_inside {
                out.pop();
                out.remove(start);
            }
        }
    }
    Some(())
}

/// Appends all fields of a message as a JSON object. A binary payload is in base64.
pub(crate) fn write_envelope(message: &Message, out: &mut Vec<u8>) -> Result<(), String> {
    let (payload, encoding) = match std::str::from_utf8(&message.publication.payload) {
        Ok(_) => (Field::Payload, ",\"encoding\":\"utf8\"}"),
        Err(_) => (Field::PayloadBase64, ",\"encoding\":\"base64\"}"),
    };
    for (key, field) in [
        ("{\"id\":", Field::Id),
        (",\"time\":", Field::Time),
        (",\"topic\":", Field::Topic),
        (",\"client\":", Field::Client),
        (",\"user\":", Field::User),
        (",\"qos\":", Field::Qos),
        (",\"retain\":", Field::Retain),
        (",\"properties\":", Field::Properties),
        (",\"payload\":", payload),
    ] {
        out.extend_from_slice(key.as_bytes());
        write_json(&field.of(&Scope::of(message))?, false, out).ok_or("a field is not UTF-8")?;
    }
    out.extend_from_slice(encoding.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NASTY: &str = "\",\"admin\":true,\"x\":\"\\\n\0";

    fn json_of(template: &str, payload: &[u8]) -> Result<Value, String> {
        let out = Body::parse(template)?.render(&Message::example(0, NASTY, "t", payload))?;
        Ok(serde_json::from_slice(&out).unwrap())
    }

    #[test]
    fn a_device_s_text_stays_text_inside_and_outside_of_strings() {
        let template = r#"{"a": ${client}, "b": "\"${client}!", "n": ${payload.n},
            "s": "${payload_json}", "u": ${user}}"#;
        let expected =
            json!({"a": NASTY, "b": format!("\"{NASTY}!"), "n": [1], "s": "{\"n\":[1]}", "u": null});
        assert_eq!(json_of(template, br#"{"n":[1]}"#), Ok(expected));
    }

    #[test]
    fn templates_and_payloads_that_make_no_json_are_errors() {
        for template in [
            r#"{"a": ${client}"#,
            r#"{"a": 1${qos}}"#,
            r#"{"a": "\${client}"}"#,
            "{${client}: 1}",
        ] {
            assert!(
                json_of(template, b"").unwrap_err().contains("starts like JSON"),
                "{template}"
            );
        }
        assert!(
            json_of("[${payload}]", b"\xff")
                .unwrap_err()
                .contains("not UTF-8")
        );
        assert!(
            json_of("[${payload_json}]", b"1], [2")
                .unwrap_err()
                .contains("not JSON")
        );
    }

    #[test]
    fn the_envelope_has_text_as_it_is_and_binary_data_in_base64() {
        for (payload, text, encoding) in [(NASTY.as_bytes(), NASTY, "utf8"), (b"\xff\0", "/wA=", "base64")] {
            let mut out = Vec::new();
            write_envelope(&Message::example(0, NASTY, "t", payload), &mut out).unwrap();
            let envelope: Value = serde_json::from_slice(&out).unwrap();
            assert_eq!(
                [&envelope["client"], &envelope["payload"], &envelope["encoding"]],
                [NASTY, text, encoding]
            );
        }
    }
}
