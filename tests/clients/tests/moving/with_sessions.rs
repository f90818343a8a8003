//! The move with sessions: stop mosquitto under load, import its database, restore, and reconnect.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, ctl, program, wait_for};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::device::Device;
use super::{STEP_LIMIT, expect_retained, publish_retained};
use crate::support::{OldBroker, output_within};

const DEVICES: usize = 1000;
const PUBLISHERS: usize = 4;
/// Mosquitto stops once it has acknowledged this many messages.
const MESSAGES: usize = 4 * DEVICES;
/// Devices that reconnect at the same time.
const BATCH: usize = 100;
/// Number of a message whose publisher holds back the PUBREL.
const HELD: usize = usize::MAX;
const ACL: &str = "topic readwrite #\nuser guest\ntopic read news\n";

/// Numbers of the messages that got a PUBACK or PUBREC.
type Acknowledged = Arc<Mutex<Vec<usize>>>;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_thousand_devices_move_under_load_and_lose_no_acknowledged_message() -> Result<()> {
    let files = TempDir::with_prefix("moving-")?;
    let folder = files.path();
    std::fs::write(folder.join("acl"), ACL)?;
    let old = OldBroker::start(folder, "guest", "allow_anonymous true\nacl_file acl").await?;
    let new = start_flotilla(folder)?;
    let mut guest = connect_guest(old.address()).await?;
    guest.subscribe("#", 1).await?;
    guest.disconnect().await?;

    let mut holder = Client::connect(old.address(), ConnectOptions::v5("holder").persistent()).await?;
    publish_retained(&mut holder).await?;
    let held = holder.send_publish(numbered(HELD).qos(2)).await?;
    holder.expect_pubrec(held.context("no packet id")?).await?;
    let (devices, _silent) = start_devices(old.address()).await?;
    let mut acknowledged = stop_under_load(old).await?;
    acknowledged.push(HELD);

    import(folder)?;
    let restore = format!("restore '{}/new/backup.jsonl'", folder.display());
    ctl(new.admin_addr(), &restore, "")?;

    // One more message for each device shows that its subscription has moved.
    let mut publisher = Client::connect(new.mqtt_addr(), ConnectOptions::v5("later")).await?;
    let later: Vec<usize> = (HELD - DEVICES..HELD).collect();
    for batch in later.chunks(BATCH) {
        let messages = batch.iter().map(|number| numbered(*number).qos(1));
        publisher.publish_pipelined(messages).await?;
    }
    acknowledged.extend(later);
    publisher.publish(Message::new("news", "moved").qos(1)).await?;
    expect_retained(publisher).await?;
    reconnect(devices.join_all().await, new.mqtt_addr(), &acknowledged).await?;

    // The import queues the held message for `#`, but the guest may not read it.
    let first = connect_guest(new.mqtt_addr()).await?.receive().await?;
    assert_eq!(first.publication.payload_slice(), b"moved");
    Ok(())
}

/// Starts Flotilla with mosquitto's users and rules.
fn start_flotilla(folder: &Path) -> Result<Broker> {
    let folder = folder.display();
    Broker::with_config(format!(
        "[[listeners]]\nname = 'mqtt'\nbind = '127.0.0.1:0'\nallow_anonymous = true\n\
         [auth]\npassword_file = '{folder}/passwd'\nwide_subscriptions = 'filter'\n\
         [access]\nmosquitto_acl = '{folder}/acl'\n[cluster]\nawait_restore = true\n"
    ))
}

async fn connect_guest(address: SocketAddr) -> Result<Client> {
    let options = ConnectOptions::v5("guest").credentials("guest", OldBroker::PASSWORD.as_bytes());
    Client::connect(address, options.persistent()).await
}

fn numbered(number: usize) -> Message {
    Message::new(&format!("devices/{}", number % DEVICES), number.to_be_bytes())
}

