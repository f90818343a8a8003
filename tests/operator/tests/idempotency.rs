//! Idempotency keys through the API, `flotilla ctl` and MQTT.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{
    Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl, wait_for,
};
use mqtt_codec::ReasonCode;
use serde_json::json;

use crate::commands::{expect, subscriber};
use crate::support::Api;

const CONFIG: &str = "[mqtt]\nreceipts = ['doors/#']\ndelayed_messages = true\n";
const PUBLISH: &str = "/api/v1/publish";
const LIMIT: Duration = Duration::from_secs(30);

fn keyed(topic: &str, payload: &str, key: &str) -> Message {
    Message::new(topic, payload)
        .qos(1)
        .user_property("idempotency-key", key)
}

/// Checks the next payloads of a client.
async fn expect_payloads(client: &mut Client, expected: &[&str]) -> Result<()> {
    for expected in expected {
        let payload = client.receive().await?.publication.payload();
        ensure!(payload == *expected, "{payload:?} in place of {expected}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_of_a_key_are_one_message_at_any_node_and_after_a_crash() -> Result<()> {
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::of(3, CONFIG))).await??;
    let door = subscriber(cluster.mqtt_addr(1), ConnectOptions::v5("door"), "doors/1").await?;
    door.disconnect().await?;
    ctl(cluster.admin_addr(0), "shares declare $share/log/doors/1", "")?;
    let apis = [0, 1, 2].map(|node| Api::at(cluster.admin_addr(node)).with("Idempotency-Key: k1"));
    let batch = json!({"messages": [
        {"topic": "doors/1", "payload": "open"},
        {"topic": "doors/1", "payload": "close", "retain": true, "idempotency_key": "own"},
        {"topic": "$delayed/3000/doors/1", "payload": "lock"},
    ]});
    let first = apis[0].post(PUBLISH, &batch)?;
    ensure!(
        first["items"][0]["id"].is_string() && first["items"][2]["timer"].is_string(),
        "{first}"
    );
    assert_eq!(apis[1].post(PUBLISH, &batch)?, first);
    cluster.kill9(0);
    let has_first_answer = async || apis[2].post(PUBLISH, &batch).is_ok_and(|answer| answer == first);
    wait_for(has_first_answer, LIMIT).await?;

    let admin = cluster.admin_addr(2);
    let id = first["items"][0]["id"].as_str().context("no id")?;
    expect(admin, "publish doors/1 open --idempotency-key k1", 0, id)?;
    expect(
        admin,
        "publish doors/1 other --idempotency-key k1",
        3,
        "other content",
    )?;
    expect(
        admin,
        "publish doors/2 open --idempotency-key k1",
        3,
        "other content",
    )?;
    let has_one_timer =
        async || ctl(admin, "timers list", "").is_ok_and(|list| list.matches("doors/1").count() == 1);
    wait_for(has_one_timer, LIMIT).await?;
    let is_published = async || ctl(admin, "publish doors/1 end --idempotency-key end", "").is_ok();
    wait_for(is_published, LIMIT).await?;
    let mut door = Client::connect(cluster.mqtt_addr(1), ConnectOptions::v5("door").persistent()).await?;
    expect_payloads(&mut door, &["open", "close", "end"]).await?;
    let mut worker = subscriber(
        cluster.mqtt_addr(2),
        ConnectOptions::v5("worker"),
        "$share/log/doors/1",
    )
    .await?;
    expect_payloads(&mut worker, &["open", "close", "end"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_are_one_message_in_streams_and_integrations() -> Result<()> {
    let copies = "[integrations.out]\nkind = 'republish'\nfrom = ['doors/1']\ntopic = 'copies'\n";
    let broker = Broker::with_config(copies)?;
    ctl(broker.admin_addr(), "streams declare log doors/1", "")?;
    let mut copies = subscriber(broker.mqtt_addr(), ConnectOptions::v5("copies"), "copies").await?;
    let mut app = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("app")).await?;
    for command in ["open", "open", "close", "open", "end"] {
        ensure!(!app.publish(keyed("doors/1", command, command)).await?.is_error());
    }
    app.subscribe_from("$stream/log/doors/1", 1, Some("earliest"))
        .await?;
    expect_payloads(&mut app, &["open", "close", "end"]).await?;
    expect_payloads(&mut copies, &["open", "close", "end"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_with_and_without_keys_keep_their_order() -> Result<()> {
    let broker = Broker::with_config(CONFIG)?;
    let mut door = subscriber(broker.mqtt_addr(), ConnectOptions::v5("door"), "doors/1").await?;
    let mut app = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("app").persistent()).await?;
    let numbers = Vec::from_iter((0..60).map(|number| number.to_string()));
    let burst = numbers.iter().enumerate().map(|(index, number)| match index % 6 {
        0 => Message::new("doors/1", number.as_str()).qos(1),
        3 => Message::new("doors/1", number.as_str()).qos(2),
        4 => keyed("doors/1", number, number).qos(2),
        5 => keyed("doors/1", number, number).retain(),
        _ => keyed("doors/1", number, number),
    });
    app.publish_pipelined(burst).await?;
    expect_payloads(&mut door, &Vec::from_iter(numbers.iter().map(String::as_str))).await?;

    let batch = json!({"messages": [
        {"topic": "doors/1", "payload": "a"},
        {"topic": "doors/1", "payload": "b", "idempotency_key": "b"},
        {"topic": "doors/1", "payload": "b", "idempotency_key": "b"},
        {"topic": "doors/1", "payload": "c"},
    ]});
    Api::at(broker.admin_addr()).post(PUBLISH, &batch)?;
    expect_payloads(&mut door, &["a", "b", "c"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_belong_to_their_sender_and_are_refused_at_its_limit() -> Result<()> {
    let broker = Broker::with_config(format!("{CONFIG}[limits]\nidempotency_keys_per_sender_max = 2\n"))?;
    for user in ["ida", "max"] {
        ctl(
            broker.admin_addr(),
            &format!("users add {user}"),
            "a long password",
        )?;
    }
    let login = |user, client| ConnectOptions::v5(client).credentials(user, b"a long password");
    let mut door = subscriber(broker.mqtt_addr(), login("max", "door"), "doors/1").await?;
    let mut ida = Client::connect(broker.mqtt_addr(), login("ida", "phone")).await?;
    let mut ida_again = Client::connect(broker.mqtt_addr(), login("ida", "laptop")).await?;
    let mut max = Client::connect(broker.mqtt_addr(), login("max", "tablet")).await?;
    let traced = |trace| keyed("doors/1", "open", "1").user_property("traceparent", trace);
    assert_eq!(ida.publish(traced("first")).await?, ReasonCode::Success);
    for (message, expected) in [
        (traced("second"), ReasonCode::Success),
        (
            keyed("doors/1", "other", "1"),
            ReasonCode::ImplementationSpecificError,
        ),
        (
            keyed("doors/1", "other", ""),
            ReasonCode::ImplementationSpecificError,
        ),
        (keyed("nobody", "x", "2"), ReasonCode::NoMatchingSubscribers),
        (keyed("doors/1", "other", "3"), ReasonCode::QuotaExceeded),
        (traced("third"), ReasonCode::Success),
    ] {
        assert_eq!(ida_again.publish(message).await?, expected);
    }
    assert_eq!(
        max.publish(keyed("doors/1", "close", "1")).await?,
        ReasonCode::Success
    );
    expect_payloads(&mut door, &["open", "close"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_cancels_its_command_its_timer_and_a_message_that_comes_later() -> Result<()> {
    let broker = Broker::with_config(CONFIG)?;
    let admin = broker.admin_addr();
    let door = subscriber(broker.mqtt_addr(), ConnectOptions::v5("door"), "doors/1").await?;
    door.disconnect().await?;
    let is_away = async || {
        Api::at(admin)
            .get("/api/v1/clients/door")
            .is_ok_and(|door| door["session"]["connected"] == false)
    };
    wait_for(is_away, LIMIT).await?;
    for (topic, key) in [("doors/1", "now"), ("$delayed/3000/doors/1", "later")] {
        let publish = format!("publish {topic} open --idempotency-key {key}");
        let cancel = format!("cancel --idempotency-key {key}");
        let first = expect(admin, &publish, 0, "done")?;
        expect(admin, &cancel, 0, "1 cancelled")?;
        expect(admin, &publish, 0, &first)?;
        expect(admin, &cancel, 4, "no queue has")?;
    }
    expect(
        admin,
        "cancel --idempotency-key frozen",
        4,
        "has not used the key",
    )?;
    expect(
        admin,
        "publish doors/1 open --idempotency-key frozen",
        3,
        "cancelled",
    )?;

    let mut app = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("app")).await?;
    app.publish(keyed("doors/1", "open", "now")).await?;
    expect(
        admin,
        "cancel --idempotency-key now --sender client:app",
        0,
        "1 cancelled",
    )?;
    app.publish(Message::new("doors/1", "end").qos(1)).await?;
    let mut door = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    expect_payloads(&mut door, &["end"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_key_answers_its_repeat_and_cancels_its_command() -> Result<()> {
    let start = || {
        Broker::start(BrokerOptions {
            config: Some(CONFIG.to_owned()),
            ..BrokerOptions::alone()
        })
    };
    let publish = |node: &Broker, command: &str| {
        let line = format!("publish doors/1 {command} --idempotency-key {command}");
        ctl(node.admin_addr(), &line, "")
    };
    let original = start()?;
    let door = subscriber(original.mqtt_addr(), ConnectOptions::v5("door"), "doors/1").await?;
    door.disconnect().await?;
    let is_away = async || {
        Api::at(original.admin_addr())
            .get("/api/v1/clients/door")
            .is_ok_and(|door| door["session"]["connected"] == false)
    };
    wait_for(is_away, LIMIT).await?;
    let first = publish(&original, "open")?;
    publish(&original, "close")?;
    let backup = ctl(original.admin_addr(), "backup", "")?;

    let restored = start()?;
    for _ in 0..2 {
        ctl(restored.admin_addr(), "restore", &backup)?;
    }
    assert_eq!(publish(&restored, "open")?, first);
    expect(
        restored.admin_addr(),
        "cancel --idempotency-key close",
        0,
        "1 cancelled",
    )?;
    publish(&restored, "end")?;
    let mut door = Client::connect(restored.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    expect_payloads(&mut door, &["open", "end"]).await
}
