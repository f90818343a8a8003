//! An attempt to connect that its device has given up harms neither its next connection nor its session.
//! These tests need real sockets: unlike a pipe, a socket reports its end only at a later event.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Cut, LIMIT, Message, Transport};
use mqtt_codec::ReasonCode;
use test_cluster::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

#[derive(Clone, Copy, Debug)]
enum Listener {
    Tcp,
    Tls,
    WebSocket,
}

/// Opens a connection to node 0, up to the point at which its CONNECT is due.
async fn open(cluster: &Cluster, listener: Listener) -> Result<Box<dyn Transport>> {
    match listener {
        Listener::Tcp => Ok(Box::new(TcpStream::connect(cluster.mqtt_addr(0)).await?)),
        Listener::Tls => {
            let connector = cluster.certificate().context("no certificate")?.connector()?;
            let stream = TcpStream::connect(cluster.mqtts_addr(0)).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(
                connector.connect("localhost".try_into()?, stream).await?,
            ))
        }
        Listener::WebSocket => {
            let mut stream = TcpStream::connect(cluster.ws_addr(0)).await?;
            let request = "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
                Sec-WebSocket-Protocol: mqtt\r\n\r\n";
            stream.write_all(request.as_bytes()).await?;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(timeout(LIMIT, stream.read_u8()).await??);
            }
            Ok(Box::new(stream))
        }
    }
}

/// Sends a CONNECT and the end of its stream, which node 0 finds together. Returns whether it gets
/// a CONNACK.
async fn is_answered(cluster: &Cluster, listener: Listener, client: &str) -> Result<bool> {
    if matches!(listener, Listener::Tcp) {
        // The whole attempt waits in the listener's queue.
        cluster.pause(0)?;
    }
    let mut stream = open(cluster, listener).await?;
    let mut connect = ConnectOptions::v311(client).encode();
    if matches!(listener, Listener::WebSocket) {
        // A binary frame with a mask of zeros.
        connect = [&[0x82, 0x80 | connect.len() as u8, 0, 0, 0, 0][..], &connect].concat();
    }
    cluster.pause(0)?;
    stream.write_all(&connect).await?;
    stream.shutdown().await?;
    cluster.resume(0)?;
    let mut answer = Vec::new();
    // A refused connection may end with a reset.
    let _ = timeout(LIMIT, stream.read_to_end(&mut answer)).await?;
    Ok(answer.windows(4).any(|bytes| bytes == [0x20, 2, 0, 0]))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_stream_is_answered_only_if_it_closes_no_connection() -> Result<()> {
    let cluster = Cluster::start(ClusterOptions {
        tls: true,
        ..ClusterOptions::default()
    })?;
    for listener in [Listener::Tcp, Listener::Tls, Listener::WebSocket] {
        for node in [0, 1] {
            let name = format!("{listener:?}-{node}");
            let mut device = client(&cluster, node, &name).await?;
            ensure!(
                !is_answered(&cluster, listener, &name).await?,
                "{name} was taken over"
            );
            device.ping().await.context(name)?;
        }
        ensure!(
            is_answered(&cluster, listener, "alone").await?,
            "{listener:?} got no CONNACK"
        );
    }
    an_unused_client_id_leaves_no_will(&cluster).await
}

/// The device may be online under its next random id, which the shard cannot relate to this one.
async fn an_unused_client_id_leaves_no_will(cluster: &Cluster) -> Result<()> {
    let mut watcher = client(cluster, 1, "watcher").await?;
    subscribe(&mut watcher, "state", 1).await?;
    let options = ConnectOptions::v311("random").will(Message::new("state", "offline").qos(1).retain());
    cluster.pause(0)?;
    let mut stream = open(cluster, Listener::Tcp).await?;
    stream.write_all(&options.encode()).await?;
    stream.shutdown().await?;
    cluster.resume(0)?;
    let _ = timeout(LIMIT, stream.read_to_end(&mut Vec::new())).await?;
    // A client's messages follow its earlier will.
    publish(&mut client(cluster, 0, "random").await?, "state", "online", 1).await?;
    expect_text(&mut watcher, "online").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_stream_does_not_delete_the_session_of_a_sleeping_device() -> Result<()> {
    let cluster = Cluster::start(ClusterOptions::default())?;
    for node in [0, 1] {
        let name = format!("sleeper-{node}");
        for is_back in [false, true] {
            let mut device = Client::open(cluster.mqtt_addr(node)).await?;
            let connack = device.handshake(ConnectOptions::v5(&name).persistent()).await?;
            ensure!(connack.session_present == is_back, "{name}: {connack:?}");
            device.disconnect().await?;
            ensure!(
                !is_answered(&cluster, Listener::Tcp, &name).await?,
                "{name} was replaced"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_attempt_does_not_follow_a_connect_that_is_under_way() -> Result<()> {
    let cluster = three_with_links()?;
    cluster.isolate(0, Cut::Silent);
    let mut device = Client::open(cluster.mqtt_addr(0)).await?;
    device.send_connect(ConnectOptions::v5("device")).await?;
    device.expect_silence(Duration::from_millis(100)).await?;
    let mut abandoned = open(&cluster, Listener::Tcp).await?;
    cluster.pause(0)?;
    abandoned
        .write_all(&ConnectOptions::v5("device").encode())
        .await?;
    abandoned.shutdown().await?;
    cluster.resume(0)?;
    device.expect_silence(Duration::from_millis(300)).await?;
    cluster.heal_all();
    ensure!(device.connack_code().await? == Some(ReasonCode::Success));
    let _ = timeout(LIMIT, abandoned.read_to_end(&mut Vec::new())).await?;
    device.ping().await
}

/// The end of the first attempt never arrives, as when a device has changed its network.
#[tokio::test(flavor = "multi_thread")]
async fn a_connect_that_was_overtaken_on_its_way_to_the_shard_closes_no_connection() -> Result<()> {
    let cluster = three_with_links()?;
    cluster.isolate(0, Cut::Silent);
    let mut attempts = Vec::new();
    for number in 0..8 {
        let mut attempt = Client::open(cluster.mqtt_addr(0)).await?;
        attempt
            .send_connect(ConnectOptions::v5(format!("d{number}")))
            .await?;
        attempts.push(attempt);
    }
    attempts[0].expect_silence(Duration::from_millis(2100)).await?;
    let mut devices = Vec::new();
    for number in 0..8 {
        devices.push(client(&cluster, 1, &format!("d{number}")).await?);
    }
    cluster.heal_all();
    for (mut attempt, mut device) in attempts.into_iter().zip(devices) {
        ensure!(
            attempt.connack_code().await?.is_none(),
            "a late CONNECT was accepted"
        );
        device.ping().await?;
    }
    Ok(())
}
