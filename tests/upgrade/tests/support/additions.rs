//! The contents that version 0.2.0 has added to those of `contents`: streams, backlogs, dead
//! letters, route patterns, and stored users, rules and bans.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::Value;
use tokio::task::block_in_place;

use crate::support::contents::{MOMENT, WITHIN, kept, publish, restart_all};
use crate::support::webhook::Webhook;

/// The readings that are in segments. A block is sealed at 512 messages.
const EARLY: Range<usize> = 0..600;
/// The readings that a killed node has only in its log.
const LATE: Range<usize> = 600..650;
/// Readings that the group has finished.
const FINISHED: usize = 10;
pub(crate) const GROUP: &str = "$share/ingest/meters/#";
const FAULTY_GROUP: &str = "$share/faulty/faults";
/// A cluster finds a pattern in 64 filters.
const DEVICES: usize = 70;
const RULES: [&str; 3] = [
    "allow all house/# group=family",
    "deny all house/#",
    "allow all #",
];
const PASSWORD: &str = "secret";

/// Options of a cluster that has an integration, and admits anonymous clients beside its users.
pub(crate) fn options_for_additions(webhook: &Webhook) -> ClusterOptions {
    let anonymous = "FLOTILLA__LISTENERS__MQTT__ALLOW_ANONYMOUS";
    ClusterOptions {
        config: format!(
            "[integrations.billing]\nkind = 'http'\nfrom = ['meters/#']\nformat = 'raw'\nurl = 'http://{}/'\n",
            webhook.address
        ),
        env: vec![(anonymous.to_owned(), "true".to_owned())],
        ..ClusterOptions::default()
    }
}

/// Stores the additions. The restarts here and in `write` move their messages to segments.
pub(crate) async fn write_additions(cluster: &mut Cluster) -> Result<()> {
    write_access(cluster)?;
    ctl(cluster, "integrations pause billing")?;
    ctl(cluster, "streams declare readings meters/# --keep-for 3650d")?;
    ctl(cluster, &format!("shares declare {GROUP}"))?;
    write_readings(cluster, EARLY).await?;
    finish_first_readings(cluster).await?;
    write_dead_letter(cluster).await?;
    write_devices(cluster).await?;
    restart_all(cluster)
}

/// Stores the last messages of the streams. Call it after `write`.
pub(crate) async fn write_late_additions(cluster: &Cluster) -> Result<()> {
    write_readings(cluster, LATE).await
}

fn write_access(cluster: &Cluster) -> Result<()> {
    ctl(cluster, "rules add 'allow subscribe $SYS/receipts/#'")?;
    ctl(cluster, &format!("rules add '{}' '{}'", RULES[1], RULES[2]))?;
    ctl(cluster, &format!("rules add --before 1 '{}'", RULES[0]))?;
    ctl(cluster, "users add anna --group family")?;
    ctl(cluster, "users add bert")?;
    ctl(cluster, "users add emil")?;
    ctl(cluster, "bans add --user emil").map(drop)
}

async fn write_readings(cluster: &Cluster, numbers: Range<usize>) -> Result<()> {
    let mut meter = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("meter")).await?;
    for number in numbers {
        publish(&mut meter, Message::new("meters/1", number.to_string()).qos(1)).await?;
    }
    meter.disconnect().await
}

async fn finish_first_readings(cluster: &Cluster) -> Result<()> {
    let options = ConnectOptions::v5("ingest").receive_maximum(1);
    let mut worker = Client::connect(cluster.mqtt_addr(0), options).await?;
    worker.subscribe(GROUP, 1).await?;
    expect_numbers(&mut worker, 0..FINISHED).await?;
    worker.expect_publish().await?;
    worker.disconnect().await?;
    let backlog = format!("\"backlog\":{},", EARLY.end - FINISHED);
    let is_committed = async || streams(cluster).contains(&backlog);
    wait_for(is_committed, WITHIN)
        .await
        .with_context(|| streams(cluster))
}

