//! Rights that the login service withdraws from connected clients: for a renewed token, and after
//! an operator has cleared the cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use harness::{Client, ConnectOptions, LIMIT, Message, ctl, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Mode, reply};
use super::topics::permissive;
use crate::common::*;
use crate::token_renewal::{METHOD, renew, send_token, with_token};
use crate::tokens::{SECRET, token};

const DOWN: Mode = Mode::Failing(StatusCode::SERVICE_UNAVAILABLE);

/// A broker whose service allows the topics that end with the claim `pump`.
async fn deciding_by_claim() -> Result<(Arc<MockService>, World)> {
    let service = MockService::start(|request| {
        let asked = request.json()?;
        let is_own = asked["topic"]
            .as_str()?
            .ends_with(asked["pump"].as_str().unwrap_or_default());
        Some(reply(json!({"result": if is_own { "allow" } else { "deny" }})))
    })
    .await?;
    let more = r#"topic_body = '{"topic": ${topic}, "pump": ${claim.pump}}'
timeout = '1s'
[auth]
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
"#;
    let world = world_alone(&[("key", SECRET)], &service.config(more))?;
    Ok((service, world))
}

fn owner_of(pump: &str) -> String {
    token(&format!(r#""sub":"ben","pump":"{pump}""#), 3600)
}

fn clear_cache(world: &World) -> Result<()> {
    ctl(world.broker.admin_addr(), "clear-auth-cache", "")?;
    Ok(())
}

fn with_will(client_id: &str, topic: &str) -> ConnectOptions {
    ConnectOptions::v5(client_id).will(Message::new(topic, "off").qos(1))
}

#[tokio::test]
async fn a_renewal_keeps_only_the_subscriptions_and_wills_that_the_service_allows() -> Result<()> {
    let (service, world) = deciding_by_claim().await?;
    let address = world.broker.mqtt_addr();
    let mut pump = Client::connect(address, with_token("pump", METHOD, &owner_of(""))).await?;
    pump.subscribe("set/#", 1).await?;
    let options = |client_id| with_token(client_id, METHOD, &owner_of("sold"));
    let mut writer = Client::connect(address, options("writer").will(Message::new("set/sold", "x"))).await?;
    let mut app = Client::connect(address, options("app")).await?;
    ensure!(app.subscribe("state/sold", 1).await? == ReasonCode::GrantedQoS1);

    // Another claim, which covers the same topic.
    renew(&mut app, owner_of("/sold")).await?;
    ensure!(service.asked("state/sold") == 2);
    ensure!(may_send(&mut pump, "state/sold").await?);
    expect_topics(&mut app, &["state/sold"]).await?;

    for client in [&mut app, &mut writer] {
        send_token(client, owner_of("new")).await?;
        client.expect_disconnect(ReasonCode::NotAuthorized).await?;
    }
    // The wills of one client id are published in order.
    drop(
        Client::connect(
            address,
            options("writer").will(Message::new("set/last/sold", "x")),
        )
        .await?,
    );
    expect_topics(&mut pump, &["set/last/sold"]).await
}

#[tokio::test]
async fn a_renewal_fails_if_the_service_cannot_decide_on_a_subscription() -> Result<()> {
    let (service, world) = deciding_by_claim().await?;
    let options = with_token("app", METHOD, &owner_of("sold"));
    let mut app = Client::connect(world.broker.mqtt_addr(), options).await?;
    ensure!(app.subscribe("state/sold", 1).await? == ReasonCode::GrantedQoS1);
    service.set(DOWN);
    send_token(&mut app, owner_of("new")).await?;
    app.expect_closed().await
}

#[tokio::test]
async fn a_cleared_cache_ends_denied_subscriptions_and_wills_once_the_service_answers() -> Result<()> {
    let service = permissive().await?;
    let world = world_alone(
        &[],
        &service.config("allow_for = '1h'\ntimeout = '1s'\npause = '100ms'\n"),
    )?;
    let mut pump = world.client(CARL, with_will("pump", "status")).await?;
    pump.subscribe("set/#", 1).await?;
    let mut reader = world.client(ANNA, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("state/sold", 1).await? == ReasonCode::GrantedQoS1);
    let mut writer = world.client(ANNA, with_will("writer", "set/sold")).await?;

    service.set(DOWN);
    clear_cache(&world)?;
    let failures = "flotilla_auth_http_topics_total{result=\"unavailable\"}";
    wait_for(
        async || world.counter(failures).is_ok_and(|count| count >= 3),
        LIMIT,
    )
    .await?;
    for client in [&mut pump, &mut reader, &mut writer] {
        client.ping().await?;
    }

    service.set(Mode::Denying("sold"));
    reader.expect_disconnect(ReasonCode::NotAuthorized).await?;
    writer.expect_disconnect(ReasonCode::NotAuthorized).await?;
    // The wills of one client id are published in order.
    drop(world.client(ANNA, with_will("writer", "set/kept")).await?);
    expect_topics(&mut pump, &["set/kept"]).await
}

#[tokio::test]
async fn clients_are_checked_in_turn_and_one_that_leaves_earlier_has_its_will_checked() -> Result<()> {
    const FLEET: usize = 20;
    static IS_SOLD: AtomicBool = AtomicBool::new(false);
    let service = MockService::start(|request| {
        let is_denied = IS_SOLD.load(Ordering::SeqCst) && request.json()?["topic"] == "set/sold";
        Some(reply(json!({"result": if is_denied { "deny" } else { "allow" }})))
    })
    .await?;
    let more = "allow_for = '1h'\ntimeout = '60s'\nrequests_max = 10\n";
    let world = world_alone(&[], &service.config(more))?;
    let mut fleet = Vec::new();
    for number in 0..FLEET {
        let mut client = world
            .client(CARL, ConnectOptions::v5(format!("c-{number}")))
            .await?;
        ensure!(client.subscribe("news", 1).await? == ReasonCode::GrantedQoS1);
        fleet.push(client);
    }
    service.set(Mode::Holding("news"));
    clear_cache(&world)?;
    wait_for(async || service.asked("news") > FLEET, LIMIT).await?;

    // The only slot is taken, so this client's check cannot begin.
    let owner = world.client(ANNA, with_will("owner", "set/sold")).await?;
    let mut pump = world.client(CARL, ConnectOptions::v5("pump")).await?;
    pump.subscribe("set/#", 1).await?;
    IS_SOLD.store(true, Ordering::SeqCst);
    clear_cache(&world)?;
    drop(owner);
    drop(world.client(ANNA, with_will("owner", "set/kept")).await?);
    expect_topics(&mut pump, &["set/kept"]).await?;
    ensure!(service.asked("news") == FLEET + 1);

    service.set(Mode::Denying("news"));
    for client in &mut fleet {
        client.expect_disconnect(ReasonCode::NotAuthorized).await?;
    }
    Ok(())
}
