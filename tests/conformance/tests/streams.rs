//! Subscriptions that read a stream: `$stream/NAME`.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;

use crate::common::*;

/// A broker with the stream `s`, which has the messages "0" to "2" on `t/0` to `t/2`.
async fn filled() -> Result<(Broker, Client)> {
    let broker = with_config("[[streams]]\nname = \"s\"\nfilters = [\"t/#\"]")?;
    let is_declared = async || broker.admin_get("/api/v1/streams?name=s").is_ok();
    wait_for(is_declared, Duration::from_secs(20)).await?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    for qos in 0..3 {
        device
            .publish(Message::new(&format!("t/{qos}"), qos.to_string()).qos(qos))
            .await?;
    }
    Ok((broker, device))
}

#[tokio::test]
async fn a_reader_starts_where_it_asks_and_gets_what_its_filter_selects() -> Result<()> {
    let (broker, mut device) = filled().await?;
    let mut readers = Vec::new();
    for (filter, offset, expected) in [
        ("$stream/s", "earliest", &["0", "1", "2", "new"][..]),
        ("$stream/s", "0", &["0", "1", "2", "new"]),
        ("$stream/s", "1600000000000000", &["0", "1", "2", "new"]),
        (
            "$stream/s",
            "2020-03-01T08:00:00.5+01:00",
            &["0", "1", "2", "new"],
        ),
        ("$stream/s", "1960-01-01T00:00:00Z", &["0", "1", "2", "new"]),
        ("$stream@earliest/s/+/1", "latest", &["1", "new"]),
        ("$stream@latest/s/#", "earliest", &["new"]),
        ("$stream@2200-01-01T00:00:00Z/s/#", "earliest", &[]),
        ("$stream/s/+/1", "earliest", &["1", "new"]),
        ("$stream/s", "latest", &["new"]),
        ("$stream/s", "9000000000000000", &[]),
    ] {
        let mut reader = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(unique("reader"))).await?;
        ensure!(reader.subscribe_from(filter, 2, Some(offset)).await? == ReasonCode::GrantedQoS1);
        readers.push((reader, expected));
    }
    device.publish(Message::new("t/1", "new").qos(1)).await?;
    for (mut reader, expected) in readers {
        for text in expected {
            expect_text(&mut reader, text).await?;
        }
        reader.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_persistent_reader_keeps_its_position_over_a_restart() -> Result<()> {
    let (mut broker, _) = filled().await?;
    let options = || ConnectOptions::v5("reader").persistent();
    let mut reader = Client::connect(broker.mqtt_addr(), options()).await?;
    reader.subscribe_from("$stream/s", 2, Some("earliest")).await?;
    expect_text(&mut reader, "0").await?;
    expect_text(&mut reader, "1").await?;
    reader.disconnect().await?;
    broker.stop()?;
    broker.restart()?;
    let mut reader = Client::connect(broker.mqtt_addr(), options()).await?;
    expect_text(&mut reader, "2").await?;
    reader.subscribe_from("$stream/s", 2, Some("earliest")).await?;
    reader.expect_no_publish(MOMENT).await?;
    reader.unsubscribe(&["$stream/s"]).await?;
    reader.subscribe_from("$stream/s", 2, Some("earliest")).await?;
    expect_text(&mut reader, "0").await.map(drop)
}

#[tokio::test]
async fn a_bad_offset_is_refused_by_name_and_an_unknown_stream_is_an_ordinary_filter() -> Result<()> {
    let (broker, mut device) = filled().await?;
    for (filter, offset, named) in [
        ("$stream/s", "yesterday", "yesterday"),
        ("$stream/s", "42", "42\\\" is invalid"),
        ("$stream/s", "1772352000", "like seconds"),
        ("$stream/s", "1772352000000", "like milliseconds"),
        ("$stream/s", "1772352000000000000", "like nanoseconds"),
        ("$stream@2026-03-01/s/#", "earliest", "2026-03-01\\\" is invalid"),
        ("$stream@earliest/s", "earliest", "no topic filter"),
    ] {
        let mut reader = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(unique("reader"))).await?;
        let code = reader.subscribe_from(filter, 2, Some(offset)).await?;
        ensure!(
            code == ReasonCode::ImplementationSpecificError,
            "{offset}: {code:?}"
        );
        let refusals = broker.admin_get("/api/v1/refusals")?;
        ensure!(refusals.contains(named), "{named}: {refusals}");
    }
    ensure!(device.subscribe("$stream/other", 2).await? == ReasonCode::GrantedQoS2);
    device.publish(Message::new("$stream/other", "plain")).await?;
    expect_text(&mut device, "plain").await.map(drop)
}

#[tokio::test]
async fn a_reader_with_a_start_in_its_filter_gets_topics_that_match_the_filter() -> Result<()> {
    let (broker, _) = filled().await?;
    let options = || ConnectOptions::v311("reader").persistent();
    let mut reader = Client::connect(broker.mqtt_addr(), options()).await?;
    reader.subscribe("$stream@earliest/s/t/#", 1).await?;
    let mut topics = Vec::new();
    for _ in 0..2 {
        topics.push(reader.receive().await?.publication.topic().to_string());
    }
    reader.disconnect().await?;
    let mut reader = Client::connect(broker.mqtt_addr(), options()).await?;
    topics.push(reader.receive().await?.publication.topic().to_string());
    let expected = [0, 1, 2].map(|number| format!("$stream@earliest/s/t/{number}"));
    ensure!(topics == expected, "{topics:?}");
    Ok(())
}
