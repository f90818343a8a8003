//! The publishers and subscribers of a run: starts them, stops them, and checks every promise.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::wait_for;
use mqtt_codec::ProtocolVersion::{self, V3_1_1, V5};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::oracle::Promise;
use crate::{Publisher, RetainedWriter, Run, Subscriber};

/// Time after the load in which every message must be acknowledged and delivered.
const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which unexpected messages would arrive.
const MOMENT: Duration = Duration::from_secs(1);
/// Most broken promises in an error message.
const SHOWN_MAX: usize = 20;

/// Each subscriber: its name, its protocol version, the QoS of its subscriptions, whether it
/// disconnects now and then, and the node it first connects to.
const SUBSCRIBERS: [(&str, ProtocolVersion, u8, bool, usize); 3] = [
    ("steady", V5, 2, false, 1),
    ("sleepy", V5, 1, true, 2),
    ("sleepy and old", V3_1_1, 2, true, 0),
];
/// Node that the publisher of retained messages first connects to.
const RETAINED_NODE: usize = 1;
/// Nodes that the publishers are spread over.
const NODES: usize = 3;

/// Topic, QoS and protocol version of a publisher.
pub type Stream = (&'static str, u8, ProtocolVersion);

/// All clients of a run. They end with this value.
pub struct Clients {
    run: Run,
    stop_publishers: watch::Sender<bool>,
    stop_subscribers: watch::Sender<bool>,
    publishers: JoinSet<()>,
    subscribers: JoinSet<()>,
}

impl Clients {
    /// Starts subscribers to all streams, one publisher for each stream, and a publisher of
    /// retained messages. `run_at` returns the run with the address of a node, and
    /// `stop_publishers` sets its `over`.
    ///
    /// # Errors
    /// A subscription is not granted.
    pub async fn start(
        run_at: impl Fn(usize) -> Run,
        stop_publishers: watch::Sender<bool>,
        streams: &[Stream],
        retained: &[&str],
    ) -> Result<Self> {
        let (stop_subscribers, stop) = watch::channel(false);
        let mut subscribers = JoinSet::new();
        for (name, version, qos, sleepy, node) in SUBSCRIBERS {
            let topics: Vec<_> = streams.iter().map(|stream| subscription(stream, qos)).collect();
            let mut subscriber = Subscriber::new(run_at(node), version, name, &topics, sleepy);
            let subscribed = subscriber.subscribe().await;
            subscribed.with_context(|| format!("subscriber `{name}`"))?;
            subscribers.spawn(subscriber.run(stop.clone()));
        }
        let mut publishers = JoinSet::new();
        for (number, (topic, qos, version)) in streams.iter().enumerate() {
            publishers.spawn(Publisher::new(run_at(number % NODES), *version, topic, *qos).run());
        }
        publishers.spawn(RetainedWriter::new(run_at(RETAINED_NODE), retained).run());
        Ok(Self {
            run: run_at(0),
            stop_publishers,
            stop_subscribers,
            publishers,
            subscribers,
        })
    }

    /// The client ids of the subscribers, and of the publishers of these streams.
    pub fn ids(streams: &[Stream]) -> Vec<String> {
        let subscribers = SUBSCRIBERS.iter().map(|subscriber| subscriber.0.to_owned());
        subscribers
            .chain(streams.iter().map(|stream| Publisher::client_id(stream.0)))
            .collect()
    }

    /// The run, for its history.
    pub fn run(&self) -> &Run {
        &self.run
    }

    /// Stops all clients and checks every promise. `look_at_retained` runs while nobody publishes,
    /// and reports the retained messages to the history.
    ///
    /// # Errors
    /// A promise was broken, or a message was never acknowledged.
    pub async fn judge(mut self, look_at_retained: impl AsyncFnOnce(&Run) -> Result<()>) -> Result<()> {
        self.stop_publishers.send_replace(true);
        timeout(SETTLED_TIMEOUT, async {
            while self.publishers.join_next().await.is_some() {}
        })
        .await
        .context("some messages were never acknowledged")?;
        let arrived = wait_for(async || self.run.history().missing() == 0, SETTLED_TIMEOUT).await;
        sleep(MOMENT).await;
        self.stop_subscribers.send_replace(true);
        while self.subscribers.join_next().await.is_some() {}
        look_at_retained(&self.run).await?;
        let broken = self.run.history().judge();
        let shown: Vec<String> = broken.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
        ensure!(
            broken.is_empty(),
            "{} broken promises:\n{}",
            broken.len(),
            shown.join("\n")
        );
        let (acknowledged, _) = self.run.history().totals();
        ensure!(acknowledged > 0, "no message was acknowledged");
        arrived.context("an acknowledged message arrived too late")
    }
}

/// The subscription to a stream with this QoS, and the resulting promise.
fn subscription((topic, published, _): &Stream, subscribed: u8) -> (String, u8, Promise) {
    let promise = match subscribed.min(*published) {
        2 => Promise::ExactlyOnce,
        _ => Promise::AtLeastOnce,
    };
    ((*topic).to_owned(), subscribed, promise)
}
