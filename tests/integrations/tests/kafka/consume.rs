//! Records from Apache Kafka to devices, and OAuth in both directions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::{Client, ConnectOptions, Message, wait_for};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::block_in_place;

use super::apache::ApacheKafka;
use crate::common::*;

const CONSUME: &str = "consume = ['t']\ntopic = 'commands/${key}'\n";

fn record<'a>(partition: i32, key: &'a str, value: &'a str) -> FutureRecord<'a, str, str> {
    FutureRecord::to("t").partition(partition).key(key).payload(value)
}

async fn produce(producer: &FutureProducer, record: FutureRecord<'_, str, str>) -> Result<()> {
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
async fn a_full_queue_pauses_only_its_partition() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = node(&format!(
        "[queues]\nmessages_max = 5\nwhen_full = 'drop-new'\n[integrations.out]\n{}{CONSUME}",
        kafka.plain_keys()
    ))?;
    commanded_device(&node, "absent").await?.disconnect().await?;
    let mut present = commanded_device(&node, "present").await?;
    let values = numbers(40);
    for value in &values[..20] {
        produce(&producer, record(0, "absent", value)).await?;
    }
    wait_error(node.admin_addr(), "cannot publish a record yet").await?;
    for value in &values[20..] {
        produce(&producer, record(0, "absent", value)).await?;
    }
    produce(&producer, record(1, "present", "0")).await?;
    expect_numbers(&mut present, 1).await?;
    expect_numbers(&mut resume(&node, "absent").await?, 40).await?;
    wait_state(node.admin_addr(), "running").await.map(drop)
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

/// Starts a provider of unsigned tokens, which the test's Kafka accepts. Kafka refuses the first
/// two, since they have expired.
async fn provider(issued: Arc<AtomicUsize>) -> Result<String> {
    let handler = async move || {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let end = if issued.fetch_add(1, Relaxed) < 2 {
            now - 600
        } else {
            now + 600
        };
        let claims = json!({"sub": "flotilla", "iat": now - 900, "exp": end}).to_string();
        let token = [r#"{"alg":"none"}"#, &claims, ""].map(|part| URL_SAFE_NO_PAD.encode(part));
        json!({"access_token": token.join("."), "expires_in": 600}).to_string()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    Ok(format!(
        "oauth_url = 'http://{address}/'\nusername = 'u'\npassword = 'p'\ntimeout = '5s'\n"
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn both_directions_log_in_with_oauth_and_replace_a_refused_token() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let issued = Arc::new(AtomicUsize::new(0));
    let keys = kafka.secure_keys() + &provider(Arc::clone(&issued)).await?;
    let node = node(&format!(
        "[integrations.out]\n{keys}{CONSUME}[integrations.up]\n{keys}from = ['data/#']\ntopic = 't'\nkey = 'door'"
    ))?;
    let mut door = commanded_device(&node, "door").await?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    wait_state(node.admin_addr(), "running").await?;
    wait_for(async || door.receive().await.is_ok(), LIMIT).await?;
    ensure!(issued.load(Relaxed) >= 4);
    Ok(())
}
