//! Drives a connection under load: one task that writes and reads packets in batches, acknowledges
//! them, and publishes as many messages as the window allows.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_client::net::{Inbox, Pings, pubrel};
use mqtt_codec::{Packet, QoS};
use tokio::sync::watch;

use crate::client::Client;
use crate::oracle::Tracker;
use crate::publisher::Publisher;
use crate::stats::Stats;
use crate::subscriber::Subscriber;

/// Stage of a run, followed by all connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Publish and receive.
    Load,
    /// Only receive, until all messages have arrived.
    Drain,
    /// Disconnect.
    Stop,
}

/// A connection with a publisher, a subscriber, or both.
#[derive(Debug)]
pub(crate) struct Driver {
    client: Client,
    stats: Arc<Stats>,
    publisher: Option<Publisher>,
    subscriber: Option<Subscriber>,
    inbox: Inbox,
    pings: Pings,
    /// Whether a message was published since the last ping was due. It replaces the next ping, as
    /// in client libraries. Otherwise all publishers would ping at once, and delay their messages.
    has_published: bool,
}

/// Result of a connection after it has ended.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Reason, if the connection ended too early.
    pub(crate) error: Option<anyhow::Error>,
    /// Trackers of the publishers that it subscribed to, in order.
    pub(crate) trackers: Vec<Tracker>,
    /// Messages that are not from this run.
    pub(crate) unexpected: u64,
    /// Times that the publisher gave up waiting for messages in flight.
    pub(crate) given_up: u64,
}

impl Driver {
    /// Takes over a connection after CONNACK and SUBACK, and runs it until `Stage::Stop` or until it
    /// fails. Its timers belong to the runtime that polls it.
    pub(crate) async fn drive(
        client: Client,
        stats: Arc<Stats>,
        publisher: Option<Publisher>,
        subscriber: Option<Subscriber>,
        stages: watch::Receiver<Stage>,
    ) -> Outcome {
        let driver = Self {
            pings: Pings::every(client.accepted.keep_alive / 2),
            has_published: false,
            inbox: Inbox::default(),
            client,
            stats,
            publisher,
            subscriber,
        };
        driver.run(stages).await
    }

    async fn run(mut self, mut stages: watch::Receiver<Stage>) -> Outcome {
        // The broker's Receive Maximum does not limit QoS 0.
        if let Some(publisher) = &mut self.publisher
            && publisher.qos != QoS::AtMostOnce
        {
            let allowed = u64::from(self.client.accepted.receive_maximum);
            publisher.window = publisher.window.min(allowed);
        }
        let error = loop {
            let stage = *stages.borrow_and_update();
            if stage == Stage::Stop {
                break None;
            }
            if let Err(error) = self.run_stage(stage, &mut stages).await {
                break Some(error);
            }
        };
        if error.is_none() {
            // The measurement is complete, so errors of the broker no longer matter here.
            let _ = tokio::time::timeout(Duration::from_secs(2), self.client.disconnect()).await;
        }
        let given_up = self.publisher.map_or(0, |publisher| publisher.given_up);
        let (trackers, unexpected) = self
            .subscriber
            .map(|subscriber| (subscriber.trackers, subscriber.unexpected))
            .unwrap_or_default();
        Outcome {
            error,
            trackers,
            unexpected,
            given_up,
        }
    }

    async fn run_stage(&mut self, stage: Stage, stages: &mut watch::Receiver<Stage>) -> anyhow::Result<()> {
        // A resumed session may have got a whole window of messages in the same read as CONNACK.
        self.receive_batch()?;
        let mut changed = pin!(stages.changed());
        poll_fn(|context| {
            // If the sender is gone, the run was aborted.
            if let Poll::Ready(result) = changed.as_mut().poll(context) {
                return Poll::Ready(result.context("the run was aborted"));
            }
            self.poll_work(stage, context)
        })
        .await
    }

    /// Works until nothing is left to do, and then waits for the socket, the publisher's window, or
    /// a timer.
    fn poll_work(&mut self, stage: Stage, context: &mut Context<'_>) -> Poll<anyhow::Result<()>> {
        loop {
            if let Poll::Ready(Err(error)) = self.client.poll_flush(context) {
                return Poll::Ready(Err(error.into()));
            }
            let mut has_worked = self.client.poll_fill(context)?.is_ready();
            if has_worked {
                self.receive_batch()?;
            }
            if let (Some(publisher), Stage::Load) = (&mut self.publisher, stage) {
                let has_published = publisher.publish(&mut self.client, &self.stats, context);
                self.has_published |= has_published;
                has_worked |= has_published;
            }
            while self.pings.poll_due(context).is_ready() {
                if std::mem::take(&mut self.has_published) {
                    self.pings.skip();
                } else {
                    self.client.queue(&self.pings.ping())?;
                }
            }
            if !has_worked && self.client.unwritten() == 0 {
                return Poll::Pending;
            }
            if !has_worked {
                // Some bytes are still unwritten. Either they are written now, or the socket is
                // full and wakes this task when it has room.
                std::task::ready!(self.client.poll_flush(context))?;
            }
        }
    }

    fn receive_batch(&mut self) -> anyhow::Result<()> {
        let now_ns = self.stats.now_ns();
        while let Some(packet) = self.client.next_packet()? {
            self.receive(packet, now_ns)?;
        }
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.report(&self.stats);
        }
        Ok(())
    }

    fn receive(&mut self, packet: Packet, now_ns: u64) -> anyhow::Result<()> {
        match packet {
            Packet::Publish(publish) => {
                let Some(subscriber) = &mut self.subscriber else {
                    bail!("a publisher received an unexpected message: {publish:?}")
                };
                if !self.inbox.is_repeated(&publish) {
                    subscriber.receive(publish.publication.payload_slice(), now_ns);
                }
                if let Some(ack) = self.inbox.accept(&publish) {
                    self.client.queue(&ack)?;
                }
            }
            Packet::PubRel(release) => self.client.queue(&self.inbox.release(release.packet_id))?,
            Packet::PubRec(ack) if !ack.reason_code.is_error() => {
                self.client.queue(&pubrel(ack.packet_id))?
            }
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => {
                if let Some(publisher) = &self.publisher {
                    publisher.acknowledged(ack.packet_id);
                }
            }
            Packet::Disconnect(disconnect) => {
                bail!("the broker disconnected the client: {:?}", disconnect.reason_code)
            }
            _ => {}
        }
        Ok(())
    }
}
