//! Commands through the API and `flotilla ctl`: waiting for receipts, and managing timers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl, wait_for};
use serde_json::{Value, json};

use crate::support::{Api, complained, printed};

const CONFIG: &str = "[mqtt]\nreceipts = ['doors/#']\ndelayed_messages = true\n";
const LIMIT: Duration = Duration::from_secs(20);

/// Runs `flotilla ctl`, expects an exit code and a text, and returns the output.
pub(crate) fn expect(admin: SocketAddr, line: &str, code: i32, text: &str) -> Result<String> {
    let output = harness::flotilla(admin)?
        .arg("ctl")
        .args(line.split(' '))
        .output()?;
    let said = printed(&output) + &complained(&output);
    ensure!(
        output.status.code() == Some(code) && said.contains(text),
        "{line}: {output:?}"
    );
    Ok(said)
}

pub(crate) async fn subscriber(node: SocketAddr, options: ConnectOptions, filter: &str) -> Result<Client> {
    let mut client = Client::connect(node, options.persistent()).await?;
    client.subscribe(filter, 1).await?;
    Ok(client)
}

/// The items of all pages. `path` ends with `?` or `&`.
fn all_items(admin: SocketAddr, path: &str) -> Result<Vec<Value>> {
    let mut items = Vec::new();
    let mut after = String::new();
    for _ in 0..100 {
        let page = Api::at(admin).get(&format!("/api/v1/{path}after={after}"))?;
        items.extend_from_slice(page["items"].as_array().context("items")?);
        match page["next"].as_str() {
            Some(next) => next.clone_into(&mut after),
            None => return Ok(items),
        }
    }
    anyhow::bail!("{path} has no last page")
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_waits_for_receivers_on_other_nodes() -> Result<()> {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::of(3, CONFIG))).await??;
    let admin = cluster.admin_addr(0);
    expect(
        admin,
        "publish doors/1 x --wait 20s",
        3,
        "no persistent session subscribes",
    )?;

    let mut door = subscriber(cluster.mqtt_addr(1), ConnectOptions::v5("door"), "doors/1").await?;
    let command = tokio::task::spawn_blocking(move || {
        expect(admin, "publish doors/1 x --wait 20s", 0, "door: delivered")
    });
    let properties = door.receive().await?.publication.properties().user_properties;
    let (_, id) = properties
        .iter()
        .find(|(name, _)| name == "receipt-id")
        .context("no id")?;
    ensure!(command.await??.contains(&format!("id: {id}\n")));
    ensure!(
        id.starts_with('w'),
        "the door's node cannot tell that {id} is awaited"
    );

    door.disconnect().await?;
    expect(admin, "publish doors/1 x --wait 100ms", 3, "door: still waiting")?;
    expect(
        admin,
        "publish doors/1 x --wait 100ms --output json",
        3,
        "\"waiting\": 1",
    )?;
    expect(admin, "publish doors/1 x", 0, "done\nid: ")?;

    let options = ConnectOptions::v5("tiny").maximum_packet_size(200);
    let _tiny = subscriber(cluster.mqtt_addr(2), options, "doors/2").await?;
    let line = format!("publish doors/2 {} --wait 20s", "x".repeat(300));
    expect(admin, &line, 3, "tiny: dropped (too_large)")?;

    expect(admin, "publish other x --wait 1s", 3, "mqtt.receipts")?;
    expect(admin, "publish doors/1 x --wait 1s --qos 0", 3, "QoS 0")?;
    expect(admin, "publish $delayed/9/doors/1 x --wait 1s", 3, "delayed")?;
    expect(admin, "publish doors/1 x --wait 61s", 2, "at most")?;
    for (path, wait_ms) in [("/api/v1/publish", 60_001), ("/api/v1/retained", 1)] {
        let message = json!({"topic": "doors/1", "qos": 1, "wait_ms": wait_ms});
        assert_eq!(Api::at(admin).ask("POST", path, Some(&message))?.status, 400);
    }
    Ok(())
}

