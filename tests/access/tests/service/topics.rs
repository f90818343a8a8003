//! A service that decides on topics while it is slow, is down, or changes its answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use harness::{
    Client, Cluster, ClusterOptions, ConnectOptions, LIMIT, Message, ctl, subscription_options, wait_for,
};
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Mode, reply};
use crate::common::*;

/// Each decision needs a request.
const UNCACHED: &str = "allow_for = '0s'\ndeny_for = '0s'\nfailures_max = 2\npause = '60s'\n";
const DOWN: Mode = Mode::Failing(StatusCode::SERVICE_UNAVAILABLE);

/// A service that allows everything. Without a preset, `is_superuser` must have no effect.
pub(super) async fn permissive() -> Result<Arc<MockService>> {
    MockService::start(|_| Some(reply(json!({"result": "allow", "is_superuser": true})))).await
}

/// A broker with its own users, so that logins succeed during an outage.
fn with_local_users(service: &MockService) -> Result<World> {
    let config =
        service.config(UNCACHED) + "allow_ignored_topics = true\n[auth]\npassword_file = 'FILES/users'\n";
    let config = config + "[mqtt]\nfault_codes_for = ['writer']\n";
    world(&[("users", MADE_BY_MOSQUITTO)], &config)
}

#[tokio::test]
async fn an_outage_neither_passes_nor_confirms_a_message() -> Result<()> {
    let service = permissive().await?;
    let world = with_local_users(&service)?;
    let mut reader = world.client(ANNA, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
    let mut writer = world.client(ANNA, ConnectOptions::v5("writer")).await?;
    // Status 200 comes with an empty body here.
    for status in [503, 500, 429, 422, 404, 401, 400, 204, 200] {
        service.set(Mode::Failing(StatusCode::from_u16(status)?));
        writer.publish(Message::new("lost", "x")).await?;
        for qos in [1, 2] {
            let code = writer.publish(Message::new("lost", "x").qos(qos)).await?;
            ensure!(
                code == ReasonCode::UnspecifiedError,
                "{status}, QoS {qos}: {code:?}"
            );
        }
    }
    let with_will = ConnectOptions::v5("will")
        .credentials(ANNA.0, ANNA.1.as_bytes())
        .will(Message::new("lost", "x"));
    world.turns_away(with_will, "has not decided").await?;

    let old = ConnectOptions::v311("old").persistent();
    let mut device = world.client(ANNA, old.clone()).await?;
    device
        .send_subscribe(&[("#", subscription_options(1))], None)
        .await?;
    device.expect_closed().await?;
    let new = ConnectOptions::v5("new").persistent();
    for (options, qos) in [(&old, 1), (&old, 2), (&new, 1)] {
        let message = Message::new("repeated", "x").qos(qos).packet_id(7);
        service.set(DOWN);
        let mut device = world.client(ANNA, options.clone()).await?;
        device.send_publish(message.clone()).await?;
        device.expect_closed().await?;
        service.set(Mode::Up);
        let mut device = world.client(ANNA, options.clone()).await?;
        device.publish(message.dup()).await?;
        expect_topics(&mut reader, &["repeated"]).await?;
        ensure!(may_send(&mut writer, "end").await?);
        expect_topics(&mut reader, &["end"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_session_keeps_its_queue_in_an_outage_but_gets_no_denied_messages() -> Result<()> {
    let service = permissive().await?;
    let world = with_local_users(&service)?;
    let options = ConnectOptions::v5("device")
        .persistent()
        .credentials(ANNA.0, ANNA.1.as_bytes());
    let mut device = world.client(ANNA, options.clone()).await?;
    for filter in ["kept/#", "revoked/#"] {
        ensure!(device.subscribe(filter, 1).await? == ReasonCode::GrantedQoS1);
    }
    device.disconnect().await?;
    let mut writer = world.client(ANNA, ConnectOptions::v5("writer")).await?;
    for topic in ["kept/1", "revoked/1", "kept/2"] {
        ensure!(may_send(&mut writer, topic).await?);
    }
    for mode in [DOWN, Mode::Failing(StatusCode::UNAUTHORIZED)] {
        service.set(mode);
        world.turns_away(options.clone(), "has not decided").await?;
    }
    service.set(Mode::Denying("revoked/#"));
    world.turns_away(options.clone(), "newly denies").await?;
    // The denial is believed after a minute.
    let deadline = Instant::now() + Duration::from_secs(60) + LIMIT;
    let mut device = loop {
        match world.client(ANNA, options.clone()).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(500)).await,
            result => break result?,
        }
    };
    ensure!(device.connack().session_present);
    ensure!(may_send(&mut writer, "kept/3").await?);
    expect_topics(&mut device, &["kept/1", "kept/2", "kept/3"]).await?;
    device.disconnect().await?;

    // Removing the denied subscription does not release the messages that it has queued.
    world.wait_offline("device").await?;
    for topic in ["revoked/2", "kept/4"] {
        ensure!(may_send(&mut writer, topic).await?);
    }
    ctl(
        world.broker.admin_addr(),
        "clients unsubscribe device revoked/#",
        "",
    )?;
    let mut device = world.client(ANNA, options).await?;
    expect_topics(&mut device, &["kept/4"]).await
}

#[tokio::test]
async fn only_the_asking_client_waits_and_its_messages_stay_in_order() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\n")?;
    let mut reader = world.client(ANNA, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
    let mut writer = world.client(ANNA, ConnectOptions::v5("writer")).await?;
    ensure!(may_send(&mut writer, "cached").await?);
    service.set(Mode::Holding("slow"));
    let topics = ["slow", "cached", "new", "cached"];
    for topic in topics {
        writer.send_publish(Message::new(topic, "x").qos(1)).await?;
    }
    service.wait_asked("slow").await?;
    let mut other = world.client(ANNA, ConnectOptions::v5("other")).await?;
    ensure!(may_send(&mut other, "meanwhile").await?);
    expect_topics(&mut reader, &["cached", "meanwhile"]).await?;
    service.set(Mode::Up);
    expect_topics(&mut reader, &topics).await
}

#[tokio::test]
async fn a_takeover_waits_for_the_decision_on_the_last_message() -> Result<()> {
    /// Longer than a takeover waits for a connection whose packets are not held up.
    const DECISION_TIME: Duration = Duration::from_millis(1200);
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\n")?;
    let mut reader = world.client(ANNA, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
    let mut previous = world.client(ANNA, ConnectOptions::v5("device")).await?;
    service.set(Mode::Holding("slow"));
    previous.send_publish(Message::new("slow", "x")).await?;
    service.wait_asked("slow").await?;

    let mut next = Box::pin(world.client(ANNA, ConnectOptions::v5("device")));
    let early = tokio::time::timeout(DECISION_TIME, &mut next).await;
    ensure!(early.is_err(), "the new connection did not wait");
    service.set(Mode::Up);

    ensure!(may_send(&mut next.await?, "back").await?);
    expect_topics(&mut reader, &["slow", "back"]).await
}

#[tokio::test]
async fn answers_are_cached_until_an_operator_clears_them_on_all_nodes() -> Result<()> {
    let service = permissive().await?;
    let cluster = Cluster::start(ClusterOptions::of(3, service.config("allow_for = '1h'\n")))?;
    let login = |id: String| ConnectOptions::v5(id).credentials("anna", b"secret");
    let probe = async |node| Client::probe(cluster.mqtt_addr(node), login(format!("probe-{node}"))).await;
    let mut clients = Vec::new();
    for node in cluster.all() {
        let mut client = Client::connect(cluster.mqtt_addr(node), login(format!("c-{node}"))).await?;
        ensure!(may_send(&mut client, "meter").await?);
        ensure!(probe(node).await? == ReasonCode::Success);
        clients.push(client);
    }
    service.set(Mode::Denying("anna"));
    for (node, client) in clients.iter_mut().enumerate() {
        ensure!(may_send(client, "meter").await?);
        ensure!(probe(node).await? == ReasonCode::Success);
    }
    ensure!(service.asked("meter") == clients.len());
    ctl(cluster.admin_addr(0), "clear-auth-cache", "")?;
    for (node, client) in clients.iter_mut().enumerate() {
        ensure!(!may_send(client, "meter").await?, "node {node}");
        ensure!(
            probe(node).await? == ReasonCode::BadUserNameOrPassword,
            "node {node}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn cached_answers_about_a_deleted_tenant_do_not_open_its_successor() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '1h'\n[tenants]\nfrom = ['user']\n")?;
    let login = ConnectOptions::v5("meter").credentials("acme.anna", b"secret");
    let probe = async || Client::probe(world.broker.mqtt_addr(), login.clone()).await;
    ensure!(probe().await? == ReasonCode::Success);
    ctl(world.broker.admin_addr(), "tenants delete acme --yes", "")?;
    service.set(Mode::Denying("acme.anna"));
    ctl(world.broker.admin_addr(), "tenants resume acme", "")?;
    ensure!(probe().await? == ReasonCode::BadUserNameOrPassword);
    Ok(())
}

#[tokio::test]
async fn the_service_decides_on_automatic_subscriptions_and_streams() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("[mqtt]\nauto_subscribe = ['news', 'private']\n")?;
    ctl(world.broker.admin_addr(), "streams declare history meters/#", "")?;
    service.set(Mode::Denying(r#""subscribe","topic":"private""#));
    let mut device = world
        .client(ANNA, ConnectOptions::v5("device").persistent())
        .await?;
    for topic in ["private", "news", "meters/1"] {
        ensure!(may_send(&mut device, topic).await?);
    }
    expect_topics(&mut device, &["news"]).await?;
    ensure!(
        device
            .subscribe_from("$stream/history", 1, Some("earliest"))
            .await?
            == ReasonCode::GrantedQoS1
    );
    expect_topics(&mut device, &["meters/1"]).await
}

#[tokio::test]
async fn the_first_resume_after_a_pause_succeeds() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '0s'\nfailures_max = 1\ntimeout = '2s'\npause = '1s'\n")?;
    let options = ConnectOptions::v5("device").persistent();
    let mut device = world.client(ANNA, options.clone()).await?;
    for filter in ["kept/1", "kept/2", "kept/3"] {
        ensure!(device.subscribe(filter, 1).await? == ReasonCode::GrantedQoS1);
    }
    service.set(Mode::Holding("slow"));
    device.send_publish(Message::new("slow", "x").qos(1)).await?;
    device.expect_closed().await?;
    let before = service.asked("kept/");
    let resumes = async || world.client(ANNA, options.clone()).await.is_ok();
    wait_for(resumes, LIMIT).await?;
    ensure!(
        service.asked("kept/") == before + 3,
        "a refused attempt has asked"
    );
    Ok(())
}
