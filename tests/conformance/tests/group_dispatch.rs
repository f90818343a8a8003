//! A group's messages stay safe and keep flowing, whatever its members decline, refuse or leave open.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, QoS, ReasonCode};

use crate::common::*;
use crate::groups::{joined, publish_all, take, texts};

const LIMIT: Duration = Duration::from_secs(20);
const STRATEGIES: [&str; 4] = ["round-robin", "hash-client", "hash-topic", "sticky"];

/// A broker with the declared groups `$share/g/TOPIC`, and a publisher.
async fn declared(topics: &[&str], config: &str) -> Result<(Broker, Client)> {
    let declare = |topic| format!("[[streams]]\nname = \"$share/g/{topic}\"\ndeliveries_max = 3\n");
    let broker = with_config(&(topics.iter().map(declare).collect::<String>() + config))?;
    let are_declared = async || {
        let streams = broker.admin_get("/api/v1/streams").unwrap_or_default();
        streams.matches("$share/g/").count() == topics.len()
    };
    wait_for(are_declared, LIMIT).await?;
    let device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    Ok((broker, device))
}

async fn member(broker: &Broker, options: ConnectOptions, topic: &str) -> Result<Client> {
    let client = Client::connect(broker.mqtt_addr(), options).await?;
    joined(client, &format!("$share/g/{topic}"), 1).await
}

/// Waits until the API's list of groups contains a text.
async fn wait_for_groups(broker: &Broker, text: &str) -> Result<()> {
    let has_text = async || {
        broker
            .admin_get("/api/v1/streams")
            .is_ok_and(|all| all.contains(text))
    };
    wait_for(has_text, LIMIT).await.context(text.to_owned())
}

/// Publishes so many messages with QoS 0, and waits until they are stored.
async fn flood(device: &mut Client, topic: &str, count: usize) -> Result<()> {
    for number in 0..count - 1 {
        device
            .send_publish(Message::new(topic, number.to_string()))
            .await?;
        if number % 1000 == 999 {
            device.publish(Message::new("elsewhere", "").qos(1)).await?;
        }
    }
    publish_all(device, topic, count - 1..count, 1).await
}

