//! Full queues: publishers get an error, messages are dropped by the configured policy, and drops
//! are counted.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;

use crate::common::*;

/// Number of messages that the broker has dropped for this reason.
fn dropped(broker: &Broker, reason: &str) -> u64 {
    let name = format!("flotilla_messages_dropped_total{{reason=\"{reason}\"}}");
    broker.metric(&name).unwrap_or(0.0) as u64
}

pub(crate) async fn expect_dropped(broker: &Broker, reason: &str, count: u64) -> Result<()> {
    let counted = wait_for(async || dropped(broker, reason) >= count, Duration::from_secs(20)).await;
    ensure!(
        counted.is_ok() && dropped(broker, reason) == count,
        "{reason}: {}",
        dropped(broker, reason)
    );
    Ok(())
}

#[tokio::test]
async fn a_message_is_refused_with_quota_exceeded_if_all_queues_are_full() -> Result<()> {
    let broker = with_config("[queues]\nmessages_max = 2\nwhen_full = \"drop-new\"")?;
    let mut away = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("away").persistent()).await?;
    away.subscribe("t", 2).await?;
    away.disconnect().await?;
    let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("p")).await?;
    for _ in 0..2 {
        ensure!(publisher.publish(Message::new("t", "x").qos(1)).await? == ReasonCode::Success);
    }
    for qos in [1, 2] {
        let reason = publisher.publish(Message::new("t", "x").qos(qos)).await?;
        ensure!(reason == ReasonCode::QuotaExceeded, "QoS {qos}: {reason:?}");
    }
    // MQTT 3.1.1 has no error for it. A message that reaches another subscriber is accepted.
    let mut older = Client::connect(broker.mqtt_addr(), ConnectOptions::v311("old")).await?;
    ensure!(older.publish(Message::new("t", "x").qos(1)).await? == ReasonCode::Success);
    let mut live = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("live")).await?;
    live.subscribe("t", 1).await?;
    ensure!(publisher.publish(Message::new("t", "seen").qos(1)).await? == ReasonCode::Success);
    ensure!(publisher.publish(Message::new("t", "seen").qos(2)).await? == ReasonCode::Success);
    expect_text(&mut live, "seen").await?;
    expect_dropped(&broker, "queue_full", 5).await
}

/// The payload of the next message, and the number of messages that are missing before it.
async fn receive_with_gap(client: &mut Client) -> Result<(u64, u64)> {
    let publication = client.receive().await?.publication;
    let properties = publication.properties().user_properties;
    let notice = properties.iter().find(|(name, _)| name == "missed-messages");
    let missed = notice.map_or(Ok(0), |(_, count)| count.parse())?;
    Ok((str::from_utf8(publication.payload_slice())?.parse()?, missed))
}

#[tokio::test]
async fn a_publisher_cannot_announce_a_gap() -> Result<()> {
    let broker = with_config("")?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("forwarder")).await?;
    client.subscribe("t", 1).await?;
    let forwarded = Message::new("t", "1").qos(1);
    client
        .publish(forwarded.user_property("missed-messages", "777"))
        .await?;
    ensure!(receive_with_gap(&mut client).await? == (1, 0));
    Ok(())
}

