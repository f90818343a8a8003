//! Sessions bound to users, last disconnects, wills, rankings and deletion, on five nodes.
//! Each shard lacks a replica on two of the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};

use crate::support::Api;

const LIMIT: Duration = Duration::from_secs(30);
const PASSWORD: &str = "a long password";

struct Fleet(Cluster);

impl Fleet {
    fn ctl(&self, line: &str) -> Result<String> {
        harness::ctl(self.0.admin_addr(4), line, PASSWORD)
    }

    fn get(&self, path: &str) -> Result<Value> {
        Api::at(self.0.admin_addr(3)).get(&format!("/api/v1/{path}"))
    }

    async fn connect(&self, node: usize, user: &str, options: ConnectOptions) -> Result<Client> {
        Client::connect(
            self.0.mqtt_addr(node),
            options.credentials(user, PASSWORD.as_bytes()),
        )
        .await
    }

    async fn answer(&self, node: usize, user: &str, options: ConnectOptions) -> Result<ReasonCode> {
        let mut client = Client::open(self.0.mqtt_addr(node)).await?;
        client
            .send_connect(options.credentials(user, PASSWORD.as_bytes()))
            .await?;
        Ok(client.expect_connack().await?.reason_code)
    }

    /// Waits until a value in an answer is as expected. Replicas may lag a little.
    async fn shows(&self, path: &str, pointer: &str, expected: Value) -> Result<()> {
        let is_shown = async || {
            self.get(path)
                .is_ok_and(|answer| answer.pointer(pointer) == Some(&expected))
        };
        let shown = wait_for(is_shown, LIMIT).await;
        ensure!(shown.is_ok(), "{pointer} is not {expected}: {:?}", self.get(path));
        Ok(())
    }
}

fn session(client_id: &str) -> ConnectOptions {
    ConnectOptions::v5(client_id).persistent()
}

/// One test, because starting five nodes takes longer than all its steps.
#[tokio::test(flavor = "multi_thread")]
async fn devices_are_protected_explained_ranked_and_retired_on_any_node() -> Result<()> {
    let options = ClusterOptions::of(5, "");
    let mut fleet = Fleet(tokio::task::spawn_blocking(|| Cluster::start(options)).await??);
    for user in ["ida", "max", "meter-7"] {
        fleet.ctl(&format!("users add {user}"))?;
    }
    other_users_cannot_touch_a_session(&fleet).await?;
    rankings_name_who_is_behind(&fleet).await?;
    retired_device_leaves_nothing(&fleet).await?;
    shared_user_is_not_retired_by_accident(&fleet).await?;
    will_is_shown_by_every_node(&fleet).await?;
    only_selected_offline_sessions_are_deleted(&fleet).await?;
    last_disconnect_has_its_reason(&mut fleet).await
}

async fn other_users_cannot_touch_a_session(fleet: &Fleet) -> Result<()> {
    for (client_id, is_persistent) in [("kept", true), ("clean", false)] {
        let options = || ConnectOptions::v5(client_id).persistent_if(is_persistent);
        let mut owner = fleet.connect(0, "ida", options()).await?;
        for node in fleet.0.all() {
            let answer = fleet.answer(node, "max", ConnectOptions::v5(client_id)).await?;
            ensure!(
                answer == ReasonCode::ClientIdentifierNotValid,
                "{client_id} on node {node}"
            );
        }
        owner.ping().await?;
        fleet.connect(1, "ida", options()).await?.disconnect().await?;
        owner.expect_disconnect(ReasonCode::SessionTakenOver).await?;
        let answer = fleet.answer(2, "max", options()).await?;
        ensure!(
            (answer == ReasonCode::Success) != is_persistent,
            "{client_id}: {answer:?}"
        );
    }
    ensure!(
        fleet
            .ctl("refusals --client kept")?
            .contains("belongs to another user")
    );
    fleet.ctl("clients disconnect kept --end-session")?;
    ensure!(fleet.answer(2, "max", ConnectOptions::v5("kept")).await? == ReasonCode::Success);
    Ok(())
}

