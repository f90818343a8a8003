//! A device that receives numbered messages, and keeps its QoS 2 state from one broker to the next.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, Packet, PacketId, QoS};

#[derive(Debug, Default)]
pub(super) struct Device {
    pub(super) index: usize,
    /// Leaves each QoS 2 exchange unfinished.
    pub(super) ignores_pubrel: bool,
    received: BTreeSet<usize>,
    /// Packet ids that await PUBREL. A message with one of them is discarded as a repetition.
    unreleased: BTreeSet<PacketId>,
}

impl Device {
    pub(super) fn new(index: usize) -> Self {
        Self {
            index,
            ..Self::default()
        }
    }

    pub(super) async fn connect(&self, address: SocketAddr) -> Result<Client> {
        let id = format!("device-{}", self.index);
        let options = match self.index % 3 {
            0 => ConnectOptions::v311(id),
            _ => ConnectOptions::v5(id),
        };
        Client::connect(address, options.persistent().keep_alive(600)).await
    }

    /// Receives messages until the connection ends.
    pub(super) async fn listen(mut self, mut client: Client) -> Self {
        while self.answer_packet(&mut client).await.is_ok() {}
        self
    }

    /// Resumes the session, until the device has these messages and all its exchanges are finished.
    pub(super) async fn catch_up(mut self, address: SocketAddr, expected: BTreeSet<usize>) -> Result<()> {
        self.ignores_pubrel = false;
        let mut client = self.connect(address).await?;
        ensure!(client.connack().session_present, "{self:?} has no session");
        while !expected.is_subset(&self.received) || !self.unreleased.is_empty() {
            let answered = self.answer_packet(&mut client).await;
            answered.with_context(|| format!("{self:?} expects {expected:?}"))?;
        }
        client.disconnect().await
    }

    async fn answer_packet(&mut self, client: &mut Client) -> Result<()> {
        match client.receive_packet().await? {
            Packet::Publish(publish) => {
                let id = publish.packet_id.context("a message has QoS 0")?;
                let number = usize::from_be_bytes(publish.publication.payload_slice().try_into()?);
                if publish.qos == QoS::AtLeastOnce {
                    self.received.insert(number);
                    return client.send_puback(id).await;
                }
                if self.unreleased.insert(id) {
                    ensure!(self.received.insert(number), "QoS 2 message {number} came twice");
                }
                client.send_pubrec(id).await
            }
            Packet::PubRel(_) if self.ignores_pubrel => Ok(()),
            Packet::PubRel(release) => {
                self.unreleased.remove(&release.packet_id);
                client.send_pubcomp(release.packet_id).await
            }
            other => bail!("unexpected: {other:?}"),
        }
    }
}
