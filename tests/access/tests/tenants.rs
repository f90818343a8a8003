//! Tenants: customers of one broker that are isolated from each other, whatever client ids and
//! topics they use.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options, wait_for};
use mqtt_codec::{PacketId, Publish, ReasonCode};

use crate::common::*;
use crate::tokens::{SECRET, token};

const A_WHILE: Duration = Duration::from_secs(20);
const MOMENT: Duration = Duration::from_millis(200);
const NAMES: [&str; 2] = ["acme", "globex"];
const BY_CLAIM: &str = "\
[auth]
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
[tenants]
from = ['claim']
";

fn tenants(more: &str) -> Result<World> {
    world(&[("key", SECRET)], &format!("{BY_CLAIM}{more}"))
}

/// A token that contains a tenant, given as JSON. All tenants have a user of the same name.
fn token_of(tenant: &str) -> String {
    token(&format!("\"sub\":\"anna\",\"tenant\":{tenant}"), 3600)
}

impl World {
    async fn of(&self, tenant: &str, options: ConnectOptions) -> Result<Client> {
        self.client(("", &token_of(&format!("\"{tenant}\""))), options)
            .await
    }

    /// Connects the same client id for each tenant.
    async fn of_each(&self, options: impl Fn() -> ConnectOptions) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for name in NAMES {
            clients.push(self.of(name, options()).await?);
        }
        Ok(clients)
    }
}

fn shown(publish: &Publish) -> Result<(String, String)> {
    let publication = &publish.publication;
    let payload = String::from_utf8(publication.payload().to_vec())?;
    Ok((publication.topic().as_str().to_owned(), payload))
}

async fn expect(client: &mut Client, topic: &str, payload: &str) -> Result<Publish> {
    let publish = client.receive().await?;
    let expected = (topic.to_owned(), payload.to_owned());
    ensure!(
        shown(&publish)? == expected,
        "{:?}, not {expected:?}",
        shown(&publish)?
    );
    Ok(publish)
}

async fn publish(client: &mut Client, message: Message) -> Result<()> {
    let answer = client.publish(message).await?;
    ensure!((answer as u8) < 0x80, "{answer:?}");
    Ok(())
}

