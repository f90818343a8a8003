//! A remote broker with one session, to which a bridge subscribes. It outlives all nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use harness::{Message, encoded};
use mqtt_codec::{ConnAck, DecodeLimits, Decoder, Packet, PacketId, ProtocolVersion::V5, ReasonCode, SubAck};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

const WINDOW: usize = 20;
const LOOK: Duration = Duration::from_millis(100);
const LIMITS: DecodeLimits = DecodeLimits {
    packet_size_max: 1 << 16,
    user_properties_max: 16,
};

#[derive(Default)]
pub(super) struct Remote(Mutex<Session>);

#[derive(Default)]
struct Session {
    /// The topics and payloads of all retained messages so far.
    queue: Vec<(String, String)>,
    sent: usize,
    acknowledged: usize,
    is_subscribed: bool,
    /// The number of connections so far. The last one has the session.
    connections: u64,
}

impl Remote {
    pub(super) fn publish(&self, topic: String, payload: String) {
        self.0.lock().queue.push((topic, payload));
    }

    pub(super) fn end(&self) -> usize {
        self.0.lock().queue.len()
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.0.lock().acknowledged
    }

    /// Opens a connection. It is served on the caller's machine, and so ends with it.
    pub(super) fn dial(self: &Arc<Self>) -> DuplexStream {
        let (near, far) = duplex(1 << 16);
        tokio::spawn(Arc::clone(self).serve(far));
        near
    }

    async fn serve(self: Arc<Self>, mut stream: DuplexStream) -> Result<()> {
        let mut decoder = Decoder::server(LIMITS);
        let mut unread = Vec::new();
        let mut connection = None;
        loop {
            if let Ok(read) = timeout(LOOK, stream.read_buf(&mut unread)).await
                && read? == 0
            {
                return Ok(());
            }
            let mut input = std::mem::take(&mut unread).into();
            let mut answers = Vec::new();
            {
                let mut session = self.0.lock();
                if connection.is_some_and(|own| own != session.connections) {
                    return Ok(());
                }
                while let Some(packet) = decoder.decode(&mut input)? {
                    answers.extend(session.answer(packet));
                    connection = Some(session.connections);
                }
                while connection.is_some()
                    && let Some(message) = session.next_message()
                {
                    answers.push(message);
                }
            }
            unread = input.to_vec();
            for answer in answers {
                stream.write_all(&encoded(&answer, V5)?).await?;
            }
        }
    }
}

impl Session {
    fn answer(&mut self, packet: Packet) -> Option<Packet> {
        match packet {
            Packet::Connect(_) => {
                self.connections += 1;
                self.sent = self.acknowledged;
                Some(Packet::ConnAck(Box::new(ConnAck {
                    session_present: self.is_subscribed,
                    ..ConnAck::default()
                })))
            }
            Packet::Subscribe(subscribe) => {
                self.is_subscribed = true;
                Some(Packet::SubAck(SubAck {
                    packet_id: subscribe.packet_id,
                    reason_codes: vec![ReasonCode::GrantedQoS1; subscribe.filters.len()],
                    reason_string: None,
                    user_properties: Default::default(),
                }))
            }
            Packet::PubAck(ack) => {
                assert_eq!(
                    Some(ack.packet_id),
                    packet_id(self.acknowledged),
                    "a PUBACK is out of order"
                );
                self.acknowledged += 1;
                None
            }
            Packet::PingReq => Some(Packet::PingResp),
            _ => None,
        }
    }

    fn next_message(&mut self) -> Option<Packet> {
        if !self.is_subscribed || self.sent >= self.acknowledged + WINDOW {
            return None;
        }
        let (topic, payload) = self.queue.get(self.sent)?;
        let mut publish = Message::new(topic, payload).qos(1).retain().build();
        publish.packet_id = packet_id(self.sent);
        self.sent += 1;
        Some(Packet::Publish(publish))
    }
}

fn packet_id(place: usize) -> Option<PacketId> {
    PacketId::new((place % 60_000 + 1) as u16)
}
