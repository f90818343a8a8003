//! `flotilla ctl backup` and `restore`, from one cluster into an empty one.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};

use crate::common::*;

fn ctl(world: &World, line: &str, input: &str) -> Result<String> {
    harness::ctl(world.broker.admin_addr(), line, input)
}

fn empty() -> Result<World> {
    world(&[], "[storage]\nshards = 2\n")
}

/// A node with something of all that a cluster stores.
async fn filled() -> Result<World> {
    let old = empty()?;
    ctl(&old, "users import", MADE_BY_MOSQUITTO)?;
    for line in [
        "users add device --no-password --group fleet",
        "rules add 'allow all house/#'",
        "bans add --user carl --for 1d --reason stolen",
        "streams declare history house/#",
    ] {
        ctl(&old, line, "")?;
    }
    let mut anna = old
        .client(ANNA, ConnectOptions::v5("sleeper").persistent())
        .await?;
    anna.subscribe("house/door", 1).await?;
    anna.disconnect().await?;
    for line in [
        "publish house/door open --qos 1",
        "publish house/lamp on --retain",
        "publish '$things/lamp' shadow --retain",
    ] {
        ctl(&old, line, "")?;
    }
    Ok(old)
}

#[tokio::test]
async fn one_file_restores_access_and_data_and_can_be_restored_twice() -> Result<()> {
    let (old, new) = (filled().await?, empty()?);
    let folder = old.files.path().display();
    let file = old.files.path().join("backup.jsonl");
    std::fs::write(&file, "readable by all")?;
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644))?;
    ctl(&old, &format!("backup {}", file.display()), "")?;
    ensure!(file.metadata()?.permissions().mode() & 0o007 == 0);
    ctl(&old, &format!("backup {folder} --keep 1"), "")?;

    let whole = std::fs::read_to_string(&file)?;
    let error = ctl(&new, "restore", &whole[..whole.len() - 10]).unwrap_err();
    ensure!(error.to_string().contains("is incomplete"), "{error}");
    ctl(&new, "restore --dry-run", &whole)?;
    ensure!(
        !ctl(&new, "users", "")?.contains("anna"),
        "nothing is restored yet"
    );

    for _ in 0..2 {
        ctl(&new, &format!("restore {folder}"), "")?;
    }
    for line in [
        "users export",
        "rules export",
        "bans export",
        "retained show '$things/lamp'",
    ] {
        ensure!(ctl(&new, line, "")? == ctl(&old, line, "")?, "{line}");
    }
    let again = ctl(&new, "backup", "")?;
    for kind in [
        r#"{"stream":"#,
        r#"{"stream_message":"#,
        r#"{"message":"#,
        "house/lamp",
    ] {
        let count = whole.matches(kind).count();
        ensure!(
            count > 0 && again.matches(kind).count() == count,
            "{kind}: {again}"
        );
    }
    ensure!(new.refusal(ConnectOptions::v5("anonymous")).await? == ReasonCode::NotAuthorized);
    let mut anna = new
        .client(ANNA, ConnectOptions::v5("sleeper").persistent())
        .await?;
    ensure!(anna.receive().await?.publication.payload() == "open".as_bytes());
    ensure!(anna.publish(Message::new("garden", "x").qos(1)).await? == ReasonCode::NotAuthorized);
    Ok(())
}

#[tokio::test]
async fn a_restore_opens_nothing_that_was_closed() -> Result<()> {
    let (old, new) = (empty()?, empty()?);
    ctl(&old, "users add last", "correct horse")?;
    ctl(&old, "users remove last", "")?;
    ctl(&new, "rules add 'allow all house/#'", "")?;
    let said = ctl(&new, "restore", &ctl(&old, "backup", "")?)?;
    ensure!(
        said.contains("those of the cluster stay") && ctl(&new, "rules", "")?.contains("house/#"),
        "{said}"
    );
    ensure!(new.refusal(ConnectOptions::v5("anonymous")).await? == ReasonCode::NotAuthorized);
    ensure!(ctl(&new, "users export", "")? == ctl(&old, "users export", "")?);
    Ok(())
}

/// Forwards a GET request to a node. The path for streams is unknown, as in versions without them.
fn answer_like_an_old_node(mut client: TcpStream, admin: SocketAddr) -> io::Result<()> {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let head = head.join("\r\n").replace("/streams/backup", "/unknown");
    let mut node = TcpStream::connect(admin)?;
    write!(node, "{head}\r\nconnection: close\r\n\r\n")?;
    io::copy(&mut node, &mut client).map(drop)
}

#[test]
fn a_backup_through_an_old_node_says_what_is_missing() -> Result<()> {
    let world = empty()?;
    let (proxy, admin) = (TcpListener::bind("127.0.0.1:0")?, world.broker.admin_addr());
    let old = proxy.local_addr()?;
    std::thread::spawn(move || {
        proxy
            .incoming()
            .try_for_each(|client| answer_like_an_old_node(client?, admin))
    });
    let line = format!("backup {}", world.files.path().display());
    let error = harness::ctl(old, &line, "").unwrap_err().to_string();
    ensure!(
        error.contains("written to") && error.contains("begin with `$` are missing"),
        "{error}"
    );
    Ok(())
}

#[test]
fn a_restored_session_does_not_outlive_the_limit() -> Result<()> {
    let new = world_alone(&[], "[limits]\nsession_expiry_max = '1h'\n")?;
    let lines = [
        json!({"flotilla_sessions": {"version": 2, "backup": "00ff"}}),
        json!({"session": {
            "client_id": "sleeper", "session_expiry_s": u32::MAX, "expires_in_s": u32::MAX,
            "next_sequence": 0, "sent_before": 0, "subscriptions": [],
        }}),
        json!({"end": {"sessions": 1, "messages": 0}}),
    ];
    ctl(
        &new,
        "sessions restore",
        &lines.map(|line| format!("{line}\n")).concat(),
    )?;
    let backup = ctl(&new, "sessions backup", "")?;
    let line: Value = serde_json::from_str(backup.lines().nth(1).unwrap_or_default())?;
    for field in ["session_expiry_s", "expires_in_s"] {
        ensure!(
            matches!(line["session"][field].as_u64(), Some(1..=3600)),
            "{line}"
        );
    }
    Ok(())
}
