//! Receipts of commands, as a subscriber gets them.

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::common::*;

const TRACKED: &str = "[mqtt]\nreceipts = ['commands/#']\n";

fn command(device: &str, payload: impl AsRef<[u8]>) -> Message {
    Message::new(&format!("commands/{device}"), payload).qos(1)
}

async fn application(node: &Broker, filter: &str) -> Result<Client> {
    let mut app = connect(node.mqtt_addr(), "app").await?;
    app.subscribe(filter, 1).await?;
    Ok(app)
}

/// The next message, which has to be this event about the commands of a device. An outcome may
/// follow a `waiting`, which a slow device causes.
async fn receipt(app: &mut Client, event: &str, device: &str) -> Result<Value> {
    let wanted = format!("$SYS/receipts/{event}/commands/{device}");
    let waiting = format!("$SYS/receipts/waiting/commands/{device}");
    loop {
        let (topic, payload, _) = next_message(app).await.with_context(|| wanted.clone())?;
        if topic == wanted {
            return Ok(serde_json::from_str(&payload)?);
        }
        ensure!(topic == waiting, "expected {wanted}, got {topic}: {payload}");
    }
}

async fn dropped(app: &mut Client, device: &str, reason: &str) -> Result<Value> {
    let fields = receipt(app, "dropped", device).await?;
    ensure!(fields["reason"] == reason, "expected {reason}: {fields}");
    Ok(fields)
}

