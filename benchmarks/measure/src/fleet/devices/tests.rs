//! Tests of one device against scripted answers, right and wrong.

use mqtt_codec::{Acknowledgement, ConnAck, DecodeLimits, Decoder, PacketId, ProtocolVersion, SubAck};

use super::*;

const NEW_SESSION: bool = false;
const SESSION_PRESENT: bool = true;

fn encoded(packet: &Packet) -> Bytes {
    harness::encoded(packet, ProtocolVersion::V5).unwrap()
}

fn connack(session_present: bool) -> Bytes {
    let connack = ConnAck::new(session_present, ReasonCode::Success);
    encoded(&Packet::ConnAck(Box::new(connack)))
}

fn connecting() -> Devices {
    let mut devices = Devices::new(1, 1);
    devices.backends[0].is_ready = true;
    devices.backends[0].is_linked = true;
    devices.switch_on();
    assert_eq!(sent_after(&mut devices, 0), "connect");
    devices
}

fn online() -> Devices {
    let mut devices = connecting();
    assert_eq!(
        answer(&mut devices, &connack(NEW_SESSION)),
        "subscribe, status/device-0"
    );
    let granted = vec![ReasonCode::GrantedQoS1; 2];
    let suback = SubAck::new(PacketId::new(SUBSCRIBE_ID).unwrap(), granted);
    answer(&mut devices, &encoded(&Packet::SubAck(suback)));
    assert_eq!(devices.online, 0);
    answer(&mut devices, &packets::puback(STATUS_ID));
    assert_eq!(devices.online, 1);
    devices
}

fn receive(devices: &mut Devices, kind: FrameKind, data: &[u8]) {
    let id = StreamId {
        device: 0,
        attempt: devices.table[0].attempt,
    };
    devices.on_frame(&Frame { kind, id, data });
}

/// Passes the bytes one by one, and returns the reaction.
fn answer(devices: &mut Devices, bytes: &[u8]) -> String {
    bytes
        .chunks(1)
        .for_each(|byte| receive(devices, FrameKind::Data, byte));
    sent_after(devices, 0)
}

fn sent_after(devices: &mut Devices, wait_ms: u32) -> String {
    devices.tick(devices.now_ms + wait_ms);
    let mut sent = Vec::new();
    wire::take_each(&mut devices.backends[0].output, |frame| {
        let mut decoder = Decoder::server(DecodeLimits::default());
        match frame.kind {
            FrameKind::Data => decoder.set_version(ProtocolVersion::V5),
            FrameKind::Close => sent.push("close".to_owned()),
            _ => {}
        }
        let mut bytes = Bytes::copy_from_slice(frame.data);
        while let Some(packet) = decoder.decode(&mut bytes).unwrap() {
            sent.push(match packet {
                Packet::Publish(publish) if publish.dup => "duplicate".to_owned(),
                Packet::Publish(publish) => publish.publication.topic().as_str().to_owned(),
                other => other.packet_type().name().to_lowercase(),
            });
        }
    });
    sent.join(", ")
}

#[test]
fn a_returning_device_repeats_its_report_and_does_not_subscribe() {
    let mut devices = online();
    devices.begin_round();
    assert_eq!(sent_after(&mut devices, 0), "reports/device-0");
    devices.backends[0].is_stopped = true;
    receive(&mut devices, FrameKind::Close, &[]);
    assert_eq!(sent_after(&mut devices, 1000), "close, connect");
    assert_eq!(
        answer(&mut devices, &connack(SESSION_PRESENT)),
        "status/device-0, duplicate"
    );
    assert_eq!(devices.left_in_round(), 1);
    answer(&mut devices, &packets::puback(REPORT_ID));
    assert_eq!(devices.left_in_round(), 0);
    assert!(devices.incidents.failures().is_empty());
}

#[test]
fn a_closed_connection_and_a_lost_session_are_failures() {
    let mut devices = online();
    receive(&mut devices, FrameKind::Close, &[]);
    sent_after(&mut devices, 1000);
    assert_eq!(
        answer(&mut devices, &connack(NEW_SESSION)),
        "subscribe, status/device-0"
    );
    assert_eq!(devices.incidents.failures().len(), 2);
}

#[test]
fn a_dropped_connect_is_repeated_and_given_up_after_ten_seconds() {
    let mut devices = connecting();
    receive(&mut devices, FrameKind::Dropped, &[]);
    assert_eq!(sent_after(&mut devices, 1000), "connect");
    assert_eq!(sent_after(&mut devices, 8999), "");
    assert_eq!(sent_after(&mut devices, 1), "close");
}

#[test]
fn a_refused_report_is_repeated_and_a_silent_device_pings() {
    let mut devices = online();
    devices.begin_round();
    sent_after(&mut devices, 0);
    let refusal = Acknowledgement::new(PacketId::new(REPORT_ID).unwrap(), ReasonCode::QuotaExceeded);
    answer(&mut devices, &encoded(&Packet::PubAck(refusal)));
    assert_eq!(devices.acknowledged_reports(), [0]);
    assert_eq!(sent_after(&mut devices, RETRY_MS), "reports/device-0");
    assert_eq!(sent_after(&mut devices, KEEP_ALIVE_MS), "pingreq");
}

#[test]
fn a_duplicate_does_not_hide_a_missing_broadcast() {
    let mut devices = online();
    let broadcast = packets::publish(7, 0, BROADCAST_TOPIC, &[1]);
    assert_eq!(answer(&mut devices, &broadcast.repeat(2)), "puback, puback");
    assert_eq!(devices.without_broadcast(0), 1);
    assert_eq!(devices.without_broadcast(1), 0);
}
