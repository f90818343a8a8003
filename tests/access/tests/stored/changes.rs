//! Changes that widen access say so, and changes of the rules can be previewed and undone.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, ctl, subscription_options, wait_for};
use mqtt_codec::ReasonCode::{BadUserNameOrPassword, Success};
use tokio::task::{JoinSet, block_in_place};

use super::may_publish;
use crate::common::*;

impl World {
    /// The standard error of a `flotilla ctl` command that succeeds.
    fn warnings(&self, arguments: &[&str]) -> Result<String> {
        let output = harness::flotilla(self.broker.admin_addr())?
            .arg("ctl")
            .args(arguments)
            .output()?;
        let warnings = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{arguments:?}: {warnings}");
        Ok(warnings)
    }

    fn path(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words(text).contains(expected), "no {expected:?} in:\n{text}");
}

#[tokio::test]
async fn removing_a_user_that_could_then_do_more_needs_force() -> Result<()> {
    let world = with_rules("deny all safe group=guests\nallow all #\n")?;
    world.ctl_with(
        "users import --fast-hash",
        "name,password\nanna,01234567890123456789",
    )?;
    world.ctl("users add carl --no-password --group guests")?;
    for (user, expected) in [
        ("anna", "in auth.password_file counts again"),
        ("carl", "the deny rule in line 1 of the rules file"),
    ] {
        for command in ["users remove USER", "clients retire USER"] {
            let error = world.ctl(&command.replace("USER", user)).unwrap_err();
            assert_has(&error.to_string(), expected);
        }
        ensure!(world.login(ANNA).await? == BadUserNameOrPassword || user == "carl");
        assert_has(&world.warnings(&["users", "remove", user, "--force"])?, expected);
    }
    ensure!(world.login(ANNA).await? == Success);
    Ok(())
}

#[test]
fn retiring_a_user_without_a_password_says_that_the_device_can_return() -> Result<()> {
    let world = world(&[], "")?;
    world.ctl("users add meter --no-password")?;
    assert_has(
        &world.ctl("--output json clients retire meter")?,
        "can connect again",
    );
    Ok(())
}

#[tokio::test]
async fn lifting_a_denial_gives_a_warning() -> Result<()> {
    let world = world(&[("users.csv", "name,groups,desk\nb,staff,7\n")], "")?;
    world.ctl_with("users import", "name,groups\na,guests;staff\nb,guests")?;
    world.ctl("rules add 'deny all safe group=guests' 'allow all #'")?;
    ensure!(world.warnings(&["groups", "remove", "staff", "a"])?.is_empty());
    let file = world.path("users.csv");
    for (command, expected) in [
        (vec!["groups", "remove", "guests", "a"], "\"a\" may do more"),
        (
            vec!["users", "import", "--skip-columns", "desk", &file],
            "\"b\" may do more",
        ),
        (vec!["rules", "remove", "1"], "the denial in former line 1"),
        (vec!["rules", "disable"], "every client may use every topic"),
    ] {
        assert_has(&world.warnings(&command)?, expected);
    }
    world.ctl_with("rules import", "allow all a\nallow all b\nallow all a")?;
    world.ctl("rules remove 'allow all a'")?;
    ensure!(!world.ctl("rules")?.contains("allow all a"));
    Ok(())
}

#[test]
fn shorter_ban_keeps_the_longer_one_unless_it_is_to_replace_it() -> Result<()> {
    let world = world(&[("bans.csv", "kind,value,duration\nuser,anna,1h\n")], "")?;
    world.ctl("bans add --user anna --reason stolen")?;
    let (shorter, file) = (
        ["bans", "add", "--user", "anna", "--for", "1h"],
        world.path("bans.csv"),
    );
    for command in [&shorter[..], &["bans", "import", &file]] {
        assert_has(&world.warnings(command)?, "stays in force");
        assert_has(&world.ctl("bans")?, "anna - stolen");
    }
    assert_has(
        &world.warnings(&[&shorter[..], &["--replace"]].concat())?,
        "now ends earlier",
    );
    ensure!(!world.ctl("bans")?.contains("stolen"));
    Ok(())
}

