//! Backup and restore of large messages, and of many sessions.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl};
use serde_json::json;

use crate::support::Api;

const CONFIG: &str = "[mqtt]\ndelayed_messages = true\n";

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_of_all_kinds_survive_backup_and_restore() -> Result<()> {
    // Just over 8 MiB in JSON, both as escaped text and in base64.
    let payload = [vec![b'x'; 6 << 20], vec![0; 350 << 10]].concat();
    let persistent = || ConnectOptions::v5("device").persistent();
    let old = Broker::with_config(CONFIG)?;
    ctl(old.admin_addr(), "streams declare audit firmware", "")?;
    let mut device = Client::connect(old.mqtt_addr(), persistent()).await?;
    device.subscribe("firmware", 1).await?;
    device.disconnect().await?;
    let mut publisher = Client::connect(old.mqtt_addr(), ConnectOptions::v5("publisher")).await?;
    for topic in ["firmware", "$delayed/3600/firmware"] {
        publisher
            .publish(Message::new(topic, &payload).qos(1).retain())
            .await?;
    }

    let backup = ctl(old.admin_addr(), "backup", "")?;
    let large_lines = backup.lines().filter(|line| line.len() > 8 << 20);
    assert_eq!(large_lines.count(), 4);
    let new = Broker::with_config(CONFIG)?;
    ctl(new.admin_addr(), "restore", &backup)?;

    let mut device = Client::connect(new.mqtt_addr(), persistent()).await?;
    let queued = device.receive().await?.publication;
    ensure!(queued.payload_slice() == payload, "the queued message differs");
    for filter in ["firmware", "$stream@earliest/audit/#"] {
        let mut reader = Client::connect(new.mqtt_addr(), ConnectOptions::v5("reader")).await?;
        reader.subscribe(filter, 1).await?;
        let stored = reader.receive().await?.publication;
        ensure!(
            stored.payload_slice() == payload,
            "the message of {filter} differs"
        );
        reader.disconnect().await?;
    }
    let timers = Api::at(new.admin_addr()).get("/api/v1/timers")?;
    assert_eq!(timers["items"][0]["bytes"], payload.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retained_message_of_the_largest_size_is_restored() -> Result<()> {
    let config = "[limits]\npacket_size_max = '2KiB'\n";
    // The fixed header, the topic and the packet id take eight bytes.
    let payload = vec![b'x'; 2040];
    let old = Broker::with_config(config)?;
    let mut publisher = Client::connect(old.mqtt_addr(), ConnectOptions::v311("publisher")).await?;
    publisher
        .publish(Message::new("t", &payload).qos(1).retain())
        .await?;

    let new = Broker::with_config(config)?;
    ctl(new.admin_addr(), "restore", &ctl(old.admin_addr(), "backup", "")?)?;
    let mut reader = Client::connect(new.mqtt_addr(), ConnectOptions::v311("reader")).await?;
    reader.subscribe("t", 1).await?;
    assert_eq!(reader.receive().await?.publication.payload_slice(), payload);
    Ok(())
}

/// Each device has two filters of its own, a retained will and a queued command.
fn write_fleet(file: &Path, devices: usize) -> Result<()> {
    let mut lines = BufWriter::new(File::create(file)?);
    writeln!(
        lines,
        r#"{{"flotilla_sessions":{{"version":4,"backup":"00ff"}}}}"#
    )?;
    for number in 0..devices {
        let id = format!("device-{number}");
        let session = json!({
            "client_id": id, "session_expiry_s": 86_400, "expires_in_s": 86_400, "next_sequence": 1, "sent_before": 0,
            "subscriptions": [{"filter": format!("commands/{id}"), "qos": 1}, {"filter": format!("settings/{id}/#"), "qos": 1}],
            "will": {"topic": format!("status/{id}"), "payload": "offline", "qos": 1},
        });
        let message = json!({
            "client_id": id, "sequence": 0, "topic": format!("commands/{id}"), "payload": "report", "published_qos": 1, "qos": 1,
        });
        writeln!(
            lines,
            "{}\n{}",
            json!({"session": session}),
            json!({"message": message})
        )?;
    }
    writeln!(
        lines,
        "{}",
        json!({"end": {"sessions": devices, "messages": devices}})
    )?;
    Ok(lines.flush()?)
}

#[test]
#[ignore = "a measurement: cargo xtask restore"]
fn a_million_sessions_are_restored_into_a_waiting_cluster() -> Result<()> {
    const DEVICES: usize = 1_000_000;
    let cluster = Cluster::start(ClusterOptions {
        cluster_keys: "await_restore = true".to_owned(),
        ..ClusterOptions::default()
    })?;
    let file = cluster.files().join("sessions.jsonl");
    write_fleet(&file, DEVICES)?;
    let began = Instant::now();
    let told = ctl(
        cluster.admin_addr(0),
        &format!("sessions restore {}", file.display()),
        "",
    )?;
    println!("restore: {:.0?}", began.elapsed());
    ensure!(
        told == format!("restored: {DEVICES} sessions, {DEVICES} messages\n"),
        "{told}"
    );
    ctl(cluster.admin_addr(0), "cluster open", "")?;
    let began = Instant::now();
    ctl(cluster.admin_addr(0), &format!("backup {}", file.display()), "")?;
    println!("backup: {:.0?}", began.elapsed());
    Ok(())
}
