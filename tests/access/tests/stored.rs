//! Users, groups, rules and bans that are stored in the cluster, alone and beside files. No test
//! waits after a change: it is in force when `flotilla ctl` returns.

mod changes;
mod escaping;

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode::{self, BadUserNameOrPassword, Banned, NotAuthorized, Success};

use crate::common::*;
use crate::scram::tried;
use crate::tokens::{SECRET, token};

const DORA: (&str, &str) = ("dora", "secret-d");

impl World {
    fn ctl(&self, line: &str) -> Result<String> {
        self.ctl_with(line, "")
    }

    fn ctl_with(&self, line: &str, input: &str) -> Result<String> {
        harness::ctl(self.broker.admin_addr(), line, input)
    }

    async fn login(&self, (user, password): (&str, &str)) -> Result<ReasonCode> {
        let options = ConnectOptions::v5("probe").credentials(user, password.as_bytes());
        Ok(self.connack(options).await?.reason_code)
    }
}

async fn may_publish(client: &mut Client, topic: &str) -> Result<bool> {
    Ok(client.publish(Message::new(topic, "x").qos(1)).await? != NotAuthorized)
}

#[tokio::test]
async fn first_password_ends_anonymous_access_for_good() -> Result<()> {
    let mut world = world(&[], "")?;
    let mut anonymous = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    world.ctl("users add device --no-password --group a")?;
    anonymous.ping().await?;
    world.ctl_with("users add dora", DORA.1)?;
    anonymous.expect_disconnect(NotAuthorized).await?;
    ensure!(world.login(DORA).await? == Success);
    for wrong in [
        ("dora", "x"),
        ("carl", DORA.1),
        ("device", DORA.1),
        ("device", ""),
    ] {
        ensure!(world.login(wrong).await? == BadUserNameOrPassword, "{wrong:?}");
    }
    world.ctl("users remove dora")?;
    world.broker.kill9();
    world.broker.restart()?;
    ensure!(world.login(DORA).await? == BadUserNameOrPassword);
    ensure!(world.refusal(ConnectOptions::v5("c")).await? == NotAuthorized);
    Ok(())
}

#[tokio::test]
async fn changed_password_disconnects_only_its_user() -> Result<()> {
    let world = with_users()?;
    world.ctl_with("users add dora --scram", DORA.1)?;
    let mut of_file = world.client(ANNA, ConnectOptions::v5("a")).await?;
    let mut by_password = world.client(DORA, ConnectOptions::v5("d")).await?;
    let (mut by_scram, ..) = tried(world.broker.mqtt_addr(), DORA, "s").await?;
    ensure!(world.ctl_with("users add dora", "other").is_err());
    world.ctl("groups add family dora")?;
    by_scram.ping().await?;
    world.ctl_with("users passwd dora", "secret-new")?;
    by_password.expect_disconnect(NotAuthorized).await?;
    by_scram.expect_disconnect(NotAuthorized).await?;
    of_file.ping().await?;
    ensure!(
        tried(world.broker.mqtt_addr(), ("dora", "secret-new"), "s")
            .await?
            .1
            .reason_code
            == Success
    );
    // A stored user hides the one in the file.
    world.ctl_with("users add anna", "secret-new")?;
    of_file.expect_disconnect(NotAuthorized).await?;
    ensure!(world.login(ANNA).await? == BadUserNameOrPassword);
    ensure!(!world.broker.log().contains("secret-") && !world.broker.log().contains("$argon2"));
    Ok(())
}

#[tokio::test]
async fn stored_rules_come_before_the_file_and_groups_count_in_both() -> Result<()> {
    let world = with_rules("allow all open/#\nallow all file/# group=staff\n")?;
    let mut anna = world.client(ANNA, ConnectOptions::v5("a")).await?;
    world.ctl("rules add 'deny all open/safe' 'allow all stored/# group=staff'")?;
    ensure!(may_publish(&mut anna, "open/door").await? && !may_publish(&mut anna, "open/safe").await?);
    ensure!(world.ctl("refusals")?.contains("line 1 of the cluster's rules"));
    for (change, is_allowed) in [
        ("users add anna --no-password", false),
        ("groups add staff anna", true),
    ] {
        world.ctl(change)?;
        for topic in ["file/x", "stored/x"] {
            ensure!(
                may_publish(&mut anna, topic).await? == is_allowed,
                "{topic} after {change}"
            );
        }
    }
    anna.subscribe("stored/#", 1).await?;
    world.ctl("groups remove staff anna")?;
    anna.expect_disconnect(NotAuthorized).await.map(drop)
}

