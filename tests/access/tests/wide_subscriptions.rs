//! Subscriptions that match more than the rules allow, with `auth.wide_subscriptions = "filter"`.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options};
use mqtt_codec::ReasonCode;

use crate::common::*;

const CONFIG: &str = "\
[auth]
password_file = 'FILES/users'
wide_subscriptions = 'filter'
[access]
rules = 'FILES/rules'
";
/// Anna may read `a/#` except `a/secret`, and carl everything.
const RULES: &str =
    "deny subscribe a/secret user=anna\nallow subscribe a/# user=anna\nallow all # user=carl\n";

fn filtering(rules: &str) -> Result<World> {
    world(&[("users", MADE_BY_MOSQUITTO), ("rules", rules)], CONFIG)
}

/// Publishes to each topic in turn, with the topic as payload.
async fn publish(
    publisher: &mut Client,
    topics: &[&str],
    prepare: impl Fn(Message) -> Message,
) -> Result<()> {
    for topic in topics {
        let answer = publisher.publish(prepare(Message::new(topic, topic))).await?;
        ensure!((answer as u8) < 0x80, "{topic}: {answer:?}");
    }
    Ok(())
}

/// Topics that a client receives, up to `last`, which it must be allowed to read.
async fn received(client: &mut Client, last: &str) -> Result<Vec<String>> {
    let mut topics = Vec::new();
    while topics.last().is_none_or(|topic| topic != last) {
        let publish = client.receive().await?;
        topics.push(publish.publication.topic().to_string());
    }
    Ok(topics)
}

#[tokio::test]
async fn a_wide_filter_is_accepted_if_a_part_of_it_is_allowed() -> Result<()> {
    let world = filtering(RULES)?;
    let mut anna = world.client(ANNA, ConnectOptions::v5("c-1")).await?;
    for (filter, expected) in [
        ("#", ReasonCode::GrantedQoS1),
        ("+/b", ReasonCode::GrantedQoS1),
        ("a/+", ReasonCode::GrantedQoS1),
        ("$share/g/+/+", ReasonCode::GrantedQoS1),
        ("a/secret", ReasonCode::NotAuthorized),
        ("b/#", ReasonCode::NotAuthorized),
        ("$SYS/#", ReasonCode::NotAuthorized),
    ] {
        ensure!(anna.subscribe(filter, 1).await? == expected, "{filter}");
    }
    Ok(())
}

#[tokio::test]
async fn a_wide_subscription_delivers_only_allowed_messages() -> Result<()> {
    const TOPICS: [&str; 6] = ["b", "a/secret", "a/1", "b/a", "a", "a/last"];
    const ALLOWED: [&str; 3] = ["a/1", "a", "a/last"];
    let world = filtering(RULES)?;
    let mut carl = world.client(CARL, ConnectOptions::v5("publisher")).await?;

    for qos in [0, 1, 2] {
        for (id, options) in [
            ("live", ConnectOptions::v5("live")),
            ("kept", ConnectOptions::v5("kept").persistent()),
            ("old", ConnectOptions::v311("old")),
        ] {
            let mut anna = world.client(ANNA, options).await?;
            anna.subscribe("#", qos).await?;
            publish(&mut carl, &TOPICS, |message| message.qos(qos)).await?;
            ensure!(
                received(&mut anna, "a/last").await? == ALLOWED,
                "{id} with QoS {qos}"
            );
            anna.unsubscribe(&["#"]).await?;
            // A shared subscription with one member.
            anna.subscribe("$share/g/#", qos).await?;
            publish(&mut carl, &TOPICS, |message| message.qos(qos)).await?;
            ensure!(
                received(&mut anna, "a/last").await? == ALLOWED,
                "{id}, shared, with QoS {qos}"
            );
            anna.unsubscribe(&["$share/g/#"]).await?;
            anna.disconnect().await?;
        }
    }

    // These messages are queued while the client is away.
    let away = || ConnectOptions::v5("away").persistent();
    let mut anna = world.client(ANNA, away()).await?;
    anna.subscribe("#", 1).await?;
    anna.disconnect().await?;
    publish(&mut carl, &TOPICS, |message| message.qos(1)).await?;
    let mut anna = world.client(ANNA, away()).await?;
    ensure!(anna.connack().session_present);
    ensure!(received(&mut anna, "a/last").await? == ALLOWED, "queued");
    publish(&mut carl, &TOPICS, |message| message).await?;
    ensure!(
        received(&mut anna, "a/last").await? == ALLOWED,
        "after the session was resumed"
    );

    // Retained messages come in any order.
    publish(&mut carl, &TOPICS, |message| message.qos(1).retain()).await?;
    for options in [
        ConnectOptions::v5("new"),
        ConnectOptions::v5("new-kept").persistent(),
    ] {
        let mut anna = world.client(ANNA, options).await?;
        anna.subscribe("#", 1).await?;
        let mut retained = Vec::new();
        for _ in ALLOWED {
            retained.push(anna.receive().await?.publication.topic().to_string());
        }
        publish(&mut carl, &["b", "a/end"], |message| message.qos(1)).await?;
        ensure!(received(&mut anna, "a/end").await? == ["a/end"]);
        retained.sort();
        ensure!(retained == ["a", "a/1", "a/last"], "{retained:?}");
    }
    Ok(())
}

