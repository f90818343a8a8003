//! Claims that are stored in the cluster. No test waits after a change: it is in force when
//! `flotilla ctl` returns.

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};

use crate::common::*;
use crate::tokens::{SECRET, token};

const CONFIG: &str = "\
[auth]
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
[access]
rules = 'FILES/rules'
[mqtt]
delayed_messages = true
";
/// Only a token tells who is staff, so a message is judged rightly only with its author's groups.
const RULES: &str = "\
allow all pumps/${claim.pumps}/# group=owners
allow all # user=backend
allow all # group=staff
";

fn ctl(world: &World, line: &str) -> Result<String> {
    harness::ctl(world.broker.admin_addr(), line, "")
}

fn empty(config: &str) -> Result<World> {
    world(&[("key", SECRET), ("rules", RULES)], config)
}

/// A cluster in which anna owns the pumps 1 and 2.
fn with_owner(config: &str) -> Result<World> {
    let world = empty(config)?;
    ctl(&world, "users add anna --no-password")?;
    ctl(&world, "claims add anna pumps 1 2")?;
    Ok(world)
}

/// Connects with a token that names these pumps. Anna's is too large to be stored with a message.
async fn log_in(world: &World, user: &str, pumps: Value, options: ConnectOptions) -> Result<Client> {
    let others = (0..60).filter(|_| user == "anna");
    let mut groups: Vec<String> = others.map(|number| format!("{number:080}")).collect();
    groups.push("owners".to_owned());
    let groups = json!(groups);
    let token = token(
        &format!(r#""sub":"{user}","groups":{groups},"pumps":{pumps}"#),
        3600,
    );
    world.client(("token", &token), options).await
}

async fn anna(world: &World, options: ConnectOptions) -> Result<Client> {
    log_in(world, "anna", json!(["1", "9"]), options).await
}

async fn back_end(world: &World) -> Result<Client> {
    log_in(world, "backend", json!([]), ConnectOptions::v5("backend")).await
}

async fn send(client: &mut Client, topics: &[&str]) -> Result<()> {
    for topic in topics {
        ensure!(may_send(client, topic).await?, "{topic} is denied");
    }
    Ok(())
}

fn values_of(world: &World, user: &str) -> Result<Value> {
    let user: Value = serde_json::from_str(&ctl(world, &format!("--output json users show {user}"))?)?;
    Ok(user["claims"].clone())
}

#[tokio::test]
async fn a_stored_claim_replaces_that_of_the_token_even_without_values() -> Result<()> {
    let world = empty(CONFIG)?;
    ctl(&world, "users add anna --no-password")?;
    let mut anna = anna(&world, ConnectOptions::v5("app")).await?;
    let refused = ctl(&world, "claims remove anna pumps 9").map_err(|error| format!("{error:#}"));
    ensure!(refused.is_err_and(|error| error.contains("no stored claim")));
    for (change, expected) in [
        ("claims add anna pumps", [false, false]),
        ("claims add anna pumps 2", [true, false]),
        ("claims remove anna pumps 2", [false, false]),
        ("claims unset anna pumps", [false, true]),
    ] {
        ctl(&world, change)?;
        let allowed = [
            may_send(&mut anna, "pumps/2/set").await?,
            may_send(&mut anna, "pumps/9/set").await?,
        ];
        ensure!(allowed == expected, "after {change}: {allowed:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_removed_value_stops_its_messages_and_nothing_else() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let mut back_end = back_end(&world).await?;
    let will = Message::new("pumps/1/app", "gone");
    let mut apps = Vec::new();
    for options in [
        ConnectOptions::v5("clean").will(will),
        ConnectOptions::v5("kept").persistent(),
    ] {
        let mut app = anna(&world, options).await?;
        for filter in ["pumps/1/state", "pumps/2/state"] {
            ensure!(app.subscribe(filter, 1).await? == ReasonCode::GrantedQoS1);
        }
        apps.push(app);
    }
    for (change, expected) in [
        ("claims remove anna pumps 1", &["pumps/2/state"][..]),
        ("claims add anna pumps 1", &["pumps/1/state", "pumps/2/state"]),
    ] {
        ctl(&world, change)?;
        send(&mut back_end, &["pumps/1/state", "pumps/2/state"]).await?;
        for app in &mut apps {
            expect_topics(app, expected).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn queued_and_retained_messages_of_a_removed_value_are_not_sent() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let options = ConnectOptions::v5("app").persistent();
    let mut app = anna(&world, options.clone()).await?;
    for filter in ["pumps/1/#", "pumps/2/#"] {
        app.subscribe(filter, 1).await?;
    }
    app.disconnect().await?;
    let mut back_end = back_end(&world).await?;
    back_end
        .publish(Message::new("pumps/1/state", "x").qos(1).retain())
        .await?;
    ctl(&world, "claims remove anna pumps 1")?;
    send(&mut back_end, &["pumps/2/first"]).await?;
    let mut app = anna(&world, options).await?;
    expect_topics(&mut app, &["pumps/2/first"]).await?;
    ensure!(app.subscribe("pumps/1/state", 1).await? == ReasonCode::NotAuthorized);
    // The message was dropped, and not held back for the next time that she owns the pump.
    ctl(&world, "claims add anna pumps 1")?;
    send(&mut back_end, &["pumps/1/later"]).await?;
    expect_topics(&mut app, &["pumps/1/later"]).await
}

/// Queues messages for anna's absent app. She loses pump 1 for the time of one of them.
async fn queue_around_a_buyback(world: &World, mut app: Client) -> Result<()> {
    for filter in ["pumps/1/#", "pumps/2/#"] {
        app.subscribe(filter, 1).await?;
    }
    app.disconnect().await?;
    world.wait_offline("app").await?;
    let mut back_end = back_end(world).await?;
    ctl(world, "claims remove anna pumps 1")?;
    send(&mut back_end, &["pumps/1/of-another", "pumps/2/own"]).await?;
    // A message and a value of the same millisecond have no order, so commands lie in between.
    values_of(world, "anna")?;
    ctl(world, "claims add anna pumps 1")?;
    values_of(world, "anna")?;
    send(&mut back_end, &["pumps/1/own"]).await?;
    Ok(())
}

#[tokio::test]
async fn a_value_does_not_open_what_was_queued_before_it_was_given() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let options = ConnectOptions::v5("app").persistent();
    queue_around_a_buyback(&world, anna(&world, options.clone()).await?).await?;
    let mut app = anna(&world, options).await?;
    expect_topics(&mut app, &["pumps/2/own", "pumps/1/own"]).await
}

#[tokio::test]
async fn a_wide_subscription_follows_the_values() -> Result<()> {
    let world = with_owner(&CONFIG.replace("[access]", "wide_subscriptions = 'filter'\n[access]"))?;
    let mut app = anna(&world, ConnectOptions::v5("app")).await?;
    ensure!(app.subscribe("pumps/#", 1).await? == ReasonCode::GrantedQoS1);
    let mut back_end = back_end(&world).await?;
    for (change, expected) in [
        ("claims remove anna pumps 1", &["pumps/2"][..]),
        ("claims add anna pumps 3", &["pumps/3", "pumps/2"]),
    ] {
        ctl(&world, change)?;
        send(&mut back_end, &["pumps/1", "pumps/3", "pumps/2"]).await?;
        expect_topics(&mut app, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn wills_and_timers_of_a_removed_value_are_dropped() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let mut back_end = back_end(&world).await?;
    back_end.subscribe("pumps/#", 1).await?;
    let will = Message::new("pumps/1/will", "x").qos(1);
    let mut app = anna(&world, ConnectOptions::v5("app").will(will)).await?;
    send(
        &mut app,
        &["$delayed/3/pumps/1/timer", "$delayed/3/pumps/2/timer"],
    )
    .await?;
    ctl(&world, "claims remove anna pumps 1")?;
    app.ping().await?;
    drop(app);
    expect_topics(&mut back_end, &["pumps/2/timer"]).await?;
    // The leaders of their shards count them.
    let denied = |action: &str| -> f64 {
        let series = format!("flotilla_access_denied_total{{action=\"{action}\"}}");
        world.broker.nodes().flat_map(|node| node.metric(&series)).sum()
    };
    wait_for(async || denied("will") >= 1.0 && denied("publish") >= 1.0, LIMIT).await?;
    send(&mut back_end, &["pumps/mark"]).await?;
    expect_topics(&mut back_end, &["pumps/mark"]).await
}

#[tokio::test]
async fn timers_end_with_their_claim_or_user_even_if_the_token_had_the_value() -> Result<()> {
    let world = with_owner(CONFIG)?;
    for user in ["dora", "ida"] {
        ctl(&world, &format!("users add {user} --no-password"))?;
        ctl(&world, &format!("claims add {user} pumps 1"))?;
    }
    let mut back_end = back_end(&world).await?;
    back_end.subscribe("pumps/#", 1).await?;
    // The timers of one topic fire in order. Eva's is from before her claim was stored.
    for user in ["anna", "dora", "eva", "ida"] {
        let mut app = log_in(&world, user, json!(["1"]), ConnectOptions::v5(user)).await?;
        let timer = Message::new("$delayed/4/pumps/1/timer", user).qos(1);
        ensure!(!app.publish(timer).await?.is_error());
    }
    ctl(&world, "claims unset anna pumps")?;
    ctl(&world, "users remove dora --force")?;
    ctl(&world, "users add eva --no-password")?;
    ctl(&world, "claims add eva pumps 2")?;
    let payload = back_end.receive().await?.publication.payload();
    ensure!(payload == "ida", "{payload:?}");
    Ok(())
}

#[tokio::test]
async fn a_qos_2_message_is_not_released_after_the_removal_of_its_value() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let mut back_end = back_end(&world).await?;
    back_end.subscribe("pumps/#", 1).await?;
    let mut app = anna(&world, ConnectOptions::v5("app").persistent()).await?;
    let mut unreleased = Vec::new();
    for topic in ["pumps/1/set", "pumps/2/set"] {
        let packet_id = app.send_publish(Message::new(topic, "x").qos(2)).await?;
        let packet_id = packet_id.context("a packet id")?;
        app.expect_pubrec(packet_id).await?;
        unreleased.push(packet_id);
    }
    ctl(&world, "claims remove anna pumps 1")?;
    for packet_id in unreleased {
        app.send_pubrel(packet_id).await?;
        app.expect_pubcomp(packet_id).await?;
    }
    expect_topics(&mut back_end, &["pumps/2/set"]).await
}

#[tokio::test]
async fn a_new_owner_does_not_replay_the_history_of_the_former_one() -> Result<()> {
    let world = with_owner(CONFIG)?;
    ctl(&world, "streams declare history pumps/#")?;
    ctl(&world, "shares declare '$share/app/pumps/3/#'")?;
    let mut back_end = back_end(&world).await?;
    send(&mut back_end, &["pumps/1/before", "pumps/3/before"]).await?;
    ctl(&world, "claims add anna pumps 1 3")?;
    // A message and a value of the same millisecond have no order, so a command lies in between.
    values_of(&world, "anna")?;
    send(&mut back_end, &["pumps/3/after"]).await?;
    for (filter, expected) in [
        ("$stream/history/pumps/1/#", "pumps/1/before"),
        ("$stream/history/pumps/3/#", "pumps/3/after"),
        ("$share/app/pumps/3/#", "pumps/3/after"),
    ] {
        let mut app = anna(&world, ConnectOptions::v5("app")).await?;
        let offset = filter.starts_with("$stream").then_some("earliest");
        ensure!(app.subscribe_from(filter, 1, offset).await? == ReasonCode::GrantedQoS1);
        expect_topics(&mut app, &[expected]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn long_lists_work_in_the_cluster_and_in_a_token() -> Result<()> {
    let world = with_owner(CONFIG)?;
    let numbers = |count: usize| json!((0..count).map(|number| number.to_string()).collect::<Vec<_>>());
    let file = json!({"name": "installer", "claims": {"pumps": numbers(10_000)}}).to_string();
    harness::ctl(world.broker.admin_addr(), "users import", &file)?;
    for (user, in_token, count) in [("installer", 0, 10_000), ("fitter", 300, 300)] {
        let mut client = log_in(&world, user, numbers(in_token), ConnectOptions::v5(user)).await?;
        ensure!(
            may_send(&mut client, &format!("pumps/{}/set", count - 1)).await?,
            "{user}"
        );
        ensure!(
            !may_send(&mut client, &format!("pumps/{count}/set")).await?,
            "{user}"
        );
    }
    let holders = ctl(&world, "users --claim pumps=2")?;
    ensure!(
        holders.contains("anna") && holders.contains("installer"),
        "{holders}"
    );
    let holders = ctl(&world, "users --claim pumps=20")?;
    ensure!(
        !holders.contains("anna") && holders.contains("installer"),
        "{holders}"
    );
    Ok(())
}

#[tokio::test]
async fn backups_and_exports_keep_claims_with_their_dates_and_the_authors_of_timers() -> Result<()> {
    let old = with_owner(CONFIG)?;
    ctl(&old, "users add dora --no-password")?;
    let options = ConnectOptions::v5("app").persistent();
    let mut app = anna(&old, options.clone()).await?;
    send(&mut app, &["$delayed/3600/pumps/1/timer"]).await?;
    queue_around_a_buyback(&old, app).await?;
    let (saved, export) = (values_of(&old, "anna")?, ctl(&old, "users export")?);
    let file = old.files.path().join("backup").display().to_string();
    ctl(&old, &format!("backup {file}"))?;
    let new = empty(CONFIG)?;
    ctl(&new, &format!("restore {file}"))?;
    ensure!(values_of(&new, "anna")? == saved);
    let mut app = anna(&new, options).await?;
    expect_topics(&mut app, &["pumps/2/own", "pumps/1/own"]).await?;
    let copy = format!("{file}-copy");
    ctl(&new, &format!("backup {copy}"))?;
    ensure!(std::fs::read_to_string(copy)?.contains(r#""author":""#));
    let imports = [
        (format!("users import --exact {file}"), ""),
        ("users import".to_owned(), &*export),
    ];
    for (line, input) in imports {
        ctl(&new, "claims remove anna pumps 1")?;
        ctl(&new, "claims add dora pumps 1")?;
        harness::ctl(new.broker.admin_addr(), &line, input)?;
        ensure!(
            values_of(&new, "anna")? == saved && values_of(&new, "dora")? == json!({}),
            "{line}"
        );
    }
    Ok(())
}
