//! Splits a stream of bytes into packets and decodes them.

use bytes::{Buf, Bytes};

use crate::PACKET_SIZE_MAX;
use crate::auth::Auth;
use crate::connack::ConnAck;
use crate::connect::{self, Connect};
use crate::disconnect::Disconnect;
use crate::error::{Limit, ProtocolError};
use crate::packet::{Packet, PacketType};
use crate::puback::Acknowledgement;
use crate::publish;
use crate::reader::{Context, Variable, variable};
use crate::reason_code::ReasonCode;
use crate::suback::SubAck;
use crate::subscribe::Subscribe;
use crate::types::ProtocolVersion;
use crate::unsubscribe::Unsubscribe;

/// Limits for received packets. Exceeding one is an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecodeLimits {
    /// Size of a packet including its fixed header, in bytes. It is checked before the body
    /// arrives. Reason code: 0x95.
    pub packet_size_max: u32,
    /// User properties of a packet, and of a will. Reason code: 0x97. Those of a PUBLISH are left
    /// to the session, which can refuse the message and keep the connection.
    pub user_properties_max: u16,
}

impl Default for DecodeLimits {
    fn default() -> Self {
        Self {
            packet_size_max: PACKET_SIZE_MAX,
            user_properties_max: 64,
        }
    }
}

/// Takes packets from the front of a stream, as a server or as a client.
#[derive(Clone, Debug)]
pub struct Decoder {
    role: Role,
    /// `None` until a server has received the CONNECT.
    version: Option<ProtocolVersion>,
    limits: DecodeLimits,
    needed: usize,
    failed: Option<ProtocolError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    Server,
    Client,
}

/// A fixed header. (2.1)
struct Header {
    first_byte: u8,
    packet_type: PacketType,
    len: usize,
    remaining_len: usize,
    minimal: bool,
}

impl Decoder {
    /// Creates the decoder of a server. The first packet must be a CONNECT, which sets the version.
    pub fn server(limits: DecodeLimits) -> Self {
        Self {
            role: Role::Server,
            version: None,
            limits,
            needed: 0,
            failed: None,
        }
    }

    /// Creates the decoder of a client, which has chosen the version.
    pub fn client(version: ProtocolVersion, limits: DecodeLimits) -> Self {
        Self {
            role: Role::Client,
            version: Some(version),
            ..Self::server(limits)
        }
    }

    /// The protocol version, once it is known. After a CONNECT with an unsupported version, it is
    /// the version to refuse it in.
    pub fn version(&self) -> Option<ProtocolVersion> {
        self.version
    }

    /// Sets the version, as a CONNECT would.
    pub fn set_version(&mut self, version: ProtocolVersion) {
        self.version = Some(version);
    }

    /// Changes the size limit for all further packets.
    pub fn set_packet_size_max(&mut self, packet_size_max: u32) {
        self.limits.packet_size_max = packet_size_max;
    }

    /// The minimum number of bytes that are missing, after [`decode`](Self::decode) has returned
    /// `Ok(None)`.
    pub fn needed(&self) -> usize {
        self.needed
    }

