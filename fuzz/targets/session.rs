//! A client that sends arbitrary packets to the session state machine, while the broker answers
//! every action.
#![no_main]

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use libfuzzer_sys::fuzz_target;
use mqtt_codec::{DecodeLimits, Decoder, Packet, QoS, ReasonCode, WriteQueue};
use mqtt_session::{Action, Delivery, Handshake, ResumedSession, ServerLimits, Session};

/// The broker stops reading from a client with this many unanswered messages.
const BROKER_STOPS_READING: usize = 64;

fuzz_target!(|bytes: &[u8]| {
    let Some((flags, stream)) = bytes.split_first() else {
        return;
    };
    let mut decoder = Decoder::server(DecodeLimits::default());
    let mut stream = Bytes::copy_from_slice(stream);
    let Ok(Some(Packet::Connect(connect))) = decoder.decode(&mut stream) else {
        return;
    };
    let limits = Arc::new(limits());
    let Ok(handshake) = Handshake::new(&connect, &limits, || ByteString::from_static("assigned")) else {
        return;
    };
    let resumed = (flags & 1 == 1).then(ResumedSession::default);
    let mut session = Session::new(&handshake, Arc::clone(&limits), resumed, 0);
    converse(&mut session, &mut decoder, stream);
    assert!(
        session.in_flight() <= usize::from(handshake.window),
        "more under way than the client allows"
    );
});

fn converse(session: &mut Session, decoder: &mut Decoder, mut stream: Bytes) {
    let (mut out, mut now_ms) = (WriteQueue::new(), 0);
    while let Ok(Some(packet)) = decoder.decode(&mut stream) {
        now_ms += 10;
        let Ok(action) = session.handle(packet, now_ms, &mut out) else {
            session.refuse(ReasonCode::ProtocolError, None, &mut out);
            return;
        };
        if let Some(action) = action {
            answer(session, action, now_ms, &mut out);
        }
        while session.send_next(now_ms, &mut out).is_some() {}
        out.clear();
        if session.unacknowledged() > BROKER_STOPS_READING {
            return;
        }
    }
}

/// Answers an action at once, which a real broker does later. Everything published is delivered to
/// its publisher.
fn answer(session: &mut Session, action: Action, now_ms: u64, out: &mut WriteQueue) {
    match action {
        Action::Publish {
            publication,
            qos,
            retain,
            packet_id,
        } => {
            let expires_at = publication
                .message_expiry_interval()
                .map(|seconds| now_ms + u64::from(seconds) * 10);
            let subscription_ids = [1].into_iter().collect();
            let delivery = Delivery {
                publication,
                qos,
                retain,
                subscription_ids,
                expires_at,
                share: None,
            };
            if !session.is_durable() || qos == QoS::AtMostOnce {
                session.deliver(delivery, now_ms, out);
            } else if session.send_quota() > 0 {
                session.send_durable(session.next_sequence(), &delivery, now_ms, out);
            }
            // Messages whose packet id is divisible by three stay unanswered, so that the receive
            // quota is used up.
            if let Some(packet_id) = packet_id.filter(|id| id.get() % 3 != 0) {
                session.publish_done(packet_id, ReasonCode::Success, out);
            }
        }
        Action::UnknownAlias(packet_id) | Action::BeyondLimit(packet_id, _) | Action::Overrun(packet_id) => {
            session.publish_done(packet_id, ReasonCode::UnspecifiedError, out);
        }
        Action::Release(packet_id) => session.released(packet_id, out),
        Action::StorePubRec(sequence) => session.pubrec_stored(sequence, out),
        Action::Refused(..) => {}
        Action::Subscribe(request) => {
            session.subscribed(
                request.packets[0].0,
                vec![ReasonCode::Success; request.entries.len()],
                out,
            );
        }
        Action::Unsubscribe(packet) => {
            session.unsubscribed(
                packet.packet_id,
                vec![ReasonCode::Success; packet.filters.len()],
                out,
            );
        }
        Action::Authenticate(_) | Action::Disconnect(_) => {}
    }
}

fn limits() -> ServerLimits {
    ServerLimits {
        receive_maximum: 8,
        in_flight_max: 8,
        in_flight_min: 8,
        packet_size_max: 1 << 20,
        topic_alias_maximum: 4,
        offers_aliases_to_all: true,
        user_properties_max: 4,
        topic_levels_max: 16,
        topic_bytes_max: 200,
        client_id_bytes_max: 64,
        session_expiry_max: 3600,
        will_delay_max: 3600,
        keep_alive_max: 0,
        maximum_qos: QoS::ExactlyOnce,
        retain_available: true,
        wildcard_subscription_available: true,
        shared_subscription_available: true,
        subscription_identifiers_available: true,
        queue_messages_max: 10,
        queue_bytes_max: 1000,
        drop_oldest: true,
        validate_payload_format: true,
    }
}
