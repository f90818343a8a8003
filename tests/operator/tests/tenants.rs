//! A tenant from its first day to its last, beside a neighbour that must notice nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::replies::post;
use crate::support::Api;

const LIMIT: Duration = Duration::from_secs(60);
const CONFIG: &str =
    "[mqtt]\ndelayed_messages = true\nreceipts = ['+/doors/#']\n[tenants]\nfrom = ['user']\n";
const PASSWORD: &str = "a long password";
/// The second name sorts between the first and its topics, and begins with it.
const TENANTS: [&str; 2] = ["acme", "acme-2"];

fn login(tenant: &str, options: ConnectOptions) -> ConnectOptions {
    options.credentials(&format!("{tenant}.ida"), PASSWORD.as_bytes())
}

fn show(cluster: &Cluster, tenant: &str) -> Result<Value> {
    Api::at(cluster.admin_addr(1)).get(&format!("/api/v1/tenants/{tenant}"))
}

/// Sessions, and the messages in queues, retained, in timers, and in streams and groups.
fn holdings(tenant: &Value) -> Value {
    let stored = ["queued", "retained", "timers", "streams"].map(|kind| &tenant[kind]["messages"]);
    json!([tenant["sessions"], stored])
}

async fn expect_holdings(cluster: &Cluster, tenant: &str, expected: Value) -> Result<()> {
    let has_them = async || show(cluster, tenant).is_ok_and(|shown| holdings(&shown) == expected);
    let waited = wait_for(has_them, LIMIT).await;
    waited.with_context(|| format!("{:?}", show(cluster, tenant)))
}

async fn connack(cluster: &Cluster, node: usize, options: ConnectOptions) -> Result<ReasonCode> {
    let mut client = Client::open(cluster.mqtt_addr(node)).await?;
    client.send_connect(options).await?;
    Ok(client.expect_connack().await?.reason_code)
}

/// One test, because starting five nodes takes longer than all its steps.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_billed_suspended_deleted_and_restored_without_touching_its_neighbour() -> Result<()> {
    let options = ClusterOptions::of(5, CONFIG);
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(options)).await??;
    let admin = cluster.admin_addr(0);
    // Its name is one of the tenant's, but it has the topics of all.
    ctl(admin, "streams declare acme/everybody +/doors/# +/gone", "")?;
    let mut devices = Vec::new();
    for tenant in TENANTS {
        devices.push(move_in(&cluster, tenant).await?);
        expect_holdings(&cluster, tenant, json!([2, [1, 2, 2, 2]])).await?;
    }
    usage_adds_up_over_all_nodes(&cluster)?;
    quotas_change_with_a_reload(&cluster).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("acme.jsonl").display().to_string();
    ctl(admin, &format!("backup --tenant acme {backup}"), "")?;
    let saved = std::fs::read_to_string(&backup)?;
    ensure!(
        !saved.contains("acme-2") && !saved.contains("everybody"),
        "{saved}"
    );

    ctl(admin, "tenants suspend acme --reason unpaid", "")?;
    devices[0].expect_disconnect(ReasonCode::NotAuthorized).await?;
    ensure!(connack(&cluster, 3, login("acme", ConnectOptions::v5("new"))).await? == ReasonCode::Banned);
    ensure!(show(&cluster, "acme")?["suspension"]["reason"] == "unpaid");
    expect_holdings(&cluster, "acme", json!([2, [1, 2, 2, 2]])).await?;
    ctl(admin, "tenants resume acme", "")?;
    let _with_will = device(&cluster, "acme").await?;

    let preview = ctl(admin, "tenants delete acme", "")?;
    let owned = "1 users, 2 sessions, 2 retained messages, 2 timers, and 2 streams";
    ensure!(
        preview.contains(owned) && preview.contains("`acme/everybody`"),
        "{preview}"
    );
    cluster.kill9(4);
    wait_for(
        async || ctl(admin, "tenants delete acme --yes", "").is_ok(),
        LIMIT,
    )
    .await?;
    let wills = Api::at(admin).get("/api/v1/streams/messages?name=acme/everybody&topic=acme/gone")?;
    ensure!(wills["items"] == json!([]), "{wills}");
    let left = Api::at(admin).get("/api/v1/tenants/acme/deletion")?;
    let nothing = json!({"users": 0, "sessions": 0, "retained": 0, "timers": 0, "streams": []});
    ensure!(left["removes"] == nothing, "{left}");
    expect_holdings(&cluster, "acme-2", json!([2, [1, 2, 2, 2]])).await?;
    ensure!(devices[1].publish(Message::new("alive", "").qos(1)).await? == ReasonCode::NoMatchingSubscribers);

    ctl(admin, &format!("restore --all-timers {backup}"), "")?;
    ctl(admin, "tenants resume acme", "")?;
    expect_holdings(&cluster, "acme", json!([2, [1, 2, 2, 2]])).await?;
    let mut door = Client::connect(
        cluster.mqtt_addr(2),
        login("acme", ConnectOptions::v5("door").persistent()),
    )
    .await?;
    ensure!(door.receive().await?.publication.topic().as_str() == "doors/1");
    // Its own stream was restored after the deletion, so it has its history again.
    let mut reader =
        Client::connect(cluster.mqtt_addr(2), login("acme", ConnectOptions::v5("reader"))).await?;
    reader.subscribe_from("$stream/all", 1, Some("earliest")).await?;
    reader.receive().await.map(drop)
}

