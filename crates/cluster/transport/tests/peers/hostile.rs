//! Connections that are not from peers are closed without affecting others.

use std::sync::Arc;

use cluster_proto::NodeId;
use memory_net::MemoryNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use transport::{Channel, MEMBERS_MAX, Net, Received, TcpNet};

use crate::fake::{AMPLE, Fake, Running, answer, peers, question};

#[tokio::test]
async fn invalid_data_closes_only_its_own_connection() {
    let net = TcpNet::plain();
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&net, "127.0.0.1:0", &fake, &Received::new()).await;
    let peers = peers(Arc::new(net));
    peers.set_address(NodeId(2), &server.address);
    assert_eq!(
        peers.call(NodeId(2), Channel::Data, question(1), AMPLE).await,
        Ok(answer(1))
    );
    for garbage in [
        &b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..],
        &[0x10, 0x20, 0, 4, b'M', b'Q', b'T', b'T'],
        &[0xff; 4096],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    ] {
        let mut client = TcpStream::connect(&server.address).await.unwrap();
        client.write_all(garbage).await.unwrap();
        let mut rest = Vec::new();
        // Both a clean end and an error are fine.
        let ended = tokio::time::timeout(AMPLE, client.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "the connection is still open after {garbage:?}");
    }
    assert_eq!(
        peers.call(NodeId(2), Channel::Data, question(2), AMPLE).await,
        Ok(answer(2))
    );
}

#[tokio::test]
async fn a_silent_connection_is_closed() {
    let net = MemoryNet::default();
    let fake = Fake::new(NodeId(2));
    let _server = Running::start(&net.at("two:1"), "two:1", &fake, &Received::new()).await;
    let mut client = net.at("one:1").connect("two:1").await.unwrap();
    client.write_all(b"PRI * HTTP").await.unwrap();
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(AMPLE, client.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the connection is still open");
}

#[tokio::test]
async fn the_connections_of_the_largest_cluster_leave_room_for_new_ones() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let net = MemoryNet::default();
    let fake = Fake::new(NodeId(2));
    let _server = Running::start(&net.at("two:1"), "two:1", &fake, &Received::new()).await;
    let mut open = Vec::new();
    for number in 0..MEMBERS_MAX * 9 {
        let mut client = net.at("other:1").connect("two:1").await.unwrap();
        client.write_all(PREFACE).await.unwrap();
        let answer = tokio::time::timeout(AMPLE, client.read_u8()).await;
        assert!(matches!(answer, Ok(Ok(_))), "connection {number} is not served");
        open.push(client);
    }
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let answered = peers.call(NodeId(2), Channel::Data, question(1), AMPLE).await;
    assert_eq!(answered, Ok(answer(1)));
}