async fn rankings_name_who_is_behind(fleet: &Fleet) -> Result<()> {
    let mut sender = fleet.connect(0, "ida", ConnectOptions::v5("sender")).await?;
    let stuck = ConnectOptions::v5("stuck").receive_maximum(1);
    let mut stuck = fleet.connect(1, "ida", stuck).await?;
    stuck.subscribe("queue/#", 1).await?;
    for (client_id, messages) in [("short", 1), ("long", 3), ("middle", 2), ("empty", 0)] {
        let topic = format!("queue/{client_id}");
        let mut device = fleet.connect(2, "ida", session(client_id)).await?;
        device.subscribe(&topic, 1).await?;
        device.disconnect().await?;
        for _ in 0..messages {
            sender.publish(Message::new(&topic, "x").qos(1)).await?;
        }
    }
    fleet
        .shows("behind?limit=2", "/queues/1/client_id", json!("middle"))
        .await?;
    fleet
        .shows("behind", "/queues/2/client_id", json!("short"))
        .await?;
    fleet
        .shows("behind", "/subscribers/0/client_id", json!("stuck"))
        .await?;
    let behind = fleet.get("behind")?;
    ensure!(
        behind["queues"][3].is_null() && behind["subscribers"][1].is_null(),
        "{behind}"
    );
    ensure!(behind["subscribers"][0]["node"] == fleet.0.name(1));
    let shown = fleet.ctl("clients behind --limit 1")?;
    ensure!(
        shown.contains("long") && shown.contains("stuck") && !shown.contains("middle"),
        "{shown}"
    );

    let mut hanging = fleet
        .connect(1, "ida", session("hanging").receive_maximum(1))
        .await?;
    hanging.subscribe("jobs", 1).await?;
    for _ in 0..3 {
        sender.publish(Message::new("jobs", "x").qos(1)).await?;
    }
    // Its rank depends on whether its node has a replica of its queue.
    fleet
        .shows("behind", "/subscribers/1/in_flight", json!(1))
        .await?;
    ensure!(
        fleet.get("behind")?["subscribers"]
            .to_string()
            .contains("hanging")
    );
    fleet.ctl("clients disconnect hanging --end-session")?;
    Ok(())
}

async fn retired_device_leaves_nothing(fleet: &Fleet) -> Result<()> {
    let mut watcher = fleet.connect(0, "ida", ConnectOptions::v5("watcher")).await?;
    let will = Message::new("meters/7/state", "offline").qos(1).retain();
    let mut device = fleet.connect(1, "meter-7", session("device").will(will)).await?;
    for topic in ["meters/7/state", "meters/7/config", "meters/70/state"] {
        device.publish(Message::new(topic, "x").qos(1).retain()).await?;
    }
    watcher.subscribe("meters/7/state", 1).await?;
    watcher.receive().await?;
    ensure!(
        fleet
            .ctl("clients retire device --retained meters/7/#/x")
            .is_err()
    );
    device.ping().await?;

    let retired: Value =
        serde_json::from_str(&fleet.ctl("--output json clients retire device --retained meters/7/#")?)?;
    let expected = json!({"user": "meter-7", "session": true, "timers": 0, "retained": ["meters/7/config", "meters/7/state"], "notes": []});
    ensure!(retired == expected, "{retired}");
    device.drain_until_closed().await?;
    ensure!(fleet.answer(1, "meter-7", session("device")).await? == ReasonCode::BadUserNameOrPassword);
    // A message of the same client id follows its will.
    let mut next = fleet.connect(1, "max", session("device")).await?;
    ensure!(!next.connack().session_present);
    next.publish(Message::new("meters/7/state", "next").qos(1))
        .await?;
    ensure!(watcher.receive().await?.publication.payload() == "next");
    let retained = fleet.get("retained")?;
    ensure!(retained["items"][0]["topic"] == "meters/70/state" && retained["items"][1].is_null());
    Ok(())
}

