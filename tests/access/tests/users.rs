//! User names and passwords.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;

use crate::common::*;

#[tokio::test]
async fn hashes_of_mosquitto_passwd_and_flotilla_passwd_both_work() -> Result<()> {
    let files = tempfile::tempdir()?;
    let users = files.path().join("users");
    std::fs::write(&users, MADE_BY_MOSQUITTO)?;
    passwd(&users, "dora", "secret-d\n", &[])?;
    let world = start(
        files,
        "[auth]\npassword_file = 'FILES/users'\n",
        Default::default(),
    )?;
    for (user, password) in [ANNA, CARL, ("dora", "secret-d")] {
        for options in [
            ConnectOptions::v5(user),
            ConnectOptions::v311(user),
            ConnectOptions::v31(user),
        ] {
            world
                .client((user, password), options)
                .await?
                .disconnect()
                .await?;
        }
    }
    ensure!(world.counter("flotilla_logins_total{result=\"accepted\"}")? == 9);
    let text = std::fs::read_to_string(world.files.path().join("users"))?;
    ensure!(text.contains("dora:$argon2id$"), "{text}");
    Ok(())
}

#[tokio::test]
async fn failed_logins_do_not_reveal_which_users_exist() -> Result<()> {
    let world = with_users()?;
    let wrong = ConnectOptions::v5("c").credentials("anna", b"secret-c");
    let unknown = ConnectOptions::v5("c").credentials("nobody", b"secret-a");
    let (wrong, unknown) = (world.connack(wrong).await?, world.connack(unknown).await?);
    ensure!(
        wrong.reason_code == ReasonCode::BadUserNameOrPassword,
        "{wrong:?}"
    );
    ensure!(
        format!("{wrong:?}") == format!("{unknown:?}"),
        "{wrong:?} {unknown:?}"
    );
    let nameless = world.refusal(ConnectOptions::v5("c")).await?;
    ensure!(nameless == ReasonCode::NotAuthorized, "{nameless:?}");
    for (options, expected) in [
        (
            ConnectOptions::v311("c").credentials("anna", b"x"),
            ReasonCode::BadUserNameOrPassword,
        ),
        (ConnectOptions::v311("c"), ReasonCode::NotAuthorized),
    ] {
        let refused = world.refusal(options).await?;
        ensure!(refused == expected, "{refused:?}");
    }
    ensure!(world.counter("flotilla_logins_total{result=\"refused\"}")? == 5);
    Ok(())
}

#[tokio::test]
async fn repeated_wrong_passwords_cause_an_exponential_back_off() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nfailures_free = 3\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    for number in 0..4 {
        let guess = format!("guess {number}");
        let refused = world
            .refusal(ConnectOptions::v5("c").credentials("anna", guess.as_bytes()))
            .await?;
        ensure!(refused == ReasonCode::BadUserNameOrPassword, "{refused:?}");
    }
    let right = || ConnectOptions::v5("c").credentials(ANNA.0, ANNA.1.as_bytes());
    let refused = world
        .refusal(ConnectOptions::v5("c").credentials("anna", b"guess 0"))
        .await?;
    ensure!(refused == ReasonCode::ConnectionRateExceeded, "{refused:?}");
    // These credentials have not failed, so the back-off may be the fault of others.
    world.turns_away(right(), "too many failed logins").await?;
    harness::wait_for(
        async || {
            world
                .connack(right())
                .await
                .is_ok_and(|answer| answer.reason_code == ReasonCode::Success)
        },
        Duration::from_secs(20),
    )
    .await
}

