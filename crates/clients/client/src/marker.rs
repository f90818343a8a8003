//! The marker of `sub --snapshot`: a message that the client publishes to itself. It returns after
//! all retained and queued messages.

use bytes::Bytes;
use mqtt_codec::{Acknowledgement, Packet, PacketId, Publication, QoS, ReasonCode};
use mqtt_topic::TopicName;

use crate::failure::Failure;
use crate::link::Link;
use crate::net::new_publish;
use crate::refusal;

const TOPIC_PREFIX: &str = "flotilla/markers/";
const PACKET_ID: u16 = 3;

pub(crate) struct Marker {
    topic: TopicName,
    /// It differs each time, so that no other client's or earlier connection's marker counts.
    payload: String,
    awaits_puback: bool,
}

fn random_text() -> String {
    format!("{:016x}", rand::random::<u64>())
}

impl Marker {
    /// The default topic has the client id if there is one, so that a session that outlives an
    /// interrupted command keeps no further subscription.
    pub(crate) fn new(topic: Option<&TopicName>, client_id: Option<&str>) -> Self {
        let below_prefix = |name: &str| TopicName::parse(format!("{TOPIC_PREFIX}{name}").into()).ok();
        let topic = topic.cloned().or_else(|| below_prefix(client_id?));
        Self {
            topic: topic
                .or_else(|| below_prefix(&random_text()))
                .expect("hexadecimal digits are valid in a topic"),
            payload: random_text(),
            awaits_puback: false,
        }
    }

    pub(crate) fn topic(&self) -> &str {
        self.topic.as_str()
    }

    pub(crate) fn awaits_answer(&self) -> bool {
        self.awaits_puback
    }

    /// Forgets the marker of the previous connection.
    pub(crate) fn reset(&mut self) {
        self.payload = random_text();
        self.awaits_puback = false;
    }

    /// Publishes it. The subscriptions must be acknowledged.
    pub(crate) fn send(&mut self, link: &mut Link) -> Result<(), Failure> {
        let qos = link.accepted.qos_max.min(QoS::AtLeastOnce);
        self.awaits_puback = qos != QoS::AtMostOnce;
        // Otherwise the broker's default expiry could end it before a long download does.
        let expiry_s = Some(u32::MAX);
        let payload = self.payload.clone().into();
        let publication = Publication::with_properties(self.topic.clone(), Bytes::new(), expiry_s, payload);
        let packet_id = PacketId::new(PACKET_ID).filter(|_| self.awaits_puback);
        link.send(&Packet::Publish(new_publish(publication, qos, false, packet_id)))
    }

    /// Handles a PUBACK. Returns false if it is for another message.
    pub(crate) fn check_puback(&mut self, ack: &Acknowledgement) -> Result<bool, Failure> {
        if ack.packet_id.get() != PACKET_ID {
            return Ok(false);
        }
        self.awaits_puback = false;
        if ack.reason_code == ReasonCode::Success {
            return Ok(true);
        }
        let request = self.request("the marker");
        Err(refusal::of_request(
            &request,
            ack.reason_code,
            ack.reason_string.as_deref(),
        ))
    }

    /// Names a request about the marker in an error.
    pub(crate) fn request(&self, name: &str) -> String {
        format!(
            "{name} of --snapshot on \"{}\" (choose another topic with --marker)",
            self.topic
        )
    }

    /// Whether a message is a marker of any client, and so is not printed.
    pub(crate) fn hides(&self, message: &Publication) -> bool {
        *message.topic() == self.topic || message.topic().as_str().starts_with(TOPIC_PREFIX)
    }

    /// Whether a message is the one that this connection has sent.
    pub(crate) fn is(&self, message: &Publication) -> bool {
        *message.topic() == self.topic && message.payload_slice() == self.payload.as_bytes()
    }
}