#[tokio::test]
async fn removing_the_last_rule_allows_nothing() -> Result<()> {
    let world = world(&[], "")?;
    let mut client = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    let disabled = world.ctl("rules export")?;
    world.ctl("rules add 'allow all a'")?;
    world.ctl("rules remove 1")?;
    ensure!(!may_publish(&mut client, "a").await?);
    let empty = world.ctl("rules export")?;
    world.ctl("rules disable")?;
    for (file, is_allowed) in [(disabled, true), (empty, false)] {
        world.ctl_with("rules import", &file)?;
        ensure!(may_publish(&mut client, "a").await? == is_allowed, "{file}");
    }
    Ok(())
}

#[test]
fn rules_added_at_the_same_time_are_all_kept() -> Result<()> {
    let world = world(&[], "")?;
    let admin = world.broker.admin_addr();
    std::thread::scope(|scope| {
        for number in 0..8 {
            scope.spawn(move || harness::ctl(admin, &format!("rules add 'allow all {number}'"), "").unwrap());
        }
    });
    ensure!(world.ctl("rules")?.matches("allow all").count() == 8);
    Ok(())
}

#[tokio::test]
async fn each_kind_of_ban_disconnects_and_refuses_until_it_ends() -> Result<()> {
    let world = with_users()?;
    world.ctl("bans add --address 10.0.0.0/8")?;
    for (target, other) in [
        ("--client probe", Success),
        ("--user anna", Success),
        ("--address ::ffff:127.0.0.1", Banned),
        ("--address 127.1.2.3/8", Banned),
    ] {
        let mut client = world.client(ANNA, ConnectOptions::v5("probe")).await?;
        world.ctl(&format!("bans add {target} --for 1h --reason 'stolen device'"))?;
        client.expect_disconnect(NotAuthorized).await?;
        ensure!(world.login(ANNA).await? == Banned, "{target}");
        let connack = world
            .connack(ConnectOptions::v5("other").credentials(CARL.0, CARL.1.as_bytes()))
            .await?;
        ensure!(
            connack.reason_code == other && !format!("{connack:?}").contains("stolen"),
            "{target}"
        );
        world.ctl(&format!("bans remove {target}"))?;
    }
    ensure!(
        world
            .ctl("refusals --kind ban")?
            .contains("127.0.0.0/8 is banned: stolen device")
    );
    world.ctl("bans add --user anna --for 1s")?;
    let has_ended = async || world.ctl("bans").is_ok_and(|bans| !bans.contains("anna"));
    wait_for(has_ended, Duration::from_secs(20)).await?;
    ensure!(world.login(ANNA).await? == Success);
    Ok(())
}

