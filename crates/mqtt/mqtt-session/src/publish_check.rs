//! The checks of a PUBLISH, for clients and for messages that arrive without a connection.

use mqtt_codec::{
    DecodeLimits, Decoder, Limit, Packet, PacketId, ProtocolVersion, Publication, Publish, QoS, ReasonCode,
    WriteQueue, encode,
};

use crate::{ProtocolError, ServerLimits};

impl ServerLimits {
    /// Checks a client's PUBLISH against the features of the server.
    pub(crate) fn check_publish(&self, publish: &Publish) -> Result<(), ProtocolError> {
        if publish.qos > self.maximum_qos {
            return Err(ProtocolError::new(
                ReasonCode::QoSNotSupported,
                "QoS above Maximum QoS",
            )); // [MQTT-3.2.2-11]
        }
        if publish.retain && !self.retain_available {
            return Err(ProtocolError::new(
                ReasonCode::RetainNotSupported,
                "retain is not available",
            )); // [MQTT-3.2.2-14]
        }
        if !publish.subscription_ids.is_empty() {
            // [MQTT-3.3.4-6]
            return Err(ProtocolError::violation(
                "subscription identifier in a PUBLISH from a client",
            ));
        }
        Ok(())
    }

    /// Checks a message against the limits on its topic and its user properties.
    #[inline]
    pub(crate) fn check_limits(
        &self,
        publication: &Publication,
        user_properties_max: u16,
    ) -> Result<(), ProtocolError> {
        let topic = publication.topic();
        let length = topic.as_str().len();
        let invalid = |limit, detail| Err(ProtocolError::beyond(limit, ReasonCode::TopicNameInvalid, detail));
        // Each level but the first needs a byte, so most names are too short to exceed the limit.
        if length >= self.topic_levels_max && topic.levels() > self.topic_levels_max {
            return invalid(Limit::TopicLevels, "topic name with too many levels");
        }
        if length > self.topic_bytes_max {
            return invalid(Limit::TopicBytes, "topic is too long");
        }
        if publication.exceeds_user_properties(user_properties_max) {
            let detail = "too many user properties";
            return Err(ProtocolError::beyond(
                Limit::UserProperties,
                ReasonCode::QuotaExceeded,
                detail,
            ));
        }
        Ok(())
    }

    /// Checks a message that has not arrived in a packet like a client's PUBLISH. Returns it as it
    /// would have been received.
    ///
    /// # Errors
    /// A client that sent it would be refused for this reason.
    pub fn check_message(
        &self,
        (publication, qos, retain): (Publication, QoS, bool),
        limits: DecodeLimits,
    ) -> Result<Publication, ProtocolError> {
        let publish = Publish {
            qos,
            retain,
            ..as_received(publication, limits)?
        };
        self.check_limits(&publish.publication, limits.user_properties_max)?;
        self.check_publish(&publish)?;
        if self.validate_payload_format && !has_valid_payload_format(&publish.publication) {
            return Err(ProtocolError::new(
                ReasonCode::PayloadFormatInvalid,
                "payload is not UTF-8",
            ));
        }
        Ok(publish.publication)
    }
}

/// Encodes a message as an MQTT 5.0 PUBLISH, and decodes it like a client's. The decoder alone
/// knows which text and which properties are legal.
///
/// # Errors
/// The packet is malformed, or too large.
pub fn as_received(publication: Publication, limits: DecodeLimits) -> Result<Publish, ProtocolError> {
    let packet = Packet::Publish(Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        packet_id: PacketId::new(1),
        topic_alias: None,
        subscription_ids: Vec::new(),
        publication,
    });
    let mut out = WriteQueue::new();
    encode(&packet, ProtocolVersion::V5, &mut out).map_err(|_| {
        ProtocolError::beyond(
            Limit::PacketSize,
            ReasonCode::PacketTooLarge,
            "packet is too large",
        )
    })?;
    let mut decoder = Decoder::server(limits);
    decoder.set_version(ProtocolVersion::V5);
    match decoder.decode(&mut out.copy_behind(0))? {
        Some(Packet::Publish(publish)) => Ok(publish),
        _ => Err(ProtocolError::violation("the message is incomplete")),
    }
}

/// Whether the payload is valid UTF-8, if it is declared to be.
pub(crate) fn has_valid_payload_format(publication: &Publication) -> bool {
    publication.properties().payload_format_indicator != Some(true)
        || std::str::from_utf8(publication.payload_slice()).is_ok()
}
