//! Escapes the characters with which a text could control a terminal, or hide a part of itself.
//! The escapes are those of JSON, so an escaped JSON document keeps its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a character is a control character, changes the direction of text, or has no width.
/// Joiners are not included: emoji and several scripts need them.
pub fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{61c}'
                | '\u{200b}'
                | '\u{200e}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
        )
}

/// Writes the characters that need it as `\u001b`, except those in `kept`.
pub fn escape<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_escaped = |character: char| needs_escape(character) && !kept.contains(&character);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_escaped(character) {
            // Writing to a String cannot fail.
            _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_and_direction_marks_are_escaped_and_scripts_are_not() {
        assert_eq!(
            escape("\x1b[2J\r\u{9b}\u{202e}\u{2066}\u{200b}\n", &['\n']),
            "\\u001b[2J\\u000d\\u009b\\u202e\\u2066\\u200b\n"
        );
        let text = "Jürgen שלום می\u{200c}روم 👩\u{200d}🔧 a\\b";
        assert_eq!(escape(text, &[]), text);
    }
}
