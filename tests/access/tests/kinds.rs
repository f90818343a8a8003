//! Kinds of clients: their limits, and rules for worker groups, replay, timers and retaining.

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode::{GrantedQoS1, NotAuthorized, QuotaExceeded};

use crate::common::*;

const USERS: (&str, &str) = ("users", MADE_BY_MOSQUITTO);
const LOGINS: &str = "[auth]\npassword_file = 'FILES/users'\n[access]\nrules = 'FILES/rules'\n";

fn ctl(world: &World, line: &str) -> Result<String> {
    harness::ctl(world.broker.admin_addr(), line, "")
}

#[tokio::test]
async fn a_kind_limits_only_the_members_of_its_group() -> Result<()> {
    let kind = "[limits.kinds.apps]\ngroups = ['apps']\nsubscriptions_per_client_max = 1\n\
                connections_per_user_max = 1\nsession_expiry_max = '1m'\n";
    let rules = ("rules", "allow all #\ngroup apps anna\n");
    let world = world(&[USERS, rules], &format!("{LOGINS}{kind}"))?;
    let lasting = |id| ConnectOptions::v5(id).session_expiry(3600);
    let mut anna = world.client(ANNA, lasting("app")).await?;
    let mut carl = world.client(CARL, lasting("back-end")).await?;
    ensure!(anna.connack().properties.session_expiry_interval == Some(60));
    ensure!(carl.connack().properties.session_expiry_interval.is_none());
    for (client, second) in [(&mut anna, QuotaExceeded), (&mut carl, GrantedQoS1)] {
        ensure!(client.subscribe("a", 1).await? == GrantedQoS1);
        ensure!(client.subscribe("b", 1).await? == second);
    }
    let another = ConnectOptions::v5("app-2").credentials(ANNA.0, ANNA.1.as_bytes());
    ensure!(world.refusal(another).await? == QuotaExceeded);
    world.client(CARL, ConnectOptions::v5("back-end-2")).await?;
    anna.disconnect().await?;
    world.wait_offline("app").await?;
    let refused = ctl(&world, "clients subscribe app c")
        .err()
        .context("the kind was ignored")?;
    ensure!(
        format!("{refused:#}").contains("subscriptions_per_client_max"),
        "{refused:#}"
    );
    Ok(())
}

#[tokio::test]
async fn absent_sessions_count_towards_the_limit_of_a_kind() -> Result<()> {
    let kind = "[limits.kinds.apps]\ngroups = ['apps']\nsessions_per_user_max = 2\n";
    let rules = ("rules", "allow all #\ngroup apps anna\n");
    let world = world_alone(&[USERS, rules], &format!("{LOGINS}{kind}"))?;
    let kept = |id: &str| ConnectOptions::v5(id).persistent();
    for (user, id) in [
        (ANNA, "a1"),
        (ANNA, "a2"),
        (CARL, "c1"),
        (CARL, "c2"),
        (CARL, "c3"),
    ] {
        world.client(user, kept(id)).await?.disconnect().await?;
        world.wait_offline(id).await?;
    }
    let third = kept("a3").credentials(ANNA.0, ANNA.1.as_bytes());
    ensure!(world.refusal(third).await? == QuotaExceeded);
    ensure!(world.client(ANNA, kept("a1")).await?.connack().session_present);
    // A clean session replaces a stored one, and its end frees the place.
    let clean = world.client(ANNA, ConnectOptions::v5("a2")).await?;
    clean.disconnect().await?;
    wait_for(async || world.client(ANNA, kept("a3")).await.is_ok(), LIMIT).await
}

