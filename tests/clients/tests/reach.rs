//! Unusual connections: other WebSocket paths, and devices that switch off their radio.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, Client, ConnectOptions, LIMIT, Message, wait_for};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

#[tokio::test]
async fn a_websocket_may_use_any_path_unless_the_listener_sets_one() -> Result<()> {
    let broker = Broker::with_config(
        "[[listeners]]\nname = 'named'\nprotocol = 'ws'\nbind = '127.0.0.1:0'\npath = '/mqtt'\n",
    )?;
    for (listener, path, expected) in [
        ("ws", "/mqtt", "101"),
        ("ws", "/", "101"),
        ("ws", "/ws/devices?token=7", "101"),
        ("named", "/mqtt", "101"),
        ("named", "/mqtt?token=7", "101"),
        ("named", "/", "404"),
        ("named", "/mqtt/", "404"),
    ] {
        let mut stream = TcpStream::connect(broker.address(listener)).await?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Protocol: mqtt\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut status = [0; 12];
        timeout(LIMIT, stream.read_exact(&mut status)).await??;
        let status = String::from_utf8_lossy(&status[9..]);
        ensure!(status == expected, "{listener}{path}: {status}");
    }
    Ok(())
}

/// Data that the client does not read stays unacknowledged in TCP, as with a device whose radio is
/// off.
#[tokio::test]
async fn a_sleeping_device_stays_connected_within_its_keep_alive() -> Result<()> {
    let listener =
        "[[listeners]]\nname = 'radio'\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\ntcp_user_timeout = '1s'\n";
    let broker = Broker::with_config(listener)?;
    let mut asleep = Vec::new();
    for (name, keep_alive) in [("with-keep-alive", 600), ("without", 0)] {
        let options = ConnectOptions::v5(name).keep_alive(keep_alive);
        let mut client = Client::connect(broker.address("radio"), options).await?;
        client.subscribe("report", 0).await?;
        asleep.push(client);
    }
    let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("publisher")).await?;
    let payload = vec![7; 64 * 1024];
    let one_is_lost = async || {
        let metrics = broker.admin_get("/metrics").unwrap_or_default();
        metrics.contains("flotilla_connections_closed_total{reason=\"io_error\"} 1\n")
    };
    // More than the socket buffers on both sides.
    for _ in 0..300 {
        publisher.publish(Message::new("report", &payload).qos(1)).await?;
    }
    wait_for(one_is_lost, Duration::from_secs(30)).await?;
    // The client without a keep alive was disconnected, and the other one is still connected.
    asleep[0].ping().await
}
