//! CONNECT and CONNACK: the terms of an accepted connection, or the reason why there is none.

use std::num::NonZeroU16;
use std::time::Duration;

use bytestring::ByteString;
use mqtt_codec::{ConnAck, Connect, PACKET_SIZE_MAX, Packet, QoS};

use super::Connection;

/// The terms of a successful CONNACK. Absent properties have the defaults of the standard.
#[derive(Debug)]
pub struct Accepted {
    /// Whether the broker has resumed a session.
    pub session_present: bool,
    /// The client id, if the broker has chosen it.
    pub assigned_client_id: Option<ByteString>,
    /// The keep alive that the broker demands, or else the requested one. Zero: none.
    pub keep_alive: Duration,
    /// Most unacknowledged QoS 1 and 2 messages that the broker takes.
    pub receive_maximum: u16,
    /// Size of the largest packet that the broker takes.
    pub packet_size_max: u32,
    /// The highest QoS that the broker takes.
    pub qos_max: QoS,
    /// Whether the broker takes retained messages.
    pub retain_available: bool,
}

/// The reason why a CONNECT was not accepted. Each caller explains it in the terms of its settings.
#[derive(Debug)]
pub enum HandshakeError {
    /// The connection has failed before an answer.
    Broken(anyhow::Error),
    /// The CONNACK has an error code.
    Refused(Box<ConnAck>),
    /// The answer is not CONNACK.
    Unexpected(Box<Packet>),
}

impl Connection {
    /// Sends CONNECT, and waits for the answer. The caller limits the time.
    pub async fn handshake(&mut self, connect: Connect) -> Result<Accepted, HandshakeError> {
        let keep_alive_s = connect.keep_alive;
        let connect = Packet::Connect(Box::new(connect));
        self.send(&connect).await.map_err(HandshakeError::Broken)?;
        let answer = self.receive().await.map_err(HandshakeError::Broken)?;
        Accepted::from_answer(answer, keep_alive_s)
    }
}

impl Accepted {
    /// Reads the answer to a CONNECT that has requested this keep alive.
    pub(crate) fn from_answer(answer: Packet, keep_alive_s: u16) -> Result<Self, HandshakeError> {
        let Packet::ConnAck(ack) = answer else {
            return Err(HandshakeError::Unexpected(Box::new(answer)));
        };
        if ack.reason_code.is_error() {
            return Err(HandshakeError::Refused(ack));
        }
        let properties = ack.properties;
        let keep_alive_s = properties.server_keep_alive.unwrap_or(keep_alive_s);
        Ok(Self {
            session_present: ack.session_present,
            assigned_client_id: properties.assigned_client_identifier,
            keep_alive: Duration::from_secs(keep_alive_s.into()),
            receive_maximum: properties.receive_maximum.map_or(u16::MAX, NonZeroU16::get),
            packet_size_max: properties.maximum_packet_size.unwrap_or(PACKET_SIZE_MAX),
            qos_max: properties.maximum_qos.unwrap_or(QoS::ExactlyOnce),
            retain_available: properties.retain_available.unwrap_or(true),
        })
    }
}