#[tokio::test]
async fn changed_rules_apply_to_existing_subscriptions() -> Result<()> {
    const TOPICS: [&str; 4] = ["a", "b", "c", "end"];
    let rules = |topics: &str| format!("{topics}\nallow all end\nallow all # user=carl\n");
    let world = filtering(&rules("allow all #"))?;
    let mut carl = world.client(CARL, ConnectOptions::v5("publisher")).await?;
    let mut anna = world.client(ANNA, ConnectOptions::v5("c-1")).await?;
    let mut kept = world.client(ANNA, ConnectOptions::v5("c-2").persistent()).await?;
    for client in [&mut anna, &mut kept] {
        client
            .subscribe_many(
                &[("#", subscription_options(1)), ("end", subscription_options(1))],
                None,
            )
            .await?;
    }
    for (text, expected) in [
        ("allow all #", vec!["a", "b", "c", "end"]),
        ("allow all a user=anna", vec!["a", "end"]),
        ("deny all a user=anna\nallow all b user=anna", vec!["b", "end"]),
        ("deny all a,b user=anna\nallow all #", vec!["c", "end"]),
        ("allow all #", vec!["a", "b", "c", "end"]),
    ] {
        world.write("rules", &rules(text))?;
        world.reloaded().await?;
        for client in [&mut anna, &mut kept] {
            // The answer to a ping means that the connection uses the new rules.
            client.ping().await?;
        }
        for qos in [0, 1] {
            publish(&mut carl, &TOPICS, |message| message.qos(qos)).await?;
            for client in [&mut anna, &mut kept] {
                ensure!(
                    received(client, "end").await? == expected,
                    "{text:?} with QoS {qos}"
                );
            }
        }
    }
    // The new rules allow no topic of the subscription.
    world.write("rules", "allow all # user=carl\n")?;
    world.reloaded().await?;
    anna.expect_disconnect(ReasonCode::NotAuthorized).await?;
    Ok(())
}

#[tokio::test]
async fn a_stream_and_a_backlog_give_each_client_only_the_topics_that_it_may_read() -> Result<()> {
    let config = format!("{CONFIG}[[streams]]\nname = 's'\nfilters = ['a/#', 'b']\n");
    let world = world(&[("users", MADE_BY_MOSQUITTO), ("rules", RULES)], &config)?;
    let is_declared = async || world.broker.admin_get("/api/v1/streams?name=s").is_ok();
    harness::wait_for(is_declared, std::time::Duration::from_secs(20)).await?;
    let mut reader = world.client(ANNA, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("$stream/s/b", 1).await? == ReasonCode::NotAuthorized);
    ensure!(reader.subscribe("$stream/s", 1).await? == ReasonCode::GrantedQoS1);
    let mut matching = world.client(ANNA, ConnectOptions::v5("matching")).await?;
    ensure!(matching.subscribe("$stream@latest/s/b", 1).await? == ReasonCode::NotAuthorized);
    ensure!(matching.subscribe("$stream@latest/s/#", 1).await? == ReasonCode::GrantedQoS1);
    let trusted = || ConnectOptions::v5("trusted").persistent();
    let mut away = world.client(CARL, trusted()).await?;
    away.subscribe("$share/g/#", 1).await?;
    away.disconnect().await?;
    let mut member = world.client(ANNA, ConnectOptions::v5("member")).await?;
    member.subscribe("$share/g/#", 1).await?;
    let mut carl = world.client(CARL, ConnectOptions::v5("publisher")).await?;
    publish(&mut carl, &["b", "a/secret", "a/last"], |message| message.qos(1)).await?;
    ensure!(received(&mut reader, "a/last").await? == ["a/last"]);
    let last = "$stream@latest/s/a/last";
    ensure!(received(&mut matching, last).await? == [last]);
    ensure!(received(&mut member, "a/last").await? == ["a/last"]);
    let mut back = world.client(CARL, trusted()).await?;
    ensure!(received(&mut back, "a/secret").await? == ["b", "a/secret"]);
    Ok(())
}

#[tokio::test]
async fn messages_of_a_group_wait_until_a_member_may_read_them() -> Result<()> {
    let world = filtering(RULES)?;
    let mut carl = world.client(CARL, ConnectOptions::v5("publisher")).await?;
    let mut anna = world.client(ANNA, ConnectOptions::v5("c-1").persistent()).await?;
    anna.subscribe("$share/g/a/#", 1).await?;
    publish(&mut carl, &["a/secret", "a/1"], |message| message.qos(1)).await?;
    ensure!(received(&mut anna, "a/1").await? == ["a/1"]);
    world.write("rules", "allow all #\n")?;
    world.reloaded().await?;
    ensure!(received(&mut anna, "a/secret").await? == ["a/secret"]);
    Ok(())
}
