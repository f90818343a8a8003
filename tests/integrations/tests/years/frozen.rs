//! A single node is frozen while its clocks run on, as with `docker pause`. Its clients only notice
//! the delay.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options};
use mqtt_codec::{Packet, ReasonCode};

use super::machines::Machines;

const FROZEN_S: i64 = 600;
const MESSAGES: usize = 12;

fn freeze(machines: &mut Machines) -> Result<()> {
    machines.cluster.pause(0)?;
    machines.run_for(FROZEN_S)?;
    machines.cluster.resume(0)
}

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
                    freeze(&mut machines)?;
                }
            }
            Ok(())
        };
        tokio::try_join!(publish_all_kinds(&mut writer), reading)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_that_were_silent_time_out() -> Result<()> {
    let mut machines = Machines::start(1, "[limits]\nconnect_timeout = \"2m\"\n")?;
    let options = |name: &str| ConnectOptions::v5(name).keep_alive(60);
    let mut newcomers = Vec::new();
    for _ in 0..20 {
        newcomers.push(Client::open(machines.cluster.mqtt_addr(0)).await?);
    }
    let mut silent = machines.connect(0, options("silent")).await?;
    let mut devices = Vec::new();
    for number in 0..50 {
        devices.push(machines.connect(0, options(&format!("device-{number}"))).await?);
    }

    machines.cluster.pause(0)?;
    for device in &mut devices {
        device.send(&Packet::PingReq).await?;
    }
    for newcomer in &mut newcomers {
        newcomer.send_connect(options("")).await?;
    }
    machines.run_for(FROZEN_S)?;
    machines.cluster.resume(0)?;

    for device in &mut devices {
        let answer = device.receive_packet().await?;
        ensure!(matches!(answer, Packet::PingResp), "{answer:?}");
    }
    for newcomer in &mut newcomers {
        ensure!(newcomer.connack_code().await? == Some(ReasonCode::Success));
    }
    silent.expect_disconnect(ReasonCode::KeepAliveTimeout).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_founding_groups_gets_its_subscriptions() -> Result<()> {
    let mut machines = Machines::start(1, "[storage]\nshards = 1\n")?;
    let options = ConnectOptions::v311("worker").resume().keep_alive(0);
    let mut worker = machines.connect(0, options).await?;
    for round in 0..15 {
        let names = ["a", "b", "c", "d"].map(|name| format!("$share/{name}{round}/jobs"));
        let filters = names
            .each_ref()
            .map(|name| (name.as_str(), subscription_options(1)));
        let packet_id = worker.send_subscribe(&filters, None).await?;
        freeze(&mut machines)?;
        let granted = worker.expect_suback(packet_id).await?.reason_codes;
        ensure!(!granted.iter().any(|code| code.is_error()), "{granted:?}");
        // This waits for the shard's open entries, so that none of them meets two freezes.
        worker
            .publish_pipelined([Message::new("state", "idle").qos(1).retain()])
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn missed_updates_of_the_sys_topics_are_not_made_up_for() -> Result<()> {
    let mut machines = Machines::start(1, "[mqtt]\nsys_interval = \"1s\"\n")?;
    let mut reader = machines
        .connect(0, ConnectOptions::v5("reader").keep_alive(0))
        .await?;
    reader.subscribe("$SYS/broker/uptime", 0).await?;
    reader.receive().await?;
    freeze(&mut machines)?;
    let mut uptimes = Vec::new();
    for _ in 0..5 {
        uptimes.push(reader.receive().await?.publication.payload());
    }
    ensure!(uptimes[2] != uptimes[4], "{uptimes:?}");
    Ok(())
}
