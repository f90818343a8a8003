//! Habits of common libraries, which must not lock their clients out.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, Packet, subscription_options};
use mqtt_codec::ReasonCode;

use crate::common::*;

#[tokio::test]
async fn a_repeat_with_an_old_alias_is_refused_and_its_connection_goes_on() -> Result<()> {
    let topic = unique("readings");
    let mut office = subscriber(&topic, 2).await?;
    let options = ConnectOptions::v5(unique("service")).persistent();
    let mut service = connected(options.clone()).await?;
    let stored = Message::new(&topic, "stored").topic_alias(1).qos(2).packet_id(9);
    let stored_id = service.send_publish(stored).await?.expect("QoS 2 has an id");
    service.expect_pubrec(stored_id).await?;
    service.disconnect().await?;

    let mut service = connected(options).await?;
    let repeat = Message::by_alias(1, "stored").qos(2).packet_id(9).dup();
    ensure!(service.publish(repeat).await? == ReasonCode::Success);
    expect_text(&mut office, "stored").await?;
    for (alias, qos) in [(1, 1), (1, 2), (u16::MAX, 1)] {
        let code = service.publish(Message::by_alias(alias, "open").qos(qos)).await?;
        ensure!(
            code == ReasonCode::TopicNameInvalid,
            "alias {alias}, QoS {qos}: {code:?}"
        );
    }
    // The limit on aliases may have been lowered since the first attempt.
    let named = Message::new(&topic, "named").topic_alias(u16::MAX).qos(1);
    ensure!(service.publish(named).await? == ReasonCode::Success);
    expect_text(&mut office, "named").await?;
    // A message with QoS 0 is never a repeat.
    service.send_publish(Message::by_alias(1, "new")).await?;
    service.expect_disconnect(ReasonCode::ProtocolError).await?;
    Ok(())
}

/// Resumes a session for which 60 messages wait. Returns it with their topic.
async fn resumed_with_queue() -> Result<(Client, String)> {
    let topic = unique("orders");
    let options = ConnectOptions::v311(unique("back-end")).persistent();
    let mut back_end = connected(options.clone()).await?;
    back_end.subscribe(&topic, 1).await?;
    back_end.disconnect().await?;
    let orders = (0..60).map(|number| Message::new(&topic, number.to_string()).qos(1));
    client("shop").await?.publish_pipelined(orders).await?;
    Ok((connected(options).await?, topic))
}

#[tokio::test]
async fn at_most_ten_queued_messages_come_before_the_first_subacks() -> Result<()> {
    let (mut back_end, topic) = resumed_with_queue().await?;
    let mut held = Vec::new();
    for filter in [topic, unique("further")] {
        back_end
            .send_subscribe(&[(&filter, subscription_options(1))], None)
            .await?;
        while let Packet::Publish(message) = back_end.receive_packet().await? {
            held.push(message);
        }
    }
    ensure!(held.len() <= 10, "{} messages came first", held.len());
    for message in &held {
        back_end.acknowledge(message).await?;
    }
    for number in held.len()..60 {
        expect_text(&mut back_end, &number.to_string()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_resumed_worker_that_waits_for_a_batch_gets_the_usual_window() -> Result<()> {
    let (mut worker, _) = resumed_with_queue().await?;
    for _ in 0..20 {
        worker.expect_publish().await?;
    }
    worker.expect_no_publish(Duration::from_millis(100)).await
}
