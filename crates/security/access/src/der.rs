//! Splits and joins elements of DER (X.690): to tell the kinds of keys apart, to find signatures,
//! and to re-encode certificates of version 1. Reading does not copy.

/// INTEGER.
pub const INTEGER: u8 = 0x02;
/// SEQUENCE.
pub const SEQUENCE: u8 = 0x30;
/// `[0]`, the version of a certificate.
pub const EXPLICIT_0: u8 = 0xA0;
/// `[3]`, the extensions of a certificate.
pub const EXPLICIT_3: u8 = 0xA3;

/// Iterator over the elements in a slice. Tags are below 31, and contents at most 4 GiB.
#[derive(Debug, Clone)]
pub struct Elements<'a>(&'a [u8]);

impl<'a> Elements<'a> {
    /// Iterates over all elements of a slice.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The bytes that have not been read.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Returns the content of the next element, or `None` if it is missing or has another tag.
    pub fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next()
            .filter(|(found, _)| *found == tag)
            .map(|(_, content)| content)
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = (u8, &'a [u8]);

    /// Returns tag and content of the next element, or `None` if it is missing or malformed.
    fn next(&mut self) -> Option<Self::Item> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, rest) = rest.split_first()?;
        let (length, rest) = match first {
            0..=0x7F => (usize::from(first), rest),
            0x81..=0x84 => {
                let (length, rest) = rest.split_at_checked(usize::from(first & 0x7F))?;
                let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
                (length, rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        if tag & 0x1F == 0x1F {
            return None;
        }
        self.0 = rest;
        Some((tag, content))
    }
}

/// Writes an element. Its content is the concatenation of all parts.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut out = vec![tag];
    if length < 0x80 {
        out.push(length as u8);
    } else {
        let bytes = length.to_be_bytes();
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        out.push(0x80 | (bytes.len() - zeros) as u8);
        out.extend_from_slice(&bytes[zeros..]);
    }
    out.extend(parts.iter().copied().flatten());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_survive_a_round_trip() {
        for length in [0, 1, 127, 128, 255, 256, 65_535, 65_536] {
            let content = vec![7; length];
            let written = element(SEQUENCE, &[&content[..length / 2], &content[length / 2..]]);
            let mut elements = Elements::new(&written);
            assert_eq!(elements.expect(SEQUENCE), Some(&content[..]), "{length}");
            assert!(elements.rest().is_empty());
        }
    }
}