#[tokio::test]
async fn the_first_message_behind_a_gap_says_how_many_are_missing() -> Result<()> {
    for when_full in ["drop-oldest", "drop-new"] {
        let broker = with_config(&format!("[queues]\nmessages_max = 3\nwhen_full = '{when_full}'"))?;
        // It takes every message, so none is refused.
        let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("p")).await?;
        publisher.subscribe("t", 0).await?;
        for is_persistent in [true, false] {
            let options = ConnectOptions::v5("slow").persistent_if(is_persistent);
            let mut slow = Client::connect(broker.mqtt_addr(), options.receive_maximum(1)).await?;
            slow.subscribe("t", 1).await?;
            let mut send = async |number: u64| {
                publisher
                    .publish(Message::new("t", number.to_string()).qos(1))
                    .await
            };
            for number in 0..20 {
                send(number).await?;
            }
            let (mut expected, mut all_missed) = (0, 0);
            for next in 20.. {
                let (number, missed) = receive_with_gap(&mut slow).await?;
                ensure!(
                    number == expected + missed,
                    "{when_full}, {is_persistent}: {number} after {missed} for {expected}"
                );
                (expected, all_missed) = (number + 1, all_missed + missed);
                if number > 30 {
                    break;
                }
                send(next).await?;
            }
            ensure!(all_missed >= 16, "{when_full}, {is_persistent}: {all_missed}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn all_retained_messages_pass_the_small_queue_of_a_persistent_session() -> Result<()> {
    for config in ["[queues]\nmessages_max = 5", "[queues]\nbytes_max = \"1KiB\""] {
        let broker = with_config(config)?;
        let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("p")).await?;
        for number in 0..8 {
            let retained = Message::new(&format!("r/{number}"), "x".repeat(300))
                .qos(1)
                .retain();
            publisher.publish(retained).await?;
        }
        let options = ConnectOptions::v5("kept").persistent();
        let mut kept = Client::connect(broker.mqtt_addr(), options).await?;
        kept.subscribe("r/#", 1).await?;
        let mut topics = std::collections::BTreeSet::new();
        while topics.len() < 8 {
            let publish = kept.receive().await?;
            ensure!(
                publish.retain && topics.insert(publish.publication.topic().to_string()),
                "{config}"
            );
        }
        kept.expect_no_publish(MOMENT).await?;
        expect_dropped(&broker, "queue_full", 0).await?;
    }
    Ok(())
}

/// A clean session with one message in flight, and four that wait.
async fn clean_session_with_backlog(broker: &Broker) -> Result<Client> {
    let options = ConnectOptions::v5("c").receive_maximum(1);
    let mut client = Client::connect(broker.mqtt_addr(), options).await?;
    client.subscribe("t", 1).await?;
    let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("p")).await?;
    for number in 0..5 {
        publisher
            .publish(Message::new("t", number.to_string()).qos(1))
            .await?;
    }
    client.expect_publish().await?;
    Ok(client)
}

#[tokio::test]
async fn messages_dropped_with_a_session_in_memory_are_counted() -> Result<()> {
    let broker = with_config("")?;
    let mut client = clean_session_with_backlog(&broker).await?;
    // The reserved packet type makes the broker end the connection.
    client.send_raw(&[0, 0]).await?;
    expect_dropped(&broker, "session_ended", 5).await
}

#[tokio::test]
async fn a_clean_session_that_leaves_has_lost_nothing() -> Result<()> {
    let broker = with_config("")?;
    clean_session_with_backlog(&broker).await?.disconnect().await?;
    let closed = "flotilla_connections_closed_total{reason=\"client_disconnect\"}";
    let is_closed = async || broker.metric(closed).is_ok_and(|count| count >= 1.0);
    wait_for(is_closed, Duration::from_secs(20)).await?;
    expect_dropped(&broker, "connection_lost", 0).await?;
    expect_dropped(&broker, "session_ended", 0).await
}

#[tokio::test]
async fn the_messages_of_a_broken_clean_session_are_counted_for_its_client() -> Result<()> {
    let broker = with_config("")?;
    drop(clean_session_with_backlog(&broker).await?);
    expect_dropped(&broker, "connection_lost", 5).await?;
    let _unnoticed = clean_session_with_backlog(&broker).await?;
    let _returned = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    expect_dropped(&broker, "connection_lost", 10).await?;
    let listed = broker.admin_get("/api/v1/refusals?client=c")?;
    ensure!(listed.contains("connection_lost"), "{listed}");
    expect_dropped(&broker, "session_ended", 0).await
}

