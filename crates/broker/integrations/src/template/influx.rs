//! A template for InfluxDB's line protocol: `NAME,TAG=VALUE FIELD=VALUE,FIELD="TEXT" TIME`. Each
//! part of a line has its own escaping.

use std::collections::BTreeSet;

use super::flatten::flatten;
use super::{Field, Part, Scope, Template, Value, number, unescaped};

const FORM: &str = "write `NAME,TAG=VALUE FIELD=VALUE` or `NAME,TAG=VALUE ${payload}`, \
    with an optional time behind a further space";

pub(crate) struct InfluxLine {
    measurement: Template,
    tags: Vec<(Template, Template)>,
    fields: Vec<(Template, FieldType, Template)>,
    /// A JSON object whose values all become fields.
    object: Option<Template>,
    time: Option<Template>,
}

#[derive(Clone, Copy)]
enum FieldType {
    /// A float or a boolean.
    Plain,
    /// An integer, with its suffix.
    Whole(char),
    Text,
}

/// A part of the template between two separators, without its quotes and backslashes.
#[derive(Default)]
struct Word {
    /// The separator before it.
    separator: char,
    text: Template,
    is_quoted: bool,
}

impl InfluxLine {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut words = words_of(Template::parse(text.trim())?)
            .ok_or(FORM)?
            .into_iter()
            .peekable();
        let mut line = Self {
            measurement: words.next().ok_or(FORM)?.text,
            tags: Vec::new(),
            fields: Vec::new(),
            object: None,
            time: None,
        };
        let mut spaces = 0;
        while let Some(key) = words.next() {
            spaces += usize::from(key.separator == ' ');
            let value = words.next_if(|word| word.separator == '=');
            if key.separator == '=' {
                return Err(FORM.to_owned());
            }
            match (spaces, value) {
                (0, Some(value)) => line.tags.push((key.text, value.text)),
                (1, Some(mut value)) => line.fields.push((key.text, value.take_type(), value.text)),
                (1, None) if line.object.is_none() && key.may_be_object() => line.object = Some(key.text),
                (2, None) if line.time.is_none() => line.time = Some(key.text),
                _ => return Err(FORM.to_owned()),
            }
        }
        if line.fields.is_empty() && line.object.is_none() {
            return Err(FORM.to_owned());
        }
        line.time
            .take_if(|time| matches!(time.only_field(), Some(Field::Time | Field::TimeMs)));
        Ok(line)
    }

    /// The line, without its end. Tags and fields without a value are left out.
    pub(crate) fn render(&self, scope: &Scope<'_>) -> Result<String, String> {
        let name_of = |template| name(&text_of(template, scope)?.unwrap_or_default(), ", =");
        let mut line = name(&text_of(&self.measurement, scope)?.unwrap_or_default(), ", ")?;
        if line.starts_with('#') {
            return Err("a measurement that starts with `#` would be a comment".to_owned());
        }
        for (key, value) in &self.tags {
            if let Some(value) = text_of(value, scope)?.filter(|value| !value.is_empty()) {
                line += &format!(",{}={}", name_of(key)?, name(&value, ", =")?);
            }
        }
        let mut fields = Vec::new();
        for (key, kind, value) in &self.fields {
            if let Some(value) = text_of(value, scope)? {
                fields.push(kind.field(&name_of(key)?, &value)?);
            }
        }
        self.add_object(scope, &mut fields)?;
        if fields.is_empty() {
            return Err("the message has no value for any field".to_owned());
        }
        Ok(format!(
            "{line} {} {}",
            fields.join(","),
            self.nanoseconds(scope)?
        ))
    }

    /// Adds the object's values, except under names that the line already uses. InfluxDB refuses a
    /// field that is called `time`, and version 3 also one with the name of a tag.
    fn add_object(&self, scope: &Scope<'_>, fields: &mut Vec<String>) -> Result<(), String> {
        let Some(template) = &self.object else {
            return Ok(());
        };
        let Some(object) = text_of(template, scope)? else {
            return Ok(());
        };
        let mut used = BTreeSet::from(["time".to_owned()]);
        let tags = self.tags.iter().map(|(key, _)| key);
        for key in tags.chain(self.fields.iter().map(|(key, ..)| key)) {
            used.extend(text_of(key, scope)?);
        }
        for (key, json) in flatten(&object)? {
            if !used.contains(&key)
                && let Some(value) = Value::of_json(Some(json))?.bytes()
            {
                let value = String::from_utf8_lossy(value);
                let is_text = json.get().starts_with('"') && !matches!(&*value, "ON" | "OFF");
                let kind = if is_text {
                    FieldType::Text
                } else {
                    FieldType::Plain
                };
                fields.push(kind.field(&name(&key, ", =")?, &value)?);
            }
        }
        Ok(())
    }

    fn nanoseconds(&self, scope: &Scope<'_>) -> Result<i128, String> {
        let Some(template) = &self.time else {
            // Points with equal tags and times replace each other, and many arrive in one
            // millisecond.
            let rows = if scope.item.is_some() { 100 } else { 1 };
            let serial = scope.message.serial(scope.index as u64, rows);
            return Ok(i128::from(scope.message.time_ms()) * 1_000_000 + i128::from(serial));
        };
        let text = text_of(template, scope)?.ok_or("the message has no value for the time")?;
        Ok(number::time(&text)?.unix_timestamp_nanos())
    }
}

