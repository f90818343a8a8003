//! Base64 in the alphabets that passwords, keys and tokens use.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};

pub(crate) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// Encodes without padding, as in PHC strings.
pub(crate) fn encode_bare(bytes: &[u8]) -> String {
    STANDARD_NO_PAD.encode(bytes)
}

pub(crate) fn decode_bare(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text).ok()
}

/// Decodes the URL alphabet without padding, as in tokens and key sets (RFC 7515 section 2).
pub(crate) fn decode_url(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

/// Decodes either alphabet, with or without padding and line breaks, as issuers write their keys.
pub(crate) fn decode_any(text: &str) -> Option<Vec<u8>> {
    let text: String = text.split_whitespace().collect();
    decode_url(&text.trim_end_matches('=').replace('+', "-").replace('/', "_"))
}

#[cfg(test)]
pub(crate) fn encode_url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
