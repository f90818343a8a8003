//! The value of a placeholder.

use std::borrow::Cow;

use serde_json::value::RawValue;

/// The value of a field.
pub enum Value<'a> {
    /// There is none.
    Missing,
    /// Text, or binary data.
    Bytes(Cow<'a, [u8]>),
    /// JSON other than a string or `null`.
    Json(Cow<'a, str>),
}

impl<'a> Value<'a> {
    /// The value of a part of a JSON payload.
    pub fn of_json(part: Option<&'a RawValue>) -> Result<Self, String> {
        Ok(match part.map(RawValue::get) {
            None | Some("null") => Self::Missing,
            Some(text) if text.starts_with('"') => {
                let text: String = serde_json::from_str(text)
                    .map_err(|error| format!("the payload is not JSON: {error}"))?;
                Self::Bytes(text.into_bytes().into())
            }
            Some(text) => Self::Json(text.into()),
        })
    }

    /// The value as text, unless it is missing.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Missing => None,
            Self::Bytes(bytes) => Some(bytes),
            Self::Json(text) => Some(text.as_bytes()),
        }
    }

    /// A text that may be missing.
    pub fn borrowed(text: Option<&'a str>) -> Self {
        text.map_or(Self::Missing, |text| Self::Bytes(text.as_bytes().into()))
    }

    /// A copy of bytes that may be missing.
    pub fn owned(bytes: Option<impl AsRef<[u8]>>) -> Self {
        bytes.map_or(Self::Missing, |bytes| Self::Bytes(bytes.as_ref().to_vec().into()))
    }
}
