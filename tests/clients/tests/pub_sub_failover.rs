//! `flotilla pub` and `flotilla sub` when connections break: in a cluster, and at each step of a
//! QoS flow with a scripted broker.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Cluster, ClusterOptions, LIMIT};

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

/// The first byte of an expected packet, and the answer. A client's first message has the id 3.
type Step = (u8, &'static [u8]);

const NEW: Step = (CONNECT, &[0x20, 3, 0, 0, 0]);
const RESUMED: Step = (CONNECT, &[0x20, 3, 1, 0, 0]);
const SUBSCRIBED: Step = (SUBSCRIBE, &[0x90, 4, 0, 1, 0, 0]);
const DISCONNECT: Step = (0xE0, &[]);
const PUBACK: &[u8] = &[0x40, 2, 0, 3];

struct ScriptedBroker(TcpListener);

impl ScriptedBroker {
    fn with_client(line: &str) -> Result<(Self, Client)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let client = Client::start(&format!("{line} -t a -h {}", listener.local_addr()?))?;
        Ok((Self(listener), client))
    }

    /// Accepts a connection and follows the steps. Packets must be shorter than 128 bytes.
    fn serve(&self, steps: &[Step]) -> Result<TcpStream> {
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
            stream.write_all(answer)?;
        }
        Ok(stream)
    }
}

#[test]
fn publisher_resumes_qos_2_at_the_step_where_it_stopped() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 2 -x 60")?;
    broker.serve(&[NEW, (PUBLISH_2, &[])])?;
    broker.serve(&[RESUMED, (PUBLISH_2 | DUP, &[PUBREC, 2, 0, 3]), (PUBREL, &[])])?;
    broker.serve(&[RESUMED, (PUBREL, &[PUBCOMP, 3, 0, 3, 0x92]), DISCONNECT])?;
    client.exits(0, "").map(drop)
}

#[test]
fn publisher_without_its_session_resends_only_qos_1() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1")?;
    broker.serve(&[NEW, (PUBLISH_1, &[])])?;
    broker.serve(&[NEW, (PUBLISH_1 | DUP, PUBACK), DISCONNECT])?;
    client.exits(0, "")?;
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 2")?;
    broker.serve(&[NEW, (PUBLISH_2, &[])])?;
    broker.serve(&[NEW, DISCONNECT])?;
    client.exits(1, "message 1 may be lost").map(drop)
}

#[test]
fn subscriber_prints_a_repeated_qos_2_message_once() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("sub -q 2 -x 60 -C 2")?;
    let suback_and_x = b"\x90\x04\0\x01\0\x02\x34\x07\0\x01a\0\x09\0x";
    let connack_and_x = b"\x20\x03\x01\0\0\x3c\x07\0\x01a\0\x09\0x";
    let y = b"\x30\x05\0\x01a\0y";
    broker.serve(&[NEW, (SUBSCRIBE, suback_and_x), (PUBREC, &[])])?;
    broker.serve(&[
        (CONNECT, connack_and_x),
        (PUBREC, &[PUBREL, 2, 0, 9]),
        (PUBCOMP, y),
        DISCONNECT,
    ])?;
    assert_eq!(client.exits(0, "")?, "x\ny\n");
    Ok(())
}

#[test]
fn subscriber_leaves_a_silent_broker_and_subscribes_again() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("sub -k 1 --timeout 3")?;
    let _silent = broker.serve(&[NEW, SUBSCRIBED, (PINGREQ, &[])])?;
    broker.serve(&[NEW, SUBSCRIBED])?;
    client.reports("messages in between were missed")
}

#[test]
fn publisher_gives_up_after_the_time_to_reconnect() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1 --reconnect-for 0.2")?;
    broker.serve(&[NEW, (PUBLISH_1, &[])])?;
    client.exits(1, "0 of 1\nflotilla: gave up").map(drop)
}

#[test]
fn mqtt_3_1_1_is_the_fallback_unless_an_option_needs_5() -> Result<()> {
    let unknown_version: Step = (CONNECT, &[0x20, 2, 0, 1]);
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -q 1")?;
    broker.serve(&[unknown_version])?;
    broker.serve(&[(CONNECT, &[0x20, 2, 0, 0]), (PUBLISH_1, PUBACK), DISCONNECT])?;
    client.exits(0, "")?;
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -D publish content-type x")?;
    broker.serve(&[unknown_version])?;
    client.exits(1, "does not support this MQTT version").map(drop)
}

/// SUBACK, the message `x`, and DISCONNECT with "server shutting down", in one write.
const X_AND_SHUTDOWN: Step = (SUBSCRIBE, b"\x90\x04\0\x01\0\0\x30\x05\0\x01a\0x\xe0\x01\x8b");

#[test]
fn last_packet_finishes_the_command_even_if_the_connection_ends() -> Result<()> {
    let qos_2_x = b"\x90\x04\0\x01\0\x02\x34\x07\0\x01a\0\x09\0x";
    let cases: [(&str, &[Step], &str); 5] = [
        ("sub -C 1", &[NEW, X_AND_SHUTDOWN], "x\n"),
        ("sub -C 1 --reconnect-for 0", &[NEW, X_AND_SHUTDOWN], "x\n"),
        ("sub -C 1 -q 2", &[NEW, (SUBSCRIBE, qos_2_x)], "x\n"),
        (
            "pub -n -q 1",
            &[NEW, (PUBLISH_1, b"\x40\x02\0\x03\xe0\x01\x8b")],
            "",
        ),
        (
            "pub -n",
            &[NEW, (PUBLISH_0, &[]), (PINGREQ, b"\xd0\0\xe0\x01\x8b")],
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
    broker.serve(&[NEW, X_AND_SHUTDOWN])?;
    client.reports("reconnecting")?;
    client.prints("x\n")
}

#[test]
fn refused_publisher_gives_up_despite_redeliveries() -> Result<()> {
    let (broker, mut client) = ScriptedBroker::with_client("pub -n -V 311 -c -i id -q 1")?;
    let connack_publish_and_pubrel = b"\x20\x02\x01\0\x3a\x06\0\x01a\0\x09x\x62\x02\0\x08";
    for dup in [0, DUP, DUP, DUP, DUP] {
        broker.serve(&[(CONNECT, connack_publish_and_pubrel), (PUBLISH_1 | dup, &[])])?;
    }
    client.exits(1, "5 times in a row").map(drop)
}
