//! A single node is frozen while its clocks run on, as with `docker pause`. Its clients only notice
//! the delay.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::{Packet, ReasonCode};

use super::machines::Machines;

const FROZEN_S: i64 = 600;
const MESSAGES: usize = 12;

/// Publishes numbered messages one by one, with QoS 1 and 2, retained or not.
async fn publish_all_kinds(writer: &mut Client) -> Result<()> {
    for number in 0..MESSAGES {
        let mut message = Message::new("meter", number.to_string()).qos([1, 2][number % 2]);
        if number % 3 == 0 {
            message = message.retain();
        }
        writer.publish_pipelined([message]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_under_way_are_acknowledged_and_delivered_in_order() -> Result<()> {
    let mut machines = Machines::start(1, "[storage]\nshards = 1\n")?;
    let options = |name| ConnectOptions::v311(name).resume().keep_alive(0);
    let mut reader = machines.connect(0, options("reader")).await?;
    reader.subscribe("meter", 1).await?;
    let mut writer = machines.connect(0, options("writer")).await?;
    for frozen_after in (0..MESSAGES / 2).cycle().take(30) {
        let reading = async {
            for number in 0..MESSAGES {
                let got = reader.receive().await?.publication.payload();
                ensure!(got == number.to_string(), "{got:?} instead of {number}");
                if number == frozen_after {
                    machines.cluster.pause(0)?;
                    machines.run_for(FROZEN_S)?;
                    machines.cluster.resume(0)?;
                }
            }
            Ok(())
        };
        tokio::try_join!(publish_all_kinds(&mut writer), reading)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keep_alive_ends_only_clients_that_were_silent() -> Result<()> {
    let mut machines = Machines::start(1, "")?;
    let options = |name: &str| ConnectOptions::v5(name).keep_alive(60);
    let mut silent = machines.connect(0, options("silent")).await?;
    let mut devices = Vec::new();
    for number in 0..50 {
        devices.push(machines.connect(0, options(&format!("device-{number}"))).await?);
    }

    machines.cluster.pause(0)?;
    for device in &mut devices {
        device.send(&Packet::PingReq).await?;
    }
    machines.run_for(FROZEN_S)?;
    machines.cluster.resume(0)?;

    for device in &mut devices {
        let answer = device.receive_packet().await?;
        ensure!(matches!(answer, Packet::PingResp), "{answer:?}");
    }
    silent.expect_disconnect(ReasonCode::KeepAliveTimeout).await?;
    Ok(())
}
