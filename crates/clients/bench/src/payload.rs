//! The first 16 bytes of every payload: publisher, sequence number, and time of sending.

/// Length of the header.
pub(crate) const HEAD_LENGTH: usize = 16;

const SEQUENCE_BITS: u32 = 40;
const SEQUENCE_MASK: u64 = (1 << SEQUENCE_BITS) - 1;

/// Header of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// Index of the publisher within the run.
    pub(crate) source: u32,
    /// Sequence number, counted from 0 for each publisher.
    pub(crate) sequence: u64,
    /// Time of sending, in nanoseconds since the start of the run.
    pub(crate) sent_ns: u64,
}

impl Head {
    /// Encodes the header in big endian: 24 bits of publisher, 40 bits of sequence number, 64 bits
    /// of time.
    pub(crate) fn to_bytes(self) -> [u8; HEAD_LENGTH] {
        let identity = u64::from(self.source) << SEQUENCE_BITS | self.sequence & SEQUENCE_MASK;
        (u128::from(identity) << 64 | u128::from(self.sent_ns)).to_be_bytes()
    }

    /// Decodes the header; `None` if the payload is too short.
    pub(crate) fn read(payload: &[u8]) -> Option<Self> {
        let value = u128::from_be_bytes(*payload.first_chunk::<HEAD_LENGTH>()?);
        let (identity, sent_ns) = ((value >> 64) as u64, value as u64);
        Some(Self {
            source: (identity >> SEQUENCE_BITS) as u32,
            sequence: identity & SEQUENCE_MASK,
            sent_ns,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_survives_encoding_and_decoding() {
        let head = Head {
            source: 99_999,
            sequence: 123_456_789_012,
            sent_ns: u64::MAX - 3,
        };
        assert_eq!(Head::read(&head.to_bytes()), Some(head));
    }

    #[test]
    fn short_payload_has_no_header() {
        assert_eq!(Head::read(b"fifteen bytes.."), None);
    }
}