/// A worker crashes on a message until that is a dead letter.
async fn write_dead_letter(cluster: &Cluster) -> Result<()> {
    ctl(
        cluster,
        &format!("shares declare {FAULTY_GROUP} --deliveries-max 3"),
    )?;
    let mut writer = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("writer")).await?;
    publish(&mut writer, Message::new("faults", "not a number").qos(1)).await?;
    for attempt in 0..3 {
        let options = ConnectOptions::v5(format!("crashes {attempt}"));
        let mut worker = Client::connect(cluster.mqtt_addr(0), options).await?;
        worker.subscribe(FAULTY_GROUP, 1).await?;
        worker.expect_publish().await?;
    }
    let is_dead = async || streams(cluster).contains("\"dead_letters\":1,");
    wait_for(is_dead, WITHIN).await.with_context(|| streams(cluster))
}

async fn write_devices(cluster: &Cluster) -> Result<()> {
    for number in 0..DEVICES {
        let mut device = connect_device(cluster, number).await?;
        device.subscribe(&command_topic(number), 1).await?;
        device.disconnect().await?;
    }
    let is_found = async || has_pattern(cluster);
    wait_for(is_found, WITHIN)
        .await
        .context("no route pattern was found")
}

/// Checks all additions. The integration delivers its backlog to `webhook`.
pub(crate) async fn check_additions(cluster: &Cluster, webhook: &Webhook) -> Result<()> {
    // First, because the cluster would soon find a lost pattern again.
    ensure!(has_pattern(cluster), "the route pattern is missing");
    check_devices(cluster).await.context("keyed routes")?;
    check_access(cluster).await.context("users, rules and bans")?;
    check_stream(cluster).await.context("a stream")?;
    check_group(cluster).await.context("a declared group")?;
    check_repeated_declaration(cluster).await?;
    check_dead_letter(cluster).await.context("a dead letter")?;
    check_integration(cluster, webhook)
        .await
        .context("an integration")
}

async fn check_devices(cluster: &Cluster) -> Result<()> {
    let mut writer = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("writer")).await?;
    for number in 0..DEVICES {
        let command = Message::new(&command_topic(number), number.to_string());
        publish(&mut writer, command.qos(1)).await?;
        let mut device = connect_device(cluster, number).await?;
        expect_numbers(&mut device, number..number + 1).await?;
    }
    Ok(())
}

async fn check_access(cluster: &Cluster) -> Result<()> {
    for node in cluster.all() {
        let login = async |user: &str, password: &str| {
            let mut client = Client::open(cluster.mqtt_addr(node)).await?;
            let options = ConnectOptions::v5(user).credentials(user, password.as_bytes());
            client.send_connect(options).await?;
            anyhow::Ok((client.expect_connack().await?.reason_code, client))
        };
        for (user, is_allowed) in [("anna", true), ("bert", false)] {
            let (code, mut client) = login(user, PASSWORD).await?;
            ensure!(code == ReasonCode::Success, "{user}: {code:?}");
            let code = client.publish(Message::new("house/door", "open").qos(1)).await?;
            ensure!(
                (code != ReasonCode::NotAuthorized) == is_allowed,
                "{user}: {code:?}"
            );
        }
        ensure!(login("emil", PASSWORD).await?.0 == ReasonCode::Banned);
        // Each node gets one wrong password, so that no back-off begins.
        ensure!(login("anna", "wrong").await?.0 == ReasonCode::BadUserNameOrPassword);
    }
    ctl(cluster, "rules rollback")?;
    let earlier = ctl(cluster, "rules")?;
    ensure!(
        earlier.contains(RULES[1]) && !earlier.contains(RULES[0]),
        "{earlier}"
    );
    Ok(())
}

async fn check_stream(cluster: &Cluster) -> Result<()> {
    let mut reader = connect_to_last(cluster, "replay").await?;
    reader
        .subscribe_from("$stream/readings", 1, Some("earliest"))
        .await?;
    expect_numbers(&mut reader, 0..LATE.end).await?;
    reader.expect_no_publish(MOMENT).await
}

async fn check_group(cluster: &Cluster) -> Result<()> {
    let mut worker = connect_to_last(cluster, "ingest").await?;
    worker.subscribe(GROUP, 1).await?;
    expect_numbers(&mut worker, FINISHED..LATE.end).await?;
    worker.expect_no_publish(MOMENT).await
}

