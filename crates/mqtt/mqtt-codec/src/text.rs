//! Text that a sender should avoid, and for which a receiver may close its connection: control
//! characters and Unicode non-characters. (1.5.4, 5.4.9)

use std::fmt::Write;

/// Whether a character is a control character or a non-character.
pub fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xFDD0..=0xFDEF).contains(&code) || code & 0xFFFE == 0xFFFE
}

/// Whether a text has a control character or a non-character.
#[inline]
pub fn has_disallowed(text: &str) -> bool {
    // Most texts are printable ASCII, which is quicker to test.
    mqtt_topic::has_byte(text, |byte| !(b' '..=b'~').contains(&byte)) && text.chars().any(is_disallowed)
}

/// Replaces each disallowed character by its bytes in UTF-8, as in a URL: `%0D`. The result is cut
/// at the length that MQTT allows.
pub(crate) fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for character in text.chars() {
        if is_disallowed(character) {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(encoded, "%{byte:02X}").expect("a string takes any text");
            }
        } else {
            encoded.push(character);
        }
    }
    encoded.truncate(encoded.floor_char_boundary(u16::MAX.into()));
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disallowed_characters_are_percent_encoded() {
        assert_eq!(
            percent_encode("50 % ü/\r\u{85}\u{FFFF}"),
            "50 % ü/%0D%C2%85%EF%BF%BF"
        );
    }

    #[test]
    fn encoded_text_fits_into_a_packet() {
        let encoded = percent_encode(&format!("\n\n{}", "ü".repeat(32_766)));
        assert_eq!(encoded.len(), 65_534);
    }

    #[test]
    fn only_control_characters_and_non_characters_are_disallowed() {
        for character in
            "\u{1}\t\r\n\u{1F}\u{7F}\u{85}\u{9F}\u{FDD0}\u{FDEF}\u{FFFE}\u{FFFF}\u{1FFFE}\u{10FFFF}".chars()
        {
            assert!(has_disallowed(&format!("meters/{character}/a")), "{character:?}");
        }
        for character in " ~\u{A0}ü温\u{FDCF}\u{FDF0}\u{FEFF}\u{FFFD}\u{1F600}\u{10FFFD}".chars() {
            assert!(!has_disallowed(&format!("meters/{character}/a")), "{character:?}");
        }
    }
}
