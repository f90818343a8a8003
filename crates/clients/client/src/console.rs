//! Warnings and the packet trace on standard error, and text that is safe for terminals.

use std::fmt::{Display, Write as _};
use std::io::{self, Write as _};

use mqtt_codec::{Packet, PacketId};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Console {
    pub(crate) quiet: bool,
    pub(crate) debug: bool,
}

impl Console {
    pub(crate) fn warn(self, text: impl Display) {
        if !self.quiet {
            print_line(&format!("flotilla: {text}"));
        }
    }

    pub(crate) fn debug(self, text: impl Display) {
        if self.debug {
            print_line(&text.to_string());
        }
    }

    pub(crate) fn trace(self, direction: &str, packet: &Packet) {
        if self.debug {
            let name = packet.packet_type().name().to_uppercase();
            print_line(format!("{direction} {name} {}", details(packet)).trim_end());
        }
    }
}

fn print_line(text: &str) {
    // A closed standard error must not stop the messages.
    let _ = io::stderr().write_all((printable(text.as_bytes(), &[]) + "\n").as_bytes());
}

/// Escapes invalid UTF-8, and control characters and direction marks other than `kept`. JSON stays
/// valid.
pub(crate) fn printable(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    // Writing to a String cannot fail.
    for chunk in bytes.utf8_chunks() {
        text.push_str(&text_file::escape(chunk.valid(), kept));
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// The main fields of a packet. Passwords and payloads are left out.
fn details(packet: &Packet) -> String {
    match packet {
        Packet::Connect(connect) => format!(
            "version={} client={:?} clean={} keepalive={} expiry={}",
            connect.version,
            connect.client_id,
            connect.clean_start,
            connect.keep_alive,
            connect.properties.session_expiry_interval.unwrap_or(0)
        ),
        Packet::ConnAck(ack) => format!("{:?} session_present={}", ack.reason_code, ack.session_present),
        Packet::Publish(publish) => format!(
            "id={} topic={:?} qos={} retain={} dup={} bytes={}",
            publish.packet_id.map_or(0, PacketId::get),
            publish.publication.topic().as_str(),
            publish.qos as u8,
            publish.retain,
            publish.dup,
            publish.publication.payload_len()
        ),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            format!("id={} {:?}", ack.packet_id, ack.reason_code)
        }
        Packet::Subscribe(request) => {
            let filters: Vec<_> = request.filters.iter().map(|entry| &entry.filter).collect();
            format!("id={} {filters:?}", request.packet_id)
        }
        Packet::Unsubscribe(request) => format!("id={} {:?}", request.packet_id, request.filters),
        Packet::SubAck(ack) => format!("id={} {:?}", ack.packet_id, ack.reason_codes),
        Packet::UnsubAck(ack) => format!("id={} {:?}", ack.packet_id, ack.reason_codes),
        Packet::Disconnect(disconnect) => format!("{:?}", disconnect.reason_code),
        Packet::PingReq | Packet::PingResp | Packet::Auth(_) => String::new(),
    }
}
