//! Counts the allocations for one message on the main paths. A feature that adds one has to raise
//! a limit here. The node runs on the test's thread; only the log's thread is not counted.

use std::sync::Arc;

use mqtt_codec::ProtocolVersion;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::testing::connect;
use crate::node::Node;
use crate::testing::node;

const MESSAGES: u16 = 400;
/// Bytes of a PUBLISH to the topic `t/NNN` with the payload `x`, without a packet id.
const PUBLISH_BYTES: usize = 10;

/// A client of MQTT 3.1.1 whose connection runs as a task.
async fn client(node: &Arc<Node>, id: &str, is_clean: bool) -> DuplexStream {
    let (mut connection, mut client) = connect(node, id, ProtocolVersion::V3_1_1, is_clean).await;
    tokio::spawn(async move { std::future::poll_fn(|cx| connection.poll(cx)).await });
    client.read_exact(&mut [0; 4]).await.unwrap();
    client
}

async fn subscribe(client: &mut DuplexStream, filter: &str) {
    let length = filter.len() as u8;
    let packet = [&[0x82, length + 5, 0, 1, 0, length], filter.as_bytes(), &[1]].concat();
    client.write_all(&packet).await.unwrap();
    assert_eq!(client.read_u32().await.unwrap(), 0x9003_0001);
    assert_eq!(client.read_u8().await.unwrap(), 1);
}

/// Passes one message from client to client, without an allocation of its own.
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
fn count(filter: &str, qos: u8, is_clean: bool, topic: impl Fn(u16) -> u16) -> f64 {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (_files, node) = runtime.block_on(node());
    let mut clients = runtime.block_on(async {
        let mut clients = [client(&node, "p", true).await, client(&node, "s", is_clean).await];
        subscribe(&mut clients[1], filter).await;
        pass(&mut clients, 0, qos).await;
        clients
    });
    let messages = async {
        for number in 0..MESSAGES {
            pass(&mut clients, topic(number), qos).await;
        }
    };
    allocation_counter::measure(|| runtime.block_on(messages)).count_total as f64 / f64::from(MESSAGES)
}

#[test]
fn the_main_paths_take_few_allocations() {
    let paths = [
        ("QoS 0", count("t/+", 0, true, |_| 0), 1.9),
        ("QoS 1", count("t/+", 1, true, |_| 0), 1.9),
        ("a new topic", count("t/+", 0, true, |number| number), 4.9),
        (
            "a shared subscription",
            count("$share/g/t/+", 1, true, |_| 0),
            1.9,
        ),
        ("a persistent session", count("t/+", 1, false, |_| 0), 66.0),
    ];
    println!("{paths:?}");
    assert!(paths.iter().all(|(_, count, limit)| count <= limit), "{paths:?}");
}

/// Above 2,560 bytes, every idle client would take the allocator's next size, 3,072 bytes.
#[test]
fn a_connection_fits_its_size_of_allocation() {
    let size = size_of::<super::Connection<Box<dyn crate::net::Stream + Sync>>>();
    assert!(size <= 2560, "{size} bytes: box a field that few clients use");
}