/// Many devices can share one address: behind Docker's bridge, NAT or a load balancer.
#[tokio::test]
async fn a_wrong_password_does_not_block_others_at_the_same_address() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nfailures_free = 3\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let versions: [fn(&'static str) -> ConnectOptions; 2] = [ConnectOptions::v5, ConnectOptions::v311];
    for version in versions {
        let mut refused = Vec::new();
        for _ in 0..8 {
            let forgotten = version("forgotten").credentials("old-sensor", b"changed long ago");
            refused.push(world.refusal(forgotten).await?);
        }
        ensure!(
            refused.last() != Some(&ReasonCode::BadUserNameOrPassword),
            "{refused:?}"
        );
        for who in [ANNA, CARL] {
            world.client(who, version(who.0)).await?.disconnect().await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn parallel_guesses_do_not_bypass_the_back_off() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nfailures_free = 3\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let mut clients = Vec::new();
    for number in 0..40 {
        let mut client = Client::open(world.broker.mqtt_addr()).await?;
        let guess = format!("guess-{number}");
        let options = ConnectOptions::v5(format!("c-{number}")).credentials("anna", guess.as_bytes());
        client.send_connect(options).await?;
        clients.push(client);
    }
    let mut judged = 0;
    for client in &mut clients {
        match client.connack_code().await? {
            Some(ReasonCode::BadUserNameOrPassword) => judged += 1,
            None => {}
            other => anyhow::bail!("{other:?}"),
        }
    }
    // One more guess is checked after each back-off of 1, 2 and 4 seconds that is over.
    ensure!((4..8).contains(&judged), "{judged} guesses were checked");
    Ok(())
}

#[tokio::test]
async fn a_client_id_belongs_to_its_user() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nclient_ids = 'user-prefix'\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let mut owner = world.client(ANNA, ConnectOptions::v5("anna-1")).await?;
    let thief = ConnectOptions::v5("anna-1").credentials(CARL.0, CARL.1.as_bytes());
    let refused = world.refusal(thief).await?;
    ensure!(refused == ReasonCode::ClientIdentifierNotValid, "{refused:?}");
    owner.ping().await
}

#[tokio::test]
async fn logins_refusals_and_takeovers_are_in_the_audit_log() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nclient_ids = 'any'\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let mut first = world.client(ANNA, ConnectOptions::v5("shared-id")).await?;
    let mut second = world.client(CARL, ConnectOptions::v5("shared-id")).await?;
    first.expect_disconnect(ReasonCode::SessionTakenOver).await?;
    second.ping().await?;
    world
        .refusal(ConnectOptions::v5("burglar").credentials("anna", b"x"))
        .await?;
    let broker = &world.broker;
    let from = "address=127.0.0.1:";
    for (event, words) in [
        ("login", &["by=\"password\"", "\"anna\"", from][..]),
        ("takeover", &["\"carl\"", from, "previous=127.0.0.1:"]),
        ("taken over", &["\"shared-id\"", "\"anna\"", from]),
        ("login refused", &["\"burglar\"", "\"anna\"", from]),
    ] {
        broker.wait_audited(event, words).await?;
    }
    Ok(())
}

#[tokio::test]
async fn refusals_by_a_limit_are_in_the_audit_log() -> Result<()> {
    let world = world(&[], "[limits]\nsessions_max = 1\n")?;
    let _first = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5("first")).await?;
    ensure!(world.refusal(ConnectOptions::v5("second")).await? == ReasonCode::QuotaExceeded);
    let words = [
        "reason=\"sessions\"",
        "QuotaExceeded",
        "\"second\"",
        "address=127.0.0.1:",
    ];
    world.broker.wait_audited("connect refused", &words).await
}

#[tokio::test]
async fn client_ids_and_user_names_are_escaped_in_the_log() -> Result<()> {
    let world = world(&[], "[log]\nlevel = \"info,broker=debug\"\n")?;
    let forged = "dev-7\n2026-01-01T00:00:00Z  INFO audit: event=\"login\" user=\"admin\"\x1b[31m\u{9b}2J";
    let mut client = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5(forged)).await?;
    client.send_raw(&[0xF0, 0x00]).await?;
    let written = async || world.broker.log().contains("connection closed: protocol error");
    wait_for(written, Duration::from_secs(20)).await?;
    let log = world.broker.log();
    ensure!(log.contains("dev-7"));
    ensure!(!log.lines().any(|line| line.starts_with("2026-01-01")), "{log}");
    ensure!(!log.contains(['\x1b', '\u{9b}']), "{log:?}");
    Ok(())
}

#[tokio::test]
async fn denials_and_disconnections_by_new_rules_are_in_the_audit_log() -> Result<()> {
    let world = with_rules("allow all a/#\n")?;
    let mut anna = world.client(ANNA, ConnectOptions::v5("c-1")).await?;
    anna.subscribe("a/#", 1).await?;
    anna.publish(Message::new("b", "x").qos(1)).await?;
    world.write("rules", "allow all c/#\n")?;
    world.reloaded().await?;
    anna.expect_disconnect(ReasonCode::NotAuthorized).await?;
    for (event, words) in [
        (
            "denied",
            &["action=\"publish\"", "\"b\"", "\"c-1\"", "\"anna\""][..],
        ),
        ("access revoked", &["\"c-1\"", "\"anna\"", "address=127.0.0.1:"]),
    ] {
        world.broker.wait_audited(event, words).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_connections_of_a_user_are_limited_and_its_own_can_be_replaced() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\n[limits]\nconnections_per_user_max = 2\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let mut first = world.client(ANNA, ConnectOptions::v5("c-1")).await?;
    let second = world.client(ANNA, ConnectOptions::v5("c-2")).await?;
    let third = || ConnectOptions::v5("c-3").credentials(ANNA.0, ANNA.1.as_bytes());
    ensure!(world.refusal(third()).await? == ReasonCode::QuotaExceeded);
    world.client(CARL, ConnectOptions::v5("c-4")).await?;
    let mut again = world.client(ANNA, ConnectOptions::v5("c-1")).await?;
    first.expect_disconnect(ReasonCode::SessionTakenOver).await?;
    second.disconnect().await?;
    again.ping().await?;
    harness::wait_for(
        async || {
            world
                .connack(third())
                .await
                .is_ok_and(|answer| answer.reason_code == ReasonCode::Success)
        },
        Duration::from_secs(10),
    )
    .await
}

#[tokio::test]
async fn a_publisher_above_its_rate_is_slowed_and_loses_nothing() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\n[limits]\npublish_messages_per_second_max = 50\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    let mut reader = world.client(CARL, ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("a", 0).await? == ReasonCode::Success);
    let mut anna = world
        .client(ANNA, ConnectOptions::v5("c-1").keep_alive(1))
        .await?;
    // These messages take three seconds, longer than the keep alive allows a client to be silent.
    for number in 0..200 {
        anna.send_publish(Message::new("a", number.to_string())).await?;
    }
    for number in 0..200 {
        let payload = reader.receive().await?.publication.payload();
        ensure!(payload == number.to_string().as_bytes(), "{number}");
    }
    anna.ping().await
}