#[tokio::test]
async fn suspicious_rules_give_a_warning_wherever_they_come_in() -> Result<()> {
    let text = "deny all house/*\nallow all d/${client}/#\n";
    let world = with_rules(text)?;
    let (rules, config) = (world.path("rules"), world.path("check.toml"));
    let check = |client_ids: &str| -> Result<String> {
        world.write(
            "check.toml",
            &format!("auth.client_ids = '{client_ids}'\naccess.rules = '{rules}'"),
        )?;
        let mut command = harness::flotilla(world.broker.admin_addr())?;
        let output = command.args(["check-config", "--config", &config]).output()?;
        Ok(String::from_utf8(output.stderr)?)
    };
    for output in [
        world.broker.log(),
        check("first-user")?,
        world.warnings(&["rules", "import", "--dry-run", &rules])?,
        world.warnings(&["rules", "import", &rules])?,
        world.warnings(&["rules"])?,
    ] {
        assert_has(&output, "line 1: `house/*` has no wildcard");
        assert_has(&output, "line 2: clients choose their ids");
    }
    ensure!(!check("user")?.contains("clients choose"));
    assert_has(
        &world.warnings(&["rules", "add", "allow all %u"])?,
        "line 3: `%u`",
    );
    world.write("rules", "allow all garden/*")?;
    let is_logged = async || world.broker.log().contains("`garden/*`");
    wait_for(is_logged, Duration::from_secs(20)).await
}

#[tokio::test]
async fn preview_judges_tenants_in_their_own_view() -> Result<()> {
    let world = world(&[], "[tenants]\nfrom = ['user']\nuser_separator = '@'\n")?;
    let password = "01234567890123456789";
    world.ctl_with(
        "users import --fast-hash",
        &format!("name,password\nacme@acme,{password}"),
    )?;
    let mut client = world
        .client(("acme@acme", password), ConnectOptions::v5("c"))
        .await?;
    for filter in ["d/c/#", "$share/g/d/c", "$share/g/jobs"] {
        client.subscribe(filter, 1).await?;
    }
    let preview = world.ctl("rules add --dry-run 'allow all d/${client}/# tenant=acme'")?;
    assert_has(&preview, "subscriptions: 1 would be forbidden");
    assert_has(&preview, "lose publish # except d/c/#");
    ensure!(
        may_publish(&mut client, "jobs").await?,
        "a dry run changes nothing"
    );
    Ok(())
}

