//! A comparison of the key `when`, such as `${payload.kw} > 10`.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use config::Integration;
use serde_json::Value as Json;

use crate::definition::Mistake;
use crate::message::Message;
use crate::template::{Field, Scope, number};

/// The operators, with the results for which they hold. `None`: the values cannot be compared.
const OPERATORS: [(&str, &[Option<Ordering>]); 6] = [
    ("==", &[Some(Equal)]),
    ("!=", &[Some(Less), Some(Greater), None]),
    ("<=", &[Some(Less), Some(Equal)]),
    (">=", &[Some(Greater), Some(Equal)]),
    ("<", &[Some(Less)]),
    (">", &[Some(Greater)]),
];

struct Condition {
    field: Field,
    results: &'static [Option<Ordering>],
    constant: Json,
}

/// The conditions of an entry.
#[derive(Default)]
pub(crate) struct When(Vec<Condition>);

impl When {
    pub(crate) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let parse = |text: &String| {
            Condition::parse(text).map_err(|message| ("when", format!("{text:?}: {message}")))
        };
        entry.when.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Whether a message meets all conditions. A deletion that is passed on has no payload, so
    /// it meets those on the payload.
    pub(crate) fn holds(&self, message: &Message, passes_deletions: bool) -> bool {
        let is_deletion = passes_deletions && message.is_deletion();
        self.0
            .iter()
            .all(|condition| is_deletion && condition.reads_payload() || condition.holds(message))
    }
}

impl Condition {
    fn parse(text: &str) -> Result<Self, String> {
        let parts = text
            .trim()
            .strip_prefix("${")
            .and_then(|rest| rest.split_once('}'));
        let (name, rest) = parts.ok_or("begin with a placeholder, as in `${payload.kw} > 10`")?;
        let found = OPERATORS
            .iter()
            .find_map(|(operator, results)| Some((*results, rest.trim().strip_prefix(operator)?)));
        let (results, constant) = found.ok_or("compare with ==, !=, <, <=, > or >=")?;
        match serde_json::from_str(constant) {
            Ok(Json::Array(_) | Json::Object(_)) | Err(_) => {
                Err("end with one number, text in double quotes, true, false or null".to_owned())
            }
            Ok(constant) => Ok(Self {
                field: Field::parse(name)?,
                results,
                constant,
            }),
        }
    }

    fn reads_payload(&self) -> bool {
        matches!(self.field, Field::Payload | Field::PayloadBase64 | Field::Json(_))
    }

    /// A payload that is not JSON has no fields.
    fn holds(&self, message: &Message) -> bool {
        let value = self.field.of(&Scope::of(message)).ok();
        self.results
            .contains(&self.compare(value.as_ref().and_then(|value| value.bytes())))
    }

    fn compare(&self, value: Option<&[u8]>) -> Option<Ordering> {
        let Some(value) = value else {
            return self.constant.is_null().then_some(Equal);
        };
        match &self.constant {
            Json::String(text) => Some(value.cmp(text.as_bytes())),
            Json::Bool(flag) => (value == flag.to_string().as_bytes()).then_some(Equal),
            Json::Number(constant) => {
                let text = std::str::from_utf8(value).ok()?;
                // Serial numbers may have more digits than a float.
                match (number::whole(text), constant.as_i128()) {
                    (Some(value), Some(constant)) => Some(value.cmp(&constant)),
                    _ => number::finite(text)?.partial_cmp(&constant.as_f64()?),
                }
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_texts_and_missing_values_are_compared() {
        let message = Message::example(
            0,
            "c",
            "sites/10/alarm",
            br#"{"kw": 9.5, "on": true, "n": 9007199254740993}"#,
        );
        for (text, expected) in [
            ("${payload.kw} > 10", false),
            ("${payload.kw}<=9.50", true),
            ("${topic[1]} > 9", true),
            ("${topic[2]} == \"alarm\"", true),
            ("${topic[2]} > 1", false),
            ("${payload.on} == true", true),
            ("${payload.n} == 9007199254740992", false),
            ("${payload.none} < 1", false),
            ("${payload.none} != 1", true),
            ("${payload.none} == null", true),
            ("${payload.kw} != null", true),
        ] {
            assert_eq!(
                Condition::parse(text).unwrap().holds(&message),
                expected,
                "{text}"
            );
        }
        for text in [
            "kw > 1",
            "${qos} = 1",
            "${topic} == alarm",
            "${qos} > 1 and ${qos} < 2",
            "${what} > 1",
        ] {
            assert!(Condition::parse(text).is_err(), "{text}");
        }
    }
}
