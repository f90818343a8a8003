//! The back end, which sends commands to the first node as fast as they arrive.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use harness::{Client, Cluster, ConnectOptions, LIMIT, Message, Packet};
use serde_json::{Value, json};

use super::Way;
use super::api::Api;
use super::devices::{CONFIRMED, Devices, PLAIN};

/// Most commands that are unacknowledged, and most that have not reached their device.
const WINDOW: usize = 64;
/// Commands in a request of `Way::HttpBatch`. It sends one request at a time.
const BATCH: usize = 100;

pub(super) struct BackEnd {
    devices: Devices,
    /// Has a persistent session.
    client: Client,
    /// One HTTP connection for each place in the window.
    apis: Vec<Api>,
}

impl BackEnd {
    pub(super) async fn connect(cluster: &Cluster, devices: Devices) -> Result<Self> {
        let options = ConnectOptions::v5("back-end").persistent();
        Ok(Self {
            devices,
            client: Client::connect(cluster.mqtt_addr(0), options).await?,
            apis: (0..WINDOW).map(|_| Api::of(cluster, 0)).collect::<Result<_>>()?,
        })
    }

    /// Sends commands for this long. Returns the time until each has reached its device.
    pub(super) async fn send(&mut self, way: Way, length: Duration) -> Result<Vec<Duration>> {
        let end = Instant::now() + length;
        match way {
            Way::Qos1 | Way::Keys | Way::Qos2 | Way::RetainedQos2 => self.publish(way, end).await?,
            Way::Http | Way::HttpKeys | Way::HttpReceipt => {
                try_join_all(self.apis.iter().map(|api| self.post(api, way, end))).await?;
            }
            Way::HttpBatch => self.post(&self.apis[0], way, end).await?,
        }
        self.devices.end_run().await
    }

    /// Keeps the window full until the end, and completes all handshakes.
    async fn publish(&mut self, way: Way, end: Instant) -> Result<()> {
        let mut unanswered = 0;
        while Instant::now() < end {
            if unanswered == WINDOW {
                unanswered -= usize::from(read_answer(&mut self.client).await?);
            } else if self.devices.on_their_way() < WINDOW {
                let message = self.message(way);
                self.client.send_publish(message).await?;
                unanswered += 1;
            } else {
                // A command with QoS 2 may not be delivered before its PUBREL.
                tokio::select! {
                    packet = self.client.receive_packet() => {
                        unanswered -= usize::from(handle_answer(&mut self.client, packet?).await?);
                    }
                    waited = self.devices.wait_below(WINDOW) => waited?,
                }
            }
        }
        while unanswered > 0 {
            unanswered -= usize::from(read_answer(&mut self.client).await?);
        }
        Ok(())
    }

    fn message(&self, way: Way) -> Message {
        let (topic, payload) = self.devices.next_command(PLAIN);
        let message = Message::new(&topic, payload);
        match way {
            Way::Keys => message.qos(1).user_property("idempotency-key", &new_key()),
            Way::Qos2 => message.qos(2),
            Way::RetainedQos2 => message.qos(2).retain(),
            _ => message.qos(1),
        }
    }

    /// Sends one request after the other until the end.
    async fn post(&self, api: &Api, way: Way, end: Instant) -> Result<()> {
        while Instant::now() < end {
            self.devices.wait_below(WINDOW).await?;
            let body = if way == Way::HttpBatch {
                json!({"messages": Vec::from_iter((0..BATCH).map(|_| self.item(way)))})
            } else {
                self.item(way)
            };
            let answer: Value = serde_json::from_str(&api.publish(&body).await?)?;
            // A refused command is noticed because it never arrives.
            let is_confirmed = answer["items"][0]["receipts"]["delivered"] == 1;
            ensure!(is_confirmed || way != Way::HttpReceipt, "no receipt: {answer}");
        }
        Ok(())
    }

    /// A command in the API's JSON, whose default is QoS 1.
    fn item(&self, way: Way) -> Value {
        let level = if way == Way::HttpReceipt { CONFIRMED } else { PLAIN };
        let (topic, payload) = self.devices.next_command(level);
        let mut item = json!({"topic": topic, "payload": payload});
        match way {
            Way::HttpKeys => item["idempotency_key"] = new_key().into(),
            Way::HttpReceipt => item["wait_ms"] = (LIMIT.as_millis() as u64 / 2).into(),
            _ => {}
        }
        item
    }
}

async fn read_answer(client: &mut Client) -> Result<bool> {
    let packet = client.receive_packet().await?;
    handle_answer(client, packet).await
}

/// Continues a handshake. Returns whether it is complete.
async fn handle_answer(client: &mut Client, packet: Packet) -> Result<bool> {
    match packet {
        Packet::PubRec(answer) if !answer.reason_code.is_error() => {
            client.send_pubrel(answer.packet_id).await?;
            Ok(false)
        }
        Packet::PubAck(answer) | Packet::PubComp(answer) if !answer.reason_code.is_error() => Ok(true),
        other => bail!("a command was answered with {other:?}"),
    }
}

/// A random key, like a UUID.
fn new_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}