impl FieldType {
    /// Writes `KEY=VALUE`. The key is already escaped.
    fn field(self, key: &str, value: &str) -> Result<String, String> {
        if key.contains('"') {
            return Err(format!("the name of the field {key:?} has a quote"));
        }
        let value = self
            .format(value)
            .ok_or_else(|| format!("{value:?} does not fit the type of the field {key:?}"))?;
        Ok(format!("{key}={value}"))
    }

    fn format(self, value: &str) -> Option<String> {
        match self {
            Self::Plain if matches!(value, "true" | "ON") => Some("true".to_owned()),
            Self::Plain if matches!(value, "false" | "OFF") => Some("false".to_owned()),
            Self::Plain => Some(format!("{:?}", number::finite(value)?)),
            Self::Whole(suffix) => Some(format!("{}{suffix}", number::whole(value)?)),
            // Some servers end the line at a line feed, also within quotes.
            Self::Text => Some(format!("\"{}\"", escaped(value, "\"\\").replace('\n', "\\n"))),
        }
    }
}

impl Word {
    fn may_be_object(&self) -> bool {
        let field = self.text.only_field();
        !self.is_quoted && matches!(field, Some(Field::Payload | Field::Json(_) | Field::Item(_)))
    }

    /// The type of a field's value. Removes the suffix of an integer.
    fn take_type(&mut self) -> FieldType {
        if self.is_quoted {
            return FieldType::Text;
        }
        let Some(Part::Text(last)) = self.text.0.last_mut() else {
            return FieldType::Plain;
        };
        let Some(suffix @ ('i' | 'u')) = last.chars().last() else {
            return FieldType::Plain;
        };
        last.pop();
        if last.is_empty() {
            self.text.0.pop();
        }
        FieldType::Whole(suffix)
    }

    fn push(&mut self, letter: char) {
        match self.text.0.last_mut() {
            Some(Part::Text(text)) => text.push(letter),
            _ => self.text.0.push(Part::Text(letter.to_string())),
        }
    }
}

/// Splits a template at its separators. `None`: it has an empty word, an open quote or a line end.
fn words_of(template: Template) -> Option<Vec<Word>> {
    let mut words = vec![Word::default()];
    let mut is_in_quotes = false;
    for part in template.0 {
        let Part::Text(text) = &part else {
            words.last_mut()?.text.0.push(part);
            continue;
        };
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            let word = words.last_mut()?;
            match letter {
                '\n' => return None,
                '\\' => word.push(letters.next()?),
                '"' => {
                    is_in_quotes = !is_in_quotes;
                    word.is_quoted = true;
                }
                ',' | '=' | ' ' if !is_in_quotes => words.push(Word {
                    separator: letter,
                    ..Word::default()
                }),
                _ => word.push(letter),
            }
        }
    }
    let is_whole = !is_in_quotes && words.iter().all(|word| word.is_quoted || !word.text.0.is_empty());
    is_whole.then_some(words)
}

fn text_of(template: &Template, scope: &Scope<'_>) -> Result<Option<String>, String> {
    let text = template.value(scope, unescaped)?.map(String::from_utf8);
    text.transpose().map_err(|_| "a value is not UTF-8".to_owned())
}

