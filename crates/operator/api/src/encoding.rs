//! Payloads in JSON: plain text where they are valid UTF-8, otherwise base64 (RFC 4648 section 4).

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD};
use base64::{Engine, alphabet};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Decodes base64 without padding; unused bits of the last character may be set.
const UNPADDED: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// The form of a payload in JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// Plain text.
    #[default]
    Utf8,
    /// Base64 with padding.
    Base64,
}

/// Turns a payload into text, and names the encoding that was chosen.
pub fn encode(bytes: &[u8]) -> (String, Encoding) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (text.to_owned(), Encoding::Utf8),
        Err(_) => (to_base64(bytes), Encoding::Base64),
    }
}

/// Turns text back into a payload. Returns `None` if the text is not valid in this encoding.
pub fn decode(text: &str, encoding: Encoding) -> Option<Vec<u8>> {
    match encoding {
        Encoding::Utf8 => Some(text.as_bytes().to_vec()),
        Encoding::Base64 => from_base64(text),
    }
}

/// Encodes bytes in base64 with padding.
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes base64. The padding may be missing or incomplete.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    UNPADDED.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_vectors_of_rfc_4648_are_encoded_and_decoded() {
        for (plain, coded) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            assert_eq!(to_base64(plain.as_bytes()), coded);
            assert_eq!(from_base64(coded).unwrap(), plain.as_bytes());
        }
        for lenient in ["Zm9vYg", "Zm9vYg=", "Zm9vYg===", "Zm9vYh=="] {
            assert_eq!(from_base64(lenient).unwrap(), b"foob", "{lenient}");
        }
        assert_eq!(from_base64("Z"), None);
        assert_eq!(from_base64("Zg!="), None);
    }

    #[test]
    fn text_stays_readable_and_other_bytes_survive_a_round_trip() {
        assert_eq!(encode("häfen".as_bytes()), ("häfen".to_owned(), Encoding::Utf8));
        let (text, encoding) = encode(&[0xff, 0, 7]);
        assert_eq!(encoding, Encoding::Base64);
        assert_eq!(decode(&text, encoding).unwrap(), [0xff, 0, 7]);
    }
}