/// Connects a device whose will would be retained.
async fn device(cluster: &Cluster, tenant: &str) -> Result<Client> {
    let will = Message::new("gone", "x").qos(1).retain();
    let options = ConnectOptions::v5("device").persistent().will(will);
    Client::connect(cluster.mqtt_addr(2), login(tenant, options)).await
}

/// Gives a tenant something of every kind, also on `$` topics.
async fn move_in(cluster: &Cluster, tenant: &str) -> Result<Client> {
    let admin = cluster.admin_addr(0);
    ctl(admin, &format!("users add {tenant}.ida"), PASSWORD)?;
    ctl(
        admin,
        &format!("streams declare {tenant}/all {tenant}/doors/#"),
        "",
    )?;
    ctl(
        admin,
        &format!("shares declare $share/w/$tenant/{tenant}/$thing/#"),
        "",
    )?;
    let mut door = Client::connect(
        cluster.mqtt_addr(1),
        login(tenant, ConnectOptions::v5("door").persistent()),
    )
    .await?;
    door.subscribe("doors/1", 1).await?;
    door.disconnect().await?;
    let mut device = device(cluster, tenant).await?;
    for topic in [
        "doors/1",
        "$thing/state",
        "$delayed/3600/later",
        "$delayed/3600/$thing/later",
    ] {
        let answer = device
            .publish(Message::new(topic, "12345").qos(1).retain())
            .await?;
        ensure!((answer as u8) < 0x80, "{topic}: {answer:?}");
    }
    Ok(device)
}

fn usage_adds_up_over_all_nodes(cluster: &Cluster) -> Result<()> {
    let api = Api::at(cluster.admin_addr(4));
    let first = api.get("/api/v1/tenants?limit=1")?;
    ensure!(
        first["items"][0]["published"] == json!({"messages": 4, "bytes": 20}),
        "{first}"
    );
    let after = first["next"].as_str().context("a second page")?;
    let second = api.get(&format!("/api/v1/tenants?after={after}"))?;
    ensure!(
        second["items"][0]["name"] == "acme-2" && second["next"].is_null(),
        "{second}"
    );
    let mut lines = String::new();
    for node in 0..5 {
        lines += &Api::at(cluster.admin_addr(node))
            .ask("GET", "/api/v1/metrics/tenants", None)?
            .body;
    }
    for (name, expected) in [("published_bytes_total", 20), ("connections", 1), ("sessions", 2)] {
        let series = format!("flotilla_tenant_{name}{{tenant=\"acme\"}} ");
        let values = lines
            .lines()
            .filter_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok());
        ensure!(values.sum::<u64>() == expected, "{name} in {lines}");
    }
    Ok(())
}

/// The tenant has one connection to this node already.
async fn quotas_change_with_a_reload(cluster: &Cluster) -> Result<()> {
    let file = cluster.data_dir(2).with_file_name("flotilla.toml");
    let before = std::fs::read_to_string(&file)?;
    let quota = "\n[tenants.quotas.acme]\nconnections_max = 1\n";
    for (more, expected) in [(quota, ReasonCode::QuotaExceeded), ("", ReasonCode::Success)] {
        std::fs::write(&file, format!("{before}{more}"))?;
        let reloaded = Api::at(cluster.admin_addr(2)).post("/api/v1/config/reload", &json!({}))?;
        ensure!(reloaded["needs_restart"] == json!([]), "{reloaded}");
        let third = login("acme", ConnectOptions::v5("third").session_expiry(1));
        ensure!(connack(cluster, 2, third).await? == expected);
    }
    ensure!(show(cluster, "acme")?["refusals"] == 1);
    expect_holdings(cluster, "acme", json!([2, [1, 2, 2, 2]])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_waits_for_receipts_although_another_has_taken_all_places() -> Result<()> {
    harness::raise_files_limit();
    let broker = Broker::with_config(CONFIG)?;
    let admin = broker.admin_addr();
    ctl(admin, "users add acme.ida", PASSWORD)?;
    let mut door = Client::connect(
        broker.mqtt_addr(),
        login("acme", ConnectOptions::v5("door").persistent()),
    )
    .await?;
    door.subscribe("doors/1", 1).await?;
    door.disconnect().await?;
    let message = |tenant: &str| json!({"topic": format!("{tenant}/doors/1"), "qos": 1, "wait_ms": 60_000});
    let command = |tenant| Api::at(admin).ask("POST", "/api/v1/publish", Some(&message(tenant)));
    let token = std::fs::read_to_string(broker.data_dir().join("API_TOKEN"))?;
    let header = format!("Authorization: Bearer {}\r\n", token.trim());
    let mut waiting = JoinSet::from_iter((0..4096).map(|_| post(admin, header.clone(), message("acme"))));
    let queued = || {
        Api::at(admin)
            .get("/api/v1/tenants/acme")
            .map(|acme| acme["queued"]["messages"].clone())
    };
    wait_for(async || queued().is_ok_and(|count| count == 4096), LIMIT).await?;
    ensure!(command("acme")?.status == 503);
    ensure!(command("globex")?.status == 200);
    let displaced = tokio::time::timeout(LIMIT, waiting.join_next()).await?;
    let answer = displaced.context("one has ended")???;
    ensure!(answer["items"][0]["receipts"]["waiting"] == 1, "{answer}");
    Ok(())
}
