//! A template for the content of a message or request: JSON, a form, or plain text.

use serde_json::value::RawValue;

use crate::{Escape, Part, Placeholder, Template, Value, Values, percent_encoded, unescaped};

/// A template for content. It is JSON if it starts with `{` or `[`.
#[derive(Debug)]
pub struct Body<F> {
    template: Template<F>,
    /// The escape for values, unless the template is JSON.
    escape: Escape<F>,
    /// Whether each part begins inside a string. `None`: the template is not JSON.
    in_string: Option<Vec<bool>>,
}

impl<F: Placeholder> Body<F> {
    /// Parses JSON, or else a form such as `user=${user}&version=2`.
    pub fn json_or_form(text: &str) -> Result<Self, String> {
        Ok(Self {
            escape: percent_encoded,
            ..Self::parse(text)?
        })
    }

    /// Parses JSON, or else plain text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let template = Template::parse(text)?;
        if !text.trim_start().starts_with(['{', '[']) {
            let in_string = template.only_field().is_some_and(F::is_json).then(|| vec![false]);
            return Ok(Self {
                template,
                in_string,
                escape: unescaped,
            });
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
        Ok(Self {
            template,
            in_string,
            escape: unescaped,
        })
    }

    /// The placeholders, in order.
    pub fn fields(&self) -> impl Iterator<Item = &F> {
        self.template.fields()
    }

    /// The placeholders that stand for a whole JSON value.
    pub fn unquoted_fields(&mut self) -> impl Iterator<Item = &mut F> {
        let parts = self.template.0.iter_mut().zip(self.in_string.iter().flatten());
        parts.filter_map(|(part, is_inside)| match part {
            Part::Field(field, _) if !is_inside => Some(field),
            _ => None,
        })
    }

    /// Whether the content is JSON.
    pub fn is_json(&self) -> bool {
        self.in_string.is_some()
    }

    /// Appends the content for these values. The error says why they do not fit.
    pub fn write(&self, values: &impl Values<F>, out: &mut Vec<u8>) -> Result<(), String> {
        let Some(in_string) = &self.in_string else {
            return self.template.write(values, self.escape, out).map(drop);
        };
        for (part, is_inside) in self.template.0.iter().zip(in_string) {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Field(field, name) => write_json(&values.value(field)?, *is_inside, out)
                    .ok_or_else(|| format!("${{{name}}} is not UTF-8, so JSON cannot hold it"))?,
            }
        }
        Ok(())
    }

    /// Like `write`, into a new buffer.
    pub fn render(&self, values: &impl Values<F>) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        self.write(values, &mut out).map(|()| out)
    }
}

/// Appends a value as JSON, or as a part of a JSON string. `None`: it is binary.
pub fn write_json(value: &Value<'_>, is_inside: bool, out: &mut Vec<u8>) -> Option<()> {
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