/// A repeated declaration does not switch on `raise_qos_0`, which is the default since protocol 5.
async fn check_repeated_declaration(cluster: &Cluster) -> Result<()> {
    let has_protocol_5 = async || ctl(cluster, "shares declare $queue/new --raise-qos-0 true").is_ok();
    wait_for(has_protocol_5, WITHIN).await?;
    ctl(cluster, &format!("shares declare {GROUP}"))?;
    ensure!(!raises_qos_0(cluster, GROUP)?, "{}", streams(cluster));
    ctl(cluster, "shares delete $queue/new").map(drop)
}

async fn check_dead_letter(cluster: &Cluster) -> Result<()> {
    let letters = dead_letters(cluster, FAULTY_GROUP)?;
    let is_listed =
        matches!(&letters[..], [letter] if letter["topic"] == "faults" && letter["deliveries"] == 3);
    ensure!(is_listed, "{letters:?}");
    let mut worker = connect_to_last(cluster, "mended").await?;
    worker.subscribe(FAULTY_GROUP, 1).await?;
    worker.expect_no_publish(MOMENT).await?;
    ctl(
        cluster,
        &format!("shares dead-letters requeue {FAULTY_GROUP} --all"),
    )?;
    let requeued = worker.receive().await?;
    ensure!(requeued.publication.payload() == "not a number", "{requeued:?}");
    Ok(())
}

async fn check_integration(cluster: &Cluster, webhook: &Webhook) -> Result<()> {
    ensure!(webhook.bodies().is_empty(), "the pause was not kept");
    ctl(cluster, "integrations resume billing")?;
    let expected: Vec<String> = (0..LATE.end).map(|number| number.to_string()).collect();
    let arrived = wait_for(async || webhook.bodies() == expected, WITHIN).await;
    arrived.with_context(|| format!("{:?}", webhook.bodies()))
}

/// Receives and acknowledges messages with these numbers as payloads.
async fn expect_numbers(client: &mut Client, numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        let payload = client.receive().await?.publication.payload();
        ensure!(
            payload == number.to_string(),
            "expected {number}, got {payload:?}"
        );
    }
    Ok(())
}

pub(crate) async fn connect_to_last(cluster: &Cluster, name: &str) -> Result<Client> {
    let last = cluster.mqtt_addr(cluster.all().len() - 1);
    Client::connect(last, ConnectOptions::v5(name)).await
}

async fn connect_device(cluster: &Cluster, number: usize) -> Result<Client> {
    let address = cluster.mqtt_addr(number % cluster.all().len());
    Client::connect(address, kept(&format!("device-{number}"))).await
}

fn command_topic(device: usize) -> String {
    format!("devices/device-{device}/command")
}

/// Whether the devices' filters have their pattern. A single node needs none.
fn has_pattern(cluster: &Cluster) -> bool {
    let routes = || ctl(cluster, "routes --filter devices/").unwrap_or_default();
    cluster.all().len() == 1 || routes().contains("devices/{key}/command")
}

fn streams(cluster: &Cluster) -> String {
    block_in_place(|| cluster.admin_get(0, "/api/v1/streams")).unwrap_or_default()
}

/// Whether a group delivers its QoS 0 messages with QoS 1.
pub(crate) fn raises_qos_0(cluster: &Cluster, group: &str) -> Result<bool> {
    let shown = ctl(cluster, &format!("shares show {group}"))?;
    let line = shown.lines().find(|line| line.starts_with("raise QoS 0"));
    Ok(line.with_context(|| shown.clone())?.ends_with("yes"))
}

pub(crate) fn dead_letters(cluster: &Cluster, group: &str) -> Result<Vec<Value>> {
    list(cluster, &format!("shares dead-letters list {group}"))
}

/// The items that a command of `flotilla ctl` lists.
pub(crate) fn list(cluster: &Cluster, line: &str) -> Result<Vec<Value>> {
    let text = ctl(cluster, &format!("{line} --output json"))?;
    let page: Value = serde_json::from_str(&text)?;
    page["items"].as_array().cloned().context(text)
}

pub(crate) fn ctl(cluster: &Cluster, line: &str) -> Result<String> {
    block_in_place(|| harness::ctl(cluster.admin_addr(0), line, PASSWORD))
}
