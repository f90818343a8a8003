//! Section 3.1.2.10: every byte from a client counts as a sign of life, even in the middle of a
//! large packet.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::common::*;

/// Keep alive in seconds. A client is disconnected after one and a half times that without a byte.
const KEEP_ALIVE: u16 = 1;
/// Bytes that the slow link forwards at a time.
const PIECE: usize = 500;
/// Pause of the slow link after each piece.
const PAUSE: Duration = Duration::from_millis(100);
/// Payload size. It takes 3 s on the slow link, twice the permitted silence, and fits into one TLS
/// record.
const PAYLOAD: usize = 15_000;

/// Starts a slow proxy to `target` that serves one connection.
async fn slow_way_to(target: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_broker, mut to_broker) = TcpStream::connect(target).await?.into_split();
        tokio::spawn(async move { copy(&mut from_broker, &mut to_client).await });
        let mut piece = [0; PIECE];
        loop {
            let length = from_client.read(&mut piece).await?;
            if length == 0 {
                return to_broker.shutdown().await;
            }
            to_broker.write_all(&piece[..length]).await?;
            tokio::time::sleep(PAUSE).await;
        }
    });
    Ok(address)
}

async fn uploads(client: &mut Client) -> Result<()> {
    let topic = unique("upload");
    let options = ConnectOptions::v5(unique("modem")).keep_alive(KEEP_ALIVE);
    client.handshake(options).await?;
    let sent = client.send_publish(Message::new(&topic, [b'x'; PAYLOAD]).qos(1));
    let packet_id = sent.await?.context("QoS 1 has one")?;
    client.expect_puback(packet_id).await.map(|_| ())
}

#[tokio::test]
async fn a_packet_may_take_longer_than_the_keep_alive() -> Result<()> {
    let way = slow_way_to(address()).await?;
    uploads(&mut Client::open(way).await?).await
}

#[tokio::test]
async fn a_tls_record_may_take_longer_than_the_keep_alive() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        tls: true,
        ..BrokerOptions::default()
    })?;
    let certificate = broker.certificate().context("the broker has one")?;
    let stream = TcpStream::connect(slow_way_to(broker.mqtts_addr()).await?).await?;
    let connector = certificate.connector()?;
    let stream = connector
        .connect(ServerName::try_from("localhost")?, stream)
        .await?;
    uploads(&mut Client::on(stream)).await
}

/// The broker pauses reading from a rate-limited client, and must not mistake the pause for silence
/// of the client.
#[tokio::test]
async fn a_client_whose_rate_is_limited_is_not_silent() -> Result<()> {
    let broker = with_config("[limits]\npublish_messages_per_second_max = 1")?;
    let options = ConnectOptions::v5("eager").keep_alive(KEEP_ALIVE);
    let mut eager = Client::connect(broker.mqtt_addr(), options).await?;
    for number in 0..5 {
        eager.send_publish(Message::new("t", number.to_string())).await?;
    }
    let began = tokio::time::Instant::now();
    eager.ping().await?;
    ensure!(
        began.elapsed() > Duration::from_secs(2),
        "the client was not slowed down"
    );
    Ok(())
}