#[test]
fn timers_are_listed_earliest_first_and_cancelled() -> Result<()> {
    let broker = Broker::with_config(CONFIG)?;
    let admin = broker.admin_addr();
    let api = Api::at(admin);
    // One shard gets more timers than it checks for a page, so searches have to go on.
    let many = json!({"messages": vec![json!({"topic": "$delayed/500/many", "qos": 1}); 700]});
    for _ in 0..3 {
        api.post("/api/v1/publish", &many)?;
    }
    let said = expect(admin, "publish $delayed/3000/a/3 x", 0, "timer: ")?;
    let id = said.split_whitespace().last().context("no id")?;
    ctl(
        admin,
        "publish $delayed/1000/a/1 x --user-property timer-key=k=1",
        "",
    )?;
    ctl(
        admin,
        "publish $delayed/2000/a/2 x --user-property timer-key=other",
        "",
    )?;

    let listed = all_items(admin, "timers?filter=a/%23&limit=2&")?;
    let topics: Vec<_> = listed.iter().map(|timer| timer["topic"].clone()).collect();
    assert_eq!(topics, ["a/1", "a/2", "a/3"]);
    ensure!(matches!(listed[0]["due_in_s"].as_u64(), Some(900..=1001)));
    assert_eq!(
        expect(admin, "timers list --filter a/#", 0, id)?.lines().count(),
        4
    );
    assert_eq!(ctl(admin, "timers --limit 0", "")?.lines().count(), 2104);
    assert_eq!(all_items(admin, "timers/backup?")?.len(), 2103);

    expect(admin, "timers cancel --filter many", 0, "2100 timers")?;
    expect(admin, "timers cancel --filter a/# --key k=1", 0, "1 timers")?;
    expect(admin, &format!("timers cancel {id}"), 0, "1 timers")?;
    expect(admin, &format!("timers cancel {id}"), 4, "0 timers")?;
    expect(admin, "timers cancel a/2", 1, "not a timer id")?;
    expect(admin, "timers cancel", 2, "required")?;
    expect(admin, "timers cancel --filter=", 2, "required")?;
    assert_eq!(expect(admin, "timers", 0, "a/2")?.lines().count(), 2);
    for path in ["timers?filter=a%23", "timers?after=x", "timers/backup?after=999."] {
        assert_eq!(api.ask("GET", &format!("/api/v1/{path}"), None)?.status, 400);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_whole_timers() -> Result<()> {
    let brokers = [Broker::with_config(CONFIG)?, Broker::with_config(CONFIG)?];
    let [old, new] = brokers.each_ref().map(Broker::admin_addr);
    let mut app = Client::connect(brokers[0].mqtt_addr(), ConnectOptions::v5("app")).await?;
    let alarm = Message::new("$delayed/900/alarm", [0xff, 0])
        .qos(2)
        .retain()
        .expiry(60);
    app.publish(alarm.user_property("timer-key", "k")).await?;
    // In base64, this exceeds the usual limit of a request.
    app.publish(Message::new("$delayed/900/large", vec![0; 6 << 20]).qos(1))
        .await?;
    let said = ctl(new, "restore", &ctl(old, "backup", "")?)?;
    ensure!(said.contains("2 timers set"), "{said}");

    let before = all_items(old, "timers/backup?")?;
    let after = all_items(new, "timers/backup?")?;
    let alarm = after
        .iter()
        .find(|timer| timer["key"] == "k")
        .context("no alarm")?;
    let fields = ["payload", "qos", "retain", "expiry_s", "publisher"].map(|key| &alarm[key]);
    assert_eq!(json!(fields), json!(["/wA=", 2, true, 60, "app"]));
    ensure!(alarm["properties"].is_string() && after.len() == 2);
    let again = Api::at(new).post("/api/v1/timers/backup", &json!({"items": [alarm]}))?;
    assert_eq!(again["items"][0]["outcome"], "known");
    let take_due_ms = |timer: &mut Value| timer["due_at_ms"].take().as_u64().context("no time");
    for (mut before, mut after) in before.into_iter().zip(after) {
        ensure!(take_due_ms(&mut before)?.abs_diff(take_due_ms(&mut after)?) < 1000);
        ensure!(before == after, "{} differs", before["topic"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_message_and_overdue_timer_get_receipts_after_a_restore() -> Result<()> {
    let old = Broker::with_config(CONFIG)?;
    let admin = old.admin_addr();
    subscriber(old.mqtt_addr(), ConnectOptions::v5("door"), "doors/1")
        .await?
        .disconnect()
        .await?;
    let queued = ctl(admin, "publish doors/1 open --retain", "")?;
    let delayed = ctl(admin, "publish $delayed/3/doors/1 close", "")?;
    let backup = ctl(admin, "backup", "")?;
    let new = Broker::with_config(CONFIG)?;
    wait_for(
        async || all_items(admin, "timers?").is_ok_and(|timers| timers.is_empty()),
        LIMIT,
    )
    .await?;
    let said = ctl(new.admin_addr(), "restore", &backup)?;
    ensure!(
        said.contains("0 timers set") && said.contains("1 timers left out"),
        "{said}"
    );
    ctl(new.admin_addr(), "restore --all-timers", &backup)?;
    let said = ctl(new.admin_addr(), "restore --all-timers", &backup)?;
    ensure!(
        said.contains("0 timers set, 1 pending or restored earlier"),
        "{said}"
    );

    let mut app = subscriber(
        new.mqtt_addr(),
        ConnectOptions::v5("app"),
        "$SYS/receipts/delivered/#",
    )
    .await?;
    let mut door = Client::connect(new.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    for (payload, said) in [("open", queued), ("close", delayed)] {
        assert_eq!(door.receive().await?.publication.payload(), payload.as_bytes());
        let receipt: Value = serde_json::from_slice(&app.receive().await?.publication.payload())?;
        ensure!(
            said.contains(receipt["id"].as_str().context("no id")?),
            "{said}: {receipt}"
        );
    }
    Ok(())
}

#[test]
fn restore_into_the_same_cluster_sets_timers_only_on_request() -> Result<()> {
    let broker = Broker::with_config(CONFIG)?;
    let admin = broker.admin_addr();
    let folder = tempfile::tempdir()?;
    let path = folder.path().display();
    ctl(admin, "publish $delayed/900/pump dose", "")?;
    expect(admin, &format!("backup {path}"), 0, "1 timers")?;
    ctl(admin, "timers cancel --filter pump", "")?;
    expect(
        admin,
        &format!("restore {path} --overwrite"),
        0,
        "left out the timer for \"pump\"",
    )?;
    ensure!(all_items(admin, "timers?")?.is_empty());
    expect(
        admin,
        &format!("restore {path} --overwrite --all-timers"),
        0,
        "1 timers set",
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_is_dropped_if_its_client_or_user_is_banned_when_it_is_due() -> Result<()> {
    let broker = Broker::with_config(CONFIG)?;
    let admin = broker.admin_addr();
    let mut gate = subscriber(broker.mqtt_addr(), ConnectOptions::v5("gate"), "gate").await?;
    for change in [
        "add --client guest",
        "add --user carl",
        "add --user anna",
        "remove --user anna",
    ] {
        ctl(admin, &format!("bans {change}"), "")?;
    }
    // Restored timers are due at once, so none can fire before its ban.
    for (number, client, user) in [(1, "guest", ""), (2, "phone", "carl"), (3, "phone", "anna")] {
        let timer = json!({
            "id": format!("{number:032}"), "topic": "gate", "key": "", "due_at_ms": number * 10_000,
            "delay_s": 0, "payload": "AAAA".repeat(number), "qos": 1, "retain": false,
            "publisher": client, "user": user, "owner": "",
        });
        Api::at(admin).post("/api/v1/timers/backup", &json!({"items": [timer]}))?;
    }
    assert_eq!(
        gate.receive().await?.publication.payload().len(),
        9,
        "the third timer"
    );
    expect(admin, "refusals --kind drop", 0, "guest")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_apply_to_timers_and_their_final_topics() -> Result<()> {
    let [read, write, publish] =
        ["read", "write", "publish"].map(|role| format!("{role}-0123456789abcdef0123456789ab"));
    let broker = Broker::with_config(format!(
        "{CONFIG}[admin]\nread_tokens = ['{read}']\nwrite_tokens = ['{write}']\n\
         publish_tokens = ['{publish} doors/# $delayed/#']\n"
    ))?;
    for (token, line, code, text) in [
        (&publish, "publish $delayed/900/doors/1 x", 0, "timer: "),
        (&publish, "publish $delayed/900/other x", 5, "may not publish"),
        (&publish, "timers", 5, "only permits"),
        (&read, "timers", 0, "doors/1"),
        (&read, "timers cancel --filter #", 5, "only permits reading"),
        (&write, "timers cancel --filter #", 0, "1 timers"),
    ] {
        expect(
            broker.admin_addr(),
            &format!("{line} --token {token}"),
            code,
            text,
        )?;
    }
    wait_for(async || broker.log().contains("timers cancelled"), LIMIT).await
}