#[tokio::test]
async fn queues_of_sessions_in_memory_respect_the_nodes_memory_limit() -> Result<()> {
    let broker = with_config("[queues]\nnode_bytes_max = \"1MiB\"")?;
    let mut clients = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let options = ConnectOptions::v5(name).receive_maximum(1);
        let mut client = Client::connect(broker.mqtt_addr(), options).await?;
        client.subscribe("all", 1).await?;
        client.subscribe(name, 1).await?;
        clients.push(client);
    }
    let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("p")).await?;
    let message = |topic| Message::new(topic, "x".repeat(50_000)).qos(1);
    for _ in 0..10 {
        publisher.publish(message("all")).await?;
    }
    for client in &mut clients {
        ensure!(client.receive_all().await?.len() == 10, "a message counts once");
    }
    for topic in ["a", "b", "c", "d"].repeat(10) {
        publisher.publish(message(topic)).await?;
    }
    // One message is in flight to each client. Of 36 messages, 15 fit into three quarters of a MiB.
    // Up to 21 wait until the node sheds them, and a few less afterwards. Shedding runs beside
    // the publisher, so only the sum of received and dropped messages is exact.
    let mut received = 0;
    for client in &mut clients {
        received += client.receive_all().await?.len() as u64;
    }
    ensure!((4 + 8..=4 + 21).contains(&received), "{received}");
    expect_dropped(&broker, "queue_full", 40 - received).await
}

#[tokio::test]
async fn connections_without_a_connect_do_not_block_other_listeners() -> Result<()> {
    let broker = with_config("[limits]\nhandshakes_max = 1\nconnect_timeout = \"60s\"")?;
    let mut silent = Vec::new();
    for _ in 0..3 {
        silent.push(Client::open(broker.ws_addr()).await?);
    }
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    client.ping().await
}

#[tokio::test]
async fn the_default_expiry_spares_retained_messages_and_those_with_their_own() -> Result<()> {
    let broker = with_config("[mqtt]\nmessage_expiry_default = '1s'")?;
    let sleeper = ConnectOptions::v311("sleeper").persistent();
    let mut away = Client::connect(broker.mqtt_addr(), sleeper.clone()).await?;
    away.subscribe("t", 1).await?;
    away.disconnect().await?;
    let message = |text| Message::new("t", text).qos(1);
    let mut new = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("new")).await?;
    new.publish(message("own").expiry(3600)).await?;
    let mut old = Client::connect(
        broker.mqtt_addr(),
        ConnectOptions::v311("old").will(message("will")),
    )
    .await?;
    old.publish(message("state").retain()).await?;
    old.publish(message("command")).await?;
    drop(old);
    expect_dropped(&broker, "expired", 2).await?;

    let mut back = Client::connect(broker.mqtt_addr(), sleeper).await?;
    expect_text(&mut back, "own").await?;
    expect_text(&mut back, "state").await?;
    back.expect_no_publish(MOMENT).await
}

#[tokio::test]
async fn each_identifier_gets_a_copy_of_its_own() -> Result<()> {
    let broker = with_config("")?;
    let mut door = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door")).await?;
    for is_persistent in [false, true] {
        let options = ConnectOptions::v5("flow")
            .persistent_if(is_persistent)
            .receive_maximum(1);
        let mut flow = Client::connect(broker.mqtt_addr(), options).await?;
        for (filter, identifier) in [
            ("house/door", Some(1)),
            ("house/#", Some(2)),
            ("+/door", Some(2)),
            ("#", None),
        ] {
            flow.subscribe_with(filter, harness::subscription_options(2), identifier)
                .await?;
        }
        for qos in 0..=2 {
            door.publish(Message::new("house/door", "open").qos(qos)).await?;
            for identifier in [1, 2] {
                let copy = flow.receive().await?;
                ensure!(
                    copy.subscription_ids == [identifier] && copy.qos as u8 == qos,
                    "{copy:?}"
                );
            }
        }
        flow.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}