#[tokio::test]
async fn a_user_is_throttled_and_named_while_it_is_in_a_slow_group() -> Result<()> {
    let kind = "[limits.kinds.faulty]\ngroups = ['faulty']\npublish_messages_per_second_max = 0.001\n";
    let world = world_alone(&[], kind)?;
    harness::ctl(world.broker.admin_addr(), "users import", MADE_BY_MOSQUITTO)?;
    let mut pump = world.client(ANNA, ConnectOptions::v5("pump-7")).await?;
    let mut back_end = world.client(CARL, ConnectOptions::v5("back-end")).await?;
    ctl(&world, "groups add faulty anna")?;
    // The second message exceeds the burst, so the third one is not read.
    ensure!(may_send(&mut pump, "a").await? && may_send(&mut pump, "a").await?);
    let waiting = pump.send_publish(Message::new("a", "x").qos(1)).await?;
    for _ in 0..5 {
        ensure!(may_send(&mut back_end, "a").await?);
    }
    let shown = ctl(&world, "clients show pump-7")?;
    ensure!(
        shown.contains("throttled by publish_messages_per_second_max"),
        "{shown}"
    );
    ensure!(!ctl(&world, "clients show back-end")?.contains("throttled"));
    let overview = || world.broker.admin_get("/api/v1/overview").unwrap_or_default();
    let is_named = async || overview().contains("Affected clients include: pump-7.");
    wait_for(is_named, LIMIT).await.with_context(overview)?;

    ctl(&world, "groups remove faulty anna")?;
    pump.expect_puback(waiting.context("a packet id")?).await?;
    Ok(())
}

const FEATURES: &str = "\
allow all #
allow share # user=carl
deny share #
deny replay # user=anna
deny delay # user=anna
deny retain pumps/# user=anna
";
const STREAM: &str = "[mqtt]\ndelayed_messages = true\n[[streams]]\nname = 'log'\nfilters = ['pumps/#']\n";

#[tokio::test]
async fn rules_deny_features_apart_from_the_topic() -> Result<()> {
    let world = world(&[USERS, ("rules", FEATURES)], &format!("{LOGINS}{STREAM}"))?;
    for (user, is_denied) in [(ANNA, true), (CARL, false)] {
        let mut client = world.client(user, ConnectOptions::v5(user.0)).await?;
        ensure!(may_send(&mut client, "pumps/1").await?);
        ensure!(may_send(&mut client, "$delayed/600/pumps/1").await? != is_denied);
        let retained = |topic| Message::new(topic, "x").qos(1).retain();
        ensure!((client.publish(retained("pumps/1")).await? == NotAuthorized) == is_denied);
        ensure!(client.publish(retained("other")).await? != NotAuthorized);
        ensure!(client.subscribe("pumps/2", 1).await? == GrantedQoS1);
        for filter in ["$share/g/pumps/2", "$queue/pumps/2", "$stream/log"] {
            let expected = if is_denied { NotAuthorized } else { GrantedQoS1 };
            ensure!(client.subscribe(filter, 1).await? == expected, "{filter}");
        }
    }
    for line in 3..=6 {
        world
            .refused_for(&format!("denied by line {line} of the access rules"))
            .await?;
    }
    let explained = ctl(&world, "explain $delayed/5/pumps/1 --user anna")?;
    ensure!(
        explained.starts_with("not allowed: denied by line 5"),
        "{explained}"
    );
    let explained = ctl(&world, "explain pumps/1 --user anna")?;
    ensure!(
        explained.starts_with("allowed") && explained.contains("`retain` is denied by line 6"),
        "{explained}"
    );
    for will in [
        Message::new("pumps/1", "x").retain(),
        Message::new("$delayed/5/pumps/1", "x"),
    ] {
        let options = ConnectOptions::v5("will").credentials(ANNA.0, ANNA.1.as_bytes());
        ensure!(world.refusal(options.will(will)).await? == NotAuthorized);
    }
    Ok(())
}

#[tokio::test]
async fn a_new_denial_of_a_feature_ends_the_subscriptions_that_use_it() -> Result<()> {
    let world = world(&[USERS, ("rules", "allow all #\n")], &format!("{LOGINS}{STREAM}"))?;
    let mut clients = Vec::new();
    for (id, filter) in [
        ("worker", "$share/g/pumps/#"),
        ("reader", "$stream/log"),
        ("plain", "pumps/#"),
    ] {
        let mut client = world.client(ANNA, ConnectOptions::v5(id)).await?;
        ensure!(client.subscribe(filter, 1).await? == GrantedQoS1);
        clients.push(client);
    }
    world.write("rules", FEATURES)?;
    world.broker.reload()?;
    clients[0].expect_disconnect(NotAuthorized).await?;
    clients[1].expect_disconnect(NotAuthorized).await?;
    clients[2].ping().await
}
