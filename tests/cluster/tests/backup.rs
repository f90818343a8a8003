//! A cluster loses all its disks. A new one of another size continues from the backup.

use std::path::PathBuf;
use std::process::Output;

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message};
use mqtt_codec::{PacketId, Publish, QoS};
use serde_json::{Value, json};
use test_cluster::*;
use tokio::task::block_in_place;

/// Enough clients for every shard, including those without a replica on the asked node.
const CLIENTS: usize = 12;

/// Fills a cluster with sessions, backs them up, and removes the cluster. Returns the backup, and
/// the packet id of each client's unfinished QoS 2 message.
async fn back_up(names: &[String]) -> Result<(String, Vec<Option<PacketId>>)> {
    let lost = block_in_place(|| {
        Cluster::start(ClusterOptions {
            nodes: 2,
            cluster_keys: "replication_factor = 1".to_owned(),
            ..ClusterOptions::default()
        })
    })?;
    let mut packet_ids = Vec::new();
    let mut sender = client(&lost, 1, "sender").await?;
    for name in names {
        let mut device = persistent(&lost, 0, name).await?;
        subscribe(&mut device, &format!("to/{name}"), 2).await?;
        subscribe(&mut device, "to/all", 1).await?;
        // The QoS 2 message is sent and its handshake never completed.
        send(&mut sender, name, "first", 2).await?;
        packet_ids.push(device.expect_publish().await?.packet_id);
        drop(device);
    }
    for name in names {
        send(&mut sender, name, "second", 1).await?;
        send(&mut sender, name, &"third".repeat(1000), 2).await?;
    }
    let file = backup_file(&lost);
    let written = ctl(&lost, 0, &["sessions", "backup", &file])?;
    ensure!(written.status.success(), "{written:?}");
    Ok((std::fs::read_to_string(&file)?, packet_ids))
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_sessions_continue_in_a_new_cluster_with_their_messages() -> Result<()> {
    let names: Vec<String> = (0..CLIENTS).map(|number| format!("device-{number}")).collect();
    let (text, packet_ids) = back_up(&names).await?;

    let found = block_in_place(|| Cluster::start(ClusterOptions::default()))?;
    // This client reconnected before the restore.
    let quick = persistent(&found, 1, &names[0]).await?;
    ensure!(!quick.connack().session_present);
    quick.disconnect().await?;
    let file = backup_file(&found);
    // Only half of the backup is restored first, as if the restoring machine had failed. Then all
    // of it.
    let half: Vec<&str> = text.lines().collect();
    std::fs::write(&file, half[..half.len() / 2].join("\n"))?;
    let restored = ctl(&found, 2, &["sessions", "restore", &file])?;
    ensure!(restored.status.code() == Some(3), "{restored:?}");
    std::fs::write(&file, &text)?;
    let restored = restore(&found, &file)?;
    // A file of sessions only creates missing sessions, so the three messages of that client are left out.
    ensure!(restored.status.code() == Some(3), "{restored:?}");
    let told = String::from_utf8_lossy(&restored.stderr);
    ensure!(told.contains("device-0: it has a session here"), "{told}");
    let again: Value = serde_json::from_slice(&restore(&found, &file)?.stdout)?;
    let counts = |what: &str| (again[what]["sessions"].as_u64(), again[what]["messages"].as_u64());
    let others = CLIENTS as u64 - 1;
    ensure!(counts("restored") == (Some(0), Some(0)), "{again}");
    ensure!(counts("known") == (Some(others), Some(3 * others)), "{again}");
    ensure!(counts("newer") == (Some(1), Some(3)), "{again}");

    // Every node routes by the restored subscriptions.
    let mut sender = client(&found, 2, "sender").await?;
    publish(&mut sender, "to/all", "fourth", 1).await?;
    for (number, name) in names.iter().enumerate().skip(1) {
        // Messages arrive one at a time, since the receive maximum is 1.
        let options = ConnectOptions::v5(name.as_str()).persistent().receive_maximum(1);
        let mut device = Client::connect(found.mqtt_addr(number % 3), options).await?;
        ensure!(device.connack().session_present, "{name}");
        let first = received(&mut device, "first").await?;
        ensure!(first.dup && first.qos == QoS::ExactlyOnce, "{first:?}");
        ensure!(first.packet_id == packet_ids[number], "{first:?}");
        received(&mut device, "second").await?;
        received(&mut device, &"third".repeat(1000)).await?;
        received(&mut device, "fourth").await?;
        // The subscriptions are restored too.
        send(&mut sender, name, "fifth", 1).await?;
        received(&mut device, "fifth").await?;
        device.disconnect().await?;
    }
    Ok(())
}

async fn send(sender: &mut Client, device: &str, text: &str, qos: u8) -> Result<()> {
    let reason = sender
        .publish(Message::new(&format!("to/{device}"), text).qos(qos))
        .await?;
    ensure!(accepts(reason), "{device}: {reason:?}");
    Ok(())
}

async fn received(device: &mut Client, text: &str) -> Result<Publish> {
    let publish = device.receive().await?;
    let payload = publish.publication.payload();
    ensure!(payload == text.as_bytes(), "expected {text}, got {payload:?}");
    Ok(publish)
}

fn restore(cluster: &Cluster, file: &str) -> Result<Output> {
    ctl(cluster, 2, &["sessions", "restore", file, "--output", "json"])
}

/// Path of a backup file next to a node's data.
fn backup_file(cluster: &Cluster) -> String {
    let directory = cluster.data_dir(0);
    let directory = directory.parent().map(PathBuf::from).unwrap_or_default();
    directory.join("sessions.jsonl").display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_many_sessions_is_saved_and_restored_once() -> Result<()> {
    let single = || ClusterOptions::of(1, "[storage]\nshards = 2\n");
    let (lost, found) =
        block_in_place(|| anyhow::Ok((Cluster::start(single())?, Cluster::start(single())?)))?;
    let (names, image) = (
        (0..40).map(|number| format!("device-{number}")),
        "firmware".repeat(1 << 15),
    );
    for name in names.clone() {
        let mut device = persistent(&lost, 0, &name).await?;
        subscribe(&mut device, "firmware", 1).await?;
        device.disconnect().await?;
    }
    let message = Message::new("firmware", &image).qos(1).expiry(86_400);
    client(&lost, 0, "sender").await?.publish(message).await?;

    let file = backup_file(&lost);
    for (cluster, command) in [(&lost, "backup"), (&found, "restore")] {
        let done = ctl(cluster, 0, &["sessions", command, &file])?;
        ensure!(done.status.success(), "{done:?}");
    }
    ensure!(std::fs::read_to_string(&file)?.matches(&image).count() == 1);
    let files = std::fs::read_dir(found.data_dir(0).join("log"))?;
    let logged: Result<Vec<_>> = files.map(|file| Ok(std::fs::read(file?.path())?)).collect();
    let copies = String::from_utf8_lossy(&logged?.concat()).matches(&image).count();
    // One for each shard, and again if the rounded expiry changes during the restore.
    ensure!((2..=4).contains(&copies), "{copies} copies in the log");
    for name in names {
        expect_text(&mut persistent(&found, 0, &name).await?, &image).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_routes_to_all_kinds_of_subscriptions_when_a_restore_ends() -> Result<()> {
    let cluster = block_in_place(|| Cluster::start(ClusterOptions::default()))?;
    let sessions = [("exact", "to/all"), ("wide", "to/#"), ("worker", "$share/g/to/+")];
    let mut lines = vec![json!({"flotilla_sessions": {"version": 2, "backup": "00ff"}}).to_string()];
    for (name, filter) in sessions {
        let line = json!({"session": {
            "client_id": name, "session_expiry_s": 3600, "expires_in_s": 3600,
            "next_sequence": 0, "sent_before": 0, "subscriptions": [{"filter": filter, "qos": 1}],
        }});
        lines.push(line.to_string());
    }
    lines.push(json!({"end": {"sessions": 3, "messages": 0}}).to_string());
    let file = backup_file(&cluster);
    std::fs::write(&file, lines.join("\n"))?;
    let mut senders = Vec::new();
    for node in 0..3 {
        let mut sender = client(&cluster, node, &format!("sender-{node}")).await?;
        // The connection caches that the topic has no route.
        publish(&mut sender, "to/all", "early", 1).await?;
        senders.push(sender);
    }
    let restored = restore(&cluster, &file)?;
    ensure!(restored.status.success(), "{restored:?}");
    for sender in &mut senders {
        publish(sender, "to/all", "new", 1).await?;
    }
    for (name, _) in sessions {
        let mut device = persistent(&cluster, 0, name).await?;
        for _ in &senders {
            expect_text(&mut device, "new").await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_moves_a_cluster_to_another_number_of_shards() -> Result<()> {
    const GROUP: &str = "$share/workers/orders/+";
    let start = |nodes, shards| {
        block_in_place(|| {
            Cluster::start(ClusterOptions::of(
                nodes,
                format!("[storage]\nshards = {shards}\n"),
            ))
        })
    };
    let old = start(1, 8)?;
    let mut office = persistent(&old, 0, "office").await?;
    subscribe(&mut office, "orders/+", 1).await?;
    office.disconnect().await?;
    // The group grows in between, so one publisher's messages may be in several partitions.
    let texts = ["1", "2", "8"];
    let mut sender = client(&old, 0, "sender").await?;
    for text in texts {
        ensure!(
            ctl(&old, 0, &["shares", "declare", GROUP, "--partitions", text])?
                .status
                .success()
        );
        sender
            .publish(Message::new("orders/1", text).qos(1).retain())
            .await?;
    }
    let file = backup_file(&old);
    ensure!(ctl(&old, 0, &["backup", &file])?.status.success());
    for (nodes, shards) in [(3, 24), (1, 3)] {
        let new = start(nodes, shards)?;
        let done = ctl(&new, 0, &["restore", &file])?;
        ensure!(done.status.success(), "{done:?}");
        let mut office = persistent(&new, 0, "office").await?;
        let mut worker = persistent(&new, 0, "worker").await?;
        subscribe(&mut worker, GROUP, 1).await?;
        for text in texts {
            expect_text(&mut office, text).await?;
            expect_text(&mut worker, text).await?;
        }
        subscribe(&mut office, "orders/1", 1).await?;
        expect_text(&mut office, "8").await?;
    }
    Ok(())
}
