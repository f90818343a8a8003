//! `flotilla ctl backup` and `restore`, from one cluster into an empty one.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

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

/// Starts a proxy in front of a node. It forwards a request unless `answer` returns a status and a body
/// for its first line.
fn proxy(
    admin: SocketAddr,
    mut answer: impl FnMut(&str) -> Option<(u16, &'static str)> + Send + 'static,
) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, _) = listener.accept()?;
            let (head, body) = read_request(&client)?;
            if let Some((status, text)) = answer(&head[0]) {
                let length = text.len();
                // `ctl` recognizes a node's answer by `no-store`.
                write!(
                    client,
                    "HTTP/1.1 {status} Proxy\r\ncache-control: no-store\r\ncontent-length: {length}\r\n\r\n{text}"
                )?;
            } else {
                let mut node = TcpStream::connect(admin)?;
                write!(node, "{}\r\nconnection: close\r\n\r\n{body}", head.join("\r\n"))?;
                io::copy(&mut node, &mut client)?;
            }
        }
    });
    Ok(address)
}

/// `ctl` sends the node's token to the port of a proxy only with this flag.
fn token_flag(world: &World) -> String {
    let file = world.broker.data_dir().join("API_TOKEN");
    format!("--token-file {}", file.display())
}

/// The lines of a request's head, and its body.
fn read_request(client: &TcpStream) -> io::Result<(Vec<String>, String)> {
    let mut reader = BufReader::new(client);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let body = io::read_to_string(reader.take(length.unwrap_or(0)))?;
    Ok((head, body))
}

/// The proxy refuses the first read of a backup, then the second, and so on until the backup is complete.
#[tokio::test]
async fn a_backup_fails_and_deletes_nothing_if_any_of_its_reads_is_refused() -> Result<()> {
    let world = filled().await?;
    let folder = tempfile::tempdir()?;
    let cluster: Value = serde_json::from_str(&world.broker.admin_get("/api/v1/cluster")?)?;
    let id = cluster["cluster_id"].as_str().unwrap_or_default();
    let good = folder
        .path()
        .join(format!("flotilla-20200101T000000Z-{id}.jsonl"));
    let into_folder = format!("backup {} --keep 1", folder.path().display());
    for (line, status) in [
        (format!("sessions backup {}", good.display()), 404),
        (into_folder.clone(), 400),
        (into_folder, 404),
    ] {
        std::fs::remove_dir_all(&folder)?;
        std::fs::create_dir(&folder)?;
        std::fs::write(&good, "the last good one")?;
        for refused in 0.. {
            let reads = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&reads);
            let address = proxy(world.broker.admin_addr(), move |request| {
                let is_refused =
                    request.starts_with("GET") && counter.fetch_add(1, Ordering::SeqCst) == refused;
                is_refused.then_some((status, "not here"))
            })?;
            let result = harness::ctl(address, &format!("{line} {}", token_flag(&world)), "");
            let is_kept = std::fs::read_to_string(&good).is_ok_and(|text| text == "the last good one");
            if reads.load(Ordering::SeqCst) <= refused {
                result?;
                ensure!(refused > 3 && !is_kept, "{line}: complete after {refused} reads");
                break;
            }
            let case = format!("{line}: {status} for read {refused}: {result:?}");
            ensure!(
                result.is_err_and(|error| error.to_string().contains("not here")),
                "{case}"
            );
            ensure!(is_kept && std::fs::read_dir(&folder)?.count() == 1, "{case}");
        }
    }
    Ok(())
}

#[test]
fn a_backup_goes_on_if_a_stream_is_deleted_meanwhile() -> Result<()> {
    let world = empty()?;
    let admin = world.broker.admin_addr();
    ctl(&world, "streams declare history house/#", "")?;
    let address = proxy(admin, move |request| {
        if request.contains("/streams/backup/messages") {
            harness::ctl(admin, "streams delete history", "").unwrap();
        }
        None
    })?;
    let backup = harness::ctl(address, "backup", "")?;
    ensure!(backup.contains("history") && !ctl(&world, "streams", "")?.contains("history"));
    ctl(&world, "restore --dry-run", &backup).map(drop)
}

#[test]
fn an_exact_restore_does_not_take_a_404_for_a_removal() -> Result<()> {
    let world = empty()?;
    ctl(&world, "users add device --no-password", "")?;
    let backup = ctl(&world, "backup", "")?;
    ctl(&world, "users add intruder --no-password", "")?;
    let address = proxy(world.broker.admin_addr(), |request| {
        request.starts_with("DELETE").then_some((404, "not here"))
    })?;
    let line = format!("restore --exact --overwrite {}", token_flag(&world));
    let error = harness::ctl(address, &line, &backup).unwrap_err();
    ensure!(error.to_string().contains("intruder is not removed"), "{error}");
    ctl(&world, "restore --exact --overwrite", &backup)?;
    ensure!(!ctl(&world, "users", "")?.contains("intruder"));
    Ok(())
}

#[test]
fn a_backup_fails_if_the_status_is_that_of_a_stopping_node() -> Result<()> {
    let world = empty()?;
    let stopping = r#"{"cluster_id": "", "awaits_restore": false, "node": "n", "ready": false, "shards": 0,
        "members": []}"#;
    let address = proxy(world.broker.admin_addr(), move |request| {
        request.contains("/api/v1/cluster ").then_some((200, stopping))
    })?;
    let error = harness::ctl(address, "backup", "").unwrap_err().to_string();
    ensure!(error.contains("starting or stopping"), "{error}");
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
