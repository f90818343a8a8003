//! Commands whose final receipts are pending. They are stored since version 0.3.0.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, Message};
use serde_json::Value;

use crate::support::additions::{connect_to_last, ctl};
use crate::support::contents::{Away, SOON, kept, publish, wait_until_away};
use crate::support::examples::BATCHES;

/// The group that collects all receipts.
const GROUP: &str = "$share/app/$SYS/receipts/#";
/// A device that was away when its command was published.
const QUEUED: &str = "queued";
/// A device that has left without acknowledging its command.
const SENT: &str = "sent";
/// An absent device whose command expires in a downtime of two hours.
const EXPIRING: &str = "expiring";

/// A subscriber to receipts, which may arrive in any order, and twice.
struct ReceiptReader {
    client: Client,
    by_topic: BTreeMap<String, Value>,
}

impl ReceiptReader {
    async fn subscribe(cluster: &Cluster, filter: &str) -> Result<Self> {
        let mut client = connect_to_last(cluster, "receipts").await?;
        let reason = client.subscribe(filter, 1).await?;
        ensure!((reason as u8) < 0x80, "{filter}: {reason:?}");
        Ok(Self {
            client,
            by_topic: BTreeMap::new(),
        })
    }

    /// Waits for a receipt, and checks that it describes the device's command.
    async fn expect(&mut self, event: &str, device: &str) -> Result<Value> {
        let wanted = format!("$SYS/receipts/{event}/{}", topic(device));
        while !self.by_topic.contains_key(&wanted) {
            let received = self.client.receive().await;
            let publication = received
                .with_context(|| format!("no {wanted} in {:?}", self.by_topic))?
                .publication;
            let receipt = serde_json::from_slice(&publication.payload())?;
            self.by_topic.insert(publication.topic().to_string(), receipt);
        }
        let receipt = &self.by_topic[&wanted];
        ensure!(
            receipt["receiver"] == device
                && receipt["publisher"] == "app"
                && receipt["correlation_data"] == device
                && receipt["user_properties"]["order"] == "7",
            "{receipt}"
        );
        Ok(receipt.clone())
    }
}

fn topic(device: &str) -> String {
    format!("commands/{device}")
}

fn command(device: &str) -> Message {
    Message::new(&topic(device), "open")
        .qos(1)
        .correlation_data(device.as_bytes())
        .user_property("order", "7")
}

/// Leaves a command for each device, and their `waiting` receipts in the group's backlog.
pub(crate) async fn write(cluster: &Cluster, batch: &str) -> Result<()> {
    ctl(cluster, &format!("shares declare {GROUP}"))?;
    let mut receipts = ReceiptReader::subscribe(cluster, "$SYS/receipts/#").await?;
    let mut app = connect_to_last(cluster, "app").await?;
    for kind in [QUEUED, SENT, EXPIRING] {
        let name = format!("{batch}-{kind}");
        let mut device = Client::connect(cluster.mqtt_addr(0), kept(&name)).await?;
        device.subscribe(&topic(&name), 2).await?;
        if kind == SENT {
            publish(&mut app, command(&name)).await?;
            device.expect_publish().await?;
        }
        device.disconnect().await?;
        wait_until_away(cluster, &name).await?;
        if kind == QUEUED {
            publish(&mut app, command(&name).qos(2)).await?;
        } else if kind == EXPIRING {
            publish(&mut app, command(&name).expiry(SOON)).await?;
        }
        receipts.expect("waiting", &name).await?;
    }
    receipts.client.disconnect().await
}

/// Each command ends with one receipt, which has the id that the older version has reported.
pub(crate) async fn check(cluster: &Cluster, away: Away) -> Result<()> {
    let mut receipts = ReceiptReader::subscribe(cluster, GROUP).await?;
    for batch in BATCHES {
        for kind in [QUEUED, SENT, EXPIRING] {
            let name = format!("{batch}-{kind}");
            // A `waiting` expires with its command, unless version 0.3.0 has written it.
            let may_have_expired = kind == EXPIRING && matches!(away, Away::Unknown | Away::TwoHours);
            let waiting_topic = format!("$SYS/receipts/waiting/{}", topic(&name));
            if !may_have_expired {
                receipts.expect("waiting", &name).await?;
            }
            let mut device = Client::connect(cluster.mqtt_addr(0), kept(&name)).await?;
            let last = match (kind, away) {
                (EXPIRING, Away::Unknown) => continue,
                (EXPIRING, Away::TwoHours) => {
                    let dropped = receipts.expect("dropped", &name).await?;
                    ensure!(dropped["reason"] == "expired", "{dropped}");
                    dropped
                }
                _ => {
                    let waiting = &receipts.by_topic[&waiting_topic];
                    receive_command(&mut device, &waiting["id"], kind == SENT).await?;
                    receipts.expect("delivered", &name).await?
                }
            };
            if !receipts.by_topic.contains_key(&waiting_topic) {
                continue;
            }
            let waiting = receipts.expect("waiting", &name).await?;
            ensure!(last["id"] == waiting["id"], "{last} follows {waiting}");
            let events = receipts
                .by_topic
                .values()
                .filter(|receipt| receipt["receiver"] == name);
            ensure!(events.count() == 2, "{name}: {:?}", receipts.by_topic);
        }
    }
    Ok(())
}

async fn receive_command(device: &mut Client, id: &Value, is_repeated: bool) -> Result<()> {
    let command = device.receive().await?;
    let properties = command.publication.properties().user_properties;
    let has_id = properties
        .iter()
        .any(|(name, value)| &**name == "receipt-id" && id.as_str() == Some(value));
    ensure!(
        has_id && command.dup == is_repeated && command.publication.payload() == "open",
        "expected {id}, got {command:?}"
    );
    Ok(())
}