#[tokio::test]
async fn tenants_with_the_same_client_ids_and_topics_are_isolated() -> Result<()> {
    let world = tenants("")?;
    for (filter, qos) in [
        ("#", 0),
        ("+/door", 1),
        ("house/door", 2),
        ("house/#", 1),
        ("$share/g/+/door", 1),
    ] {
        let mut readers = world.of_each(|| ConnectOptions::v5("reader")).await?;
        for reader in &mut readers {
            ensure!((reader.subscribe(filter, qos).await? as u8) < 0x80, "{filter}");
        }
        let mut writers = world.of_each(|| ConnectOptions::v5("writer")).await?;
        for round in 0..5 {
            for (writer, name) in writers.iter_mut().zip(NAMES) {
                let payload = format!("{name} {round}");
                publish(writer, Message::new("house/door", &payload).qos(qos)).await?;
            }
        }
        for (reader, name) in readers.iter_mut().zip(NAMES) {
            for round in 0..5 {
                expect(reader, "house/door", &format!("{name} {round}")).await?;
            }
        }
        // Neither client took over the other, and no other message has arrived.
        for reader in &mut readers {
            reader.expect_no_publish(Duration::ZERO).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_wide_subscription_delivers_only_allowed_topics_of_its_tenant() -> Result<()> {
    let rules = "allow publish #\nallow subscribe a/#\n";
    let config = BY_CLAIM.replace("[auth]\n", "[auth]\nwide_subscriptions = 'filter'\n");
    let config = format!("{config}[access]\nrules = 'FILES/rules'\n");
    let world = world(&[("key", SECRET), ("rules", rules)], &config)?;
    let mut clients = world.of_each(|| ConnectOptions::v5("c")).await?;
    for client in &mut clients {
        publish(client, Message::new("a/old", "old").qos(1).retain()).await?;
        publish(client, Message::new("b/old", "old").qos(1).retain()).await?;
        ensure!(client.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
        expect(client, "a/old", "old").await?;
    }
    for (client, name) in clients.iter_mut().zip(NAMES) {
        publish(client, Message::new("b", name).qos(1)).await?;
        publish(client, Message::new("a", name).qos(1)).await?;
    }
    for (client, name) in clients.iter_mut().zip(NAMES) {
        expect(client, "a", name).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_tenants_name_in_a_topic_gives_no_access() -> Result<()> {
    let world = tenants("")?;
    let mut acme = world.of("acme", ConnectOptions::v5("c-1")).await?;
    ensure!(acme.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
    let mut globex = world.of("globex", ConnectOptions::v5("c-1")).await?;
    for filter in [
        "acme/#",
        "+/acme/#",
        "/acme/#",
        "../acme/#",
        "$share/g/acme/#",
        "$tenant/acme/#",
        "$thing/#",
    ] {
        ensure!((globex.subscribe(filter, 1).await? as u8) < 0x80, "{filter}");
    }
    for filter in ["$SYS/#", "$share/g/$SYS/#"] {
        ensure!(
            globex.subscribe(filter, 1).await? == ReasonCode::NotAuthorized,
            "{filter}"
        );
    }
    for topic in ["acme/a", "/acme/a", "../acme/a", "$tenant/acme/a"] {
        publish(&mut globex, Message::new(topic, "leak").qos(1)).await?;
    }
    publish(&mut acme, Message::new("$thing/a", "of a device").qos(1)).await?;
    publish(&mut acme, Message::new("a", "own").qos(1)).await?;
    expect(&mut acme, "a", "own").await?;
    acme.expect_no_publish(MOMENT).await?;
    ensure!(acme.subscribe("$thing/+", 1).await? == ReasonCode::GrantedQoS1);
    publish(&mut acme, Message::new("$thing/a", "of a device").qos(1)).await?;
    expect(&mut acme, "$thing/a", "of a device").await?;
    // The topic `acme/a` of this tenant is its own.
    let received = globex.receive_all().await?;
    ensure!(received.len() >= 4, "{received:?}");
    for publish in &received {
        let (topic, payload) = shown(publish)?;
        ensure!(
            topic.ends_with("acme/a") && payload == "leak",
            "{topic} {payload}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn retained_messages_and_wills_stay_with_their_tenant() -> Result<()> {
    let world = tenants("")?;
    let mut writers = world.of_each(|| ConnectOptions::v5("writer")).await?;
    for (writer, name) in writers.iter_mut().zip(NAMES) {
        publish(writer, Message::new("state", name).qos(1).retain()).await?;
    }
    let mut readers = world
        .of_each(|| ConnectOptions::v5("reader").persistent())
        .await?;
    for (reader, name) in readers.iter_mut().zip(NAMES) {
        ensure!(reader.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
        ensure!(expect(reader, "state", name).await?.retain);
    }
    let listed = world.broker.admin_get("/api/v1/retained?filter=%23")?;
    ensure!(
        listed.contains("acme/state") && listed.contains("globex/state"),
        "{listed}"
    );
    let clients = world.broker.admin_get("/api/v1/clients")?;
    ensure!(
        clients.contains("acme/reader") && clients.contains("globex/writer"),
        "{clients}"
    );
    // One retained message is deleted, and one client disappears without DISCONNECT.
    publish(&mut writers[0], Message::new("state", "").qos(1).retain()).await?;
    expect(&mut readers[0], "state", "").await?;
    let will = Message::new("gone", "w").qos(1).retain();
    let dying = world.of("acme", ConnectOptions::v5("dying").will(will)).await?;
    drop(dying);
    expect(&mut readers[0], "gone", "w").await?;
    readers[1].expect_no_publish(MOMENT).await?;
    for (name, expected) in [("acme", ("gone", "w")), ("globex", ("state", "globex"))] {
        let mut late = world.of(name, ConnectOptions::v5("late")).await?;
        ensure!(late.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
        expect(&mut late, expected.0, expected.1).await?;
        late.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn sessions_of_a_tenant_resume_with_the_clients_own_names() -> Result<()> {
    let world = tenants("")?;
    let kept = || ConnectOptions::v5("kept").persistent();
    let mut readers = world.of_each(kept).await?;
    for reader in &mut readers {
        for filter in ["a/+", "b"] {
            ensure!(reader.subscribe(filter, 2).await? == ReasonCode::GrantedQoS2);
        }
    }
    drop(readers);
    let mut writers = world
        .of_each(|| ConnectOptions::v5("writer").persistent())
        .await?;
    for (writer, name) in writers.iter_mut().zip(NAMES) {
        for qos in [1, 2] {
            publish(writer, Message::new("a/1", name).qos(qos)).await?;
        }
    }
    for name in NAMES {
        let mut reader = world.of(name, kept()).await?;
        ensure!(reader.connack().session_present, "{name}");
        for _ in 0..2 {
            expect(&mut reader, "a/1", name).await?;
        }
        let left = reader.unsubscribe(&["a/+", "acme/b"]).await?.reason_codes;
        let expected = [ReasonCode::Success, ReasonCode::NoSubscriptionExisted];
        ensure!(left == expected, "{left:?}");
        let writer = &mut writers[usize::from(name != NAMES[0])];
        publish(writer, Message::new("a/1", "too late").qos(1)).await?;
        publish(writer, Message::new("b", "in time").qos(1)).await?;
        expect(&mut reader, "b", "in time").await?;
    }
    Ok(())
}

#[tokio::test]
async fn topic_aliases_and_response_topics_work_for_tenants() -> Result<()> {
    let world = tenants("")?;
    let mut reader = world
        .of("acme", ConnectOptions::v5("reader").topic_alias_maximum(5))
        .await?;
    ensure!(reader.subscribe("ask/#", 1).await? == ReasonCode::GrantedQoS1);
    let mut writer = world.of("acme", ConnectOptions::v5("writer")).await?;
    ensure!(writer.subscribe("answers", 1).await? == ReasonCode::GrantedQoS1);
    let question = |topic: &str, payload: &str| {
        Message::new(topic, payload)
            .qos(1)
            .topic_alias(1)
            .response_topic("answers")
            .user_property("k", "v")
    };
    publish(&mut writer, question("ask/1", "first")).await?;
    let unnamed = Message::by_alias(1, "second").qos(1).packet_id(900);
    writer.send_publish(unnamed).await?;
    let packet_id = PacketId::new(900).context("not zero")?;
    ensure!(writer.expect_puback(packet_id).await?.reason_code == ReasonCode::Success);
    let first = expect(&mut reader, "ask/1", "first").await?;
    let properties = first.publication.properties();
    ensure!(
        properties.response_topic.as_deref() == Some("answers"),
        "{properties:?}"
    );
    ensure!(properties.user_properties.len() == 1, "{properties:?}");
    let second = reader.receive().await?;
    ensure!(second.topic_alias == first.topic_alias && second.topic_alias.is_some());
    ensure!(
        second.publication.topic().as_str().is_empty(),
        "a PUBLISH with an alias and no topic was refused"
    );
    let answers = properties.response_topic.context("a response topic")?;
    publish(&mut reader, Message::new(&answers, "yes").qos(1)).await?;
    expect(&mut writer, "answers", "yes").await?;
    Ok(())
}

#[tokio::test]
async fn shared_messages_of_a_member_that_leaves_go_to_one_of_its_tenant() -> Result<()> {
    let world = tenants("")?;
    let mut first = world.of("acme", ConnectOptions::v5("one")).await?;
    ensure!(first.subscribe("$share/g/jobs/#", 1).await? == ReasonCode::GrantedQoS1);
    let mut foreign = world.of("globex", ConnectOptions::v5("two")).await?;
    ensure!(foreign.subscribe("$share/g/jobs/#", 1).await? == ReasonCode::GrantedQoS1);
    let mut writer = world.of("acme", ConnectOptions::v5("writer")).await?;
    let job = Message::new("jobs/1", "work").qos(1).response_topic("done");
    publish(&mut writer, job).await?;
    // The client receives the message and does not acknowledge it.
    ensure!(shown(&first.expect_publish().await?)?.0 == "jobs/1");
    let mut second = world.of("acme", ConnectOptions::v5("two")).await?;
    ensure!(second.subscribe("$share/g/jobs/#", 1).await? == ReasonCode::GrantedQoS1);
    drop(first);
    let handed_over = expect(&mut second, "jobs/1", "work").await?;
    let properties = handed_over.publication.properties();
    ensure!(
        properties.response_topic.as_deref() == Some("done"),
        "{properties:?}"
    );
    foreign.expect_no_publish(MOMENT).await
}

#[tokio::test]
async fn clients_without_a_valid_tenant_are_refused() -> Result<()> {
    let world = tenants("")?;
    let refused = async |claims: &str| {
        let token = token(claims, 3600);
        let options = ConnectOptions::v5("c-1").credentials("", token.as_bytes());
        world.refusal(options).await
    };
    for name in [
        "\"\"",
        "\"a/b\"",
        "\"+\"",
        "\"#\"",
        "\"a+\"",
        "\"a#\"",
        "\"$SYS\"",
        "\"a\\u0000\"",
        "[\"a\",\"b\"]",
    ] {
        let code = refused(&format!("\"sub\":\"anna\",\"tenant\":{name}")).await?;
        ensure!(code == ReasonCode::NotAuthorized, "{name}: {code:?}");
    }
    ensure!(refused("\"sub\":\"anna\"").await? == ReasonCode::NotAuthorized);
    ensure!(world.counter("flotilla_connects_rejected_total{reason=\"tenant\"}")? == 10);
    // This client id and this topic are too long with the tenant's name in front.
    let long = ConnectOptions::v5("x".repeat(253));
    let long = long.credentials("", token_of("\"acme\"").as_bytes());
    ensure!(world.refusal(long).await? == ReasonCode::ClientIdentifierNotValid);
    let mut acme = world.of("acme", ConnectOptions::v5("c-1")).await?;
    let topic = "x".repeat(1020);
    ensure!(acme.subscribe(&topic, 1).await? == ReasonCode::TopicFilterInvalid);
    ensure!(acme.publish(Message::new(&topic, "x").qos(1)).await? == ReasonCode::TopicNameInvalid);
    acme.send_publish(Message::new(&topic, "x")).await?;
    acme.expect_disconnect(ReasonCode::TopicNameInvalid).await?;
    // The assigned client id in the CONNACK does not contain the tenant's name.
    let acme = world.of("acme", ConnectOptions::v5("")).await?;
    let assigned = acme.connack().properties.assigned_client_identifier.clone();
    ensure!(assigned.is_some_and(|id| !id.contains('/')));
    Ok(())
}

#[tokio::test]
async fn http_publishes_share_the_retained_quota_of_their_tenant() -> Result<()> {
    let world = tenants("retained_messages_max = 1\n")?;
    for (topic, expected) in [
        ("acme/a", 200),
        ("acme/b", 422),
        ("acme/a", 200),
        ("globex/b", 200),
    ] {
        let body = format!(r#"{{"topic":"{topic}","payload":"x","qos":1,"retain":true}}"#);
        let (status, _) =
            test_tools::http::open(world.broker.admin_addr(), "POST /api/v1/publish", &[], &body)?;
        ensure!(status == expected, "{topic}: {status}");
    }
    let mut device = world.of("acme", ConnectOptions::v5("device")).await?;
    ensure!(device.publish(Message::new("c", "x").qos(1).retain()).await? == ReasonCode::QuotaExceeded);
    Ok(())
}

#[tokio::test]
async fn one_tenants_quotas_do_not_touch_another() -> Result<()> {
    let world = tenants(
        "connections_max = 2\nretained_messages_max = 1\nquotas = { globex = { connections_max = 3 } }\n",
    )?;
    let mut acme = Vec::new();
    for id in ["1", "2"] {
        acme.push(world.of("acme", ConnectOptions::v5(id)).await?);
    }
    let third = ConnectOptions::v5("3").credentials("", token_of("\"acme\"").as_bytes());
    ensure!(world.refusal(third.clone()).await? == ReasonCode::QuotaExceeded);
    let mut globex = Vec::new();
    for id in ["1", "2", "3"] {
        globex.push(world.of("globex", ConnectOptions::v5(id)).await?);
    }
    ensure!(world.counter("flotilla_connects_rejected_total{reason=\"connections_per_tenant\"}")? == 1);
    let retained = |topic: &str| Message::new(topic, "x").qos(1).retain();
    publish(&mut acme[0], retained("a")).await?;
    ensure!(acme[1].publish(retained("b")).await? == ReasonCode::QuotaExceeded);
    publish(&mut acme[1], retained("a")).await?;
    publish(&mut globex[0], retained("b")).await?;
    ensure!(globex[1].publish(retained("a")).await? == ReasonCode::QuotaExceeded);
    ensure!(world.counter("flotilla_rate_limited_total{kind=\"retained_per_tenant\"}")? == 2);
    // A client that disconnects makes room for another.
    acme.pop().context("two are connected")?.disconnect().await?;
    let comes_in = async || {
        let connack = world.connack(third.clone()).await;
        connack.is_ok_and(|connack| connack.reason_code == ReasonCode::Success)
    };
    wait_for(comes_in, A_WHILE).await
}

#[tokio::test]
async fn a_tenants_sessions_are_counted_while_their_clients_are_away() -> Result<()> {
    let world = tenants("sessions_max = 2\nquotas = { globex = { sessions_max = 3 } }\n")?;
    let kept = |id: &str| ConnectOptions::v5(id).persistent();
    let refused = async |options: ConnectOptions| {
        let options = options.credentials("", token_of("\"acme\"").as_bytes());
        let connack = world.connack(options).await;
        connack.is_ok_and(|connack| connack.reason_code == ReasonCode::QuotaExceeded)
    };
    let (first, second) = (
        world.of("acme", kept("1")).await?,
        world.of("acme", kept("2")).await?,
    );
    first.disconnect().await?;
    for options in [kept("3"), ConnectOptions::v5("4")] {
        ensure!(refused(options).await);
    }
    ensure!(world.counter("flotilla_connects_rejected_total{reason=\"sessions_per_tenant\"}")? == 2);
    for id in ["1", "2", "3"] {
        world.of("globex", kept(id)).await?;
    }

    // A client with a session may resume it or start a new one, and a connected client may
    // reconnect.
    let first = world.of("acme", kept("1")).await?;
    ensure!(first.connack().session_present);
    first.disconnect().await?;
    let first = world.of("acme", ConnectOptions::v5("1")).await?;
    let again = world.of("acme", ConnectOptions::v5("1")).await?;
    ensure!(refused(kept("3")).await);
    drop((first, second));
    // That session ended with its connection.
    again.disconnect().await?;
    wait_for(async || !refused(kept("3")).await, A_WHILE).await?;
    ensure!(refused(kept("1")).await);
    Ok(())
}

#[tokio::test]
async fn a_tenants_subscriptions_are_counted_over_its_connected_clients() -> Result<()> {
    let world = tenants("subscriptions_max = 2\nquotas = { globex = { subscriptions_max = 3 } }\n")?;
    let mut first = world.of("acme", ConnectOptions::v5("c-1").persistent()).await?;
    let mut second = world.of("acme", ConnectOptions::v5("c-2")).await?;
    ensure!(first.subscribe("a", 1).await? == ReasonCode::GrantedQoS1);
    let options = subscription_options(0);
    let answer = second
        .subscribe_many(&[("b", options), ("c", options)], None)
        .await?;
    ensure!(
        answer.reason_codes == [ReasonCode::Success, ReasonCode::QuotaExceeded],
        "{answer:?}"
    );
    // An existing subscription may be repeated, and an unsubscribed one makes room.
    ensure!(second.subscribe("b", 0).await? == ReasonCode::Success);
    ensure!(first.subscribe("c", 1).await? == ReasonCode::QuotaExceeded);
    second.unsubscribe(&["b"]).await?;
    ensure!(first.subscribe("c", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(second.subscribe("b", 0).await? == ReasonCode::QuotaExceeded);

    // Another tenant's subscriptions are counted separately.
    let mut other = world.of("globex", ConnectOptions::v5("c-1")).await?;
    for filter in ["a", "b", "c"] {
        ensure!(other.subscribe(filter, 0).await? == ReasonCode::Success);
    }
    ensure!(other.subscribe("d", 0).await? == ReasonCode::QuotaExceeded);
    let refused = "flotilla_rate_limited_total{kind=\"subscriptions_per_tenant\"}";
    ensure!(world.counter(refused)? == 4);

    // Subscriptions of a client that is away are not counted. They count again when it returns.
    first.disconnect().await?;
    let has_room = async || {
        second
            .subscribe("b", 0)
            .await
            .is_ok_and(|code| code == ReasonCode::Success)
    };
    wait_for(has_room, A_WHILE).await?;
    let first = world.of("acme", ConnectOptions::v5("c-1").persistent()).await?;
    ensure!(first.connack().session_present);
    ensure!(second.subscribe("d", 0).await? == ReasonCode::QuotaExceeded);
    Ok(())
}

#[tokio::test]
async fn the_publish_rate_is_limited_for_each_tenant_as_a_whole() -> Result<()> {
    let world = tenants(
        "publish_messages_per_second_max = 20\nquotas = { globex = { publish_messages_per_second_max = 0 } }\n",
    )?;
    let mut readers = world.of_each(|| ConnectOptions::v5("reader")).await?;
    for reader in &mut readers {
        ensure!(reader.subscribe("a", 0).await? == ReasonCode::Success);
    }
    // Two clients together publish two seconds' worth more than the quota allows at once. Neither
    // exceeds it alone.
    let mut writers = Vec::new();
    for id in ["1", "2"] {
        writers.push(world.of("acme", ConnectOptions::v5(id)).await?);
    }
    let mut free = world.of("globex", ConnectOptions::v5("1")).await?;
    for number in 0..30 {
        for writer in &mut writers {
            writer.send_publish(Message::new("a", number.to_string())).await?;
        }
        free.send_publish(Message::new("a", number.to_string())).await?;
    }
    for number in 0..30 {
        expect(&mut readers[1], "a", &number.to_string()).await?;
    }
    for _ in 0..60 {
        readers[0].receive().await?;
    }
    ensure!(world.counter("flotilla_rate_limited_total{kind=\"tenant\"}")? >= 2);
    Ok(())
}

#[tokio::test]
async fn clients_exempt_from_tenants_see_full_topics_within_their_rules() -> Result<()> {
    let config = format!("{BY_CLAIM}without = 'allow'\n[access]\nrules = 'FILES/rules'\n");
    let rules = "\
allow all # tenant=acme
allow subscribe public/# tenant=globex
allow subscribe +/ask/# user=backend
allow publish acme/# user=backend
";
    let world = world(&[("key", SECRET), ("rules", rules)], &config)?;
    let by_claims = async |claims: &str, id: &str| {
        let token = token(claims, 3600);
        world.client(("", &token), ConnectOptions::v5(id)).await
    };
    let mut backend = by_claims("\"sub\":\"backend\"", "backend").await?;
    ensure!(backend.subscribe("+/ask/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(backend.subscribe("globex/public/#", 1).await? == ReasonCode::NotAuthorized);
    let mut acme = world.of("acme", ConnectOptions::v5("c-1")).await?;
    ensure!(acme.subscribe("answers/#", 1).await? == ReasonCode::GrantedQoS1);
    let question = Message::new("ask/1", "?").qos(1).response_topic("answers/1");
    publish(&mut acme, question).await?;
    let asked = expect(&mut backend, "acme/ask/1", "?").await?;
    let answers = asked.publication.properties().response_topic;
    let answers = answers.context("a response topic")?;
    publish(&mut backend, Message::new(&answers, "!").qos(1)).await?;
    expect(&mut acme, "answers/1", "!").await?;
    // Rules see the topic as the client wrote it, and can test for the tenant.
    let mut globex = world.of("globex", ConnectOptions::v5("c-1")).await?;
    ensure!(globex.subscribe("public/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(globex.subscribe("#", 1).await? == ReasonCode::NotAuthorized);
    ensure!(globex.publish(Message::new("public/1", "x").qos(1)).await? == ReasonCode::NotAuthorized);
    for (topic, expected) in [
        ("acme/a", r#""allowed":true,"rule_line":1,"exact":true"#),
        ("globex/a", r#""allowed":false,"rule_line":null,"exact":true"#),
    ] {
        let query = format!("/api/v1/explain?topic={topic}&client=acme/c-1");
        let said = world.broker.admin_get(&query)?;
        ensure!(said.contains(expected), "{topic}: {said}");
    }
    // This client id looks like that of a tenant's client.
    let token = token("\"sub\":\"backend\"", 3600);
    let thief = ConnectOptions::v5("acme/c-1").credentials("", token.as_bytes());
    ensure!(world.refusal(thief).await? == ReasonCode::ClientIdentifierNotValid);
    acme.ping().await
}

#[tokio::test]
async fn a_tenants_will_is_checked_against_current_rules() -> Result<()> {
    let config = format!("{BY_CLAIM}[access]\nrules = 'FILES/rules'\n");
    let world = world(&[("key", SECRET), ("rules", "allow all #\n")], &config)?;
    let mut reader = world.of("acme", ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("wills/#", 1).await? == ReasonCode::GrantedQoS1);
    for (id, topic) in [("bad", "wills/no"), ("good", "wills/good")] {
        let options = ConnectOptions::v5(id)
            .persistent()
            .delayed_will(Message::new(topic, "w").qos(1), 3);
        // The connection is lost without DISCONNECT, so the will waits for its delay.
        drop(world.of("acme", options).await?);
    }
    let rules = "allow subscribe #\nallow publish wills/${client} tenant=acme\n";
    world.write("rules", rules)?;
    world.reloaded().await?;
    expect(&mut reader, "wills/good", "w").await?;
    let denied = async || {
        let denied = world.denied_wills();
        denied.is_ok_and(|count| count == 1)
    };
    wait_for(denied, A_WHILE).await?;
    reader.expect_no_publish(MOMENT).await
}

#[tokio::test]
async fn groups_and_streams_of_the_same_name_belong_to_their_tenants() -> Result<()> {
    let stream = |name| format!("[[streams]]\nname = '{name}/s'\nfilters = ['{name}/t/#']\n");
    let world = tenants(&NAMES.map(stream).concat())?;
    let is_declared = async || world.broker.admin_get("/api/v1/streams?name=globex/s").is_ok();
    wait_for(is_declared, A_WHILE).await?;
    for (id, filter) in [
        ("worker", "$share/g/t/#"),
        ("reader", "$stream/s"),
        ("picky", "$stream/s/+/1"),
        ("matching", "$stream@latest/s/t/#"),
    ] {
        for mut client in world.of_each(|| ConnectOptions::v5(id).persistent()).await? {
            ensure!(
                client.subscribe(filter, 1).await? == ReasonCode::GrantedQoS1,
                "{filter}"
            );
            client.disconnect().await?;
        }
    }
    for (name, mut device) in NAMES
        .iter()
        .zip(world.of_each(|| ConnectOptions::v5("device")).await?)
    {
        publish(&mut device, Message::new("t/1", name).qos(1)).await?;
    }
    for (id, topic) in [
        ("worker", "t/1"),
        ("reader", "t/1"),
        ("picky", "t/1"),
        ("matching", "$stream@latest/s/t/1"),
    ] {
        let clients = world.of_each(|| ConnectOptions::v5(id).persistent()).await?;
        for (name, mut client) in NAMES.iter().zip(clients) {
            expect(&mut client, topic, name).await?;
            client.expect_no_publish(MOMENT).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn one_tenant_cannot_use_up_the_groups_and_its_lack_is_an_alarm() -> Result<()> {
    let world = tenants("")?;
    let mut workers = world
        .of_each(|| ConnectOptions::v5("worker").persistent())
        .await?;
    let names = Vec::from_iter((0..510).map(|number| format!("$share/g{number}/jobs")));
    for names in names.chunks(30) {
        let filters = Vec::from_iter(names.iter().map(|name| (name.as_str(), subscription_options(1))));
        workers[0].subscribe_many(&filters, None).await?;
    }
    workers[1].subscribe("$share/g/jobs", 1).await?;
    let has_backlog = async || {
        let metrics = world
            .broker
            .nodes()
            .filter_map(|node| node.admin_get("/metrics").ok());
        metrics
            .collect::<String>()
            .contains("stream=\"$share/g/globex/jobs\"")
    };
    wait_for(has_backlog, A_WHILE).await?;
    ensure!(world.counter("flotilla_stream_groups_without_backlog")? == 10);
    let overview = world.broker.admin_get("/api/v1/overview")?;
    ensure!(overview.contains("10 groups have no backlog"), "{overview}");
    Ok(())
}

#[tokio::test]
async fn an_operator_cancels_a_key_within_the_tenant_that_it_names() -> Result<()> {
    let world = tenants("")?;
    let cancel = |sender: &str| {
        let line = format!("cancel --idempotency-key late --sender {sender}");
        let error = harness::ctl(world.broker.admin_addr(), &line, "").err();
        error.map(|error| format!("{error:#}")).unwrap_or_default()
    };
    ensure!(cancel("user:anna").contains("needs its tenant"));
    ensure!(cancel("acme/user:anna").contains("has not used the key"));
    for (tenant, is_refused) in [("acme", true), ("globex", false)] {
        let mut client = world.of(tenant, ConnectOptions::v5("app")).await?;
        let late = Message::new("a", "x")
            .qos(1)
            .user_property("idempotency-key", "late");
        ensure!(client.publish(late).await?.is_error() == is_refused, "{tenant}");
    }
    Ok(())
}

#[tokio::test]
async fn the_sessions_of_a_user_are_limited_in_each_tenant_apart() -> Result<()> {
    let config = format!("{BY_CLAIM}[limits]\nsessions_per_user_max = 1\n");
    let world = world_alone(&[("key", SECRET)], &config)?;
    let _first = world.of_each(|| ConnectOptions::v5("a").persistent()).await?;
    let second = ConnectOptions::v5("b").credentials("anna", token_of("\"acme\"").as_bytes());
    ensure!(world.refusal(second).await? == ReasonCode::QuotaExceeded);
    Ok(())
}
