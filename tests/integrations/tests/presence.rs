//! Presence events on three nodes, as an integration and a subscriber get them.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, passwd, wait_for};
use serde_json::Value;
use tokio::task::block_in_place;

use crate::common::*;
use crate::http::Server;

const DEVICE: &str = "hall/7+";

/// The last topic level, the node and the reason of each event of the device.
fn events(server: &Server) -> Vec<String> {
    let mut messages = server.taken();
    let mut seen = std::collections::BTreeSet::new();
    messages.retain(|message| message["client"] == DEVICE && seen.insert(message["id"].to_string()));
    let events = messages.iter().map(|message| {
        let event: Value = serde_json::from_str(message["payload"].as_str().unwrap()).unwrap();
        let levels: Vec<&str> = message["topic"].as_str().unwrap().split('/').collect();
        assert_eq!(
            (levels[4], &event["clientid"], &event["username"]),
            ("hall%2F7%2B", &DEVICE.into(), &"ada".into())
        );
        let own: &[&str] = match levels[5] {
            "connected" => &["keepalive", "clean_start", "expiry_interval"],
            _ => &["reason", "disconnected_at"],
        };
        for field in ["ipaddress", "sockport", "proto_name", "proto_ver"]
            .iter()
            .chain(own)
        {
            assert!(!event[field].is_null(), "{field}: {event}");
        }
        let times = [
            &1_700_000_000_000_u64.into(),
            &event["connected_at"],
            &event["ts"],
        ];
        assert!(times.map(Value::as_u64).is_sorted(), "{event}");
        format!(
            "{} {} {}",
            levels[5],
            levels[2],
            event["reason"].as_str().unwrap_or("-")
        )
    });
    events.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_alternate_across_takeovers_and_a_dead_node() -> Result<()> {
    let (server, files) = (Server::start(|_, _| 200).await?, tempfile::tempdir()?);
    let users = files.path().join("users");
    passwd(&users, "ada", "correct horse", &[])?;
    let keys = server.keys("/in").replace("data/#", "$SYS/brokers/+/clients/#");
    let config = format!(
        "[mqtt]\npresence_events = true\n[auth]\npassword_file = {users:?}\n[integrations.out]\n{keys}"
    );
    let mut cluster = cluster(3, &config)?;
    let login = |client: &str| ConnectOptions::v5(client).credentials("ada", b"correct horse");
    let mut watcher = Client::connect(cluster.mqtt_addr(0), login("watcher")).await?;
    watcher
        .subscribe("$SYS/brokers/+/clients/hall%2F7%2B/#", 1)
        .await?;

    let intruder = ConnectOptions::v5(DEVICE).credentials("ada", b"wrong");
    ensure!(Client::connect(cluster.mqtt_addr(0), intruder).await.is_err());
    Client::connect(cluster.mqtt_addr(0), login(DEVICE))
        .await?
        .disconnect()
        .await?;
    wait_for(async || events(&server).len() == 2, LIMIT).await?;
    let _first = Client::connect(cluster.mqtt_addr(0), login(DEVICE).persistent()).await?;
    let _second = Client::connect(cluster.mqtt_addr(1), login(DEVICE).persistent()).await?;
    let _third = Client::connect(cluster.mqtt_addr(2), login(DEVICE)).await?;
    for last_level in ["connected", "disconnected"].into_iter().cycle().take(7) {
        let (topic, ..) = next_message(&mut watcher).await?;
        ensure!(topic.rsplit('/').next() == Some(last_level), "{topic}");
    }
    block_in_place(|| cluster.kill9(2));

    let ends = [
        (0, "normal"),
        (0, "takenover"),
        (1, "discarded"),
        (2, "node_down"),
    ];
    let expected = ends.map(|(node, reason)| {
        let node = cluster.name(node);
        [
            format!("connected {node} -"),
            format!("disconnected {node} {reason}"),
        ]
    });
    let arrived = wait_for(async || events(&server).len() >= 8, LIMIT).await;
    ensure!(events(&server) == expected.concat(), "{:?}", events(&server));
    arrived
}
