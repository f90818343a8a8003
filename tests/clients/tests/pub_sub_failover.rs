//! `flotilla pub` and `flotilla sub` when connections break: in a cluster, and at each step of a
//! QoS flow with a scripted broker.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{
    Acknowledgement, Cluster, ClusterOptions, ConnAck, Disconnect, LIMIT, Message, Packet, PacketId,
    ProtocolVersion, ReasonCode, SubAck, encoded,
};

use crate::support::TerminalClient as Client;

#[test]
fn qos_1_and_2_hold_when_the_node_is_killed() -> Result<()> {
    let mut cluster = Cluster::start(ClusterOptions::default())?;
    let hosts = [0, 1, 2]
        .map(|node| cluster.mqtt_addr(node).to_string())
        .join(",");
    let lines: String = (0..150).map(|number| format!("{number}\n")).collect();
    let mut pairs = Vec::new();
    for (topic, flags) in ["-q 1", "-q 2", "-q 2 -V 311 -c", "-q 2 -V 31 -c"]
        .iter()
        .enumerate()
    {
        let flags = format!("-h {hosts} -t {topic} {flags}");
        let subscriber = Client::subscribed(&format!("{flags} -i sub{topic}"))?;
        pairs.push((
            Client::start(&format!("pub {flags} -i pub{topic} -l"))?,
            subscriber,
        ));
    }
    for (publisher, _) in &mut pairs {
        publisher.feed(&lines)?;
    }
    for (_, subscriber) in &mut pairs {
        subscriber.prints("10\n")?;
    }
    cluster.kill9(0);
    for (index, (mut publisher, mut subscriber)) in pairs.into_iter().enumerate() {
        publisher.feed("end\n")?.exits(0, "reconnected")?;
        subscriber.prints("end\n")?;
        let output = subscriber.interrupt()?.exits(0, "reconnected")?;
        match index {
            0 => assert!(
                lines
                    .lines()
                    .all(|line| output.lines().any(|found| found == line))
            ),
            _ => assert_eq!(output, format!("{lines}end\n")),
        }
    }
    Client::start(&format!("pub -h {hosts} -t a -n -q 1"))?
        .exits(0, "connection refused")
        .map(drop)
}

// First bytes of the client's packets.
const CONNECT: u8 = 0x10;
const PUBLISH_0: u8 = 0x30;
const PUBLISH_1: u8 = 0x32;
const PUBLISH_2: u8 = 0x34;
const DUP: u8 = 0x08;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const PINGREQ: u8 = 0xC0;

/// The packet id of a client's first message.
const FIRST_MESSAGE_ID: u16 = 4;

/// The first byte of an expected packet, and the packets that answer it in one write.
type Step = (u8, Vec<Packet>);

const DISCONNECT: Step = (0xE0, Vec::new());

fn new_session() -> Step {
    (CONNECT, vec![connack(false, ReasonCode::Success)])
}

fn subscribed() -> Step {
    (SUBSCRIBE, vec![suback(ReasonCode::Success)])
}

fn connack(session_present: bool, reason: ReasonCode) -> Packet {
    Packet::ConnAck(Box::new(ConnAck::new(session_present, reason)))
}

fn session_present() -> Packet {
    connack(true, ReasonCode::Success)
}

fn suback(granted: ReasonCode) -> Packet {
    Packet::SubAck(SubAck::new(PacketId::new(1).expect("not zero"), vec![granted]))
}

fn acknowledgement(packet_id: u16, reason: ReasonCode) -> Acknowledgement {
    Acknowledgement::new(PacketId::new(packet_id).expect("not zero"), reason)
}

fn puback() -> Packet {
    Packet::PubAck(acknowledgement(FIRST_MESSAGE_ID, ReasonCode::Success))
}

fn pubrel(packet_id: u16) -> Packet {
    Packet::PubRel(acknowledgement(packet_id, ReasonCode::Success))
}

fn publish(message: Message) -> Packet {
    Packet::Publish(message.build())
}

fn shutdown() -> Packet {
    Packet::Disconnect(Disconnect::new(ReasonCode::ServerShuttingDown))
}

struct ScriptedBroker(TcpListener);

impl ScriptedBroker {
    fn with_client(line: &str) -> Result<(Self, Client)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let client = Client::start(&format!("{line} -t a -h {}", listener.local_addr()?))?;
        Ok((Self(listener), client))
    }

    /// Serves one connection in MQTT 5.0.
    fn serve(&self, steps: &[Step]) -> Result<TcpStream> {
        self.serve_in(ProtocolVersion::V5, steps)
    }

    /// Accepts a connection and follows the steps. Packets must be shorter than 128 bytes.
    fn serve_in(&self, version: ProtocolVersion, steps: &[Step]) -> Result<TcpStream> {
        let deadline = Instant::now() + LIMIT;
        let mut stream = loop {
            if let Ok((stream, _)) = self.0.accept() {
                break stream;
            }
            ensure!(Instant::now() < deadline, "the client does not connect");
            std::thread::sleep(Duration::from_millis(5));
        };
        stream.set_read_timeout(Some(LIMIT))?;
        for (expected, answer) in steps {
            let mut header = [0; 2];
            stream.read_exact(&mut header)?;
            assert_eq!(header[0], *expected, "{steps:02x?}");
            stream.read_exact(&mut vec![0; header[1].into()])?;
            let mut bytes = Vec::new();
            for packet in answer {
                bytes.extend_from_slice(&encoded(packet, version)?);
            }
            stream.write_all(&bytes)?;
        }
        Ok(stream)
    }
}

