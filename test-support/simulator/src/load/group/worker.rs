//! A persistent member of a group, and the ways in which its connections end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, subscription_options};
use mqtt_codec::{Packet, ProtocolVersion, Publish, QoS};
use promises::number_of;
use tokio::time::{Instant, sleep, timeout_at};

use super::ledger::{Ledger, POISON, RECEIVER};
use crate::{World, connect, connect_at_last};

/// Time for which a hanging worker takes tasks without answering.
const HANG: Duration = Duration::from_millis(800);
/// Duration of each connection of a worker that has no faults.
const SHIFT: Duration = Duration::from_secs(600);
/// Silence after which a worker pings. A reconnect would hide that the group has stalled.
const SILENCE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The Receive Maximum of MQTT 5.0 workers.
const WINDOW: u16 = 4;

/// The end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    /// The worker sends DISCONNECT.
    Disconnect,
    /// The worker closes its socket without DISCONNECT.
    Crash,
    /// The worker stops acknowledging for a while, and then crashes.
    Hang,
}

pub(super) struct Worker {
    world: Arc<World>,
    ledger: Arc<Ledger>,
    name: String,
    version: ProtocolVersion,
    is_member: bool,
    /// Packet ids of finished QoS 2 tasks that wait for PUBREL. [MQTT-4.3.3-10]
    kept: BTreeSet<u16>,
}

impl Worker {
    pub(super) fn new(
        world: &Arc<World>,
        ledger: &Arc<Ledger>,
        name: String,
        version: ProtocolVersion,
    ) -> Self {
        Self {
            world: world.clone(),
            ledger: ledger.clone(),
            name,
            version,
            is_member: false,
            kept: BTreeSet::new(),
        }
    }

    fn options(&self) -> ConnectOptions {
        let options = ConnectOptions::new(self.version, self.name.as_str()).persistent();
        match self.version {
            ProtocolVersion::V5 => options.receive_maximum(WINDOW),
            _ => options,
        }
    }

    /// Subscribes and leaves. This founds the group.
    pub(super) async fn join(&mut self) -> Result<()> {
        let mut client = connect_at_last(self.world.any_node(), self.options()).await?;
        let granted = client.subscribe(&self.ledger.filter(), 2).await?;
        ensure!(granted as u8 == 2, "granted {granted:?}");
        self.is_member = true;
        client.disconnect().await
    }

    /// Works until it is aborted. Only the poisonous task makes it crash.
    pub(super) async fn serve(mut self) {
        loop {
            // Errors are ignored, because the next connection resumes the session.
            let _ = self.work(SHIFT, Exit::Disconnect).await;
            sleep(RETRY_DELAY).await;
        }
    }

    /// Works on one connection.
    pub(super) async fn work(&mut self, stay: Duration, exit: Exit) -> Result<()> {
        let (mut client, connack) = connect(self.world.any_node(), self.options()).await?;
        if self.is_member && !connack.session_present {
            self.ledger.run.history().session_lost(&self.name);
        }
        if !self.is_member {
            let filter = self.ledger.filter();
            client
                .send_subscribe(&[(&filter, subscription_options(2))], None)
                .await?;
        }
        let end = Instant::now() + stay;
        while Instant::now() < end {
            match timeout_at(end.min(Instant::now() + SILENCE), client.receive_packet()).await {
                Ok(packet) => self.handle(&mut client, packet?).await?,
                Err(_) if Instant::now() < end => client.ping().await?,
                Err(_) => {}
            }
        }
        match exit {
            Exit::Disconnect => client.disconnect().await,
            Exit::Crash => Ok(()),
            Exit::Hang => {
                while let Ok(packet) = timeout_at(end + HANG, client.receive_packet()).await {
                    if let Packet::Publish(task) = packet? {
                        self.take(&task);
                    }
                }
                Ok(())
            }
        }
    }

    async fn handle(&mut self, client: &mut Client, packet: Packet) -> Result<()> {
        match packet {
            Packet::Publish(task) => self.finish(client, &task).await,
            Packet::PubRel(release) => {
                self.kept.remove(&release.packet_id.get());
                client.send_pubcomp(release.packet_id).await
            }
            Packet::SubAck(granted) => {
                ensure!(granted.reason_codes[0] as u8 == 2, "{granted:?}");
                self.is_member = true;
                Ok(())
            }
            other => bail!("not for a worker: {other:?}"),
        }
    }

    /// Returns the task's number. A damaged payload gets one that was never sent.
    fn take(&self, task: &Publish) -> u64 {
        let number = number_of(&task.publication.payload()).unwrap_or(u64::MAX);
        if task.qos == QoS::ExactlyOnce {
            self.ledger.reached(number, &self.name);
        }
        number
    }

    async fn finish(&mut self, client: &mut Client, task: &Publish) -> Result<()> {
        let (number, is_qos_2) = (self.take(task), task.qos == QoS::ExactlyOnce);
        ensure!(is_qos_2 || number != POISON, "the task is poisonous");
        let packet_id = task.packet_id.context("a task has QoS 0")?;
        if !is_qos_2 || self.kept.insert(packet_id.get()) {
            let topic = task.publication.topic().as_str();
            self.ledger
                .run
                .history()
                .received(RECEIVER, topic, number, task.dup);
        }
        match is_qos_2 {
            true => client.send_pubrec(packet_id).await,
            false => client.send_puback(packet_id).await,
        }
    }
}