/// Home automation often uses one user name for all devices, and some of them still have an old
/// password.
#[tokio::test]
async fn old_passwords_of_other_devices_do_not_lock_their_user_name() -> Result<()> {
    let config = "[auth]\npassword_file = 'FILES/users'\nfailures_free = 10\n";
    let world = world(&[("users", MADE_BY_MOSQUITTO)], config)?;
    for round in 0..6 {
        for device in 0..5 {
            let old = format!("password {device}");
            let options = ConnectOptions::v5(format!("old-{device}")).credentials("anna", old.as_bytes());
            let refused = world.refusal(options).await?;
            ensure!(refused != ReasonCode::Success, "round {round}: {refused:?}");
        }
    }
    let right = ConnectOptions::v5("healthy").credentials(ANNA.0, ANNA.1.as_bytes());
    let answer = world.connack(right).await?.reason_code;
    ensure!(answer == ReasonCode::Success, "{answer:?}");
    Ok(())
}

/// Imports a `mosquitto.conf` with a password file and an ACL file into the broker's cluster.
fn import_to_cluster(world: &World, acl: &str, out: &str) -> Result<std::process::Output> {
    world.write("passwd", MADE_BY_MOSQUITTO)?;
    world.write("acl", acl)?;
    world.write(
        "mosquitto.conf",
        "listener 1883 127.0.0.1\npassword_file passwd\nacl_file acl\n",
    )?;
    let admin = world.broker.admin_addr();
    let mut import = harness::flotilla(admin)?;
    import.current_dir(world.files.path());
    import.args(["import", "mosquitto", "--conf", "mosquitto.conf", "--out", out]);
    Ok(import.args(["--to-cluster", &admin.to_string()]).output()?)
}

#[test]
fn an_import_from_emqx_names_the_messages_that_are_no_longer_kept() -> Result<()> {
    let world = world(&[], "")?;
    world.write("acl.conf", "{deny, all}.\n")?;
    let mut import = harness::flotilla(world.broker.admin_addr())?;
    import.current_dir(world.files.path());
    let imported = import
        .args(["import", "emqx", "--acl", "acl.conf", "--out", "new"])
        .output()?;
    let notes = String::from_utf8(imported.stderr)?;
    ensure!(
        notes.contains("EMQX keeps QoS 0 messages for absent sessions"),
        "{notes}"
    );
    Ok(())
}

#[tokio::test]
async fn import_stores_users_and_rules_but_replaces_no_other_rules() -> Result<()> {
    let world = world(&[], "")?;
    for out in ["new", "repeated"] {
        let imported = import_to_cluster(&world, "user anna\ntopic house/#\n", out)?;
        ensure!(imported.status.success(), "{imported:?}");
    }
    ensure!(!world.files.path().join("new/users").exists());
    let wider = import_to_cluster(&world, "user anna\ntopic #\n", "wider")?;
    ensure!(!wider.status.success() && String::from_utf8(wider.stderr)?.contains("has other rules"));
    ensure!(!world.files.path().join("wider/flotilla.toml").exists());

    for (user, topic, is_allowed) in [
        (ANNA, "house/a", true),
        (ANNA, "a", false),
        (CARL, "house/a", false),
    ] {
        let mut client = world.client(user, ConnectOptions::v5(user.0)).await?;
        let answer = client.publish(Message::new(topic, "x").qos(1)).await?;
        ensure!(
            (answer != ReasonCode::NotAuthorized) == is_allowed,
            "{user:?} {topic}"
        );
    }
    ensure!(std::fs::read_to_string(world.files.path().join("passwd"))? == MADE_BY_MOSQUITTO);
    Ok(())
}
