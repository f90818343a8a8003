//! Counts the allocations for one message or CONNECT. A feature that adds one has to raise a limit
//! here. The node runs on the test's thread; only the log's thread is not counted. The median
//! counts, because periodic tasks also allocate, and a slow disk gives them more time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use allocation_counter::AllocationInfo;
use config::Listener;
use mqtt_codec::{Packet, PacketId, ProtocolVersion, QoS, Subscribe, SubscribeFilter, SubscriptionOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::runtime::{Builder, Runtime};

use super::testing::{clean_connect, connect, encoded};
use crate::listener;
use crate::node::Node;
use crate::testing::node;

const MESSAGES: u16 = 400;
const CONNECTS: u16 = 128;
/// Bytes of a PUBLISH to the topic `t/NNN` with the payload `x`, without a packet id.
const PUBLISH_BYTES: usize = 10;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn median(counts: impl Iterator<Item = u64>) -> u64 {
    let mut counts: Vec<u64> = counts.collect();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

/// A client of MQTT 3.1.1 whose connection runs as a task.
async fn client(node: &Arc<Node>, id: &str, is_clean: bool) -> DuplexStream {
    let (mut connection, mut client) = connect(node, id, ProtocolVersion::V3_1_1, is_clean).await;
    tokio::spawn(async move { std::future::poll_fn(|cx| connection.poll(cx)).await });
    client.read_exact(&mut [0; 4]).await.unwrap();
    client
}

async fn subscribe(client: &mut DuplexStream, filter: &str) {
    let subscribe = Subscribe {
        packet_id: PacketId::new(1).unwrap(),
        subscription_id: None,
        user_properties: Vec::new(),
        filters: vec![SubscribeFilter {
            filter: filter.into(),
            options: SubscriptionOptions::with_qos(QoS::AtLeastOnce),
        }],
    };
    let packet = encoded(&Packet::Subscribe(subscribe), ProtocolVersion::V3_1_1);
    client.write_all(&packet).await.unwrap();
    assert_eq!(client.read_u32().await.unwrap(), 0x9003_0001);
    assert_eq!(client.read_u8().await.unwrap(), 1);
}

/// Passes one message from client to client, as raw bytes because the codec would allocate.
async fn pass([publisher, subscriber]: &mut [DuplexStream; 2], topic: u16, qos: u8) {
    let length = PUBLISH_BYTES + 2 * usize::from(qos);
    let [a, b, c] = [topic / 100, topic / 10 % 10, topic % 10].map(|digit| b'0' + digit as u8);
    let mut packet = [
        0x30 | qos << 1,
        length as u8 - 2,
        0,
        5,
        b't',
        b'/',
        a,
        b,
        c,
        1,
        1,
        b'x',
    ];
    publisher.write_all(&packet[..length]).await.unwrap();
    subscriber.read_exact(&mut packet[..length]).await.unwrap();
    assert_eq!(
        packet[..9],
        [0x30 | qos << 1, length as u8 - 2, 0, 5, b't', b'/', a, b, c]
    );
    if qos == 1 {
        subscriber
            .write_all(&[0x40, 2, packet[9], packet[10]])
            .await
            .unwrap();
        assert_eq!(publisher.read_u32().await.unwrap(), 0x4002_0101);
    }
}

/// The allocations for each message, if they are sent one at a time.
fn count(filter: &str, qos: u8, is_clean: bool, topic: impl Fn(u16) -> u16) -> u64 {
    let runtime = runtime();
    let (_files, node) = runtime.block_on(node());
    let mut clients = runtime.block_on(async {
        let mut clients = [client(&node, "p", true).await, client(&node, "s", is_clean).await];
        subscribe(&mut clients[1], filter).await;
        pass(&mut clients, 0, qos).await;
        clients
    });
    median((0..MESSAGES).map(|number| {
        let message = pass(&mut clients, topic(number), qos);
        allocation_counter::measure(|| runtime.block_on(message)).count_total
    }))
}

/// Connects a client from a thread whose allocations are not counted.
async fn connect_over_tcp(address: SocketAddr, number: u16) -> TcpStream {
    let open = move || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let packet = clean_connect(&format!("device-{number:03}"), 60);
        stream.write_all(&packet).unwrap();
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).unwrap();
        assert_eq!(connack, [0x20, 2, 0, 0]);
        stream
    };
    tokio::task::spawn_blocking(open).await.unwrap()
}

