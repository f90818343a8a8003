//! All that a tenant stores counts for its quota, and all that it can cause has a bound.

use anyhow::{Context, Result, bail, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::json;

use crate::scopes::{OTHERS, OWN, add_user, connect, dead_letter, move_in, start, start_with};
use crate::support::Api;

const QUOTA: &str = "stored_bytes_max = '64KiB'";
const QUOTA_BYTES: u64 = 64 << 10;

/// The bytes that the tenant stores in these kinds.
fn stored(operator: &Api, kinds: &[&str]) -> Result<u64> {
    let usage = operator.get("/api/v1/tenants/acme")?;
    Ok(kinds
        .iter()
        .filter_map(|kind| usage[kind]["bytes"].as_u64())
        .sum())
}

/// Lets the operator, who is exempt, put the tenant above its quota.
fn overfill(operator: &Api) -> Result<()> {
    let payload = "x".repeat(QUOTA_BYTES as usize);
    let ballast = json!({"topic": "acme/ballast", "payload": payload, "qos": 1, "retain": true});
    operator.post("/api/v1/publish", &ballast).map(drop)
}

/// Publishes until the quota refuses a message, and returns the number of the accepted ones.
async fn fill(client: &mut Client, topic: &str) -> Result<usize> {
    for accepted in 0..1000 {
        match client.publish(Message::new(topic, [7; 1000]).qos(1)).await? {
            ReasonCode::QuotaExceeded => return Ok(accepted),
            answer => ensure!(!answer.is_error(), "{answer:?}"),
        }
    }
    bail!("{topic} was never refused")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_at_its_stored_quota_adds_nothing_and_goes_on_with_the_rest() -> Result<()> {
    let (broker, operator, _) = start("stored_bytes_max = '64KiB'")?;
    for tenant in [OWN, OTHERS[0]] {
        add_user(&operator, tenant)?;
    }
    operator.post(
        "/api/v1/streams",
        &json!({"name": "export", "filters": ["+/readings"]}),
    )?;
    let absent = || connect(&broker, OWN, ConnectOptions::v5("absent").persistent());
    let mut device = absent().await?;
    device.subscribe("files", 1).await?;
    device.disconnect().await?;
    let mut client = connect(&broker, OWN, ConnectOptions::v5("sender")).await?;
    let file = |topic: &str| Message::new(topic, [7; 1000]).qos(1);
    let watchdog = file("$delayed/3600/alarm").user_property("timer-key", "dog");
    for message in [file("state").retain(), watchdog.clone()] {
        ensure!(!client.publish(message).await?.is_error());
    }
    let accepted = fill(&mut client, "files").await?;
    ensure!((55..=64).contains(&accepted), "{accepted} KB were queued");
    let no_deletion = Message::new("files", "")
        .qos(1)
        .retain()
        .correlation_data(&[7; 1000]);
    for message in [file("second").retain(), file("$delayed/3600/second"), no_deletion] {
        ensure!(client.publish(message).await? == ReasonCode::QuotaExceeded);
    }
    for message in [file("state").retain(), watchdog, file("readings"), file("nobody")] {
        ensure!(!client.publish(message).await?.is_error());
    }
    for (bytes, is_admitted) in [(5000, false), (10, true)] {
        let will = Message::new("last-words", vec![7; bytes]).retain();
        match connect(&broker, OWN, ConnectOptions::v5("mortal").will(will)).await {
            Ok(client) if is_admitted => client.disconnect().await?,
            Err(error) if !is_admitted => ensure!(error.to_string().contains("QuotaExceeded"), "{error}"),
            other => bail!("a will of {bytes} bytes: {:?}", other.err()),
        }
    }
    let mut neighbour = connect(&broker, OTHERS[0], ConnectOptions::v5("sender")).await?;
    ensure!(!neighbour.publish(file("state").retain()).await?.is_error());

    let mut device = absent().await?;
    for _ in 0..accepted {
        device.receive().await?;
    }
    let queued = || Ok::<_, anyhow::Error>(operator.get("/api/v1/tenants/acme")?["queued"]["bytes"].clone());
    wait_for(async || queued().is_ok_and(|bytes| bytes == 0), LIMIT).await?;
    operator.post(
        "/api/v1/streams",
        &json!({"name": "acme/log", "filters": ["acme/log"]}),
    )?;
    let accepted = fill(&mut client, "log").await?;
    ensure!(
        (55..=64).contains(&accepted),
        "{accepted} KB were stored in its stream"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn receipts_count_like_the_messages_that_cause_them() -> Result<()> {
    let (broker, operator, customer) = start_with("receipts = ['+/commands/#']", QUOTA)?;
    add_user(&operator, OWN)?;
    let mut back_end = connect(&broker, OWN, ConnectOptions::v5("back-end")).await?;
    overfill(&operator)?;
    let command = || Message::new("commands/nobody", "open").qos(1);
    ensure!(
        !back_end.publish(command()).await?.is_error(),
        "nobody stores its receipt"
    );
    customer.post(
        "/api/v1/streams",
        &json!({"name": "$share/app/$tenant/acme/$SYS/receipts/#"}),
    )?;
    let is_refused = async || back_end.publish(command()).await.ok() == Some(ReasonCode::QuotaExceeded);
    wait_for(is_refused, LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_without_pubrel_count_and_are_finished() -> Result<()> {
    let (broker, operator, _) = start(QUOTA)?;
    add_user(&operator, OWN)?;
    let mut viewer = connect(&broker, OWN, ConnectOptions::v5("viewer")).await?;
    viewer.subscribe("uploads", 1).await?;
    let mut camera = connect(&broker, OWN, ConnectOptions::v5("camera").persistent()).await?;
    let mut accepted = Vec::new();
    for _ in 0..20 {
        let packet_id = camera
            .send_publish(Message::new("uploads", [7; 10_000]).qos(2))
            .await?;
        let packet_id = packet_id.context("no packet id")?;
        if !camera.expect_pubrec(packet_id).await?.reason_code.is_error() {
            accepted.push(packet_id);
        }
    }
    ensure!(
        accepted.len() == 6 && stored(&operator, &["pending"])? > 60_000,
        "{accepted:?}"
    );
    for packet_id in accepted {
        let release = mqtt_codec::Acknowledgement::new(packet_id, ReasonCode::Success);
        camera.send(&mqtt_codec::Packet::PubRel(release)).await?;
        viewer.receive().await?;
    }
    wait_for(
        async || stored(&operator, &["pending"]).is_ok_and(|bytes| bytes == 0),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn wills_end_at_twice_the_quota_and_their_devices_still_connect() -> Result<()> {
    let (broker, operator, _) = start(QUOTA)?;
    add_user(&operator, OWN)?;
    for number in 0..300 {
        let will = Message::new(&format!("gone/{number}"), [7; 900]).retain();
        connect(
            &broker,
            OWN,
            ConnectOptions::v5(format!("mortal-{number}")).will(will),
        )
        .await?;
    }
    let bytes = stored(&operator, &["retained", "pending"])?;
    ensure!(
        (QUOTA_BYTES * 3 / 2..QUOTA_BYTES * 9 / 4).contains(&bytes),
        "{bytes} bytes"
    );
    let refusals = operator.get("/api/v1/refusals")?.to_string();
    ensure!(refusals.contains("tenants.stored_bytes_max"), "{refusals}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_messages_for_new_subscriptions_wait_at_twice_the_quota_and_then_arrive() -> Result<()> {
    let (broker, operator, _) = start(QUOTA)?;
    add_user(&operator, OWN)?;
    let options = || ConnectOptions::v5("hoarder").persistent();
    let mut hoarder = connect(&broker, OWN, options().receive_maximum(1)).await?;
    hoarder
        .publish(Message::new("picture", [7; 20_000]).qos(1).retain())
        .await?;
    for _ in 0..30 {
        hoarder.subscribe("picture", 1).await?;
    }
    let bytes = stored(&operator, &["queued", "retained"])?;
    ensure!(bytes < QUOTA_BYTES * 5 / 2, "{bytes} bytes");
    drop(hoarder);

    overfill(&operator)?;
    let mut viewer = connect(&broker, OWN, ConnectOptions::v5("viewer").persistent()).await?;
    viewer.subscribe("picture", 1).await?;
    viewer.receive().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn staff_above_the_quota_requeue_only_what_stores_no_more() -> Result<()> {
    let (broker, operator, customer) = start(QUOTA)?;
    drop(move_in(&broker, &operator, OWN).await?);
    overfill(&operator)?;
    let requeue = |body| customer.ask("POST", "/api/v1/streams/dead-letters/requeue", Some(&body));
    let some = json!({"name": "$queue/acme/jobs", "ids": [dead_letter(&operator, OWN)?]});
    // The last count may be from before the operator's message.
    let mut client = connect(&broker, OWN, ConnectOptions::v5("sender")).await?;
    let state = || Message::new("large", [7; 20_000]).qos(1).retain();
    ensure!(client.publish(state()).await? == ReasonCode::QuotaExceeded);
    let refused = requeue(some)?;
    ensure!(
        refused.status == 409 && refused.body.contains("stored_bytes_max"),
        "{refused:?}"
    );
    requeue(json!({"name": "$queue/acme/jobs", "all": true}))?
        .good()
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_that_staff_add_to_absent_sessions_count() -> Result<()> {
    let (broker, operator, customer) = start("subscriptions_max = 3")?;
    add_user(&operator, OWN)?;
    for name in ["a", "b"] {
        connect(&broker, OWN, ConnectOptions::v5(name).persistent())
            .await?
            .disconnect()
            .await?;
    }
    wait_for(
        async || {
            operator
                .get("/api/v1/overview")
                .is_ok_and(|all| all["totals"]["connected"] == 0)
        },
        LIMIT,
    )
    .await?;
    let subscribe = |api: &Api, client: &str, filter: &str| {
        let path = format!("/api/v1/clients/acme%2F{client}/subscriptions");
        let answer = api.ask("POST", &path, Some(&json!({"filter": format!("acme/{filter}")})))?;
        anyhow::Ok(answer.status < 300)
    };
    for (client, filter, is_added) in [
        ("a", "1", true),
        ("a", "2", true),
        ("b", "3", true),
        ("b", "4", false),
        ("a", "1", true),
    ] {
        ensure!(
            subscribe(&customer, client, filter)? == is_added,
            "{filter} for {client}"
        );
    }
    ensure!(subscribe(&operator, "b", "4")?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_stored_before_tenants_were_turned_on_counts() -> Result<()> {
    let files = tempfile::tempdir()?;
    let start = |tenants: &str| {
        Broker::start(BrokerOptions {
            config: Some(format!("[mqtt]\ndelayed_messages = true\n{tenants}\n")),
            data_dir: Some(files.path().join("data")),
            ..BrokerOptions::alone()
        })
    };
    let mut broker = start("")?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("early")).await?;
    for topic in ["acme/state", "$delayed/3600/acme/alarm", "other/state"] {
        client
            .publish(Message::new(topic, [7; 40_000]).qos(1).retain())
            .await?;
    }
    let operator = Api::at(broker.admin_addr());
    add_user(&operator, OWN)?;
    broker.stop()?;
    let broker = start(&format!("[tenants]\nfrom = ['user']\n{QUOTA}"))?;
    let operator = Api::at(broker.admin_addr());
    let mut device = connect(&broker, OWN, ConnectOptions::v5("device").persistent()).await?;
    ensure!(device.publish(Message::new("new", "x").qos(1).retain()).await? == ReasonCode::QuotaExceeded);
    ensure!((80_000..81_000).contains(&stored(&operator, &["retained", "timers"])?));
    ensure!(
        !device
            .publish(Message::new("state", "").qos(2).retain())
            .await?
            .is_error()
    );
    let new = Message::new("new", "x").qos(1).retain();
    wait_for(
        async || {
            device
                .publish(new.clone())
                .await
                .is_ok_and(|code| !code.is_error())
        },
        LIMIT,
    )
    .await
}
