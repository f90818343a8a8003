//! The content of a message at its target: a template, or the standard JSON object.

use std::borrow::Cow;

use config::Integration;
use template::write_json;

use super::path::Path;
use super::{Body, Field, Scope};
use crate::definition::Mistake;
use crate::message::Message;

pub(crate) fn body_of(entry: &Integration) -> Result<Option<Body>, Mistake> {
    let body = entry.body.as_deref().map(Body::parse).transpose();
    body.map_err(|message| ("body", message))
}

/// The rendered `body`, or the message's own payload if there is none.
pub(crate) fn payload_of<'a>(body: Option<&Body>, message: &'a Message) -> Result<Cow<'a, [u8]>, String> {
    match body {
        Some(body) => body.render(message).map(Cow::Owned),
        None => Ok(Cow::Borrowed(&message.publication.payload)),
    }
}

/// Makes a `${payload}` outside of quotes stand for its JSON, and not for a string.
pub(crate) fn with_json_payload(mut body: Body) -> Body {
    for field in body.unquoted_fields().filter(|field| **field == Field::Payload) {
        *field = Field::Json(Path::WHOLE);
    }
    body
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
