//! Extracts the shared secret for HMAC from a file, and refuses content that cannot be a secret.

use x509_parser::asn1_rs::{Any, FromDer};

use super::KeysError;
use crate::base64::{decode, decode_bare, decode_url};
use crate::secret_text::secret_mistake;

const PEM_MARK: &[u8] = b"-----BEGIN ";
/// Member names that occur in key sets.
const KEY_SET_WORDS: [&str; 2] = ["\"kty\"", "\"keys\""];
/// Minimum line length of wrapped base64. Tools wrap it at 64 or 76 characters.
const WRAPPED_CHARS_MIN: usize = 64;

/// Returns the secret: one line of text without white space around it, or binary data.
pub(super) fn secret(bytes: &[u8]) -> Result<&[u8], KeysError> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => secret_of_text(text).map(str::as_bytes),
        _ => secret_of_bytes(bytes),
    }
}

/// Whether a text contains a key set, for example behind a comment or in a Markdown code block.
pub(super) fn has_key_set(text: &str) -> bool {
    !text.trim_start().starts_with('[') && KEY_SET_WORDS.iter().any(|word| text.contains(word))
}

fn secret_of_text(text: &str) -> Result<&str, KeysError> {
    let text = text.trim();
    if looks_public(text) {
        return Err(KeysError::NotSecret);
    }
    let lines = text.lines().filter(|line| !line.trim().is_empty()).count();
    if lines > 1 && !is_wrapped_base64(text) {
        return Err(KeysError::Lines(lines));
    }
    match secret_mistake(text) {
        Some(reason) => Err(KeysError::Surrounded(reason)),
        None => Ok(text),
    }
}

fn secret_of_bytes(bytes: &[u8]) -> Result<&[u8], KeysError> {
    let has_pem = bytes.windows(PEM_MARK.len()).any(|window| window == PEM_MARK);
    if has_pem || is_key_in_der(bytes) {
        return Err(KeysError::NotSecret);
    }
    if is_text_in_another_encoding(bytes) {
        return Err(KeysError::Encoding);
    }
    let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    Ok(bytes.strip_suffix(b"\r").unwrap_or(bytes))
}

/// Whether a text is likely to be public: JSON, markup, a URL, a public SSH key, or a key or token
/// in base64.
fn looks_public(text: &str) -> bool {
    let begins = ["{", "[", "<", "ssh-", "ecdsa-", "http://", "https://"];
    begins.iter().any(|begin| text.starts_with(begin)) || has_key_set(text) || encodes_public(text)
}

/// Whether a text is a key in DER, PEM or JSON that was encoded in base64. Keys are often copied
/// without their PEM header.
fn encodes_public(text: &str) -> bool {
    // A token has three parts, and the first one is JSON.
    let first: String = text
        .split('.')
        .next()
        .unwrap_or(text)
        .split_whitespace()
        .collect();
    let decoded = decode(&first)
        .or_else(|| decode_bare(&first))
        .or_else(|| decode_url(&first));
    decoded.is_some_and(|bytes| {
        let is_json = [&b"{\""[..], b"{\n", b"{ ", b"[{"]
            .iter()
            .any(|begin| bytes.starts_with(begin));
        is_json || bytes.starts_with(PEM_MARK) || is_key_in_der(&bytes)
    })
}

/// Whether bytes look like a key in DER: a SEQUENCE as long as the file, which starts with a
/// SEQUENCE or an INTEGER.
fn is_key_in_der(bytes: &[u8]) -> bool {
    const SEQUENCE: u8 = 0x30;
    const INTEGER: u8 = 0x02;
    let ([SEQUENCE, ..], Ok((rest, key))) = (bytes, Any::from_der(bytes)) else {
        return false;
    };
    let is_whole = rest.is_empty() || !bytes.is_ascii();
    is_whole && matches!(key.data, [SEQUENCE | INTEGER, ..]) && Any::from_der(key.data).is_ok()
}

/// Whether bytes are text in UTF-16 or Latin-1. UTF-16 has a byte-order mark, or a zero byte next
/// to each ASCII character. Latin-1 text is mostly printable, and random bytes are not.
fn is_text_in_another_encoding(bytes: &[u8]) -> bool {
    let has_mark = bytes.starts_with(&[0xFE, 0xFF]) || bytes.starts_with(&[0xFF, 0xFE]);
    let printable = bytes
        .iter()
        .filter(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    let printable = printable.count();
    let zeros = bytes.iter().filter(|byte| **byte == 0).count();
    has_mark && zeros > 0 || zeros * 5 > bytes.len() * 2 || printable * 5 >= bytes.len() * 4
}

/// Whether a text is wrapped base64, as `openssl rand -base64 64` writes it: all lines but the last
/// are equally long. Its line feeds belong to the secret.
fn is_wrapped_base64(text: &str) -> bool {
    let lines: Vec<&str> = text.lines().collect();
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/-_=".contains(&byte);
    let Some((last, full)) = lines.split_last() else {
        return false;
    };
    let length = full.first().map_or(0, |line| line.len());
    length >= WRAPPED_CHARS_MIN
        && full.iter().all(|line| line.len() == length)
        && last.len() <= length
        && lines.iter().all(|line| line.bytes().all(is_base64))
}