#[test]
fn publisher_resumes_qos_2_at_the_step_where_it_stopped() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 2 -x 60")?;
    broker.serve(&[new_session(), (PUBLISH_2, vec![])])?;
    let resumed = || (CONNECT, vec![session_present()]);
    let pubrec = Packet::PubRec(acknowledgement(FIRST_MESSAGE_ID, ReasonCode::Success));
    broker.serve(&[resumed(), (PUBLISH_2 | DUP, vec![pubrec]), (PUBREL, vec![])])?;
    let not_found = acknowledgement(FIRST_MESSAGE_ID, ReasonCode::PacketIdentifierNotFound);
    broker.serve(&[resumed(), (PUBREL, vec![Packet::PubComp(not_found)]), DISCONNECT])?;
    client.exits(0, "").map(drop)
}

#[test]
fn publisher_without_its_session_resends_only_qos_1() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1")?;
    broker.serve(&[new_session(), (PUBLISH_1, vec![])])?;
    broker.serve(&[new_session(), (PUBLISH_1 | DUP, vec![puback()]), DISCONNECT])?;
    client.exits(0, "")?;
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 2")?;
    broker.serve(&[new_session(), (PUBLISH_2, vec![])])?;
    broker.serve(&[new_session(), DISCONNECT])?;
    client.exits(1, "message 1 may be lost").map(drop)
}

#[test]
fn subscriber_prints_a_repeated_qos_2_message_once() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("sub -q 2 -x 60 -C 2")?;
    let x = Message::new("a", "x").qos(2).packet_id(9);
    let suback_and_x = vec![suback(ReasonCode::GrantedQoS2), publish(x.clone())];
    broker.serve(&[new_session(), (SUBSCRIBE, suback_and_x), (PUBREC, vec![])])?;
    broker.serve(&[
        (CONNECT, vec![session_present(), publish(x.dup())]),
        (PUBREC, vec![pubrel(9)]),
        (PUBCOMP, vec![publish(Message::new("a", "y"))]),
        DISCONNECT,
    ])?;
    assert_eq!(client.exits(0, "")?, "x\ny\n");
    Ok(())
}

#[test]
fn subscriber_leaves_a_silent_broker_and_subscribes_again() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("sub -k 1 --timeout 3")?;
    let _silent = broker.serve(&[new_session(), subscribed(), (PINGREQ, vec![])])?;
    broker.serve(&[new_session(), subscribed()])?;
    client.reports("messages in between were missed")
}

#[test]
fn publisher_gives_up_after_the_time_to_reconnect() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1 --reconnect-for 0.2")?;
    broker.serve(&[new_session(), (PUBLISH_1, vec![])])?;
    client.exits(1, "0 of 1\nflotilla: gave up").map(drop)
}

#[test]
fn mqtt_3_1_1_is_the_fallback_unless_an_option_needs_5() -> Result<()> {
    let refusal = connack(false, ReasonCode::UnsupportedProtocolVersion);
    let unknown_version = [(CONNECT, vec![refusal])];
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1")?;
    broker.serve_in(ProtocolVersion::V3_1_1, &unknown_version)?;
    broker.serve_in(
        ProtocolVersion::V3_1_1,
        &[new_session(), (PUBLISH_1, vec![puback()]), DISCONNECT],
    )?;
    client.exits(0, "")?;
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -D publish content-type x")?;
    broker.serve_in(ProtocolVersion::V3_1_1, &unknown_version)?;
    client.exits(1, "does not support this MQTT version").map(drop)
}

/// SUBACK, the message `x`, and DISCONNECT with "server shutting down", in one write.
fn x_and_shutdown() -> Step {
    let x = publish(Message::new("a", "x"));
    (SUBSCRIBE, vec![suback(ReasonCode::Success), x, shutdown()])
}

#[test]
fn last_packet_finishes_the_command_even_if_the_connection_ends() -> Result<()> {
    let x = publish(Message::new("a", "x").qos(2).packet_id(9));
    let qos_2_x = vec![suback(ReasonCode::GrantedQoS2), x];
    let cases: [(&str, &[Step], &str); 5] = [
        ("sub -C 1", &[new_session(), x_and_shutdown()], "x\n"),
        (
            "sub -C 1 --reconnect-for 0",
            &[new_session(), x_and_shutdown()],
            "x\n",
        ),
        ("sub -C 1 -q 2", &[new_session(), (SUBSCRIBE, qos_2_x)], "x\n"),
        (
            "pub -n -q 1",
            &[new_session(), (PUBLISH_1, vec![puback(), shutdown()])],
            "",
        ),
        (
            "pub -n",
            &[
                new_session(),
                (PUBLISH_0, vec![]),
                (PINGREQ, vec![Packet::PingResp, shutdown()]),
            ],
            "",
        ),
    ];
    for (line, steps, output) in cases {
        let (broker, mut client) = ScriptedBroker::with_client(line)?;
        broker.serve(steps)?;
        assert_eq!(client.exits(0, "")?, output, "{line}");
    }
    Ok(())
}

#[test]
fn subscriber_prints_received_messages_during_an_outage() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("sub")?;
    broker.serve(&[new_session(), x_and_shutdown()])?;
    client.reports("reconnecting")?;
    client.prints("x\n")
}

#[test]
fn refused_publisher_gives_up_despite_redeliveries() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -V 311 -c -i id -q 1")?;
    let redelivery = publish(Message::new("a", "x").qos(1).packet_id(9).dup());
    for dup in [0, DUP, DUP, DUP, DUP] {
        let resumed = (CONNECT, vec![session_present(), redelivery.clone(), pubrel(8)]);
        broker.serve_in(ProtocolVersion::V3_1_1, &[resumed, (PUBLISH_1 | dup, vec![])])?;
    }
    client.exits(1, "5 times in a row").map(drop)
}
