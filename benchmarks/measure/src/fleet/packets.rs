//! The MQTT 5.0 packets of a run. They are written directly, because the generator shares its cores
//! with the nodes. All messages and subscriptions have QoS 1.

use mqtt_codec::{DecodeLimits, Decoder, ProtocolVersion};

pub(super) const BROADCAST_TOPIC: &str = "fleet/commands";
pub(super) const PINGREQ: [u8; 2] = [0xC0, 0];
/// Flags of a PUBLISH.
pub(super) const RETAIN: u8 = 0x01;
pub(super) const DUP: u8 = 0x08;
pub(super) const KEEP_ALIVE_S: u16 = 300;
/// Properties with a Session Expiry Interval of one day.
const PERSISTENT: &[u8] = &[5, 0x11, 0, 1, 0x51, 0x80];
const NO_PROPERTIES: &[u8] = &[0];
const PROTOCOL: &[u8] = b"\0\x04MQTT\x05";

pub(super) fn decoder() -> Decoder {
    Decoder::client(ProtocolVersion::V5, DecodeLimits::default())
}

/// The number of the device at the end of a topic.
pub(super) fn device_of(topic: &str) -> Option<usize> {
    topic.rsplit_once("/device-")?.1.parse().ok()
}

/// A CONNECT with a persistent session and the retained will "offline".
pub(super) fn connect_device(device: u32) -> Vec<u8> {
    const RETAINED_WILL: u8 = 0x2C;
    let topic = format!("status/device-{device}");
    PacketWriter::new(0x10)
        .bytes(PROTOCOL)
        .bytes(&[RETAINED_WILL])
        .number(KEEP_ALIVE_S)
        .bytes(PERSISTENT)
        .text(&topic["status/".len()..])
        .bytes(NO_PROPERTIES)
        .text(&topic)
        .text("offline")
        .finish()
}

/// A CONNECT without a will and a keep alive.
pub(super) fn connect(client_id: &str, is_persistent: bool) -> Vec<u8> {
    const CLEAN_START: u8 = 0x02;
    PacketWriter::new(0x10)
        .bytes(PROTOCOL)
        .bytes(&[if is_persistent { 0 } else { CLEAN_START }])
        .number(0)
        .bytes(if is_persistent { PERSISTENT } else { NO_PROPERTIES })
        .text(client_id)
        .finish()
}

pub(super) fn subscribe(packet_id: u16, filters: &[&str]) -> Vec<u8> {
    let mut packet = PacketWriter::new(0x82).number(packet_id).bytes(NO_PROPERTIES);
    for filter in filters {
        packet = packet.text(filter).bytes(&[1]);
    }
    packet.finish()
}

pub(super) fn publish(packet_id: u16, flags: u8, topic: &str, payload: &[u8]) -> Vec<u8> {
    let head = PacketWriter::new(0x32 | flags).text(topic).number(packet_id);
    head.bytes(NO_PROPERTIES).bytes(payload).finish()
}

pub(super) fn puback(packet_id: u16) -> [u8; 4] {
    let [high, low] = packet_id.to_be_bytes();
    [0x40, 2, high, low]
}

/// A packet whose length fits in one byte.
struct PacketWriter(Vec<u8>);

impl PacketWriter {
    fn new(first_byte: u8) -> Self {
        Self(Vec::with_capacity(128)).bytes(&[first_byte, 0])
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn number(self, number: u16) -> Self {
        self.bytes(&number.to_be_bytes())
    }

    fn text(self, text: &str) -> Self {
        self.number(text.len() as u16).bytes(text.as_bytes())
    }

    fn finish(mut self) -> Vec<u8> {
        let length = self.0.len() - 2;
        assert!(length < 128, "the packet is too long");
        self.0[1] = length as u8;
        self.0
    }
}
