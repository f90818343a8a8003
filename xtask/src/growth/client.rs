//! A client for MQTT 3.1.1 with the few packets that a load needs. It waits for each answer.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// Longest time to wait for an answer. After it the client counts as not served.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Most messages in flight.
const WINDOW: usize = 500;

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const SUBACK: u8 = 9;

pub(super) struct Client(TcpStream);

impl Client {
    /// Connects. `clean` removes an existing session and creates none.
    pub(super) fn connect(address: SocketAddr, id: &str, clean: bool) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, ANSWER_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        let mut client = Self(stream);
        let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', 4, if clean { 2 } else { 0 }, 0, 0];
        put_text(&mut body, id);
        client.send(&packet(0x10, &body))?;
        let answer = client.expect(CONNACK)?;
        ensure!(answer.get(1) == Some(&0), "{id} was refused: {answer:?}");
        Ok(client)
    }

    pub(super) fn disconnect(mut self) -> Result<()> {
        self.send(&packet(0xe0, &[]))?;
        // The broker closes the connection when it has read the DISCONNECT.
        let _ = self.0.read(&mut [0]);
        Ok(())
    }

    /// Subscribes with QoS 1.
    pub(super) fn subscribe(&mut self, filters: &[String]) -> Result<()> {
        let mut body = vec![0, 1];
        for filter in filters {
            put_text(&mut body, filter);
            body.push(1);
        }
        self.send(&packet(0x82, &body))?;
        let answer = self.expect(SUBACK)?;
        ensure!(answer[2..].iter().all(|code| *code == 1), "a filter was refused");
        Ok(())
    }

    /// Publishes with QoS 1, many messages at a time, and waits until all are acknowledged.
    pub(super) fn publish_all(
        &mut self,
        topics: impl Iterator<Item = String>,
        payload: &[u8],
        retain: bool,
    ) -> Result<()> {
        let mut topics = topics.peekable();
        while topics.peek().is_some() {
            let mut packets = Vec::new();
            let mut sent = 0_u16;
            for topic in topics.by_ref().take(WINDOW) {
                sent += 1;
                packets.extend(publish(&topic, sent, payload, retain));
            }
            self.send(&packets)?;
            for _ in 0..sent {
                self.expect(PUBACK)?;
            }
        }
        Ok(())
    }

    /// Publishes to a topic to which this client is subscribed, and waits for the message and its
    /// PUBACK.
    pub(super) fn publish_to_itself(&mut self, topic: &str) -> Result<()> {
        self.send(&publish(topic, 1, b"mine", false))?;
        let (mut is_acknowledged, mut is_delivered) = (false, false);
        while !(is_acknowledged && is_delivered) {
            let (kind, body) = self.receive()?;
            is_acknowledged |= kind == PUBACK;
            if kind == PUBLISH {
                is_delivered = true;
                let topic_end = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
                let packet_id = body
                    .get(topic_end..topic_end + 2)
                    .context("a PUBLISH without a packet id")?;
                self.send(&packet(0x40, packet_id))?;
            }
        }
        Ok(())
    }

    fn expect(&mut self, wanted: u8) -> Result<Vec<u8>> {
        let (kind, body) = self.receive()?;
        ensure!(kind == wanted, "packet {kind} came instead of {wanted}");
        Ok(body)
    }

    /// Type and body of the next packet.
    fn receive(&mut self) -> Result<(u8, Vec<u8>)> {
        let first = self.byte()?;
        let (mut length, mut shift) = (0, 0);
        loop {
            let byte = self.byte()?;
            length |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 || shift > 21 {
                break;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        Ok((first >> 4, body))
    }

    fn byte(&mut self) -> Result<u8> {
        let mut byte = [0];
        self.0.read_exact(&mut byte).context("no answer")?;
        Ok(byte[0])
    }

    fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.write_all(bytes).context("the node does not read")
    }
}

fn publish(topic: &str, packet_id: u16, payload: &[u8], retain: bool) -> Vec<u8> {
    let mut body = Vec::new();
    put_text(&mut body, topic);
    body.extend(packet_id.to_be_bytes());
    body.extend(payload);
    packet(0x32 | u8::from(retain), &body)
}

fn put_text(body: &mut Vec<u8>, text: &str) {
    body.extend((text.len() as u16).to_be_bytes());
    body.extend(text.as_bytes());
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    let mut length = body.len();
    loop {
        let more = length >= 0x80;
        packet.push((length % 0x80) as u8 | u8::from(more) << 7);
        length /= 0x80;
        if !more {
            break;
        }
    }
    packet.extend(body);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_take_as_many_bytes_as_they_need() {
        assert_eq!(packet(0xe0, &[]), [0xe0, 0]);
        assert_eq!(packet(0x30, &[7; 127])[..3], [0x30, 127, 7]);
        assert_eq!(packet(0x30, &[7; 321])[..4], [0x30, 0xc1, 2, 7]);
    }

    #[test]
    fn publish_encodes_topic_packet_id_and_payload() {
        let retained = publish("a/b", 258, b"x", true);
        assert_eq!(retained, [0x33, 8, 0, 3, b'a', b'/', b'b', 1, 2, b'x']);
    }
}