#[tokio::test(flavor = "multi_thread")]
async fn receipts_describe_the_command_and_survive_a_kill() -> Result<()> {
    let mut node = node(TRACKED)?;
    let mut app = application(&node, "$SYS/receipts/#").await?;
    let mut door = commanded_device(&node, "door").await?;
    let first = command("door", "open")
        .correlation_data(b"order-1")
        .user_property("receipt-id", "forged")
        .user_property("by", "anna")
        .user_property("tag", "a")
        .user_property("tag", "b");
    app.publish(first).await?;
    let properties = door
        .expect_publish()
        .await?
        .publication
        .properties()
        .user_properties;
    let ids: Vec<_> = properties
        .iter()
        .filter(|(name, _)| name == "receipt-id")
        .collect();
    ensure!(ids.len() == 1 && ids[0].1 != "forged", "{ids:?}");
    door.disconnect().await?;

    let waiting = receipt(&mut app, "waiting", "door").await?;
    ensure!(waiting["ts"].as_u64() > Some(1_700_000_000_000), "{waiting}");
    let expected = json!({
        "event": "waiting", "reason": null, "id": ids[0].1.to_string(), "ts": waiting["ts"],
        "topic": "commands/door", "receiver": "door", "publisher": "app", "tenant": null,
        "correlation_data": "order-1", "user_properties": {"by": "anna", "tag": ["a", "b"]},
    });
    assert_eq!(waiting, expected);
    app.publish(command("door", "close").qos(2).correlation_data(b"\xff\0"))
        .await?;

    block_in_place(|| node.restart())?;
    let mut app = application(&node, "$SYS/receipts/delivered/#").await?;
    let mut door = resume(&node, "door").await?;
    door.receive().await?;
    assert_eq!(receipt(&mut app, "delivered", "door").await?["id"], waiting["id"]);
    let second = door.expect_publish().await?;
    door.send_pubrec(second.packet_id.context("no packet id")?)
        .await?;
    let delivered = receipt(&mut app, "delivered", "door").await?;
    assert_eq!(delivered["correlation_data_base64"], "/wA=");
    assert_ne!(delivered["id"], waiting["id"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_comes_once_for_each_absence_and_receipts_cause_no_receipts() -> Result<()> {
    let node = node("[mqtt]\nreceipts = ['commands/#', '$SYS/#']")?;
    let mut app = resume(&node, "app").await?;
    app.subscribe("$SYS/receipts/#", 1).await?;
    let mut door = commanded_device(&node, "door").await?;
    door.subscribe("news", 1).await?;
    for _ in 0..3 {
        door.disconnect().await?;
        app.publish(Message::new("news", "untracked").qos(1)).await?;
        app.publish(command("door", "open")).await?;
        app.publish(command("door", "close")).await?;
        receipt(&mut app, "waiting", "door").await?;
        door = resume(&node, "door").await?;
        for _ in 0..3 {
            door.receive().await?;
        }
        for _ in 0..2 {
            let (topic, ..) = next_message(&mut app).await?;
            assert_eq!(topic, "$SYS/receipts/delivered/commands/door");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_can_report_each_command_with_4_kib_of_its_payload() -> Result<()> {
    let node = node(&format!(
        "{TRACKED}receipts_waiting_each = true\nreceipts_waiting_payload = true"
    ))?;
    let mut app = application(&node, "$SYS/receipts/#").await?;
    commanded_device(&node, "door").await?.disconnect().await?;
    for (payload, bytes) in [
        ("x".repeat(4096), 4096),
        ("x".repeat(4097), 4096),
        ("€".repeat(2000), 4095),
    ] {
        app.publish(command("door", &payload)).await?;
        let waiting = receipt(&mut app, "waiting", "door").await?;
        assert_eq!(waiting["payload"], payload[..bytes]);
        assert_eq!(waiting["payload_truncated"], payload.len() > bytes);
    }
    app.publish(command("door", b"\xff\0")).await?;
    assert_eq!(
        receipt(&mut app, "waiting", "door").await?["payload_base64"],
        "/wA="
    );
    let mut door = resume(&node, "door").await?;
    door.receive().await?;
    assert_eq!(receipt(&mut app, "delivered", "door").await?.get("payload"), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn drops_from_a_queue_name_their_reason() -> Result<()> {
    let node = node(&format!("{TRACKED}[queues]\nmessages_max = 3"))?;
    let mut app = application(&node, "$SYS/receipts/dropped/#").await?;
    commanded_device(&node, "door").await?.disconnect().await?;
    app.publish(command("door", "open").expiry(1)).await?;
    dropped(&mut app, "door", "expired").await?;

    for number in numbers(4) {
        app.publish(command("door", "open").correlation_data(number.as_bytes()))
            .await?;
    }
    assert_eq!(
        dropped(&mut app, "door", "queue_full").await?["correlation_data"],
        "0"
    );
    let _clean = connect(node.mqtt_addr(), "door").await?;
    for number in ["1", "2", "3"] {
        assert_eq!(
            dropped(&mut app, "door", "session_ended").await?["correlation_data"],
            number
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn drops_at_delivery_name_their_reason() -> Result<()> {
    const RULES: &str = "allow all #\nallow subscribe $SYS/#\n";
    let files = tempfile::tempdir()?;
    let rules = files.path().join("rules");
    std::fs::write(&rules, RULES)?;
    let node = node(&format!("{TRACKED}[access]\nrules = {rules:?}"))?;
    let mut app = application(&node, "$SYS/receipts/#").await?;
    let options = ConnectOptions::v5("door").persistent().maximum_packet_size(500);
    let mut door = Client::connect(node.mqtt_addr(), options).await?;
    door.subscribe("commands/door", 2).await?;
    app.publish(command("door", [0; 500])).await?;
    dropped(&mut app, "door", "too_large").await?;

    for qos in [1, 2] {
        app.publish(command("door", "open").qos(qos)).await?;
        let packet_id = door.expect_publish().await?.packet_id.context("no packet id")?;
        let refusal = Acknowledgement::new(packet_id, ReasonCode::UnspecifiedError);
        let packet = if qos == 1 {
            Packet::PubAck(refusal)
        } else {
            Packet::PubRec(refusal)
        };
        door.send(&packet).await?;
        dropped(&mut app, "door", "refused").await?;
    }

    door.disconnect().await?;
    app.publish(command("door", "open")).await?;
    receipt(&mut app, "waiting", "door").await?;
    std::fs::write(&rules, format!("deny all commands/#\n{RULES}"))?;
    node.reload()?;
    // A retained command causes no receipt while it is still allowed.
    let probe = command("nobody", "").retain();
    let is_denied = async || app.publish(probe.clone()).await.ok() == Some(ReasonCode::NotAuthorized);
    wait_for(is_denied, LIMIT).await?;
    let mut door = resume(&node, "door").await?;
    // The command waits as long as its subscription is suspended.
    door.unsubscribe(&["commands/door"]).await?;
    dropped(&mut app, "door", "denied").await?;
    ensure!(door.receive_all().await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_get_only_their_own_receipts_and_nobody_can_forge_one() -> Result<()> {
    let files = tempfile::tempdir()?;
    let rules = "allow all #\nallow all $SYS/#\nallow all $tenant/#\n";
    let config = "[mqtt]\nreceipts = ['+/commands/#', '$tenant/#']\ndelayed_messages = true";
    let node = node_with_tenants(files.path(), rules, config)?;
    let mut operator = log_in(&node, "operator", "operator").await?;
    operator
        .subscribe("$tenant/+/$SYS/receipts/delivered/#", 1)
        .await?;
    let mut tenants = Vec::new();
    for tenant in ["acme", "beta"] {
        let user = format!("{tenant}.app");
        let mut app = log_in(&node, &user, "app").await?;
        assert_eq!(app.subscribe("$SYS/#", 1).await?, ReasonCode::NotAuthorized);
        app.subscribe("$SYS/receipts/#", 1).await?;
        let mut door = log_in(&node, &user, "door").await?;
        door.subscribe("commands/door", 1).await?;
        tenants.push((tenant, app, door));
    }

    for topic in [
        "$SYS/receipts/delivered/x",
        "$tenant/acme/$SYS/receipts/delivered/x",
        "$delayed/0/$SYS/receipts/delivered/x",
        "$delayed/0/$tenant/acme/$SYS/receipts/delivered/x",
    ] {
        let forged = Message::new(topic, "{}").qos(1);
        for client in [&mut operator, &mut tenants[0].1] {
            ensure!(client.publish(forged.clone()).await?.is_error(), "{topic}");
        }
        let options = ConnectOptions::v5("will").credentials("operator", b"correct horse");
        ensure!(
            Client::probe(node.mqtt_addr(), options.will(forged))
                .await?
                .is_error(),
            "{topic}"
        );
        let error = ctl(node.admin_addr(), &format!("publish {topic} forged")).unwrap_err();
        ensure!(error.to_string().contains("reserved"), "{error}");
    }

    for turn in [0, 1, 0] {
        let (tenant, app, door) = &mut tenants[turn];
        app.publish(command("door", "open")).await?;
        door.receive().await?;
        let fields = receipt(app, "delivered", "door").await?;
        let names = ["tenant", "topic", "receiver", "publisher"].map(|name| &fields[name]);
        assert_eq!(names, [*tenant, "commands/door", "door", "app"]);
        let (topic, ..) = next_message(&mut operator).await?;
        assert_eq!(
            topic,
            format!("$tenant/{tenant}/$SYS/receipts/delivered/commands/door")
        );
    }
    for (tenant, app, _) in &mut tenants {
        app.publish(command("nobody", "open")).await?;
        assert_eq!(dropped(app, "nobody", "no_subscribers").await?["tenant"], *tenant);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_command_that_nobody_can_get_is_dropped_as_unmatched() -> Result<()> {
    let node = node(&format!("{TRACKED}delayed_messages = true"))?;
    let mut app = application(&node, "$SYS/receipts/#").await?;
    let mut clean = connect(node.mqtt_addr(), "clean").await?;
    clean.subscribe("commands/clean", 1).await?;
    clean.subscribe("$share/workers/commands/group", 1).await?;
    for name in ["clean", "group"] {
        app.publish(command(name, "open")).await?;
        clean.receive().await?;
    }
    let mut door = resume(&node, "door").await?;
    door.subscribe("commands/door", 0).await?;
    app.publish(command("door", "open")).await?;
    door.receive().await?;
    app.publish(command("later", "open").retain()).await?;

    for qos in [1, 2] {
        let code = app.publish(command("nobody", "open").qos(qos)).await?;
        assert_eq!(code, ReasonCode::NoMatchingSubscribers);
        assert_eq!(
            dropped(&mut app, "nobody", "no_subscribers").await?["receiver"],
            ""
        );
    }
    // These two pass through an outbox.
    for topic in ["commands/nobody", "$delayed/1/commands/nobody"] {
        door.publish(Message::new(topic, "open").qos(2)).await?;
        dropped(&mut app, "nobody", "no_subscribers").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_app_causes_a_waiting_that_expires_with_its_command() -> Result<()> {
    let node = node(TRACKED)?;
    let mut app = application(&node, "$SYS/receipts/#").await?;
    let mut phone = commanded_device(&node, "phone").await?;
    app.publish(command("phone", "ring").expiry(600)).await?;
    let mut received = None;
    let has_come = async || {
        received = app.receive().await.ok();
        received.is_some()
    };
    wait_for(has_come, LIMIT).await?;
    let waiting = received.context("no receipt")?.publication;
    assert_eq!(waiting.topic().as_str(), "$SYS/receipts/waiting/commands/phone");
    ensure!(matches!(waiting.message_expiry_interval(), Some(1..=600)));
    phone.receive().await?;
    let delivered = app.receive().await?.publication;
    assert_eq!(delivered.message_expiry_interval(), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_queue_drops_no_acknowledged_command() -> Result<()> {
    let node = node(&format!("{TRACKED}[queues]\nmessages_max = 5"))?;
    let mut app = resume(&node, "app").await?;
    app.subscribe("$SYS/receipts/#", 1).await?;
    for (name, window) in [("door", 1), ("gate", 20)] {
        let options = ConnectOptions::v5(name).persistent().receive_maximum(window);
        let mut device = Client::connect(node.mqtt_addr(), options).await?;
        device.subscribe(&format!("commands/{name}"), 1).await?;
        for _ in 0..10 {
            app.publish(command(name, "open")).await?;
            device.receive().await?;
        }
        for _ in 0..10 {
            receipt(&mut app, "delivered", name).await?;
        }
    }
    Ok(())
}
