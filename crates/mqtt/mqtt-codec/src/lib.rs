//! The MQTT wire format: decodes and encodes packets of MQTT 3.1, 3.1.1 and 5.0, for servers and
//! clients.
//!
//! This crate does no I/O and keeps no session. A [`Decoder`] takes packets from the front of a
//! buffer; [`encode`] and [`encode_publish`] append them to a [`WriteQueue`]. A decoded packet is
//! well-formed and obeys every rule that can be checked from the packet, its version and its
//! direction. Rules that depend on earlier packets are checked by the session.
//!
//! Section numbers refer to the MQTT 5.0 specification.

mod auth;
mod connack;
mod connect;
mod decoder;
mod disconnect;
mod encode;
mod error;
mod packet;
mod properties;
mod puback;
mod publication;
mod publish;
mod publish_start;
mod reader;
mod reason_code;
mod sink;
mod suback;
mod subscribe;
mod text;
mod types;
mod unsubscribe;
mod write_queue;

pub use auth::Auth;
pub use connack::{ConnAck, ConnAckProperties};
pub use connect::{Connect, ConnectProperties, Will};
pub use decoder::{DecodeLimits, Decoder};
pub use disconnect::Disconnect;
pub use encode::{encode, encoded_len};
pub use error::{EncodeError, Limit, ProtocolError};
pub use packet::{Packet, PacketCounts, PacketType};
pub use puback::Acknowledgement;
pub use publication::{MessageProperties, Publication};
pub use publish::{Publish, PublishHead, SubscriptionIds, encode_publish, publish_len};
pub use publish_start::PublishStart;
pub use reason_code::ReasonCode;
pub use suback::{SubAck, UnsubAck};
pub use subscribe::{FILTERS_MAX, RetainHandling, Subscribe, SubscribeFilter, SubscriptionOptions};
pub use text::{has_disallowed, is_disallowed};
pub use types::{PacketId, ProtocolVersion, QoS, UserProperties};
pub use unsubscribe::Unsubscribe;
pub use write_queue::WriteQueue;

/// The largest packet in MQTT: a fixed header of 5 bytes and a remaining length of 268,435,455.
/// (2.1.4)
pub const PACKET_SIZE_MAX: u32 = 5 + sink::VARIABLE_BYTE_INTEGER_MAX;
