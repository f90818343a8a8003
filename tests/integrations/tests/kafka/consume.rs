//! Records from Apache Kafka to devices.

use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::task::block_in_place;

use super::apache::ApacheKafka;
use crate::common::*;

pub(super) const CONSUME: &str = "consume = ['t']\ntopic = 'commands/${key}'\n";

pub(super) fn record<'a>(partition: i32, key: &'a str, value: &'a str) -> FutureRecord<'a, str, str> {
    FutureRecord::to("t").partition(partition).key(key).payload(value)
}

pub(super) async fn produce(producer: &FutureProducer, record: FutureRecord<'_, str, str>) -> Result<()> {
    producer.send(record, LIMIT).await.map_err(|(error, _)| error)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn both_directions_lose_nothing_when_the_node_and_kafka_are_killed() -> Result<()> {
    const COUNT: usize = 600;
    let mut kafka = ApacheKafka::new(1).await?;
    let keys = kafka.plain_keys();
    let config = format!(
        "[integrations.out]\n{keys}{CONSUME}messages_per_second_max = 100\n\
         [integrations.up]\n{keys}from = ['data/#']\ntopic = 't'\nkey = 'door'\ntimeout = '300s'\n\
         options = {{ 'batch.size' = '10000' }}"
    );
    let mut cluster = cluster(3, &config)?;
    let runner = runner_of(&cluster).await?;
    let other = (runner + 1) % 3;
    let options = ConnectOptions::v5("door").persistent();
    let mut door = Client::connect(cluster.mqtt_addr(other), options.clone()).await?;
    door.subscribe("commands/door", 1).await?;
    door.disconnect().await?;
    let mut meter = connect(cluster.mqtt_addr(other), "meter").await?;
    meter
        .publish_pipelined(numbered("data/1", COUNT).map(|message| message.qos(1)))
        .await?;

    let series = r#"flotilla_integration_messages_total{integration="out",result="received"}"#;
    wait_for(
        async || cluster.metric(runner, series).is_ok_and(|count| count >= 100.0),
        LIMIT,
    )
    .await?;
    block_in_place(|| cluster.kill9(runner));
    let received = |node| cluster.metric(node, series).unwrap_or(0.0);
    wait_for(
        async || received(other) + received((runner + 2) % 3) >= 50.0,
        LIMIT,
    )
    .await?;
    kafka.kill(0);
    wait_state(cluster.admin_addr(other), "retrying").await?;
    crate::story::Target::start(&mut kafka).await?;
    wait_state(cluster.admin_addr(other), "running").await?;

    // Kafka has the last record only after all others, whose repeats may follow it.
    meter
        .publish(Message::new("data/1", COUNT.to_string()).qos(1))
        .await?;
    let mut watcher = connect(cluster.mqtt_addr(other), "watcher").await?;
    watcher.subscribe("commands/door", 0).await?;
    meter
        .publish(Message::new("data/1", (COUNT + 1).to_string()).qos(1))
        .await?;
    let has_last = async || {
        next_message(&mut watcher)
            .await
            .is_ok_and(|message| message.1 == (COUNT + 1).to_string())
    };
    wait_for(has_last, 2 * LIMIT).await?;
    let mut door = Client::connect(cluster.mqtt_addr(other), options).await?;
    expect_numbers(&mut door, COUNT + 2).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn unfit_records_are_skipped_and_a_restart_repeats_nothing() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let mut node = node_with(&format!("{}{CONSUME}age_max = '1h'", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    let old_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64 - 7_200_000;
    produce(&producer, record(0, "door", "old").timestamp(old_ms)).await?;
    produce(&producer, FutureRecord::to("t").partition(0).payload("no key")).await?;
    let mut headers = OwnedHeaders::new();
    for (key, value) in [
        ("by", &b"anna"[..]),
        ("trace", b"\xff"),
        ("stack", b"a\nb"),
        ("mqtt-correlation-data", b"\0"),
    ] {
        headers = headers.insert(Header {
            key,
            value: Some(value),
        });
    }
    produce(&producer, record(0, "door", "open").headers(headers)).await?;
    wait_error(
        node.admin_addr(),
        "t, partition 0, offset 1: the message has no value for ${key}",
    )
    .await?;
    let command = door.receive().await?.publication;
    assert_eq!(command.payload(), "open");
    assert_eq!(
        command.properties().user_properties,
        [("by".into(), "anna".into())]
    );
    assert_eq!(command.properties().correlation_data.as_deref(), Some(&b"\0"[..]));
    let series = r#"flotilla_integration_messages_total{integration="out",result="refused"}"#;
    ensure!(node.metric(series)? == 2.0);
    wait_view(node.admin_addr(), |view| {
        view["received"] == 1 && view["refused"] == 2
    })
    .await?;
    let letters = wait_drained(node.admin_addr()).await?;
    ensure!(
        letters.len() == 1 && letters[0].contains("offset 1"),
        "{letters:?}"
    );

    door.disconnect().await?;
    block_in_place(|| node.stop())?;
    produce(&producer, record(0, "door", "close")).await?;
    block_in_place(|| node.restart())?;
    wait_state(node.admin_addr(), "running").await?;
    assert_eq!(next_message(&mut resume(&node, "door").await?).await?.1, "close");
    Ok(())
}

/// The first new topic has more records than the old one, and the second has fewer.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_topic_that_is_created_again_is_read_from_its_beginning() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&format!("{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    for count in [20, 50, 10] {
        let producer = kafka.producer()?;
        let values: Vec<_> = (0..count).map(|number| format!("{number} of {count}")).collect();
        for value in &values {
            produce(&producer, record(0, "door", value)).await?;
        }
        for value in values {
            assert_eq!(next_message(&mut door).await?.1, value);
        }
        kafka.recreate_topic("t").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_tenant_at_its_retained_quota_stops_no_other_tenant() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let files = tempfile::tempdir()?;
    let config = format!(
        "retained_messages_max = 1\n[integrations.out]\n{}consume = ['t']\ntopic = '${{key}}'\nretain = true",
        kafka.plain_keys()
    );
    let node = node_with_tenants(files.path(), "allow all # tenant=*\n", &config)?;
    let producer = kafka.producer()?;
    for topic in ["acme/1", "acme/2", "acme/3"] {
        produce(&producer, record(0, topic, "on")).await?;
    }
    wait_view(node.admin_addr(), |view| view["refused"] == 2).await?;
    produce(&producer, record(0, "beta/1", "on")).await?;
    wait_view(node.admin_addr(), |view| view["received"] == 2)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_missing_topic_blocks_while_the_others_flow() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let keys = format!(
        "{}{}",
        kafka.plain_keys(),
        CONSUME.replace("['t']", "['t', 'late']")
    );
    let node = node_with(&keys)?;
    let mut door = commanded_device(&node, "door").await?;
    ensure!(
        wait_state(node.admin_addr(), "blocked")
            .await?
            .contains("topic late")
    );
    produce(&kafka.producer()?, record(0, "door", "0")).await?;
    expect_numbers(&mut door, 1).await?;
    kafka.create_topic("late").await?;
    wait_state(node.admin_addr(), "running").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_record_expires_by_its_own_time() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = node_with(&format!("{}{CONSUME}expiry = '1h'", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    let now_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64;
    for (value, age_s) in [("expired", 3601), ("open", 3000)] {
        produce(
            &producer,
            record(0, "door", value).timestamp(now_ms - age_s * 1000),
        )
        .await?;
    }
    let command = door.receive().await?.publication;
    assert_eq!(command.payload(), "open");
    let left = command.message_expiry_interval();
    ensure!(matches!(left, Some(500..=600)), "{left:?}");
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_republished_record_does_not_circle_through_kafka() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let keys = kafka.plain_keys();
    let node = node(&format!(
        "[integrations.out]\n{keys}{CONSUME}\
         [integrations.copy]\nkind = 'republish'\nfrom = ['commands/+']\ntopic = 'copies/${{topic[1]}}'\n\
         [integrations.up]\n{keys}from = ['copies/#']\ntopic = 't'\nkey = 'door'"
    ))?;
    produce(&kafka.producer()?, record(0, "door", "open")).await?;
    let count = |result| {
        node.metric(&format!(
            r#"flotilla_integration_messages_total{{integration="out",result="{result}"}}"#
        ))
    };
    wait_for(async || count("filtered").is_ok_and(|count| count == 1.0), LIMIT).await?;
    ensure!(count("received")? == 1.0);
    Ok(())
}