#[tokio::test]
async fn declined_messages_wait_for_a_member_that_takes_them_and_the_others_go_on() -> Result<()> {
    for strategy in STRATEGIES {
        let config = format!("[mqtt]\nshared_strategy = \"{strategy}\"");
        let (broker, mut device) = declared(&["t"], &config).await?;
        for number in 0..20 {
            let width = if number % 2 == 0 { 300 } else { 1 };
            let text = format!("{number:<width$}");
            device.publish(Message::new("t", text).qos(1)).await?;
        }
        let options = || ConnectOptions::v5("worker");
        let mut small = member(&broker, options().maximum_packet_size(200), "t").await?;
        let odd = take(&mut small, 10).await?;
        ensure!(
            odd.iter().eq(texts(1..20).iter().step_by(2)),
            "{strategy}: {odd:?}"
        );
        wait_for_groups(&broker, r#""declined":10"#).await?;
        small.disconnect().await?;
        let even = take(&mut member(&broker, options(), "t").await?, 10).await?;
        let trimmed = even.iter().map(|text| text.trim());
        ensure!(trimmed.eq(texts(0..20).iter().step_by(2)), "{strategy}: {even:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_hung_member_of_a_declared_group_holds_only_its_window_of_qos_0() -> Result<()> {
    let (broker, mut device) = declared(&["t"], "").await?;
    flood(&mut device, "t", 100).await?;
    let mut hung = member(&broker, ConnectOptions::v5("hung").receive_maximum(2), "t").await?;
    for _ in 0..2 {
        ensure!(hung.expect_publish().await?.qos == QoS::AtLeastOnce);
    }
    hung.expect_no_publish(MOMENT).await?;
    drop(hung);
    let mut healthy = member(&broker, ConnectOptions::v5("hung"), "t").await?;
    ensure!(take(&mut healthy, 100).await? == texts(0..100));
    Ok(())
}

#[tokio::test]
async fn a_refused_message_becomes_a_dead_letter_with_its_reason() -> Result<()> {
    let (broker, mut device) = declared(&["t"], "").await?;
    flood(&mut device, "t", 3000).await?;
    let mut worker = member(&broker, ConnectOptions::v5("worker"), "t").await?;
    for number in 0..3000 {
        let job = worker.expect_publish().await?;
        ensure!(text(&job) == number.to_string());
        let mut puback = Acknowledgement::new(job.packet_id.context("QoS 0")?, ReasonCode::Success);
        if number % 3 != 0 {
            puback.reason_code = ReasonCode::PayloadFormatInvalid;
            puback.reason_string = Some("not a reading".into());
        }
        worker.send(&Packet::PubAck(puback)).await?;
    }
    // The last refusals are stored although the connection is over.
    worker.disconnect().await?;
    wait_for_groups(&broker, r#""dead_letters":2000,"#).await?;
    wait_for_groups(&broker, r#""backlog":0,"#).await?;
    let letters = broker.admin_get("/api/v1/streams/dead-letters?name=%24share%2Fg%2Ft")?;
    ensure!(
        letters.contains("PUBACK 0x99 PayloadFormatInvalid: not a reading"),
        "{letters}"
    );
    Ok(())
}

/// A worker that takes so many messages, acknowledges none of them, and crashes.
async fn crash_with(broker: &Broker, count: usize) -> Result<()> {
    let mut worker = member(broker, ConnectOptions::v5("worker"), "t").await?;
    for _ in 0..count {
        worker.expect_publish().await?;
    }
    crash(broker, worker).await
}

/// Waits until the broker has noticed. Otherwise the next connection would be a takeover.
async fn crash(broker: &Broker, worker: Client) -> Result<()> {
    drop(worker);
    let is_gone = async || broker.admin_get("/api/v1/clients/worker").is_err();
    wait_for(is_gone, LIMIT).await
}

#[tokio::test]
async fn the_first_success_after_crashes_opens_the_window_again() -> Result<()> {
    let (broker, mut device) = declared(&["t"], "").await?;
    publish_all(&mut device, "t", 0..50, 1).await?;
    for _ in 0..2 {
        crash_with(&broker, 50).await?;
    }
    let mut worker = member(&broker, ConnectOptions::v5("worker"), "t").await?;
    let first = worker.expect_publish().await?;
    worker.expect_no_publish(MOMENT).await?;
    worker.acknowledge(&first).await?;
    for number in 1..50 {
        ensure!(text(&worker.expect_publish().await?) == number.to_string());
    }
    // None of these fails alone, so none becomes a dead letter.
    crash(&broker, worker).await?;
    let mut worker = member(&broker, ConnectOptions::v5("worker"), "t").await?;
    ensure!(take(&mut worker, 49).await? == texts(1..50));
    Ok(())
}

#[tokio::test]
async fn the_subscriptions_of_a_connection_take_turns() -> Result<()> {
    const TOPICS: [&str; 4] = ["a", "b", "read", "own"];
    // The longer job outlasts the time for which a member keeps prefetched messages.
    for (window, job) in [
        (1, Duration::ZERO),
        (5, Duration::ZERO),
        (1, Duration::from_millis(300)),
    ] {
        let stream = "[[streams]]\nname = \"s\"\nfilters = [\"read\"]";
        let (broker, mut device) = declared(&["a", "b"], stream).await?;
        wait_for_groups(&broker, r#""name":"s""#).await?;
        let options = ConnectOptions::v5("worker").persistent().receive_maximum(window);
        let mut worker = Client::connect(broker.mqtt_addr(), options).await?;
        for filter in ["$share/g/a", "$share/g/b", "$stream/s", "own"] {
            worker.subscribe(filter, 1).await?;
        }
        for topic in TOPICS {
            publish_all(&mut device, topic, 0..100, 1).await?;
        }
        let total = if job.is_zero() { 100 } else { 16 };
        let mut counts = BTreeMap::new();
        for _ in 0..total {
            let next = worker.expect_publish().await?;
            *counts.entry(next.publication.topic().to_string()).or_insert(0) += 1;
            tokio::time::sleep(job + Duration::from_millis(5)).await;
            worker.acknowledge(&next).await?;
        }
        let is_fair = counts.len() == 4 && counts.values().all(|count| *count >= total / 10);
        ensure!(is_fair, "window {window}, jobs of {job:?}: {counts:?}");
    }
    Ok(())
}

#[tokio::test]
async fn one_open_message_does_not_use_up_the_packet_ids() -> Result<()> {
    const COUNT: usize = 66_000;
    let (broker, mut device) = declared(&["t"], "").await?;
    flood(&mut device, "t", COUNT).await?;
    let mut worker = member(&broker, ConnectOptions::v5("worker"), "t").await?;
    let open = worker.expect_publish().await?;
    for number in 1..COUNT {
        let next = worker.receive().await?;
        ensure!(text(&next) == number.to_string() && next.packet_id != open.packet_id);
    }
    wait_for_groups(&broker, r#""backlog":1,"#).await?;
    worker.acknowledge(&open).await?;
    wait_for_groups(&broker, r#""backlog":0,"#).await
}

#[tokio::test]
async fn a_refused_qos_2_message_becomes_a_dead_letter_that_can_be_requeued() -> Result<()> {
    for options in [
        ConnectOptions::v5("worker"),
        ConnectOptions::v5("worker").persistent(),
    ] {
        let (broker, mut device) = declared(&["t"], "").await?;
        publish_all(&mut device, "t", 0..30, 2).await?;
        let worker = Client::connect(broker.mqtt_addr(), options).await?;
        let mut worker = joined(worker, "$share/g/t", 2).await?;
        for number in 0..30 {
            let job = worker.expect_publish().await?;
            ensure!(text(&job) == number.to_string());
            if number < 10 {
                worker.acknowledge(&job).await?;
            } else {
                let packet_id = job.packet_id.context("QoS 0")?;
                let pubrec = Acknowledgement::new(packet_id, ReasonCode::PayloadFormatInvalid);
                worker.send(&Packet::PubRec(pubrec)).await?;
            }
        }
        // The last refusals are stored although the connection is over.
        worker.disconnect().await?;
        wait_for_groups(&broker, r#""dead_letters":20,"#).await?;
        let letters = broker.admin_get("/api/v1/streams/dead-letters?name=%24share%2Fg%2Ft")?;
        ensure!(
            letters.contains("PUBREC") && letters.contains("worker"),
            "{letters}"
        );
        let dropped = "flotilla_messages_dropped_total{reason=\"declined\"} 0\n";
        ensure!(broker.admin_get("/metrics")?.contains(dropped));

        let mut mended = member(&broker, ConnectOptions::v5("mended"), "t").await?;
        harness::ctl(
            broker.admin_addr(),
            "shares dead-letters requeue $share/g/t --all",
            "",
        )?;
        ensure!(take(&mut mended, 20).await? == texts(10..30));
    }
    Ok(())
}
