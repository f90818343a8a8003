//! Checks a CONNECT and writes the CONNACK (MQTT 5.0 sections 3.1 and 3.2).

use bytestring::ByteString;
use mqtt_codec::{
    ConnAck, ConnAckProperties, Connect, Limit, Packet, ProtocolVersion, QoS, ReasonCode, WriteQueue, encode,
    encoded_len,
};

use crate::ProtocolError;
use crate::publish_check::has_valid_payload_format;

/// Features and limits of the server. MQTT 5.0 clients are told of all that CONNACK has a property
/// for.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// Receive Maximum in CONNACK: messages with QoS 1 and 2 that a client may have in flight.
    pub receive_maximum: u16,
    /// Messages that the server has in flight to a client, even if the client allows more.
    pub in_flight_max: u16,
    /// The first and smallest window of a client that states no Receive Maximum.
    pub in_flight_min: u16,
    /// Maximum size of a packet in bytes.
    pub packet_size_max: u32,
    /// Maximum number of topic aliases, in each direction.
    pub topic_alias_maximum: u16,
    /// Whether all clients may set aliases. Otherwise only those may that never repeat a message:
    /// some libraries repeat it with the alias of the earlier connection, and without its topic.
    pub offers_aliases_to_all: bool,
    /// Maximum number of user properties in a PUBLISH.
    pub user_properties_max: u16,
    /// Maximum number of levels in a topic.
    pub topic_levels_max: usize,
    /// Maximum length of a topic in bytes.
    pub topic_bytes_max: usize,
    /// Maximum length of a client id in bytes.
    pub client_id_bytes_max: usize,
    /// Maximum session expiry interval in seconds; `u32::MAX` for no maximum.
    pub session_expiry_max: u32,
    /// Maximum will delay in seconds.
    pub will_delay_max: u32,
    /// Maximum keep alive in seconds; 0 for no maximum.
    pub keep_alive_max: u16,
    /// The highest QoS that is accepted and granted.
    pub maximum_qos: QoS,
    /// Whether the server accepts retained messages.
    pub retain_available: bool,
    /// Whether the server accepts subscriptions with wildcards.
    pub wildcard_subscription_available: bool,
    /// Whether the server accepts shared subscriptions.
    pub shared_subscription_available: bool,
    /// Whether the server accepts subscription identifiers.
    pub subscription_identifiers_available: bool,
    /// Maximum number of messages queued in memory for a session that is not persistent.
    pub queue_messages_max: usize,
    /// Maximum size of that queue in bytes.
    pub queue_bytes_max: usize,
    /// Whether a full queue drops its oldest message. Otherwise it drops the new one.
    pub drop_oldest: bool,
    /// Whether payloads that are declared to be UTF-8 are checked.
    pub validate_payload_format: bool,
}

/// A valid CONNECT with the negotiated values.
#[derive(Clone, Debug)]
pub struct Handshake {
    /// The protocol version of the connection.
    pub version: ProtocolVersion,
    /// Whether the client is a mosquitto bridge.
    pub is_bridge: bool,
    /// The client id, sent by the client or assigned by the server.
    pub client_id: ByteString,
    /// Whether the server assigned the client id.
    pub assigned: bool,
    /// Clean Start, as sent by the client.
    pub clean_start: bool,
    /// Seconds that the session outlives the connection, limited by the server's maximum.
    pub session_expiry_interval: u32,
    /// Keep alive in seconds, limited by the server's maximum.
    pub keep_alive: u16,
    /// Send quota: the client's Receive Maximum, limited by the server's `in_flight_max`.
    pub window: u16,
    /// The same, or less if the client has stated no Receive Maximum.
    pub window_min: u16,
    /// The client's Maximum Packet Size; `u32::MAX` if it has none.
    pub client_packet_size_max: u32,
    /// Number of topic aliases that the server may set.
    pub client_topic_alias_maximum: u16,
    /// Whether the client accepts Reason Strings. [MQTT-3.1.2-29]
    pub problem_information: bool,
    /// Whether the client may set topic aliases.
    pub(crate) offers_aliases: bool,
    keep_alive_changed: bool,
    expiry_changed: bool,
    response_information: bool,
}

