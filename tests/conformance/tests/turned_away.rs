//! The end of a connection that gets no CONNACK. Libraries decide by it whether they try again.

use std::io::ErrorKind;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, Packet, Transport, ctl, encoded};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Sends a CONNECT, and reads to the end of the stream. Returns the number of bytes.
async fn answer_to(mut stream: impl Transport, client_id: &str) -> Result<Result<usize, ErrorKind>> {
    let connect = ConnectOptions::v311(client_id).persistent().connect;
    let version = connect.version;
    stream
        .write_all(&encoded(&Packet::Connect(Box::new(connect)), version)?)
        .await?;
    let read = timeout(LIMIT, stream.read_to_end(&mut Vec::new())).await?;
    Ok(read.map_err(|error| error.kind()))
}

#[tokio::test]
async fn a_drained_node_resets_plain_tcp_and_closes_tls_in_order() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        tls: true,
        ..BrokerOptions::alone()
    })?;
    let refused = answer_to(TcpStream::connect(broker.mqtt_addr()).await?, "").await?;
    ensure!(refused == Ok(4), "a refusing CONNACK was followed by {refused:?}");

    ctl(broker.admin_addr(), "drain --wait --within 30s", "")?;
    let plain = answer_to(TcpStream::connect(broker.mqtt_addr()).await?, "plain").await?;
    ensure!(plain == Err(ErrorKind::ConnectionReset), "{plain:?}");

    let connector = broker.certificate().context("a certificate")?.connector()?;
    let socket = TcpStream::connect(broker.mqtts_addr()).await?;
    let secured = answer_to(connector.connect("localhost".try_into()?, socket).await?, "tls").await?;
    ensure!(secured == Ok(0), "{secured:?}");
    Ok(())
}

#[tokio::test]
async fn a_killed_node_resets_the_connections_that_it_has_not_answered() -> Result<()> {
    let mut broker = Broker::start(BrokerOptions::alone())?;
    let mut unanswered = TcpStream::connect(broker.mqtt_addr()).await?;
    // The node accepts in order, so it has the first connection when it answers the second.
    Client::connect(broker.mqtt_addr(), ConnectOptions::v311("second")).await?;
    broker.kill9();
    let read = timeout(LIMIT, unanswered.read_u8())
        .await?
        .map_err(|error| error.kind());
    ensure!(read == Err(ErrorKind::ConnectionReset), "{read:?}");
    Ok(())
}