#[tokio::test]
async fn preview_judges_readers_of_streams_by_the_topics_of_the_messages() -> Result<()> {
    let world = world(&[], "")?;
    world.ctl("streams declare readings 'meters/#' --keep-for 1h")?;
    let mut readers = Vec::new();
    for (client_id, filter) in [
        ("whole", "$stream/readings"),
        ("one", "$stream/readings/meters/1"),
        ("two", "$stream/readings/meters/2"),
        ("clean", "$stream/readings"),
    ] {
        let options = ConnectOptions::v5(client_id).persistent_if(client_id != "clean");
        let mut reader = Client::connect(world.broker.mqtt_addr(), options).await?;
        reader.subscribe(filter, 1).await?;
        readers.push(reader);
    }
    let notes = world.warnings(&["rules", "add", "--dry-run", "allow all other"])?;
    assert_has(&notes, "`$stream/` without a persistent session: 1.");
    let preview = world.ctl("rules add --dry-run 'allow all meters/#'")?;
    assert_has(&preview, "subscriptions: 0 would be forbidden");
    let preview = world.ctl("rules add --dry-run 'allow all meters/1'")?;
    assert_has(&preview, "subscriptions: 2 would be forbidden");
    assert_has(&preview, "whole - connected lose subscription $stream/readings ");
    assert_has(
        &preview,
        "two - connected lose subscription $stream/readings/meters/2",
    );
    assert_has(
        &world.ctl("rules add --dry-run 'allow all other'")?,
        "subscriptions: 3 would be forbidden",
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn preview_counts_sessions_subscriptions_and_users_beyond_one_page() -> Result<()> {
    const COUNT: usize = 2100;
    let world = block_in_place(|| world(&[], ""))?;
    let address = world.broker.mqtt_addr();
    for first in (0..COUNT).step_by(100) {
        let connect = |number: usize| async move {
            let options = ConnectOptions::v5(format!("m{number}")).persistent();
            Client::connect(address, options).await?.disconnect().await
        };
        let all: JoinSet<_> = (first..first + 100).map(connect).collect();
        all.join_all().await.into_iter().collect::<Result<()>>()?;
    }
    let filters: Vec<String> = (0..COUNT).map(|number| format!("a/{number}")).collect();
    let filters: Vec<_> = filters
        .iter()
        .map(|filter| (filter.as_str(), subscription_options(0)))
        .collect();
    // The first page of sessions has one of each kind, and so has the second.
    let mut subscribers = Vec::new();
    for (client_id, count) in [("a", COUNT), ("a-kept", COUNT), ("z", 1), ("z-kept", 1)] {
        let options = ConnectOptions::v5(client_id).persistent_if(client_id.ends_with("kept"));
        let mut subscriber = Client::connect(address, options).await?;
        subscriber.subscribe_many(&filters[..count], None).await?;
        subscribers.push(subscriber);
    }
    let names: Vec<String> = (0..COUNT).map(|number| format!("u{number},g")).collect();
    world.ctl_with("users import", &format!("name,groups\n{}", names.join("\n")))?;
    let preview = world.ctl("rules add --dry-run 'allow all other'")?;
    for line in [
        "sessions: 2104 checked, 2104 would lose rights",
        "stored users: 2100 checked, 2100 would lose rights",
        "subscriptions: 4202 would be forbidden",
    ] {
        assert_has(&preview, line);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_previews_all_sessions_and_goes_back_to_earlier_rules() -> Result<()> {
    let cluster = block_in_place(|| Cluster::start(ClusterOptions::default()))?;
    let at = |node, line: &str| block_in_place(|| ctl(cluster.admin_addr(node), line, ""));
    at(
        0,
        "rules add 'allow all local/# address=127.0.0.0/8' 'allow all house/#'",
    )?;
    at(0, "users add anna --no-password")?;
    let mut here = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("here")).await?;
    here.subscribe("local/a", 0).await?;
    let mut away = Client::connect(cluster.mqtt_addr(1), ConnectOptions::v5("away").persistent()).await?;
    away.subscribe("house/+", 1).await?;
    drop(away);
    // The replicas of the asked node may lag.
    let is_known = async || at(2, "clients --offline").is_ok_and(|clients| clients.contains("away"));
    wait_for(is_known, Duration::from_secs(20)).await?;
    let is_known = async || at(2, "clients").is_ok_and(|clients| clients.contains("here"));
    wait_for(is_known, Duration::from_secs(20)).await?;

    assert_has(
        &at(2, "rules remove 1 --dry-run")?,
        "here - connected lose subscription local/a",
    );
    let preview = at(2, "rules add --before 1 --dry-run 'deny all house/safe'")?;
    for line in [
        "away - away lose subscription house/+",
        "here - connected lose publish house/safe",
        "- anna stored user lose subscribe house/safe",
        "sessions: 2 checked, 2 would lose rights, 0 would gain rights",
    ] {
        assert_has(&preview, line);
    }

    at(1, "rules remove 2")?;
    ensure!(!may_publish(&mut here, "house/a").await?);
    assert_has(&at(2, "rules history")?, "ago 2 +1 -0");
    assert_has(&at(2, "rules rollback --dry-run")?, "gain publish house/#");
    at(2, "rules rollback")?;
    ensure!(may_publish(&mut here, "house/a").await? && !may_publish(&mut here, "other").await?);
    ensure!(at(0, "rules rollback 9").is_err());
    at(0, "rules rollback 0")?;
    ensure!(may_publish(&mut here, "other").await?);
    Ok(())
}
