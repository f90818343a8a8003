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
        let expected: &[&str] = if qos == 0 {
            &["allowed"]
        } else {
            &["denied", "allowed"]
        };
        ensure!(
            order(&world, &mut device, "allowed").await? == expected,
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
async fn held_messages_arrive_once_and_in_order_beside_allowed_ones_in_flight() -> Result<()> {
    for qos in [1, 2] {
        let world = with_rules(RIGHT)?;
        let mut device = suspended(&world, "orders/#", qos).await?;
        let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
        let mut open = Vec::new();
        for number in 0..100 {
            let payload = number.to_string();
            sender
                .publish(Message::new("orders/1", &payload).qos(qos))
                .await?;
            sender.publish(Message::new("mark", &payload).qos(1)).await?;
            let mark = device.expect_publish().await?;
            ensure!(mark.publication.topic().as_str() == "mark");
            if number % 30 == 0 {
                open.push(mark);
            } else {
                device.acknowledge(&mark).await?;
            }
        }
        // A change that allows nothing more sends nothing.
        apply(&world, &format!("{WRONG}allow subscribe other\n")).await?;
        ensure!(order(&world, &mut device, "100").await?.is_empty());
        apply(&world, RIGHT).await?;
        for number in 0..=100 {
            let held = device.receive().await?;
            ensure!(
                held.publication.topic().as_str() == "orders/1" && !held.dup,
                "{held:?}"
            );
            ensure!(
                held.publication.payload() == number.to_string(),
                "{number}: {held:?}"
            );
            ensure!(open.iter().all(|mark| mark.packet_id != held.packet_id));
        }
        ensure!(order(&world, &mut device, "new").await? == ["new"]);
    }
    Ok(())
}

#[tokio::test]
async fn held_messages_outlast_reconnects_and_a_kill() -> Result<()> {
    let mut world = with_rules(RIGHT)?;
    let mut first = suspended(&world, "orders/#", 2).await?;
    ensure!(order(&world, &mut first, "1").await?.is_empty());
    first.disconnect().await?;
    let mut second = device(&world, "device").await?;
    ensure!(order(&world, &mut second, "2").await?.is_empty());
    world.broker.kill9();
    world.write("rules", RIGHT)?;
    world.broker.restart()?;
    let mut third = device(&world, "device").await?;
    let mut orders = Vec::new();
    // The acknowledgements of marks may have been lost.
    while orders.len() < 2 {
        let message = third.receive().await?.publication;
        if message.topic().as_str() != "mark" {
            orders.push(message.payload());
        }
    }
    ensure!(orders == ["1", "2"]);
    Ok(())
}

fn with_settings(rules: &str, settings: &str) -> Result<World> {
    let config =
        format!("[access]\nrules = 'FILES/rules'\n[auth]\npassword_file = 'FILES/users'\n{settings}");
    world(&[("users", MADE_BY_MOSQUITTO), ("rules", rules)], &config)
}

#[tokio::test]
async fn denied_messages_of_a_wide_subscription_do_not_wait() -> Result<()> {
    let world = with_settings(RIGHT, "wide_subscriptions = 'filter'\n")?;
    let mut device = suspended(&world, "orders/#", 1).await?;
    ensure!(!device.subscribe("#", 1).await?.is_error());
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    sender.publish(Message::new("secret", "secret").qos(1)).await?;
    ensure!(order(&world, &mut device, "held").await?.is_empty());
    apply(&world, "allow all #\n").await?;
    ensure!(device.receive().await?.publication.payload() == "held");
    ensure!(world.counter("flotilla_messages_dropped_total{reason=\"declined\"}")? == 0);
    Ok(())
}

#[tokio::test]
async fn gap_before_a_held_message_is_announced_once_with_that_message() -> Result<()> {
    let world = with_settings(RIGHT, "[queues]\nmessages_max = 3\nwhen_full = 'drop-oldest'\n")?;
    suspended(&world, "orders/#", 1).await?.disconnect().await?;
    // The first connection has sent nothing, so the queue may drop any message.
    world.wait_offline("device").await?;
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    for topic in ["orders/1", "orders/2", "orders/3", "orders/4", "mark"] {
        sender.publish(Message::new(topic, "").qos(1)).await?;
    }
    let mut device = device(&world, "device").await?;
    for (topic, expected) in [("mark", None), ("orders/3", Some("2")), ("orders/4", None)] {
        let message = device.receive().await?.publication;
        let properties = message.properties().user_properties;
        let missed = properties.iter().find(|(name, _)| name == "missed-messages");
        ensure!(message.topic().as_str() == topic, "{message:?}");
        ensure!(
            missed.map(|(_, count)| &**count) == expected,
            "{topic}: {missed:?}"
        );
        apply(&world, RIGHT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn suspended_subscription_can_be_removed() -> Result<()> {
    let world = with_rules(RIGHT)?;
    let mut device = suspended(&world, "orders/#", 1).await?;
    ensure!(order(&world, &mut device, "held").await?.is_empty());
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