/// Subscribes all devices, and keeps a tenth online. Also returns the connections that never answer.
async fn start_devices(address: SocketAddr) -> Result<(JoinSet<Device>, Vec<Client>)> {
    let mut devices = JoinSet::new();
    let mut silent = Vec::new();
    for index in 0..DEVICES {
        let mut device = Device::new(index);
        let mut client = device.connect(address).await?;
        client.subscribe(&format!("devices/{index}"), 2).await?;
        if index < DEVICES * 9 / 10 {
            client.disconnect().await?;
            devices.spawn(async { device });
        } else if index % 5 == 1 {
            silent.push(client);
            devices.spawn(async { device });
        } else {
            device.ignores_pubrel = index % 5 == 2;
            devices.spawn(device.listen(client));
        }
    }
    Ok((devices, silent))
}

/// Stops mosquitto while publishers send. Returns the numbers of the acknowledged messages.
async fn stop_under_load(old: OldBroker) -> Result<Vec<usize>> {
    let acknowledged = Acknowledged::default();
    let mut publishers = JoinSet::new();
    for index in 0..PUBLISHERS {
        publishers.spawn(publish_until_closed(
            old.address(),
            index,
            Arc::clone(&acknowledged),
        ));
    }
    let loaded = wait_for(
        async || acknowledged.lock().unwrap().len() >= MESSAGES,
        STEP_LIMIT,
    )
    .await;
    let ended = publishers.try_join_next();
    ensure!(ended.is_none(), "a publisher ended early: {ended:?}");
    loaded?;
    old.stop().await?;
    publishers.join_all().await;
    Ok(acknowledged.lock().unwrap().clone())
}

/// Publishes to every fourth device, which gets QoS 1 and 2 in turn.
async fn publish_until_closed(address: SocketAddr, index: usize, acknowledged: Acknowledged) -> Result<()> {
    let options = ConnectOptions::v311(format!("publisher-{index}")).persistent();
    let mut client = Client::connect(address, options).await?;
    let mut number = index;
    loop {
        if (number + number / DEVICES).is_multiple_of(2) {
            client.publish(numbered(number).qos(1)).await?;
            acknowledged.lock().unwrap().push(number);
        } else {
            let id = client.send_publish(numbered(number).qos(2)).await?;
            let id = id.context("no packet id")?;
            client.expect_pubrec(id).await?;
            acknowledged.lock().unwrap().push(number);
            client.send_pubrel(id).await?;
            client.expect_pubcomp(id).await?;
        }
        number += PUBLISHERS;
    }
}

/// Imports the database, which succeeds only with the flag for unfinished exchanges.
fn import(folder: &Path) -> Result<()> {
    let mut command = Command::new(program()?);
    command.current_dir(folder);
    command.args(["import", "mosquitto", "--db", "mosquitto.db", "--out", "new"]);
    let refused = output_within(&mut command, STEP_LIMIT)?;
    ensure!(refused.status.code() == Some(2), "{refused:?}");
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("holder"),
        "{refused:?}"
    );
    ensure!(!folder.join("new/backup.jsonl").exists());
    let imported = output_within(command.arg("--unfinished-qos2"), STEP_LIMIT)?;
    ensure!(imported.status.success(), "{imported:?}");
    Ok(())
}

/// Expects each device to get those of its acknowledged messages that it does not have yet.
async fn reconnect(devices: Vec<Device>, address: SocketAddr, acknowledged: &[usize]) -> Result<()> {
    let mut expected = vec![BTreeSet::new(); DEVICES];
    for number in acknowledged {
        expected[number % DEVICES].insert(*number);
    }
    let mut running = JoinSet::new();
    for device in devices {
        let own = std::mem::take(&mut expected[device.index]);
        running.spawn(device.catch_up(address, own));
        if running.len() == BATCH {
            running.join_next().await.unwrap()??;
        }
    }
    running.join_all().await.into_iter().collect()
}
