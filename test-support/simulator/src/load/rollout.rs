//! Retained configuration of more than one page. A persistent device subscribes at the start of a
//! load and leaves at once. At the end it gets all of it before its own marker, and so does a new
//! device.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::Packet;

use crate::dial::at_last;
use crate::{World, connect, connect_at_last};

/// More than a replicated queue takes in one page.
const TOPICS: usize = 260;

pub(super) struct Rollout {
    world: Arc<World>,
    root: String,
}

/// One payload is too long for the state store, and for a read without a reservation.
fn payload(number: usize) -> Vec<u8> {
    vec![number as u8; if number == 0 { 17 << 10 } else { 1 }]
}

impl Rollout {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (world, root) = (world.clone(), format!("rollout/{name}"));
        let mut publisher =
            connect_at_last(world.any_node(), ConnectOptions::v5(format!("{root} sender"))).await?;
        let mut sent = Vec::new();
        for number in 0..TOPICS {
            let message = Message::new(&format!("{root}/{number}"), payload(number));
            sent.extend(publisher.send_publish(message.qos(1).retain()).await?);
        }
        for packet_id in sent {
            let reason = publisher.expect_puback(packet_id).await?.reason_code;
            ensure!((reason as u8) < 0x80, "{reason:?}");
        }
        // The device gets no further page, because its window is full after one message.
        let options = ConnectOptions::v5(&root).persistent().receive_maximum(1);
        let mut device = connect_at_last(world.any_node(), options).await?;
        subscribe(&mut device, &root).await?;
        device.disconnect().await?;
        Ok(Self { world, root })
    }

    pub(super) async fn judge(self) -> Result<()> {
        let options = ConnectOptions::v5(&self.root);
        let mut resumed = connect_at_last(self.world.any_node(), options.clone().persistent()).await?;
        expect_all(&mut resumed, &self.root, 1)
            .await
            .context("the resumed device")?;
        let node = self.world.any_node();
        let mut new = at_last(async || {
            let (mut new, _) = connect(node, options.clone()).await?;
            subscribe(&mut new, &self.root).await.map(|()| new)
        })
        .await?;
        expect_all(&mut new, &self.root, 0)
            .await
            .context("the new device")
    }
}

async fn subscribe(device: &mut Client, root: &str) -> Result<()> {
    let reason = device.subscribe(&format!("{root}/#"), 1).await?;
    ensure!((reason as u8) < 0x80, "{reason:?}");
    Ok(())
}

async fn expect_all(device: &mut Client, root: &str, marker_qos: u8) -> Result<()> {
    let marker = format!("{root}/marker");
    device
        .send_publish(Message::new(&marker, "").qos(marker_qos))
        .await?;
    let mut missing: BTreeSet<usize> = (0..TOPICS).collect();
    loop {
        let lacks = || format!("the rollout lacks {} retained messages", missing.len());
        let Packet::Publish(publish) = device.receive_packet().await.with_context(lacks)? else {
            continue;
        };
        device.acknowledge(&publish).await?;
        if publish.publication.topic().as_str() == marker {
            ensure!(missing.is_empty(), "{} at its marker", lacks());
            return Ok(());
        }
        let topic = publish.publication.topic().as_str();
        let number = topic.rsplit('/').next().unwrap_or_default().parse()?;
        ensure!(missing.remove(&number), "{topic} came twice");
        ensure!(
            publish.retain && publish.publication.payload() == payload(number),
            "{topic} is wrong"
        );
    }
}