async fn shared_user_is_not_retired_by_accident(fleet: &Fleet) -> Result<()> {
    let refused = fleet.ctl("clients retire long").unwrap_err().to_string();
    ensure!(refused.contains("also logs in as `ida`"), "{refused}");
    fleet.get("clients/long")?;
    fleet.ctl("clients retire long --keep-user")?;
    ensure!(
        !fleet
            .connect(0, "ida", session("long"))
            .await?
            .connack()
            .session_present
    );
    ensure!(fleet.ctl("clients retire nobody").is_err());
    Ok(())
}

async fn will_is_shown_by_every_node(fleet: &Fleet) -> Result<()> {
    let will = Message::new("pumps/1", "offline").qos(1).retain();
    let device = fleet.connect(1, "ida", session("pump").will(will)).await?;
    for node in fleet.0.all() {
        let is_shown = async || {
            harness::ctl(fleet.0.admin_addr(node), "clients show pump", PASSWORD)
                .is_ok_and(|shown| shown.contains("pumps/1: QoS 1, 7 bytes, retained\n"))
        };
        wait_for(is_shown, LIMIT).await?;
    }
    device.disconnect().await?;
    fleet.shows("clients/pump", "/will", Value::Null).await
}

async fn only_selected_offline_sessions_are_deleted(fleet: &Fleet) -> Result<()> {
    let mut connected = fleet.connect(0, "ida", session("old-3")).await?;
    for client_id in ["gold-1", "old-1", "old-2"] {
        fleet
            .connect(1, "ida", session(client_id))
            .await?
            .disconnect()
            .await?;
    }
    let prints = |line: &str, expected: &str| fleet.ctl(line).is_ok_and(|shown| shown.starts_with(expected));
    let are_listed = async || {
        prints("sessions delete --prefix gold- --dry-run", "gold-1\n1 sessions")
            && prints(
                "sessions delete --prefix old- --dry-run",
                "old-1\nold-2\n2 sessions",
            )
    };
    wait_for(are_listed, LIMIT).await?;
    ensure!(prints("sessions delete --offline-for 1d", "0 of 0 sessions"));
    ensure!(prints(
        "sessions delete --prefix old- --offline-for 0s",
        "2 of 2 sessions"
    ));

    let ids = json!({"client_ids": ["old-3", "nobody"]});
    let answer = Api::at(fleet.0.admin_addr(3)).post("/api/v1/sessions/delete", &ids)?;
    ensure!(answer["deleted"] == 0, "{answer}");
    connected.ping().await?;
    for (client_id, is_kept) in [("gold-1", true), ("old-1", false), ("old-2", false)] {
        let device = fleet.connect(1, "ida", session(client_id)).await?;
        ensure!(device.connack().session_present == is_kept, "{client_id}");
    }
    Ok(())
}

async fn last_disconnect_has_its_reason(fleet: &mut Fleet) -> Result<()> {
    let reason = "/session/last_disconnect/reason";
    let connect = async |client_id| fleet.connect(0, "ida", session(client_id)).await;
    drop(connect("lost").await?);
    connect("failed")
        .await?
        .disconnect_with(ReasonCode::UnspecifiedError)
        .await?;
    let _silent = fleet.connect(0, "ida", session("silent").keep_alive(1)).await?;
    let _stranded = connect("stranded").await?;
    fleet.shows("clients/lost", reason, json!("io_error")).await?;
    fleet
        .shows("clients/silent", reason, json!("keepalive_timeout"))
        .await?;
    let shown = fleet.ctl("clients show failed")?;
    ensure!(
        shown.contains("ago: the client sent DISCONNECT (0x80)"),
        "{shown}"
    );
    fleet.0.kill9(0);
    fleet.shows("clients/stranded", reason, json!("node_down")).await
}
