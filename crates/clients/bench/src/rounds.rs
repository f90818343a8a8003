//! The cycles that clients repeat, and the duration of their measured part.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use bytestring::ByteString;
use flotilla_client::net::{Target, unsubscribe};
use mqtt_codec::{Packet, Publication, QoS};
use mqtt_topic::TopicName;

use crate::args::{Args, Scenario};
use crate::client::{Client, Identity, first_packet_id};
use crate::context::Context;

/// Time limit for each step of a cycle.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Role letter in the client identifiers.
pub(crate) const ROLE: char = 'c';

/// Whether the clients have persistent sessions.
pub(crate) fn are_persistent(args: &Args) -> bool {
    args.persistent || args.scenario == Scenario::Takeover
}

/// A client that repeats a cycle.
pub(crate) struct Rounds {
    scenario: Scenario,
    /// One target for each address, used in turn.
    targets: Vec<Target>,
    identity: Identity,
    topic: TopicName,
    payload: Bytes,
    turn: usize,
    /// Connection of the previous cycle, if the next one reuses it or takes it over.
    client: Option<Client>,
}

impl Rounds {
    /// Creates the client with this number.
    pub(crate) fn new(context: &Context, number: usize) -> Self {
        let topic = ByteString::from(format!("{}/{number}", context.root()));
        Self {
            scenario: context.args.scenario,
            targets: (0..context.args.address.len())
                .map(|turn| context.target(number + turn))
                .collect(),
            identity: Identity {
                read_size: 1024,
                ..context.identity(ROLE, number, are_persistent(&context.args))
            },
            topic: TopicName::parse(topic).expect("--prefix was checked with the arguments"),
            payload: Bytes::from(vec![b'.'; context.args.payload]),
            turn: 0,
            client: None,
        }
    }

    /// Creates a client that changes its subscriptions beside another load.
    pub(crate) fn churning(context: &Context) -> Self {
        let mut rounds = Self::new(context, 0);
        let topic = ByteString::from(format!("{}/churn", context.root()));
        rounds.topic = TopicName::parse(topic).expect("--prefix was checked with the arguments");
        (rounds.scenario, rounds.identity.persistent) = (Scenario::Subscribe, false);
        rounds
    }

    /// Runs one cycle and returns the duration of its measured part.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Duration> {
        self.turn += 1;
        match self.scenario {
            Scenario::Takeover => self.take_over().await,
            Scenario::Subscribe => self.subscribe().await,
            _ => self.visit().await,
        }
    }

    /// Disconnects the client if it is still connected.
    pub(crate) async fn end(self) -> anyhow::Result<()> {
        match self.client {
            Some(client) => client.disconnect().await,
            None => Ok(()),
        }
    }

    /// Connects, subscribes, publishes, receives and disconnects. The whole cycle is measured.
    async fn visit(&self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        let mut client = Client::connect(&self.targets[0], &self.identity).await?;
        client
            .subscribe(&[self.topic.as_str().to_owned()], QoS::AtLeastOnce)
            .await?;
        let publication = Publication::new(self.topic.clone(), self.payload.clone());
        client.publish(&publication, false).await?;
        tokio::time::timeout(STEP_TIMEOUT, await_both(&mut client))
            .await
            .context("timeout while waiting for the message")??;
        client.disconnect().await?;
        Ok(began.elapsed())
    }

    /// Connects to the next address while the previous connection is still open. The time until
    /// CONNACK is measured.
    async fn take_over(&mut self) -> anyhow::Result<Duration> {
        let target = &self.targets[self.turn % self.targets.len()];
        let began = Instant::now();
        let client = Client::connect(target, &self.identity).await?;
        let took = began.elapsed();
        let is_resumed = client.accepted.session_present;
        let is_first = self.client.replace(client).is_none();
        ensure!(is_first || is_resumed, "the broker did not resume the session");
        Ok(took)
    }

    /// Subscribes to a new filter, and unsubscribes afterwards. The time until SUBACK is measured.
    async fn subscribe(&mut self) -> anyhow::Result<Duration> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::connect(&self.targets[0], &self.identity).await?,
        };
        let filter = format!("{}/{}", self.topic.as_str(), self.turn);
        let began = Instant::now();
        client
            .subscribe(std::slice::from_ref(&filter), QoS::AtLeastOnce)
            .await?;
        let took = began.elapsed();
        client.send(&unsubscribe(first_packet_id(), &[filter])).await?;
        match client.await_answer("UNSUBACK", STEP_TIMEOUT).await? {
            Packet::UnsubAck(_) => {}
            other => bail!("expected UNSUBACK, received {other:?}"),
        }
        self.client = Some(client);
        Ok(took)
    }
}

/// Waits for the acknowledgement and the message itself, in either order.
async fn await_both(client: &mut Client) -> anyhow::Result<()> {
    let (mut acknowledged, mut received) = (false, false);
    while !(acknowledged && received) {
        match client.receive().await? {
            Packet::PubAck(_) => acknowledged = true,
            Packet::Publish(publish) => {
                received = true;
                client.acknowledge(publish.packet_id).await?;
            }
            other => bail!("expected PUBACK or PUBLISH, received {other:?}"),
        }
    }
    Ok(())
}
