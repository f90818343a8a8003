//! The outputs of an encoder: a buffer, or a counter that computes the length of a packet.

use crate::error::EncodeError;

/// The largest value of a variable byte integer. (1.5.5)
pub(crate) const VARIABLE_BYTE_INTEGER_MAX: u32 = 268_435_455;

/// Receives the parts of a packet in wire order.
pub(crate) trait Sink {
    fn put_slice(&mut self, bytes: &[u8]);

    fn put_u8(&mut self, value: u8) {
        self.put_slice(&[value]);
    }

    fn put_u16(&mut self, value: u16) {
        self.put_slice(&value.to_be_bytes());
    }

    fn put_u32(&mut self, value: u32) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes binary data or a string with a two-byte length in front. (1.5.4, 1.5.6)
    fn put_prefixed(&mut self, bytes: &[u8]) {
        // `Counter` runs first and has refused longer fields.
        self.put_u16(u16::try_from(bytes.len()).unwrap_or(u16::MAX));
        self.put_slice(bytes);
    }

    fn put_variable(&mut self, value: u32) {
        let (bytes, len) = variable_byte_integer(value);
        self.put_slice(&bytes[..len]);
    }
}

impl Sink for Vec<u8> {
    fn put_slice(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }
}

/// Computes the length of a packet, and detects fields that are too long.
#[derive(Default)]
pub(crate) struct Counter {
    len: usize,
    field_too_long: bool,
}

impl Counter {
    /// Returns the length, if it fits in a packet.
    pub(crate) fn finish(self) -> Result<u32, EncodeError> {
        if self.field_too_long {
            return Err(EncodeError::FieldTooLong);
        }
        match u32::try_from(self.len) {
            Ok(len) if len <= VARIABLE_BYTE_INTEGER_MAX => Ok(len),
            _ => Err(EncodeError::PacketTooLarge),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

impl Sink for Counter {
    fn put_slice(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
    }

    fn put_prefixed(&mut self, bytes: &[u8]) {
        self.field_too_long |= bytes.len() > usize::from(u16::MAX);
        self.len += 2 + bytes.len();
    }
}

/// Encodes a variable byte integer. Returns its bytes and their number. (1.5.5)
#[inline]
pub(crate) fn variable_byte_integer(value: u32) -> ([u8; 4], usize) {
    let byte = |index: u32| (value >> (7 * index)) as u8;
    match variable_len(value) {
        1 => ([byte(0), 0, 0, 0], 1),
        2 => ([byte(0) | 0x80, byte(1), 0, 0], 2),
        3 => ([byte(0) | 0x80, byte(1) | 0x80, byte(2), 0], 3),
        _ => (
            [byte(0) | 0x80, byte(1) | 0x80, byte(2) | 0x80, byte(3) & 0x7F],
            4,
        ),
    }
}

/// The encoded length of a variable byte integer.
#[inline]
pub(crate) fn variable_len(value: u32) -> usize {
    match value {
        0..=127 => 1,
        128..=16_383 => 2,
        16_384..=2_097_151 => 3,
        _ => 4,
    }
}
