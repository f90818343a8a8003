//! Responses that carry warnings in headers. A response without a body keeps its status that way.

use api::WARNING_HEADER;
use axum::http::HeaderValue;
use axum::response::{IntoResponse, Response};

/// Maximum size of all warnings in headers. Proxies commonly accept 4 KiB of headers.
const BYTES_MAX: usize = 3000;
/// Maximum length of one warning. Escaped, it fits in `BYTES_MAX` unless it is mostly emoji.
const CHARACTERS_MAX: usize = 400;

/// A response with warnings.
pub(crate) struct Warned<T>(pub(crate) Vec<String>, pub(crate) T);

impl<T: IntoResponse> IntoResponse for Warned<T> {
    fn into_response(self) -> Response {
        let Self(warnings, inner) = self;
        let mut response = inner.into_response();
        let mut bytes = 0;
        for (index, warning) in warnings.iter().enumerate() {
            let value = header_value(warning);
            bytes += WARNING_HEADER.len() + value.len();
            if bytes > BYTES_MAX {
                let rest = format!("{} more warnings are left out", warnings.len() - index);
                response.headers_mut().append(WARNING_HEADER, header_value(&rest));
                break;
            }
            response.headers_mut().append(WARNING_HEADER, value);
        }
        response
    }
}

/// A JSON string in ASCII.
fn header_value(text: &str) -> HeaderValue {
    let mut short: String = text.chars().take(CHARACTERS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    let json = serde_json::json!(short).to_string();
    let escaped = json.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    HeaderValue::try_from(escaped.collect::<String>()).expect("printable ASCII is a header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_fits_in_headers_of_a_bounded_size() {
        let text = "\"ä\"\n\u{7f}😀";
        let response = Warned(vec![text.to_owned(); 500], ()).into_response();
        let values = response.headers().get_all(WARNING_HEADER).iter();
        let texts: Vec<String> = values
            .map(|value| serde_json::from_slice(value.as_bytes()).unwrap())
            .collect();
        assert_eq!(texts[0], text);
        let listed = texts.len() - 1;
        assert!(listed < 100);
        assert_eq!(
            texts[listed],
            format!("{} more warnings are left out", 500 - listed)
        );
    }
}
