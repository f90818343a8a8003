//! A long queue for a device that reads slowly, or states no Receive Maximum.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, Packet};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy};
use tokio::net::TcpSocket;

use crate::common::*;

/// A line that brings the client at most 50 KB a second, and has small buffers.
async fn slow_line(broker: SocketAddr) -> Result<DuplexStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(4096)?;
    let (mut from_broker, mut to_broker) = socket.connect(broker).await?.into_split();
    let (client, line) = tokio::io::duplex(1000);
    let (mut from_client, mut to_client) = tokio::io::split(line);
    tokio::spawn(async move { copy(&mut from_client, &mut to_broker).await });
    tokio::spawn(async move {
        let mut piece = [0; 1000];
        while let Ok(length @ 1..) = from_broker.read(&mut piece).await
            && to_client.write_all(&piece[..length]).await.is_ok()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    Ok(client)
}

fn numbered(topic: &str, count: usize, bytes: usize) -> impl Iterator<Item = Message> {
    (0..count).map(move |number| Message::new(topic, number.to_string() + &" ".repeat(bytes)).qos(1))
}

/// The number of messages that arrive before the next other packet.
async fn messages_before_reply(device: &mut Client) -> Result<usize> {
    let mut count = 0;
    while let Packet::Publish(_) = device.receive_packet().await? {
        count += 1;
    }
    Ok(count)
}

#[tokio::test]
async fn replies_pass_a_long_queue_on_a_slow_line() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        tls: true,
        ..BrokerOptions::default()
    })?;
    let mut office = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("office").persistent()).await?;
    office.subscribe("alarms", 1).await?;
    for (has_tls, is_persistent, qos) in [
        (false, true, 1),
        (true, true, 1),
        (false, false, 1),
        (true, false, 0),
    ] {
        let mut device = if has_tls {
            let connector = broker.certificate().context("a certificate")?.connector()?;
            let line = slow_line(broker.mqtts_addr()).await?;
            Client::on(connector.connect("localhost".try_into()?, line).await?)
        } else {
            Client::on(slow_line(broker.mqtt_addr()).await?)
        };
        let name = unique("device");
        device
            .handshake(
                ConnectOptions::v5(&name)
                    .persistent_if(is_persistent)
                    .receive_maximum(1000),
            )
            .await?;
        device.subscribe(&name, qos).await?;
        office.publish_pipelined(numbered(&name, 500, 4000)).await?;

        device.send_publish(Message::new("alarms", "fire").qos(1)).await?;
        expect_text(&mut office, "fire").await?;
        let ahead = messages_before_reply(&mut device).await?;
        ensure!(ahead < 40, "{name}: the PUBACK came after {ahead} messages");
    }
    Ok(())
}

#[tokio::test]
async fn a_download_keeps_a_device_alive_only_while_it_moves() -> Result<()> {
    let broker = with_config("")?;
    let mut office = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("office")).await?;
    office.subscribe("wills", 1).await?;
    let mut device = Client::on(slow_line(broker.mqtt_addr()).await?);
    device
        .handshake(
            ConnectOptions::v311("device")
                .keep_alive(2)
                .will(Message::new("wills", "gone")),
        )
        .await?;
    device.subscribe("firmware", 0).await?;
    office
        .publish_pipelined(numbered("firmware", 20, 100_000))
        .await?;
    // This takes twice the permitted silence.
    for _ in 0..3 {
        device.expect_publish().await?;
    }
    office.expect_no_publish(MOMENT).await?;
    expect_text(&mut office, "gone").await.map(drop)
}

#[tokio::test]
async fn a_collector_gets_twenty_messages_at_first_and_then_its_whole_batch() -> Result<()> {
    let broker = with_config("")?;
    let options = ConnectOptions::v311("collector").persistent();
    let mut collector = Client::connect(broker.mqtt_addr(), options.clone()).await?;
    collector.subscribe("readings", 1).await?;
    collector.disconnect().await?;
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    meter.publish_pipelined(numbered("readings", 1000, 0)).await?;
    // The second connection gets redeliveries.
    for batch in [1000, 21] {
        let began = tokio::time::Instant::now();
        let mut collector = Client::connect(broker.mqtt_addr(), options.clone()).await?;
        for number in 0..batch {
            ensure!(text(&collector.expect_publish().await?) == number.to_string());
            ensure!(
                number < 20 || began.elapsed() > Duration::from_secs(1),
                "message {number} came at once"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_small_window_drops_no_burst_that_the_largest_would_take() -> Result<()> {
    for limit in ["messages_max = 5", "bytes_max = '16KiB'"] {
        let broker = with_config(&format!("[queues]\n{limit}"))?;
        let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v311("device")).await?;
        device.subscribe("burst", 1).await?;
        let mut office = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("office")).await?;
        office.publish_pipelined(numbered("burst", 200, 0)).await?;
        for number in 0..200 {
            expect_text(&mut device, &number.to_string())
                .await
                .context(limit)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn retained_messages_stay_before_later_ones_on_a_slow_line() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    let mut office = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("office")).await?;
    let state = |number| Message::new(&format!("state/{number}"), [0; 300]).qos(1).retain();
    office.publish_pipelined((0..300).map(state)).await?;
    for qos in 0..=1 {
        let mut device = Client::on(slow_line(broker.mqtt_addr()).await?);
        device.handshake(ConnectOptions::v311("device")).await?;
        device.subscribe("state/#", qos).await?;
        for number in 0..300 {
            ensure!(
                device.receive().await?.retain,
                "QoS {qos}: only {number} came first"
            );
            if number == 10 {
                office.publish(Message::new("state/99", "live").qos(1)).await?;
            }
        }
        expect_text(&mut device, "live").await?;
    }
    Ok(())
}
