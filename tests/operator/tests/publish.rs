//! A message through the API has the checks and the results of a PUBLISH.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, Client, ConnectOptions, wait_for};
use serde_json::{Value, json};

use crate::support::{self, Api};

/// The status of a request with one message, and the reason if it is not done.
fn send(broker: &Broker, path: &str, message: &Value) -> Result<(u16, String)> {
    let answer = Api::at(broker.admin_addr()).ask("POST", &format!("/api/v1/{path}"), Some(message))?;
    let body: Value = serde_json::from_str(&answer.body)?;
    let outcome = &body["items"][0];
    ensure!(outcome["done"] == (answer.status == 200), "{body}");
    Ok((
        answer.status,
        outcome["reason"].as_str().unwrap_or_default().to_owned(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn message_that_no_queue_has_room_for_is_not_done() -> Result<()> {
    let broker = Broker::with_config("[queues]\nmessages_max = 1\nwhen_full = 'drop-new'\n")?;
    let mut phone = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("phone").persistent()).await?;
    phone.subscribe("t", 1).await?;
    phone.disconnect().await?;
    let message = |qos: u8, retain: bool| json!({"topic": "t", "payload": "x", "qos": qos, "retain": retain});
    ensure!(send(&broker, "publish", &message(1, false))?.0 == 200);
    for (qos, retain) in [(1, false), (2, false), (1, true)] {
        let (status, reason) = send(&broker, "publish", &message(qos, retain))?;
        ensure!(
            status == 503 && reason.contains("are full"),
            "{qos} {retain}: {status} {reason}"
        );
    }
    ensure!(send(&broker, "publish", &message(0, false))?.0 == 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_limits_apply() -> Result<()> {
    let broker = Broker::with_config("[limits]\nretained_messages_max = 1\n")?;
    let message = |topic: &str| json!({"topic": topic, "payload": "x", "retain": true});
    ensure!(send(&broker, "publish", &message("first"))?.0 == 200);
    let mut new_topics = (0..).map(|number| format!("new/{number}"));
    for path in ["publish", "retained"] {
        // Retained messages are counted ten times a second.
        let is_refused = async || {
            let answer = send(&broker, path, &message(&new_topics.next().unwrap_or_default()));
            answer.is_ok_and(|(status, reason)| {
                status == 422 && reason.contains("limits.retained_messages_max")
            })
        };
        wait_for(is_refused, Duration::from_secs(10)).await?;
        ensure!(
            send(&broker, path, &message("first"))?.0 == 200,
            "a replacement needs no room"
        );
    }
    Ok(())
}

#[test]
fn message_that_a_client_could_not_send_is_refused() -> Result<()> {
    let broker = Broker::with_config(
        "[limits]\nuser_properties_max = 1\ntopic_levels_max = 2\n[mqtt]\nmaximum_qos = 1\n",
    )?;
    for (message, cause) in [
        (json!({"topic": "t", "content_type": "a\0b"}), "not legal"),
        (
            json!({"topic": "t", "user_properties": [["a", "\0"]]}),
            "not legal",
        ),
        // A Content Type that is cut off, and a Subscription Identifier.
        (json!({"topic": "t", "properties": "AwAFYQ=="}), "not legal"),
        (json!({"topic": "t", "properties": "CwE="}), "not legal"),
        (
            json!({"topic": "t", "user_properties": [["a", "1"], ["b", "2"]]}),
            "limits.user_properties_max",
        ),
        (json!({"topic": "a/b/c"}), "limits.topic_levels_max"),
        (json!({"topic": "t", "qos": 2}), "mqtt.maximum_qos"),
    ] {
        let (status, reason) = send(&broker, "publish", &message)?;
        ensure!(
            status == 422 && reason.contains(cause),
            "{message}: {status} {reason}"
        );
    }
    let legal = json!({"topic": "a/b", "content_type": "ä", "user_properties": [["a", "1"]]});
    ensure!(send(&broker, "publish", &legal)?.0 == 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_for_counts_only_the_named_receiver() -> Result<()> {
    let broker = Broker::with_config("[mqtt]\nreceipts = ['commands/#']\n")?;
    let admin = broker.admin_addr();
    let options = ConnectOptions::v5("archiver").persistent();
    let mut archiver = Client::connect(broker.mqtt_addr(), options).await?;
    archiver.subscribe("commands/#", 1).await?;
    let mut door = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    door.subscribe("commands/door", 1).await?;
    for (topic, client, wait, code, text) in [
        ("commands/gate", "gate", "20s", 3, "gate has no persistent"),
        ("commands/gate", "door", "20s", 3, "door has no persistent"),
        (
            "commands/door",
            "door",
            "500ms",
            3,
            "0 delivered, 0 dropped, 1 still",
        ),
        (
            "commands/door",
            "archiver",
            "20s",
            0,
            "1 delivered, 0 dropped, 0 still",
        ),
    ] {
        let mut command = harness::flotilla(admin)?;
        command.args(["ctl", "publish", topic, "x", "--wait", wait, "--wait-for", client]);
        let running = tokio::task::spawn_blocking(move || command.output());
        archiver.receive().await?;
        let output = running.await??;
        ensure!(output.status.code() == Some(code), "{output:?}");
        ensure!(support::printed(&output).contains(text), "{output:?}");
    }
    let message = json!({"topic": "commands/door", "qos": 1, "wait_for": "door"});
    let answer = Api::at(admin).ask("POST", "/api/v1/publish", Some(&message))?;
    assert_eq!(answer.status, 400);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_without_a_qos_waits_for_an_absent_device() -> Result<()> {
    let broker = Broker::with_config("")?;
    let options = ConnectOptions::v5("door").persistent();
    let mut door = Client::connect(broker.mqtt_addr(), options.clone()).await?;
    door.subscribe("door/commands", 1).await?;
    door.disconnect().await?;
    let message = json!({"topic": "door/commands", "payload": "open"});
    Api::at(broker.admin_addr()).post("/api/v1/publish", &message)?;
    let mut door = Client::connect(broker.mqtt_addr(), options.resume()).await?;
    assert_eq!(door.receive().await?.publication.payload_slice(), b"open");
    Ok(())
}
