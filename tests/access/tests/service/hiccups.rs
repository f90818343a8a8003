//! Short failures of the service cost no connection and no message.

use anyhow::{Context, Result, ensure};
use axum::http::StatusCode;
use harness::{Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;

use super::mock::Mode;
use super::topics::permissive;
use crate::common::*;

#[tokio::test]
async fn logins_and_packets_are_held_through_a_short_failure() -> Result<()> {
    for status in [503, 500, 429] {
        let service = permissive().await?;
        let world = service.world("timeout = '60s'\nfailures_max = 1\npause = '1h'\n")?;
        let mut reader = world.client(ANNA, ConnectOptions::v311("reader")).await?;
        let mut writer = world.client(ANNA, ConnectOptions::v311("writer")).await?;
        service.set(Mode::Failing(StatusCode::from_u16(status)?));
        let recovery = async {
            let have_failed = async || {
                ["newcomer", "commands", "readings"]
                    .iter()
                    .all(|text| service.asked(text) > 1)
            };
            wait_for(have_failed, LIMIT).await?;
            service.set(Mode::Up);
            Ok(())
        };
        let (_newcomer, granted, is_sent, ()) = tokio::try_join!(
            world.client(ANNA, ConnectOptions::v311("newcomer")),
            reader.subscribe("commands", 1),
            may_send(&mut writer, "readings"),
            recovery,
        )?;
        ensure!(granted == ReasonCode::GrantedQoS1 && is_sent, "{status}");
    }
    Ok(())
}

#[tokio::test]
async fn a_permission_in_use_is_renewed_early_and_never_used_past_its_end() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '9s'\ntimeout = '60s'\n")?;
    let mut meter = world.client(ANNA, ConnectOptions::v5("meter")).await?;
    ensure!(may_send(&mut meter, "readings").await?);
    // A message that waited for this service would not be acknowledged.
    service.set(Mode::Holding("readings"));
    let renews = async || {
        may_send(&mut meter, "readings").await.expect("no message waits") && service.asked("readings") == 2
    };
    wait_for(renews, 2 * LIMIT).await?;
    service.set(Mode::Denying("readings"));
    wait_for(
        async || matches!(may_send(&mut meter, "readings").await, Ok(false)),
        LIMIT,
    )
    .await
}

#[tokio::test]
async fn a_brief_denial_at_a_resume_loses_no_message() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '0s'\ndeny_for = '0s'\n")?;
    let options = ConnectOptions::v311("device")
        .persistent()
        .credentials(ANNA.0, ANNA.1.as_bytes());
    let mut device = world.client(ANNA, options.clone()).await?;
    ensure!(device.subscribe("commands/#", 1).await? == ReasonCode::GrantedQoS1);
    device.disconnect().await?;
    let mut office = world.client(ANNA, ConnectOptions::v5("office")).await?;
    ensure!(may_send(&mut office, "commands/1").await?);
    service.set(Mode::Denying("commands/#"));
    world.turns_away(options.clone(), "newly denies").await?;
    service.set(Mode::Up);
    // The node asks again by itself, in case the device sleeps.
    let asked = service.asked("commands/#");
    wait_for(async || service.asked("commands/#") > asked, 7 * LIMIT).await?;
    let mut device = world.client(ANNA, options).await?;
    ensure!(may_send(&mut office, "commands/2").await?);
    expect_topics(&mut device, &["commands/1", "commands/2"]).await
}

#[tokio::test]
async fn the_service_is_not_asked_about_a_client_that_gave_up() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\nrequests_max = 1\n")?;
    service.set(Mode::Holding("first"));
    let giving_up = async {
        service.wait_asked("first").await?;
        let mut gone = Client::open(world.broker.mqtt_addr()).await?;
        gone.send_connect(ConnectOptions::v5("gone").credentials("gone", b"x"))
            .await?;
        drop(gone);
        world.refused_for("the client gave up").await?;
        service.set(Mode::Up);
        world.client(ANNA, ConnectOptions::v5("last")).await
    };
    tokio::try_join!(world.client(ANNA, ConnectOptions::v5("first")), giving_up)?;
    ensure!(service.asked("gone") == 0);
    Ok(())
}

#[tokio::test]
async fn a_guess_counts_although_its_client_does_not_wait_for_the_answer() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\n[auth]\nfailures_free = 0\n")?;
    let login = |password: &str| ConnectOptions::v5("c").credentials("anna", password.as_bytes());
    service.set(Mode::Holding("guess"));
    let mut gone = Client::open(world.broker.mqtt_addr()).await?;
    gone.send_connect(login("guess")).await?;
    service.wait_asked("guess").await?;
    drop(gone);
    world.refused_for("the client gave up").await?;
    let mut next = Client::open(world.broker.mqtt_addr()).await?;
    next.send_connect(login("right")).await?;
    service.set(Mode::Denying("guess"));
    next.expect_closed().await?;
    world.refused_for("too many failed logins").await
}