/// The allocations for each CONNECT and their bytes, from the listener to the CONNACK. Each CONNECT
/// has a log entry of its own.
fn measure_connects() -> Vec<AllocationInfo> {
    let runtime = runtime();
    let (_files, node) = runtime.block_on(node());
    let settings = Listener {
        bind: "127.0.0.1:0".parse().unwrap(),
        ..Listener::default()
    };
    // This one waits until the node is ready.
    let _first = runtime.block_on(client(&node, "first", true));
    let bound = runtime.block_on(async { listener::bind(&settings, &[]).unwrap() });
    let address = bound.address;
    runtime.spawn(listener::run(node, bound));
    let mut clients = Vec::new();
    let connect = |number| {
        allocation_counter::measure(|| clients.push(runtime.block_on(connect_over_tcp(address, number))))
    };
    (0..CONNECTS).map(connect).collect()
}

/// The median number of allocations for a CONNECT, and their median bytes. Periodic tasks can only
/// add allocations, so the lowest of three measurements counts for each CONNECT.
fn count_connect() -> (u64, u64) {
    let runs: Vec<_> = (0..3).map(|_| measure_connects()).collect();
    let median_of = |figure: fn(&AllocationInfo) -> u64| {
        let least = |number: usize| runs.iter().map(|run| figure(&run[number])).min().unwrap();
        median((0..usize::from(CONNECTS)).map(least))
    };
    let count = median_of(|each| each.count_total);
    let bytes = median_of(|each| each.bytes_total);
    (count, bytes)
}

#[test]
fn the_main_paths_take_few_allocations() {
    let (connect_count, connect_bytes) = count_connect();
    let paths = [
        ("QoS 0", count("t/+", 0, true, |_| 0), 1),
        ("QoS 1", count("t/+", 1, true, |_| 0), 1),
        ("a new topic", count("t/+", 0, true, |number| number), 4),
        ("a shared subscription", count("$share/g/t/+", 1, true, |_| 0), 1),
        ("a persistent session", count("t/+", 1, false, |_| 0), 67),
        // Two of these start the client on its thread.
        ("a CONNECT", connect_count, 84),
        ("bytes of a CONNECT", connect_bytes, 22_600),
    ];
    println!("{paths:?}");
    assert!(
        paths.iter().all(|(_, count, limit)| count <= limit),
        "path, count and limit: {paths:?}"
    );
}

#[tokio::test]
async fn a_ping_frees_the_buffers_of_earlier_messages() {
    let (_files, node) = node().await;
    let (mut connection, mut client) = connect(&node, "idle", ProtocolVersion::V3_1_1, true).await;
    // Turns swap this buffer with the mailbox's, so it may end up in either place.
    connection.events.reserve(100);
    let ping = async {
        assert_eq!(client.read_u32().await.unwrap(), 0x2002_0000);
        let request = encoded(&Packet::PingReq, ProtocolVersion::V3_1_1);
        client.write_all(&request).await.unwrap();
        assert_eq!(client.read_u16().await.unwrap(), 0xd000);
    };
    tokio::select! {
        _ = std::future::poll_fn(|cx| connection.poll(cx)) => panic!("the connection has ended"),
        answered = tokio::time::timeout(Duration::from_secs(30), ping) => answered.unwrap(),
    }
    let mut of_mailbox = Vec::new();
    let mailbox = &connection.client.handle.mailbox;
    mailbox.take(&mut of_mailbox, std::task::Waker::noop());
    assert_eq!(connection.events.capacity() + of_mailbox.capacity(), 0);
}

/// Above 2,048 bytes, every idle client would take the allocator's next size, 2,560 bytes.
const _: () = assert!(
    size_of::<super::Connection<Box<dyn crate::net::Stream + Sync>>>() <= 2048,
    "a connection is too large: box a field that few clients use"
);
