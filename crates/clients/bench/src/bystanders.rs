//! A publisher and a subscriber beside a load. They exchange one QoS 1 message at a time, and
//! measure the slowest one.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use mqtt_codec::{Packet, Publication, QoS};
use mqtt_topic::TopicName;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::context::Context;

/// Time between two messages. A pause is measured too short by at most this much.
const INTERVAL: Duration = Duration::from_millis(5);
/// Time limit for one message.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Letters in the client ids of the publisher and the subscriber.
const PUBLISHER: char = 'a';
const SUBSCRIBER: char = 'b';

/// The running pair. It stays on the calling thread, so the load's connections do not delay it.
pub(crate) struct Bystanders {
    stop: oneshot::Sender<()>,
    task: JoinHandle<anyhow::Result<Duration>>,
}

impl Bystanders {
    /// Connects both clients, to different addresses if there are several.
    pub(crate) async fn start(context: &Context) -> anyhow::Result<Self> {
        let name = format!("{}/bystanders", context.root());
        let topic =
            TopicName::parse(name.as_str().into()).map_err(|error| anyhow!("check --prefix: {error}"))?;
        let subscriber = context.identity(SUBSCRIBER, 0, context.args.persistent);
        let mut subscriber = Client::connect(&context.target(0), &subscriber).await?;
        subscriber.subscribe(&[name], QoS::AtLeastOnce).await?;
        let publisher = Client::connect(&context.target(1), &context.identity(PUBLISHER, 0, false)).await?;
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(exchange(publisher, subscriber, topic, stopped));
        Ok(Self { stop, task })
    }

    /// Disconnects both clients. Returns the longest time from publishing a message until it was
    /// acknowledged and received.
    pub(crate) async fn stop(self, context: &Context) -> anyhow::Result<Duration> {
        drop(self.stop);
        let longest = self.task.await?.context("the bystanders failed")?;
        context.forget_sessions(SUBSCRIBER, 1).await;
        Ok(longest)
    }
}

async fn exchange(
    mut publisher: Client,
    mut subscriber: Client,
    topic: TopicName,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    for number in 0_u64.. {
        let publication = Publication::new(topic.clone(), Bytes::from(number.to_string()));
        let began = Instant::now();
        timeout(TIMEOUT, pass(&mut publisher, &mut subscriber, &publication))
            .await
            .with_context(|| format!("a message has not arrived within {TIMEOUT:?}"))??;
        longest = longest.max(began.elapsed());
        if stopped.try_recv() != Err(TryRecvError::Empty) {
            break;
        }
        sleep(INTERVAL).await;
    }
    publisher.disconnect().await?;
    subscriber.disconnect().await?;
    Ok(longest)
}

/// Publishes a message and receives it. Earlier ones may be repeated before it.
async fn pass(
    publisher: &mut Client,
    subscriber: &mut Client,
    publication: &Publication,
) -> anyhow::Result<()> {
    publisher.publish(publication, false).await?;
    publisher.await_puback(TIMEOUT).await?;
    loop {
        if let Packet::Publish(publish) = subscriber.receive().await? {
            subscriber.acknowledge(publish.packet_id).await?;
            if publish.publication.payload_slice() == publication.payload_slice() {
                return Ok(());
            }
        }
    }
}