    /// Takes one packet from the front of the buffer. Returns `Ok(None)` if it is incomplete.
    ///
    /// PUBLISH and most other packets share the memory of `buffer`. CONNECT, SUBSCRIBE and
    /// UNSUBSCRIBE are copied, because their strings are kept for long.
    ///
    /// An error is final: every further call returns it again.
    #[inline(always)]
    pub fn decode(&mut self, buffer: &mut Bytes) -> Result<Option<Packet>, ProtocolError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        // All steps of a PUBLISH are inlined: copying their results takes longer than most of them.
        let decoded = self.decode_next(buffer);
        if let Err(error) = &decoded {
            self.failed = Some(*error);
        }
        decoded
    }

    #[inline(always)]
    fn decode_next(&mut self, buffer: &mut Bytes) -> Result<Option<Packet>, ProtocolError> {
        let Some(header) = self.read_header(buffer)? else {
            return Ok(None);
        };
        let total = header.len + header.remaining_len;
        if buffer.len() < total {
            self.needed = total - buffer.len();
            return Ok(None);
        }
        let mut body = if buffer.len() == total {
            std::mem::take(buffer)
        } else {
            buffer.split_to(total)
        };
        body.advance(header.len);
        self.decode_body(&header, body).map(Some)
    }

    #[inline]
    fn read_header(&mut self, buffer: &[u8]) -> Result<Option<Header>, ProtocolError> {
        let Some((&first_byte, rest)) = buffer.split_first() else {
            self.needed = 2;
            return Ok(None);
        };
        let packet_type = self.check_first_byte(first_byte)?;
        let Variable::Complete { value, len, minimal } = variable(rest)? else {
            self.needed = 1;
            return Ok(None);
        };
        // MQTT 3.1 and 3.1.1 do not have this rule. [MQTT-1.5.5-1]
        if !minimal && self.version == Some(ProtocolVersion::V5) {
            return Err(ProtocolError::malformed("a length is not in its shortest form"));
        }
        let header = Header {
            first_byte,
            packet_type,
            len: 1 + len,
            remaining_len: value as usize,
            minimal,
        };
        if header.len + header.remaining_len > self.limits.packet_size_max as usize {
            return Err(ProtocolError::beyond(
                Limit::PacketSize,
                ReasonCode::PacketTooLarge,
                "packet larger than the maximum packet size",
            ));
        }
        Ok(Some(header))
    }

    /// Checks type, direction and flags of a packet. [MQTT-2.1.3-1]
    #[inline]
    fn check_first_byte(&self, byte: u8) -> Result<PacketType, ProtocolError> {
        let Some(packet_type) = PacketType::from_first_byte(byte) else {
            return Err(ProtocolError::malformed("packet type 0"));
        };
        let flags_are_valid = match (packet_type, self.version) {
            (PacketType::Publish, _) => true,
            // MQTT 3.1 sends these packets with QoS 1, and with DUP when they are repeated.
            (
                PacketType::PubRel | PacketType::Subscribe | PacketType::Unsubscribe,
                Some(ProtocolVersion::V3_1),
            ) => byte & 0b0111 == 0b0010,
            _ => byte & 0x0F == packet_type.flags(),
        };
        self.check_direction(packet_type)?;
        if flags_are_valid {
            Ok(packet_type)
        } else {
            Err(ProtocolError::malformed("reserved flags of the fixed header"))
        }
    }

    #[inline]
    fn check_direction(&self, packet_type: PacketType) -> Result<(), ProtocolError> {
        use PacketType::*;
        let is_v5 = self.version == Some(ProtocolVersion::V5);
        match (self.version, packet_type) {
            (None, Connect) => Ok(()),
            // [MQTT-3.1.0-1]
            (None, _) => Err(ProtocolError::violation("the first packet is not CONNECT")),
            (Some(ProtocolVersion::V3_1 | ProtocolVersion::V3_1_1), Auth) => {
                Err(ProtocolError::malformed("packet type 15"))
            }
            (Some(_), Publish | PubAck | PubRec | PubRel | PubComp | Auth) => Ok(()),
            // [MQTT-3.1.0-2]
            (Some(_), Connect) => Err(ProtocolError::violation("CONNECT in an open connection")),
            (Some(_), Subscribe | Unsubscribe | PingReq) if self.role == Role::Server => Ok(()),
            (Some(_), ConnAck | SubAck | UnsubAck | PingResp) if self.role == Role::Client => Ok(()),
            (Some(_), Disconnect) if self.role == Role::Server || is_v5 => Ok(()),
            _ => Err(ProtocolError::violation(
                "packet type not allowed in this direction",
            )),
        }
    }

    #[inline(always)]
    fn decode_body(&mut self, header: &Header, body: Bytes) -> Result<Packet, ProtocolError> {
        let Some(version) = self.version else {
            return self.decode_connect(header, &body);
        };
        let context = Context {
            version,
            limits: self.limits,
            from_server: self.role == Role::Client,
        };
        let context = &context;
        let acknowledgement = || Acknowledgement::decode(header.packet_type, &body, context);
        Ok(match header.packet_type {
            PacketType::Publish => Packet::Publish(publish::decode(header.first_byte, body, context)?),
            PacketType::PubAck => Packet::PubAck(acknowledgement()?),
            PacketType::PubRec => Packet::PubRec(acknowledgement()?),
            PacketType::PubRel => Packet::PubRel(acknowledgement()?),
            PacketType::PubComp => Packet::PubComp(acknowledgement()?),
            PacketType::Subscribe => Packet::Subscribe(Subscribe::decode(&copy(&body), context)?),
            PacketType::SubAck => Packet::SubAck(SubAck::decode(header.packet_type, &body, context)?),
            PacketType::Unsubscribe => Packet::Unsubscribe(Unsubscribe::decode(&copy(&body), context)?),
            PacketType::UnsubAck => Packet::UnsubAck(SubAck::decode(header.packet_type, &body, context)?),
            PacketType::ConnAck => Packet::ConnAck(Box::new(ConnAck::decode(&body, context)?)),
            PacketType::PingReq => without_body(&body, Packet::PingReq)?,
            PacketType::PingResp => without_body(&body, Packet::PingResp)?,
            PacketType::Disconnect => Packet::Disconnect(Disconnect::decode(&body, context)?),
            PacketType::Auth => Packet::Auth(Auth::decode(&body, context)?),
            PacketType::Connect => return Err(ProtocolError::violation("CONNECT in an open connection")),
        })
    }

    fn decode_connect(&mut self, header: &Header, body: &Bytes) -> Result<Packet, ProtocolError> {
        // The version is set even if the rest cannot be read, because the refusal has to be in a
        // version that the client understands.
        self.version = connect::version_for_answer(body);
        let connect = Connect::decode(&copy(body), self.limits, header.minimal)?;
        Ok(Packet::Connect(Box::new(connect)))
    }
}

/// Copies a packet whose strings are kept for long, so that they do not keep a whole read buffer
/// alive.
fn copy(body: &Bytes) -> Bytes {
    Bytes::copy_from_slice(body)
}

fn without_body(body: &Bytes, packet: Packet) -> Result<Packet, ProtocolError> {
    if body.is_empty() {
        Ok(packet)
    } else {
        Err(ProtocolError::malformed("PINGREQ or PINGRESP with a body"))
    }
}