#[tokio::test]
async fn ban_applies_to_the_user_in_a_token() -> Result<()> {
    let world = world(
        &[("key", SECRET)],
        "[auth]\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n",
    )?;
    world.ctl_with("users add dora", DORA.1)?;
    let token = token(r#""sub":"anna""#, 3600);
    ensure!(world.login(("any", &token)).await? == Success);
    world.ctl("bans add --user anna")?;
    ensure!(world.login(("any", &token)).await? == Banned);
    Ok(())
}

#[tokio::test]
async fn listeners_keep_their_own_users_rules_and_anonymous_clients() -> Result<()> {
    let config = "[[listeners]]\nname = 'own'\nbind = '127.0.0.1:0'\npassword_file = 'FILES/users'\nrules = 'FILES/rules'\n\
                  [[listeners]]\nname = 'open'\nbind = '127.0.0.1:0'\nallow_anonymous = true\n";
    let files = tempfile::tempdir()?;
    std::fs::write(files.path().join("users"), MADE_BY_MOSQUITTO)?;
    std::fs::write(files.path().join("rules"), "allow all own")?;
    let world = start(files, config, Default::default())?;
    world.ctl_with("users add dora", DORA.1)?;
    world.ctl("rules add 'allow all stored'")?;
    let at_own = |(user, password): (&str, &str)| {
        Client::connect(
            world.broker.address("own"),
            ConnectOptions::v5(user).credentials(user, password.as_bytes()),
        )
    };
    ensure!(at_own(DORA).await.is_err());
    let mut anna = at_own(ANNA).await?;
    ensure!(may_publish(&mut anna, "own").await? && !may_publish(&mut anna, "stored").await?);
    let mut anonymous = Client::connect(world.broker.address("open"), ConnectOptions::v5("c")).await?;
    ensure!(may_publish(&mut anonymous, "stored").await?);
    Ok(())
}

#[tokio::test]
async fn exports_restore_everything_in_another_cluster() -> Result<()> {
    let old = world(&[], "")?;
    let devices: String = (0..2500)
        .map(|number| format!("aa:{number};{number:020};fleet\r\n"))
        .collect();
    let file = format!("\u{feff}Name;Password;Groups\r\n{devices}");
    let error = old
        .ctl_with("users import --fast-hash", &format!("{file}last;short;"))
        .unwrap_err();
    ensure!(
        error.to_string().contains("line 2502") && !old.ctl("users")?.contains("aa:"),
        "{error}"
    );
    old.ctl_with("users import --fast-hash", &file)?;
    old.ctl_with("users import", MADE_BY_MOSQUITTO)?;
    old.ctl("rules add 'allow all ${user} group=fleet'")?;
    old.ctl("bans add --user carl --for 1d --reason =why")?;
    for format in ["csv", "json"] {
        let new = world(&[], "")?;
        for list in ["rules", "bans", "users"] {
            let export = format!("{list} export --format {format}");
            new.ctl_with(&format!("{list} import"), &old.ctl(&export)?)?;
            ensure!(new.ctl(&export)? == old.ctl(&export)?, "{export}");
        }
        ensure!(new.ctl("groups")?.contains("fleet  2500"));
        ensure!(new.login(ANNA).await? == Success && new.login(CARL).await? == Banned);
        let mut device = new
            .client(("aa:999", &format!("{:020}", 999)), ConnectOptions::v5("d"))
            .await?;
        ensure!(may_publish(&mut device, "aa:999").await? && !may_publish(&mut device, "aa:1").await?);
    }
    Ok(())
}

#[tokio::test]
async fn wide_subscription_gets_everything_once_rules_are_disabled() -> Result<()> {
    let world = world(&[], "[auth]\nwide_subscriptions = 'filter'\n")?;
    let mut client = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    client.subscribe("#", 1).await?;
    for (change, topic) in [
        ("rules add 'allow all a'", "denied"),
        ("rules disable", "allowed"),
    ] {
        world.ctl(change)?;
        client.ping().await?;
        world.ctl(&format!("publish {topic} x"))?;
    }
    ensure!(client.receive().await?.publication.topic().as_str() == "allowed");
    Ok(())
}

#[tokio::test]
async fn first_rule_applies_to_a_will_that_is_waiting() -> Result<()> {
    let world = with_users()?;
    let options = ConnectOptions::v5("a")
        .persistent()
        .delayed_will(Message::new("will", "x").qos(1), 600);
    drop(world.client(ANNA, options).await?);
    let is_away = async || {
        world
            .ctl("clients --offline")
            .is_ok_and(|clients| clients.contains("anna"))
    };
    wait_for(is_away, Duration::from_secs(20)).await?;
    world.ctl("rules add 'deny all will user=anna' 'allow all #'")?;
    // A clean start ends the session, which makes the will due.
    let _anna = world.client(ANNA, ConnectOptions::v5("a")).await?;
    let is_denied = async || world.denied_wills().is_ok_and(|count| count == 1);
    wait_for(is_denied, Duration::from_secs(20)).await
}

#[tokio::test]
async fn explain_reports_bans_with_and_without_rules() -> Result<()> {
    for world in [with_users()?, with_rules("allow all #\n")?] {
        let _anna = world.client(ANNA, ConnectOptions::v5("a").persistent()).await?;
        for target in ["--user anna", "--client gone", "--address 0.0.0.0/8"] {
            world.ctl(&format!("bans add {target}"))?;
        }
        for (who, expected) in [
            ("--user anna", "not allowed: the user is banned"),
            ("--client a", "not allowed: the user is banned"),
            ("--client gone", "not allowed: the client id is banned"),
            ("--user dora", "allowed"),
        ] {
            let text = world.ctl(&format!("explain a {who}"))?;
            ensure!(text.starts_with(expected), "{who}: {text}");
        }
    }
    Ok(())
}
