//! Subscriptions of a resumed session that the rules deny.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;

use crate::common::*;

const RIGHT: &str = "allow publish #\nallow subscribe orders/#\nallow subscribe mark\n";
const WRONG: &str = "allow publish #\nallow subscribe odrers/#\nallow subscribe mark\n";

async fn device(world: &World, client_id: &str) -> Result<Client> {
    world
        .client(ANNA, ConnectOptions::v5(client_id).persistent())
        .await
}

async fn apply(world: &World, rules: &str) -> Result<()> {
    world.write("rules", rules)?;
    world.reloaded().await
}

/// A device that has subscribed, was disconnected by wrong rules, and has resumed its session.
async fn suspended(world: &World, filter: &str, qos: u8) -> Result<Client> {
    let mut first = device(world, "device").await?;
    ensure!(!first.subscribe(filter, qos).await?.is_error());
    first.subscribe("mark", 1).await?;
    apply(world, WRONG).await?;
    first.expect_disconnect(ReasonCode::NotAuthorized).await?;
    let resumed = device(world, "device").await?;
    ensure!(resumed.connack().session_present);
    Ok(resumed)
}

/// Publishes an order and then a mark. Returns the orders that arrive before the mark.
async fn order(world: &World, device: &mut Client, payload: &str) -> Result<Vec<String>> {
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    sender.publish(Message::new("orders/1", payload).qos(1)).await?;
    sender.publish(Message::new("mark", "").qos(1)).await?;
    let mut orders = Vec::new();
    loop {
        let message = device.receive().await?.publication;
        if message.topic().as_str() == "mark" {
            return Ok(orders);
        }
        orders.push(String::from_utf8(message.payload().to_vec())?);
    }
}

#[tokio::test]
async fn suspended_subscription_delivers_again_once_the_rules_allow_it() -> Result<()> {
    for qos in [0, 1, 2] {
        let world = with_rules(RIGHT)?;
        let mut device = suspended(&world, "orders/#", qos).await?;
        ensure!(order(&world, &mut device, "denied").await?.is_empty());
        apply(&world, RIGHT).await?;
        device.ping().await?;
        ensure!(
            order(&world, &mut device, "allowed").await? == ["allowed"],
            "QoS {qos}"
        );
        apply(&world, WRONG).await?;
        device.expect_disconnect(ReasonCode::NotAuthorized).await?;
    }
    Ok(())
}

#[tokio::test]
async fn device_that_sleeps_through_the_correction_gets_its_messages() -> Result<()> {
    let mut world = with_rules(RIGHT)?;
    suspended(&world, "orders/#", 1).await?.disconnect().await?;
    apply(&world, RIGHT).await?;
    world.broker.kill9();
    world.broker.restart()?;
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    sender.publish(Message::new("orders/1", "kept").qos(1)).await?;
    ensure!(
        device(&world, "device")
            .await?
            .receive()
            .await?
            .publication
            .payload()
            == "kept"
    );
    Ok(())
}

#[tokio::test]
async fn suspended_subscription_can_be_removed() -> Result<()> {
    let world = with_rules(RIGHT)?;
    let mut device = suspended(&world, "orders/#", 1).await?;
    ensure!(device.unsubscribe(&["orders/#"]).await?.reason_codes == [ReasonCode::Success]);
    apply(&world, RIGHT).await?;
    device.ping().await?;
    ensure!(order(&world, &mut device, "unwanted").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn backlog_and_stream_wait_for_a_suspended_reader() -> Result<()> {
    for filter in ["$share/workers/orders/#", "$stream/orders"] {
        let world = with_rules(RIGHT)?;
        harness::ctl(world.broker.admin_addr(), "streams declare orders orders/#", "")?;
        let mut device = suspended(&world, filter, 1).await?;
        ensure!(order(&world, &mut device, "waits").await?.is_empty(), "{filter}");
        apply(&world, RIGHT).await?;
        ensure!(
            device.receive().await?.publication.payload() == "waits",
            "{filter}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn other_members_get_all_messages_of_a_suspended_one() -> Result<()> {
    let world = with_rules(RIGHT)?;
    let _suspended = suspended(&world, "$share/workers/orders/#", 1).await?;
    apply(&world, &format!("{WRONG}allow subscribe orders/# user=carl\n")).await?;
    let mut other = world
        .client(CARL, ConnectOptions::v5("other").persistent())
        .await?;
    other.subscribe("$share/workers/orders/#", 1).await?;
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    for (number, qos) in (0..12).zip([0, 1, 2].into_iter().cycle()) {
        let topic = format!("orders/{number}");
        sender.publish(Message::new(&topic, "x").qos(qos)).await?;
        ensure!(other.receive().await?.publication.topic().as_str() == topic);
    }
    Ok(())
}