impl Handshake {
    /// Checks a CONNECT. If the client sent no client id, `fresh_id` creates one. [MQTT-3.1.3-6]
    ///
    /// # Errors
    /// The CONNECT is refused. The error has the reason code for the CONNACK.
    pub fn new(
        connect: &Connect,
        limits: &ServerLimits,
        fresh_id: impl FnOnce() -> ByteString,
    ) -> Result<Self, ProtocolError> {
        let v5 = connect.version == ProtocolVersion::V5;
        let assigned = connect.client_id.is_empty();
        if assigned && !connect.clean_start && !v5 {
            // [MQTT-3.1.3-8 of 3.1.1]
            return Err(ProtocolError::new(
                ReasonCode::ClientIdentifierNotValid,
                "empty client id needs clean session",
            ));
        }
        if connect.client_id.len() > limits.client_id_bytes_max {
            return Err(ProtocolError::beyond(
                Limit::ClientIdBytes,
                ReasonCode::ClientIdentifierNotValid,
                "client id is too long",
            ));
        }
        if let Some(will) = &connect.will {
            check_will(will, limits)?;
        }
        let properties = &connect.properties;
        let asked = match connect.version {
            ProtocolVersion::V5 => properties.session_expiry_interval.unwrap_or(0),
            _ if connect.clean_start => 0,
            _ => u32::MAX,
        };
        let session_expiry_interval = asked.min(limits.session_expiry_max);
        let exceeds = limits.keep_alive_max != 0
            && (connect.keep_alive == 0 || connect.keep_alive > limits.keep_alive_max);
        let keep_alive = if v5 && exceeds {
            limits.keep_alive_max
        } else {
            connect.keep_alive
        };
        let window = properties
            .receive_maximum
            .map_or(u16::MAX, u16::from)
            .min(limits.in_flight_max);
        Ok(Self {
            version: connect.version,
            is_bridge: connect.is_bridge,
            client_id: if assigned {
                fresh_id()
            } else if connect.password.is_some() || connect.will.is_some() {
                // A slice would keep the whole packet in memory, with its token and its will.
                ByteString::from(&*connect.client_id)
            } else {
                connect.client_id.clone()
            },
            assigned,
            clean_start: connect.clean_start,
            session_expiry_interval,
            keep_alive,
            window,
            window_min: properties
                .receive_maximum
                .map_or(limits.in_flight_min, u16::from)
                .min(window),
            client_packet_size_max: properties.maximum_packet_size.unwrap_or(u32::MAX),
            client_topic_alias_maximum: properties
                .topic_alias_maximum
                .unwrap_or(0)
                .min(limits.topic_alias_maximum),
            problem_information: properties.request_problem_information.unwrap_or(true),
            offers_aliases: limits.offers_aliases_to_all || (connect.clean_start && asked == 0),
            keep_alive_changed: keep_alive != connect.keep_alive,
            expiry_changed: v5 && session_expiry_interval != asked,
            response_information: properties.request_response_information.unwrap_or(false),
        })
    }

    /// Applies a maximum that is known only after the login.
    pub fn limit_session_expiry(&mut self, max: u32) {
        if self.session_expiry_interval > max {
            self.session_expiry_interval = max;
            self.expiry_changed = self.version == ProtocolVersion::V5;
        }
    }