/// Escapes a measurement, a key, or a tag's value. Servers disagree on a backslash that does not
/// stand before a letter or digit.
fn name(text: &str, special: &str) -> Result<String, String> {
    let has_unclear_backslash = text
        .split('\\')
        .skip(1)
        .any(|rest| !rest.starts_with(char::is_alphanumeric));
    if text.is_empty() || text.contains(char::is_control) || has_unclear_backslash {
        return Err(format!("the line protocol cannot hold {text:?} as a name or tag"));
    }
    Ok(escaped(text, special))
}

fn escaped(text: &str, special: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if special.contains(letter) {
            out.push('\\');
        }
        out.push(letter);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    fn line(template: &str, client: &str) -> Result<String, String> {
        let message = Message::example(
            3,
            client,
            "t",
            br#"{"n": 20.0, "s": "a\"\\\nb", "at": 1767220101}"#,
        );
        InfluxLine::parse(template)?.render(&Scope::of(&message))
    }

    #[test]
    fn each_value_is_escaped_for_its_place_and_missing_ones_are_left_out() {
        let template = r#"${client},c\ d=${client},u=${user} n=${payload.n}i,x=${payload.x}i,s="${payload.s}" ${payload.at}"#;
        assert_eq!(
            line(template, "a=1, b").unwrap(),
            r#"a=1\,\ b,c\ d=a\=1\,\ b n=20i,s="a\"\\\nb" 1767220101000000000"#
        );
        assert_eq!(
            line("m n=${payload.n},on=true", "c").unwrap(),
            "m n=20.0,on=true 1772352000007000048"
        );
    }

    fn fields(template: &str, payload: &str) -> Result<String, String> {
        let message = Message::example(0, "c", "t", payload.as_bytes());
        let line = InfluxLine::parse(&format!("{template} 1767220101")).unwrap();
        Ok(line
            .render(&Scope::of(&message))?
            .replace(" 1767220101000000000", ""))
    }

    #[test]
    fn an_object_gives_all_fields_whose_names_are_free() {
        let payload = r#"{"a b": {"c": [1, true]}, "n": 2, "no": null, "on": "ON", "s": "7", "time": 5}"#;
        for (template, expected) in [
            (
                "m ${payload}",
                r#"m a\ b_c_0=1.0,a\ b_c_1=true,n=2.0,on=true,s="7""#,
            ),
            (
                r#"m,s=x n=${payload.n}i,${payload},on="${payload.on}""#,
                r#"m,s=x n=2i,on="ON",a\ b_c_0=1.0,a\ b_c_1=true"#,
            ),
            ("m ${payload.a b}", "m c_0=1.0,c_1=true"),
            ("m ${payload.x},on=${payload.on},off=OFF", "m on=true,off=false"),
        ] {
            assert_eq!(fields(template, payload).unwrap(), expected);
        }
    }

    #[test]
    fn an_object_that_does_not_fit_a_line_is_an_error() {
        let wide = format!(r#"{{"a": {:?}}}"#, [0; 1001]);
        let long = format!(r#"{{"{}": 1}}"#, "a".repeat(257));
        for (payload, reason) in [
            ("20.5", "needs a JSON object"),
            ("{}", "no value for any field"),
            (r#"{"a\nb": 1}"#, "cannot hold"),
            (r#"{"a": {"b": 1}, "a_b": 2}"#, "two fields"),
            (r#"{"a": [[[[[[[[1]]]]]]]]}"#, "exceeds"),
            (wide.as_str(), "exceeds"),
            (long.as_str(), "exceeds"),
        ] {
            let error = fields("m ${payload}", payload).unwrap_err();
            assert!(error.contains(reason), "{payload}: {error}");
        }
    }

    #[test]
    fn values_that_would_change_the_line_are_errors() {
        for (template, client) in [
            ("${client} n=1", "#a"),
            ("m,c=${client} n=1", "a\nb"),
            ("m,c=${client} n=1", "a\\"),
            ("m n=${client}", "1,admin=1"),
            ("m n=${client}i", "1.5"),
            ("m n=1 ${client}", "5"),
            ("m n=${payload.x}", "c"),
        ] {
            assert!(
                InfluxLine::parse(template).is_ok() && line(template, client).is_err(),
                "{template}"
            );
        }
        for template in [
            "m",
            "m,t=1",
            "m n",
            "m  n=1",
            "m n=\"",
            "m n=1 2 3",
            "m n=1 2,3",
            "m n=1=2",
            "m ${client}",
            "m ${payload.a},${payload.b}",
            "m n=1\nm n=2",
        ] {
            assert!(InfluxLine::parse(template).is_err(), "{template}");
        }
    }
}