#[tokio::test]
async fn a_login_that_waits_is_not_replaced_as_silent() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\n[limits]\nhandshakes_max = 1\n")?;
    service.set(Mode::Holding("first"));
    let newcomer = async {
        service.wait_asked("first").await?;
        let mut client = Client::open(world.broker.mqtt_addr()).await?;
        client
            .send_connect(ConnectOptions::v5("next").credentials("next", b"x"))
            .await?;
        client.expect_silence(std::time::Duration::from_secs(2)).await?;
        service.set(Mode::Up);
        client.connack_code().await
    };
    let (_first, code) = tokio::try_join!(world.client(ANNA, ConnectOptions::v5("first")), newcomer)?;
    ensure!(code == Some(ReasonCode::Success));
    Ok(())
}

#[tokio::test]
async fn a_slow_login_does_not_take_over_the_next_attempt_of_its_device() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("timeout = '60s'\n")?;
    service.set(Mode::Holding("slow"));
    let mut first = Client::open(world.broker.mqtt_addr()).await?;
    first
        .send_connect(ConnectOptions::v5("device").credentials("anna", b"slow"))
        .await?;
    service.wait_asked("slow").await?;
    first.expect_silence(std::time::Duration::from_secs(2)).await?;
    let mut second = world.client(ANNA, ConnectOptions::v5("device")).await?;
    service.set(Mode::Up);
    first.expect_closed().await?;
    second.ping().await
}

#[tokio::test]
async fn a_brief_denial_of_an_allowed_topic_loses_no_acknowledged_message() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '0s'\ndeny_for = '1h'\ntimeout = '60s'\n")?;
    let mut office = world.client(ANNA, ConnectOptions::v5("office")).await?;
    office.subscribe("#", 1).await?;
    let mut meter = world.client(ANNA, ConnectOptions::v311("meter")).await?;
    ensure!(may_send(&mut meter, "readings").await?);
    service.set(Mode::Denying("readings"));
    let held = meter.send_publish(Message::new("readings", "x").qos(1)).await?;
    wait_for(async || service.asked("readings") > 2, LIMIT).await?;
    meter.ping().await?;
    let second = meter.send_publish(Message::new("readings", "x").qos(1)).await?;
    meter.ping().await?;
    service.set(Mode::Up);
    for packet_id in [held, second] {
        meter.expect_puback(packet_id.context("a packet id")?).await?;
    }
    expect_topics(&mut office, &["readings"; 3]).await
}

#[tokio::test]
async fn a_lasting_denial_passes_nothing_and_is_doubted_once() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '0s'\ndeny_for = '0s'\ntimeout = '2s'\n")?;
    let mut office = world.client(ANNA, ConnectOptions::v5("office")).await?;
    office.subscribe("#", 1).await?;
    let mut meter = world.client(ANNA, ConnectOptions::v311("meter")).await?;
    may_send(&mut meter, "readings").await?;
    service.set(Mode::Denying("readings"));
    may_send(&mut meter, "readings").await?;
    let asked = service.asked("readings");
    may_send(&mut meter, "readings").await?;
    ensure!(asked > 2 && service.asked("readings") == asked + 1);
    may_send(&mut meter, "end").await?;
    expect_topics(&mut office, &["readings", "end"]).await
}

#[tokio::test]
async fn a_short_session_is_not_turned_away_and_outlives_a_brief_denial() -> Result<()> {
    let service = permissive().await?;
    let world = service.world("allow_for = '0s'\ndeny_for = '1h'\n")?;
    let options = ConnectOptions::v5("device").persistent().session_expiry(120);
    let mut half_open = world.client(ANNA, options.clone()).await?;
    half_open.subscribe("commands/#", 1).await?;
    let mut office = world.client(ANNA, ConnectOptions::v5("office")).await?;
    ensure!(may_send(&mut office, "commands/1").await?);
    service.set(Mode::Denying("commands/#"));
    let recovery = async {
        wait_for(async || service.asked("commands/#") > 2, LIMIT).await?;
        service.set(Mode::Up);
        Ok(())
    };
    let (mut device, ()) = tokio::try_join!(world.client(ANNA, options), recovery)?;
    expect_topics(&mut device, &["commands/1"]).await
}
