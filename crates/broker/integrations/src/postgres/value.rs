//! Turns the values of JSON into the forms that the types of columns read.

use time::UtcOffset;
use time::format_description::well_known::Rfc3339;

use crate::template::{Body, Field, Scope, Template, Value, elements, number, unescaped, with_json_payload};

/// PostgreSQL's limit for nested arrays.
const DIMENSIONS_MAX: usize = 6;

/// The template of a column.
pub(super) struct ColumnValue {
    pub(super) template: Template,
    /// The same template with the escaping of JSON, if it has that form.
    as_json: Option<Body>,
}

/// The types of columns, as far as their values need different treatment.
pub(super) enum ColumnType {
    Binary,
    Integer,
    Time,
    /// A time without a zone. The server would ignore an offset.
    UtcTime,
    Json,
    Array(Box<ColumnType>),
    Other,
}

impl ColumnType {
    pub(super) fn named(name: &str) -> Self {
        if let Some(element) = name.strip_suffix("[]") {
            return Self::Array(Box::new(Self::named(element)));
        }
        match name {
            "bytea" => Self::Binary,
            "smallint" | "integer" | "bigint" => Self::Integer,
            "date" | "timestamp with time zone" => Self::Time,
            "timestamp without time zone" => Self::UtcTime,
            "json" | "jsonb" => Self::Json,
            _ => Self::Other,
        }
    }

    /// The server checks the texts that stay as they are.
    fn convert(&self, text: String) -> Result<String, String> {
        match self {
            Self::Integer if text.contains(['.', 'e', 'E']) => {
                Ok(number::whole(&text).map_or(text, |whole| whole.to_string()))
            }
            // The server would read the digits of a Unix time as year, month and day.
            Self::Time | Self::UtcTime if number::finite(&text).is_some() && !is_date(&text) => {
                number::time(&text)?
                    .format(&Rfc3339)
                    .map_err(|error| error.to_string())
            }
            Self::UtcTime => Ok(in_utc(&text).unwrap_or(text)),
            Self::Array(element) => Ok(element.array_of(&text, DIMENSIONS_MAX)?.unwrap_or(text)),
            _ => Ok(text),
        }
    }

    /// The literal of an array of this type. `None`: the text is no JSON list.
    fn array_of(&self, text: &str, dimensions: usize) -> Result<Option<String>, String> {
        let Some(list) = elements(text) else {
            return Ok(None);
        };
        let inner = dimensions.checked_sub(1).ok_or("the list is nested too deeply")?;
        let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        let mut literals = Vec::with_capacity(list.len());
        for element in list {
            let literal = match Value::of_json(Some(element))?.bytes() {
                None => "NULL".to_owned(),
                Some(_) if matches!(self, Self::Json) => quoted(element.get()),
                Some(_) if element.get().starts_with('[') => {
                    self.array_of(element.get(), inner)?.unwrap_or_default()
                }
                Some(bytes) => quoted(&self.convert(text_of(bytes.to_vec())?)?),
            };
            literals.push(literal);
        }
        Ok(Some(format!("{{{}}}", literals.join(","))))
    }
}

fn in_utc(text: &str) -> Option<String> {
    number::time(text)
        .ok()?
        .checked_to_offset(UtcOffset::UTC)?
        .format(&Rfc3339)
        .ok()
}

/// Whether a number has the form `20260131`.
fn is_date(text: &str) -> bool {
    text.parse()
        .is_ok_and(|number: u32| (19_000_101..21_000_101).contains(&number))
}

fn text_of(bytes: Vec<u8>) -> Result<String, String> {
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| "it is binary or has a NUL: only `bytea` takes that".to_owned())
}

impl ColumnValue {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self {
            template: Template::parse(text)?,
            as_json: Body::parse(text)
                .ok()
                .filter(Body::is_json)
                .map(with_json_payload),
        })
    }

    /// Whether the message lacks a field that this value needs.
    pub(super) fn is_absent(&self, scope: &Scope<'_>) -> bool {
        self.template.fields().any(|field| field.is_absent(scope))
    }

    /// The text for a column that is not `bytea`. `None` is NULL.
    pub(super) fn text(&self, kind: &ColumnType, scope: &Scope<'_>) -> Result<Option<String>, String> {
        if let (ColumnType::Json, Some(field @ (Field::Json(_) | Field::Item(_)))) =
            (kind, self.template.only_field())
        {
            return Ok(match field.of(scope)? {
                Value::Missing => None,
                Value::Json(text) => Some(text.into_owned()),
                Value::Bytes(text) => {
                    Some(serde_json::Value::from(String::from_utf8_lossy(&text)).to_string())
                }
            });
        }
        let bytes = match (kind, &self.as_json) {
            (ColumnType::Json | ColumnType::Array(_), Some(body)) if self.template.only_field().is_none() => {
                let mut out = Vec::new();
                body.write(scope, &mut out)?;
                Some(out)
            }
            _ => self.template.value(scope, unescaped)?,
        };
        bytes.map(|bytes| kind.convert(text_of(bytes)?)).transpose()
    }
}
