//! Texts with placeholders, such as `sites/${topic[1]}`. A value from a device is escaped for the
//! place where it stands, so it stays text. The caller defines the placeholders and their values.

mod body;
mod value;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

pub use body::{Body, write_json};
pub use value::Value;

/// All characters but those that mean nothing in a URL or form. (RFC 3986, section 2.3)
pub const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The names that may stand between `${` and `}`.
pub trait Placeholder: Sized {
    /// Parses a name. The error lists the valid ones.
    fn parse(name: &str) -> Result<Self, String>;
    /// Whether a body that has only this placeholder is JSON.
    fn is_json(&self) -> bool {
        false
    }
}

/// The source of the values for one use of a template.
pub trait Values<F> {
    /// The value of a placeholder. The error says why the source does not fit it.
    fn value(&self, field: &F) -> Result<Value<'_>, String>;
}

/// A parsed text with placeholders.
#[derive(Debug)]
pub struct Template<F>(pub Vec<Part<F>>);

impl<F> Default for Template<F> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// A piece of a template.
#[derive(Debug)]
pub enum Part<F> {
    /// Fixed text.
    Text(String),
    /// A placeholder, and its name as it was written.
    Field(F, String),
}

/// Appends a field's value in the form that its place needs.
pub type Escape<F> = fn(&F, &[u8], &mut Vec<u8>);

/// Escapes a value for a URL or a form.
pub fn percent_encoded<F>(_: &F, value: &[u8], out: &mut Vec<u8>) {
    out.extend(percent_encode(value, RESERVED).flat_map(str::bytes));
}

/// Appends a value as it is.
pub fn unescaped<F>(_: &F, value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(value);
}

impl<F: Placeholder> Template<F> {
    /// Parses a text. `$${` stands for `${`.
    pub fn parse(mut text: &str) -> Result<Self, String> {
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
            parts.push(Part::Field(F::parse(name)?, name.to_owned()));
            text = after;
        }
        if !text.is_empty() {
            parts.push(Part::Text(text.to_owned()));
        }
        Ok(Self(parts))
    }

    /// Whether the text depends on any value.
    pub fn has_placeholders(&self) -> bool {
        self.fields().next().is_some()
    }

    /// The placeholders, in order.
    pub fn fields(&self) -> impl Iterator<Item = &F> {
        self.0.iter().filter_map(|part| match part {
            Part::Field(field, _) => Some(field),
            Part::Text(_) => None,
        })
    }

    /// The placeholder, if it stands alone.
    pub fn only_field(&self) -> Option<&F> {
        match &self.0[..] {
            [Part::Field(field, _)] => Some(field),
            _ => None,
        }
    }

    /// The text with `***` for its fixed parts, which may be secrets.
    pub fn masked(&self, values: &impl Values<F>, escape: Escape<F>) -> Result<String, String> {
        let mut out = Vec::new();
        for part in &self.0 {
            match part {
                Part::Text(_) => out.extend_from_slice(b"***"),
                Part::Field(field, _) => {
                    escape(field, values.value(field)?.bytes().unwrap_or_default(), &mut out)
                }
            }
        }
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    /// The text with `sample` for each placeholder, for checks of its form.
    pub fn with_sample(&self, sample: &str) -> String {
        let texts = self.0.iter().map(|part| match part {
            Part::Text(text) => text,
            Part::Field(..) => sample,
        });
        texts.collect()
    }

    /// The text for an address, which needs a value for each placeholder.
    pub fn address(&self, values: &impl Values<F>, escape: Escape<F>) -> Result<String, String> {
        let mut out = Vec::new();
        if let Some(name) = self.write(values, escape, &mut out)? {
            return Err(format!("the message has no value for ${{{name}}}"));
        }
        String::from_utf8(out).map_err(|_| "a value for the address is not UTF-8".to_owned())
    }

    /// The bytes. A missing value is empty, and `None` if it stands alone.
    pub fn value(&self, values: &impl Values<F>, escape: Escape<F>) -> Result<Option<Vec<u8>>, String> {
        let mut out = Vec::new();
        let missing = self.write(values, escape, &mut out)?;
        if missing.is_some() && self.0.len() == 1 {
            return Ok(None);
        }
        Ok(Some(out))
    }

    /// Returns the name of the first placeholder without a value.
    fn write(
        &self,
        values: &impl Values<F>,
        escape: Escape<F>,
        out: &mut Vec<u8>,
    ) -> Result<Option<&str>, String> {
        let mut missing = None;
        for part in &self.0 {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Field(field, name) => match values.value(field)?.bytes() {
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
    use super::*;

    impl Placeholder for () {
        fn parse(_: &str) -> Result<Self, String> {
            Ok(())
        }
    }

    impl Values<()> for &str {
        fn value(&self, (): &()) -> Result<Value<'_>, String> {
            Ok(Value::borrowed(Some(self)))
        }
    }

    #[test]
    fn a_value_adds_no_field_to_a_form_or_to_json() {
        let value = "a&admin=1 +%\",\"b\":\"ä";
        let render = |text: &str| {
            String::from_utf8(Body::<()>::json_or_form(text).unwrap().render(&value).unwrap()).unwrap()
        };
        assert_eq!(
            render("p=${p}&q=1"),
            "p=a%26admin%3D1%20%2B%25%22%2C%22b%22%3A%22%C3%A4&q=1"
        );
        assert_eq!(
            render(r#"{"p":"${p}"}"#),
            serde_json::json!({"p": value}).to_string()
        );
    }
}
