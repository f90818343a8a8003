//! Delayed messages, as publishers and subscribers see them.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode::{NotAuthorized, QuotaExceeded, Success, TopicNameInvalid};
use tokio::task::block_in_place;

use crate::common::*;

const ON: &str = "[mqtt]\ndelayed_messages = true\n";
/// The node counts whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

fn alarm(seconds: u64, payload: &str) -> Message {
    Message::new(&format!("$delayed/{seconds}/alarm"), payload).qos(1)
}

fn keyed(seconds: u64, key: &str, payload: &str) -> Message {
    alarm(seconds, payload).user_property("timer-key", key)
}

/// Checks the payloads of the next messages. The timers of one topic fire in order.
async fn expect_alarms(client: &mut Client, payloads: &[&str]) -> Result<()> {
    for wanted in payloads {
        let (topic, payload, _) = next_message(client)
            .await
            .with_context(|| format!("waiting for {wanted}"))?;
        ensure!(
            topic == "alarm" && payload == *wanted,
            "expected {wanted}, got {topic}: {payload}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_qos_a_will_and_the_api_publish_once_and_not_early() -> Result<()> {
    let node = node(ON)?;
    let mut watcher = resume(&node, "watcher").await?;
    watcher.subscribe("alarm", 2).await?;
    watcher.subscribe("$delayed/#", 2).await?;
    let options = ConnectOptions::v5("sensor").persistent().will(alarm(1, "will"));
    let mut sensor = Client::connect(node.mqtt_addr(), options).await?;
    let began = Instant::now();
    for qos in 0..=2 {
        assert_eq!(sensor.publish(alarm(1, "sensor").qos(qos)).await?, Success);
    }
    drop(sensor);
    ctl(node.admin_addr(), "publish $delayed/1/alarm api")?;
    let mut fired = Vec::new();
    for _ in 0..5 {
        let publish = watcher.receive().await?;
        ensure!(
            began.elapsed() + ROUNDING >= Duration::from_secs(1),
            "early: {publish:?}"
        );
        let payload = String::from_utf8(publish.publication.payload().to_vec())?;
        fired.push(format!("{payload} {}", publish.qos as u8));
    }
    fired.sort();
    assert_eq!(fired, ["api 1", "sensor 0", "sensor 1", "sensor 2", "will 1"]);

    let due_s = UNIX_EPOCH.elapsed()?.as_secs() + 2;
    watcher.publish(alarm(42_949_669, "the longest delay")).await?;
    watcher.publish(alarm(due_s - 364 * 86_400, "past")).await?;
    watcher.publish(alarm(due_s, "at a Unix time")).await?;
    expect_alarms(&mut watcher, &["past", "at a Unix time"]).await?;
    ensure!(UNIX_EPOCH.elapsed()? + ROUNDING >= Duration::from_secs(due_s));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_replaces_or_cancels_the_timer_of_its_topic() -> Result<()> {
    let node = node(ON)?;
    let mut watcher = connect(node.mqtt_addr(), "watcher").await?;
    watcher.subscribe("alarm", 1).await?;
    let messages = [
        keyed(1, "a", "replaced"),
        keyed(1, "b", "cancelled"),
        keyed(1, "c", "kept"),
        keyed(2, "a", "replacement"),
        keyed(0, "b", ""),
        Message::new("$delayed/0/other", "")
            .qos(1)
            .user_property("timer-key", "c"),
        alarm(2, ""),
    ];
    connect(node.mqtt_addr(), "sensor")
        .await?
        .publish_pipelined(messages)
        .await?;
    expect_alarms(&mut watcher, &["kept", "replacement", ""]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn retain_and_expiry_begin_when_the_timer_is_due() -> Result<()> {
    let node = node(ON)?;
    let mut client = connect(node.mqtt_addr(), "client").await?;
    client.publish(alarm(3, "due").retain().expiry(3)).await?;
    client.publish(alarm(600, "not due").retain()).await?;
    client.subscribe("alarm", 1).await?;
    assert_eq!(
        next_message(&mut client).await?,
        ("alarm".into(), "due".into(), false)
    );
    client.subscribe("alarm", 1).await?;
    let copy = client.receive().await?;
    let expiry = copy.publication.message_expiry_interval();
    ensure!(copy.retain && matches!(expiry, Some(1..=3)), "{copy:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_keys_and_limits_apply_within_the_tenant() -> Result<()> {
    let files = tempfile::tempdir()?;
    let config = format!("timers_max = 2\n[limits]\ntimers_max = 3\n{ON}");
    let node = node_with_tenants(files.path(), "allow all alarm\nallow all $delayed/#\n", &config)?;
    let mut acme = log_in(&node, "acme.app", "app").await?;
    let mut beta = log_in(&node, "beta.app", "app").await?;
    acme.subscribe("alarm", 1).await?;
    beta.subscribe("alarm", 1).await?;
    assert_eq!(
        acme.publish(Message::new("$delayed/0/safe", "open").qos(1))
            .await?,
        NotAuthorized
    );

    for (key, code) in [("a", Success), ("b", Success), ("c", QuotaExceeded)] {
        assert_eq!(acme.publish(keyed(600, key, "late")).await?, code, "{key}");
    }
    // The cluster is full only if the same key makes another timer here.
    for (key, code) in [("a", Success), ("b", QuotaExceeded)] {
        assert_eq!(beta.publish(keyed(600, key, "late")).await?, code, "{key}");
    }
    assert_eq!(acme.publish(keyed(600, "a", "anew")).await?, Success);
    assert_eq!(acme.publish(keyed(0, "b", "")).await?, Success);
    let has_room = async || beta.publish(keyed(600, "b", "late")).await.ok() == Some(Success);
    wait_for(has_room, LIMIT).await?;

    for (client, name) in [(&mut acme, "acme"), (&mut beta, "beta")] {
        assert_eq!(client.publish(keyed(0, "a", name)).await?, Success);
        expect_alarms(client, &[name]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_at_the_limit_can_only_replace_timers() -> Result<()> {
    let files = tempfile::tempdir()?;
    let config = format!("[limits]\ntimers_per_user_max = 1\n{ON}");
    let node = node_with_tenants(files.path(), "allow all alarm\n", &config)?;
    let mut user = log_in(&node, "operator", "app").await?;
    for (key, code) in [("a", Success), ("b", QuotaExceeded), ("a", Success)] {
        assert_eq!(user.publish(keyed(600, key, "late")).await?, code, "{key}");
    }
    let mut tenant = log_in(&node, "acme.app", "app").await?;
    for key in ["a", "b"] {
        assert_eq!(tenant.publish(keyed(600, key, "late")).await?, Success);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_and_oversized_timers_are_refused() -> Result<()> {
    let node = node(&format!("{ON}[limits]\ntimer_bytes_max = '1KiB'"))?;
    let mut client = connect(node.mqtt_addr(), "client").await?;
    for rest in [
        "",
        "5",
        "5/",
        "/a",
        "soon/a",
        "-1/a",
        "1.5/a",
        "42949670/a",
        "63072000/a",
        "86400000/a",
        "1800000000000/a",
        "5/$delayed/5/a",
        "5/$SYS/a",
    ] {
        let message = Message::new(&format!("$delayed/{rest}"), "x").qos(1);
        assert_eq!(client.publish(message).await?, TopicNameInvalid, "{rest}");
    }
    for message in [
        keyed(5, "", "x"),
        keyed(5, "a", "x").user_property("timer-key", "b"),
    ] {
        assert_eq!(client.publish(message.qos(2)).await?, TopicNameInvalid);
    }
    for code in [Success, QuotaExceeded] {
        assert_eq!(client.publish(alarm(600, &"x".repeat(600))).await?, code);
    }

    let malformed = Message::new("$delayed/soon/a", "x").qos(1);
    let with_will = ConnectOptions::v5("will").will(malformed.clone());
    assert_eq!(
        Client::probe(node.mqtt_addr(), with_will).await?,
        TopicNameInvalid
    );
    let mut old = Client::connect(node.mqtt_addr(), ConnectOptions::v311("old")).await?;
    old.send_publish(malformed).await?;
    old.expect_closed().await
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_once_after_a_kill() -> Result<()> {
    let mut node = node(ON)?;
    let mut watcher = resume(&node, "watcher").await?;
    watcher.subscribe("alarm", 1).await?;
    watcher.disconnect().await?;
    let messages = [
        alarm(0, "before"),
        keyed(2, "a", "cancelled"),
        keyed(0, "a", ""),
        alarm(2, "after"),
    ];
    connect(node.mqtt_addr(), "sensor")
        .await?
        .publish_pipelined(messages)
        .await?;
    block_in_place(|| node.restart())?;
    let mut watcher = resume(&node, "watcher").await?;
    expect_alarms(&mut watcher, &["before", "after"]).await?;
    watcher.publish(alarm(0, "last")).await?;
    expect_alarms(&mut watcher, &["last"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_switch_the_topic_is_ordinary_and_the_log_names_the_switch() -> Result<()> {
    let node = node("")?;
    let mut client = connect(node.mqtt_addr(), "client").await?;
    client.subscribe("$delayed/#", 1).await?;
    client.publish(alarm(600, "now")).await?;
    assert_eq!(next_message(&mut client).await?.0, "$delayed/600/alarm");
    wait_for(
        async || node.log().contains("mqtt.delayed_messages = true"),
        LIMIT,
    )
    .await
}
