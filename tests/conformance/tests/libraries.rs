//! Habits of common libraries, which must not lock their clients out.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, Packet, subscription_options};
use mqtt_codec::ReasonCode;

use crate::common::*;

const ALIASES_FOR_ALL: &str = "[limits]\ntopic_alias_maximum = 32";

#[tokio::test]
async fn by_default_only_a_client_that_never_repeats_is_offered_aliases() -> Result<()> {
    let options = || ConnectOptions::v5(unique("service"));
    let clean = connected(options()).await?;
    ensure!(clean.connack().properties.topic_alias_maximum == Some(32));
    for options in [
        options().persistent(),
        options().resume(),
        options().session_expiry(60),
    ] {
        let mut client = connected(options).await?;
        ensure!(client.connack().properties.topic_alias_maximum.is_none());
        client
            .send_publish(Message::new("a", "x").qos(1).topic_alias(1))
            .await?;
        client.expect_disconnect(ReasonCode::TopicAliasInvalid).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_repeat_with_an_old_alias_is_refused_and_its_connection_goes_on() -> Result<()> {
    let broker = with_config(ALIASES_FOR_ALL)?;
    let connect = |options| Client::connect(broker.mqtt_addr(), options);
    let mut office = connect(ConnectOptions::v5("office")).await?;
    office.subscribe("readings", 2).await?;
    let options = ConnectOptions::v5("service").persistent();
    let mut service = connect(options.clone()).await?;
    let stored = Message::new("readings", "stored")
        .topic_alias(1)
        .qos(2)
        .packet_id(9);
    let stored_id = service.send_publish(stored).await?.expect("QoS 2 has an id");
    service.expect_pubrec(stored_id).await?;
    service.disconnect().await?;

    let mut service = connect(options).await?;
    let repeat = Message::by_alias(1, "stored").qos(2).packet_id(9).dup();
    ensure!(service.publish(repeat).await? == ReasonCode::Success);
    expect_text(&mut office, "stored").await?;
    for (alias, qos) in [(1, 1), (1, 2), (u16::MAX, 1)] {
        let code = service
            .publish(Message::by_alias(alias, "open").qos(qos).dup())
            .await?;
        ensure!(
            code == ReasonCode::TopicNameInvalid,
            "alias {alias}, QoS {qos}: {code:?}"
        );
    }
    // The limit on aliases may have been lowered since the first attempt.
    let named = Message::new("readings", "named").topic_alias(u16::MAX).qos(1);
    ensure!(service.publish(named.dup()).await? == ReasonCode::Success);
    expect_text(&mut office, "named").await?;
    let has_alarm = async || {
        let overview = broker.admin_get("/api/v1/overview").unwrap_or_default();
        overview.contains("Messages are dropped: unknown_alias")
    };
    harness::wait_for(has_alarm, Duration::from_secs(30)).await
}

#[tokio::test]
async fn an_unknown_alias_in_a_message_that_is_no_repeat_ends_the_connection() -> Result<()> {
    let broker = with_config(ALIASES_FOR_ALL)?;
    let options = ConnectOptions::v5("service").persistent();
    let unknown = || Message::by_alias(1, "x");
    for (message, code) in [
        // The first connection finds no session, so it has nothing to repeat.
        (unknown().qos(1).dup(), ReasonCode::ProtocolError),
        (unknown(), ReasonCode::ProtocolError),
        (unknown().qos(1), ReasonCode::ProtocolError),
        (unknown().qos(2), ReasonCode::ProtocolError),
        (
            Message::new("a", "x").topic_alias(33).qos(1),
            ReasonCode::TopicAliasInvalid,
        ),
    ] {
        let mut service = Client::connect(broker.mqtt_addr(), options.clone()).await?;
        service.send_publish(message).await?;
        service.expect_disconnect(code).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_message_beyond_a_limit_is_refused_and_its_connection_goes_on() -> Result<()> {
    let topic = unique("readings");
    let mut office = subscriber(&format!("{topic}/#"), 2).await?;
    let with_properties = |count| {
        (0..count).fold(Message::new(&topic, "properties"), |message, _| {
            message.user_property("", "")
        })
    };
    let long = format!("{topic}/{}", "ü".repeat(2000));
    let deep = format!("{topic}/{}", too_deep());
    for is_persistent in [false, true] {
        let mut service =
            connected(ConnectOptions::v5(unique("service")).persistent_if(is_persistent)).await?;
        for qos in [1, 2] {
            for (message, expected) in [
                (Message::new(&long, "long"), ReasonCode::TopicNameInvalid),
                (Message::new(&deep, "deep"), ReasonCode::TopicNameInvalid),
                (with_properties(65), ReasonCode::QuotaExceeded),
            ] {
                let code = service.publish(message.qos(qos)).await?;
                ensure!(code == expected, "QoS {qos}: {code:?}");
            }
            service.publish(with_properties(64).qos(qos)).await?;
            let received = expect_text(&mut office, "properties").await?;
            ensure!(received.publication.properties().user_properties.len() == 64);
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_alias_of_a_refused_topic_is_refused_too() -> Result<()> {
    let mut service = client("service").await?;
    for topic in ["ü".repeat(2000), too_deep()] {
        service
            .publish(Message::new(&unique("earlier"), "x").topic_alias(1).qos(1))
            .await?;
        for message in [
            Message::new(&topic, "x").topic_alias(1),
            Message::by_alias(1, "x"),
        ] {
            ensure!(service.publish(message.qos(1)).await? == ReasonCode::TopicNameInvalid);
        }
    }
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
