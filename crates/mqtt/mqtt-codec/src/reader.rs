//! Reads the fields of a packet that was received completely. The results are slices of its frame.

use std::num::NonZeroU16;

use bytes::Bytes;
use bytestring::ByteString;
use mqtt_topic::{TopicError, TopicName};

use crate::decoder::DecodeLimits;
use crate::error::ProtocolError;
use crate::reason_code::ReasonCode;
use crate::types::{PacketId, ProtocolVersion};

/// Everything but the bytes that decoding a packet depends on.
#[derive(Clone, Copy)]
pub(crate) struct Context {
    pub(crate) version: ProtocolVersion,
    pub(crate) limits: DecodeLimits,
    /// Whether the sender is a server, so that this side is a client.
    pub(crate) from_server: bool,
}

impl Context {
    pub(crate) fn is_v5(&self) -> bool {
        self.version == ProtocolVersion::V5
    }
}

/// A read position in a frame.
pub(crate) struct Reader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(frame: &'a Bytes) -> Self {
        Self { frame, rest: frame }
    }

    pub(crate) fn frame(&self) -> &'a Bytes {
        self.frame
    }

    /// Continues in another part of the same frame.
    pub(crate) fn set_rest(&mut self, rest: &'a [u8]) {
        self.rest = rest;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns an error if bytes follow the last field.
    pub(crate) fn finish(self) -> Result<(), ProtocolError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(ProtocolError::malformed("bytes after the end of the packet"))
        }
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], ProtocolError> {
        let Some((taken, rest)) = self.rest.split_at_checked(len) else {
            return Err(ProtocolError::malformed("a field is longer than the packet"));
        };
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], ProtocolError> {
        let Some((taken, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(ProtocolError::malformed("the packet ends inside a field"));
        };
        self.rest = rest;
        Ok(*taken)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, ProtocolError> {
        self.take_array::<1>().map(|[byte]| byte)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, ProtocolError> {
        self.take_array().map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u32(&mut self) -> Result<u32, ProtocolError> {
        self.take_array().map(u32::from_be_bytes)
    }

    /// Reads a variable byte integer, which must be in its shortest form. [MQTT-1.5.5-1]
    #[inline]
    pub(crate) fn variable(&mut self) -> Result<u32, ProtocolError> {
        match variable(self.rest)? {
            Variable::Complete {
                value,
                len,
                minimal: true,
            } => {
                self.rest = &self.rest[len..];
                Ok(value)
            }
            Variable::Complete { .. } => {
                Err(ProtocolError::malformed("a length is not in its shortest form"))
            }
            Variable::Incomplete => Err(ProtocolError::malformed("the packet ends inside a field")),
        }
    }

    /// Reads binary data with a two-byte length in front. (1.5.6)
    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], ProtocolError> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    /// Reads a string. It must be valid UTF-8 without U+0000. [MQTT-1.5.4-1, MQTT-1.5.4-2]
    pub(crate) fn str(&mut self) -> Result<&'a str, ProtocolError> {
        let bytes = self.binary()?;
        if bytes.contains(&0) {
            return Err(ProtocolError::malformed("a string contains U+0000"));
        }
        std::str::from_utf8(bytes).map_err(|_| ProtocolError::malformed("a string is not UTF-8"))
    }

    pub(crate) fn string(&mut self) -> Result<ByteString, ProtocolError> {
        let bytes = self.binary()?;
        if bytes.contains(&0) {
            return Err(ProtocolError::malformed("a string contains U+0000"));
        }
        shared_string(self.frame, bytes)
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, ProtocolError> {
        let bytes = self.binary()?;
        Ok(self.frame.slice_ref(bytes))
    }

    pub(crate) fn packet_id(&mut self) -> Result<PacketId, ProtocolError> {
        match NonZeroU16::new(self.u16()?) {
            Some(value) => Ok(value.into()),
            None => Err(ProtocolError::violation("packet identifier 0")),
        }
    }

    /// Reads a topic name. With `may_be_empty` the name may have length 0, because a topic alias
    /// can replace it.
    #[inline(always)]
    pub(crate) fn topic(&mut self, may_be_empty: bool) -> Result<TopicName, ProtocolError> {
        let bytes = self.binary()?;
        if bytes.is_empty() && may_be_empty {
            return Ok(TopicName::empty());
        }
        TopicName::parse(shared_string(self.frame, bytes)?).map_err(topic_error)
    }
}

/// The variable byte integer at the start of a buffer.
pub(crate) enum Variable {
    Incomplete,
    Complete { value: u32, len: usize, minimal: bool },
}

/// Reads a variable byte integer that may be incomplete. (1.5.5)
#[inline]
pub(crate) fn variable(bytes: &[u8]) -> Result<Variable, ProtocolError> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Variable::Complete {
                value,
                len: index + 1,
                minimal: index == 0 || *byte != 0,
            });
        }
    }
    if bytes.len() < 4 {
        Ok(Variable::Incomplete)
    } else {
        Err(ProtocolError::malformed("a length takes more than four bytes"))
    }
}

#[inline(always)]
fn shared_string(frame: &Bytes, bytes: &[u8]) -> Result<ByteString, ProtocolError> {
    // `slice_ref` of an empty slice does not keep the frame alive.
    ByteString::try_from(frame.slice_ref(bytes))
        .map_err(|_| ProtocolError::malformed("a string is not UTF-8"))
}

fn topic_error(error: TopicError) -> ProtocolError {
    match error {
        TopicError::NulCharacter => ProtocolError::malformed("a string contains U+0000"),
        TopicError::Empty => ProtocolError::violation("empty topic name"),
        _ => ProtocolError::new(ReasonCode::TopicNameInvalid, "wildcard in a topic name"),
    }
}