    /// Creates the CONNACK that accepts the connection. It has every limit that differs from the
    /// default of the standard.
    pub fn accept(&self, session_present: bool, limits: &ServerLimits) -> ConnAck {
        let mut properties = ConnAckProperties::default();
        if self.version == ProtocolVersion::V5 {
            properties.session_expiry_interval = self.expiry_changed.then_some(self.session_expiry_interval);
            properties.receive_maximum = std::num::NonZeroU16::new(limits.receive_maximum);
            properties.maximum_qos = (limits.maximum_qos < QoS::ExactlyOnce).then_some(limits.maximum_qos);
            properties.retain_available = (!limits.retain_available).then_some(false);
            properties.maximum_packet_size = Some(limits.packet_size_max);
            properties.assigned_client_identifier = self.assigned.then(|| self.client_id.clone());
            properties.topic_alias_maximum = self.offers_aliases.then_some(limits.topic_alias_maximum);
            properties.wildcard_subscription_available =
                (!limits.wildcard_subscription_available).then_some(false);
            properties.subscription_identifiers_available =
                (!limits.subscription_identifiers_available).then_some(false);
            properties.shared_subscription_available =
                (!limits.shared_subscription_available).then_some(false);
            properties.server_keep_alive = self.keep_alive_changed.then_some(self.keep_alive);
            if self.response_information {
                properties.response_information = Some(format!("response/{}", self.client_id).into());
            }
        }
        ConnAck {
            session_present,
            reason_code: ReasonCode::Success,
            properties,
        }
    }

    /// Writes a CONNACK, leaving out properties until it fits the client's Maximum Packet Size.
    /// [MQTT-3.1.2-24]
    ///
    /// Returns `false` if it is too large even without them.
    pub fn write_connack(&self, mut connack: ConnAck, out: &mut WriteQueue) -> bool {
        let mut dispensable = OPTIONAL_PROPERTIES.iter();
        loop {
            let packet = Packet::ConnAck(Box::new(connack));
            let length = encoded_len(&packet, self.version);
            if length.is_ok_and(|length| length <= self.client_packet_size_max as usize) {
                return encode(&packet, self.version, out).is_ok();
            }
            let (Packet::ConnAck(too_large), Some(leave_out)) = (packet, dispensable.next()) else {
                return false;
            };
            connack = *too_large;
            leave_out(&mut connack.properties);
        }
    }
}

/// Steps that make a CONNACK smaller, the least harmful first. A client that is not told a limit
/// learns it when it exceeds it.
const OPTIONAL_PROPERTIES: [fn(&mut ConnAckProperties); 10] = [
    |properties| properties.reason_string = None,
    |properties| properties.user_properties.clear(),
    |properties| properties.response_information = None,
    |properties| properties.topic_alias_maximum = None,
    |properties| properties.receive_maximum = None,
    |properties| properties.maximum_packet_size = None,
    |properties| properties.subscription_identifiers_available = None,
    |properties| properties.shared_subscription_available = None,
    |properties| properties.wildcard_subscription_available = None,
    |properties| properties.retain_available = None,
];

fn check_will(will: &mqtt_codec::Will, limits: &ServerLimits) -> Result<(), ProtocolError> {
    if will.qos > limits.maximum_qos {
        return Err(ProtocolError::new(
            ReasonCode::QoSNotSupported,
            "will QoS above Maximum QoS",
        )); // [MQTT-3.2.2-12]
    }
    if will.retain && !limits.retain_available {
        return Err(ProtocolError::new(
            ReasonCode::RetainNotSupported,
            "retained will, and retain is not available",
        ));
    }
    let topic = will.publication.topic();
    let refused = ProtocolError::new(ReasonCode::TopicNameInvalid, "will topic is not accepted");
    if topic.as_str().is_empty() || topic.is_reserved() {
        return Err(refused);
    }
    for (limit, is_exceeded) in [
        (Limit::TopicLevels, topic.levels() > limits.topic_levels_max),
        (Limit::TopicBytes, topic.as_str().len() > limits.topic_bytes_max),
    ] {
        if is_exceeded {
            return Err(ProtocolError {
                limit: Some(limit),
                ..refused
            });
        }
    }
    if limits.validate_payload_format && !has_valid_payload_format(&will.publication) {
        return Err(ProtocolError::new(
            ReasonCode::PayloadFormatInvalid,
            "will payload is not UTF-8",
        ));
    }
    Ok(())
}
