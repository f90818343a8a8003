//! A declared stream and a declared group that collect the same messages. One reader follows the
//! stream and disconnects now and then. Another one, and the group's first worker, come at the end.
//! Each of them gets every acknowledged message, and the readers in each publisher's order.
//! Both get more partitions meanwhile.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::proto::DeclareStream;
use harness::{ConnectOptions, Message};
use mqtt_codec::ProtocolVersion::V5;
use promises::oracle::{Broken, Promise};
use promises::{Publisher, Run, Subscriber, payload_of};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::balanced_run;
use crate::dial::at_last;
use crate::{World, connect};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time between two bursts. Each one fills a block of a partition.
const BURST_INTERVAL: Duration = Duration::from_secs(6);
/// Messages of a burst that are sent before their acknowledgements are read.
const BURST_WINDOW: usize = 30;

/// The receivers, and whether their order is promised.
const FOLLOWER: (&str, Promise) = ("follower", Promise::AtLeastOnce);
const LATECOMER: (&str, Promise) = ("latecomer", Promise::AtLeastOnce);
const WORKER: (&str, Promise) = ("night shift", Promise::OnceInGroup);

/// The names of one load, and its history.
#[derive(Clone)]
struct Log {
    world: Arc<World>,
    run: Run,
    /// The name of the stream, and the first level of its topics.
    name: String,
}

pub(super) struct Streams {
    log: Log,
    stop_publishers: watch::Sender<bool>,
    publishers: JoinSet<()>,
    stop_receivers: watch::Sender<bool>,
    receivers: JoinSet<()>,
}

impl Streams {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (run, stop_publishers) = balanced_run(world);
        let log = Log {
            world: world.clone(),
            run: run.clone(),
            name: format!("log-{name}"),
        };
        log.declare(1).await?;
        let follower = log.subscribe(FOLLOWER.0, log.stream(), None).await?;
        let (stop_receivers, stop) = watch::channel(false);
        let (mut publishers, mut receivers) = (JoinSet::new(), JoinSet::new());
        receivers.spawn(follower.run(stop));
        for qos in [1, 2] {
            let topic = log.open_topic(&format!("steady/{qos}"));
            publishers.spawn(Publisher::new(run.clone(), V5, &topic, qos).run());
        }
        publishers.spawn(log.clone().send_bursts());
        let growing = log.clone();
        receivers.spawn(async move { grow(&growing.world, [2, 4], |count| growing.declare(count)).await });
        Ok(Self {
            log,
            stop_publishers,
            publishers,
            stop_receivers,
            receivers,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.stop_publishers.send_replace(true);
        let ended = timeout(SETTLED_TIMEOUT, async {
            while self.publishers.join_next().await.is_some() {}
        });
        ended
            .await
            .context("some messages for streams were never acknowledged")?;
        let log = &self.log;
        let latecomer = log.subscribe(LATECOMER.0, log.stream(), Some("earliest")).await?;
        for receiver in [latecomer, log.subscribe(WORKER.0, log.group(), None).await?] {
            self.receivers
                .spawn(receiver.run(self.stop_receivers.subscribe()));
        }
        // `wait_until` would count this long history too often.
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        while log.run.history().missing() > 0 && Instant::now() < deadline {
            sleep(RETRY_DELAY).await;
        }
        // Positions are replicated after the acknowledgements, so QoS 1 may be repeated.
        let mut broken = log.run.history().judge();
        broken.retain(|broken| !matches!(broken, Broken::Duplicated(_)));
        ensure!(
            broken.is_empty(),
            "{} broken promises to readers of streams, first {}",
            broken.len(),
            broken[0]
        );
        Ok(())
    }
}

impl Log {
    fn stream(&self) -> String {
        format!("$stream/{}", self.name)
    }

    fn group(&self) -> String {
        format!("$share/night/{}/#", self.name)
    }

    fn client_id(&self, receiver: &str) -> String {
        format!("{receiver} of {}", self.name)
    }

    /// Returns a new topic, whose messages are promised to all receivers.
    fn open_topic(&self, levels: &str) -> String {
        let topic = format!("{}/{levels}", self.name);
        for (receiver, promise) in [FOLLOWER, LATECOMER, WORKER] {
            self.run
                .history()
                .subscribed(&self.client_id(receiver), &topic, promise);
        }
        topic
    }

    async fn declare(&self, partitions: u32) -> Result<()> {
        for (name, filters) in [
            (self.name.clone(), vec![format!("{}/#", self.name)]),
            (self.group(), Vec::new()),
        ] {
            let declaration = DeclareStream {
                filters,
                partitions: Some(partitions),
                ..DeclareStream::default()
            };
            declare(&self.world, name, declaration).await?;
        }
        Ok(())
    }

    /// Subscribes with a persistent session and leaves. Returns the client that resumes it.
    async fn subscribe(&self, receiver: &str, filter: String, offset: Option<&str>) -> Result<Subscriber> {
        let client_id = self.client_id(receiver);
        let options = ConnectOptions::v5(&client_id).persistent();
        let node = self.world.any_node();
        // A shard may still be electing its leader after the last fault.
        let (client, granted) = at_last(async || {
            let (mut client, _) = connect(node, options.clone()).await?;
            let granted = client.subscribe_from(&filter, 1, offset).await?;
            Ok((client, granted))
        })
        .await?;
        ensure!(granted as u8 == 1, "{filter}: granted {granted:?}");
        client.disconnect().await?;
        Ok(Subscriber::new(
            self.run.clone(),
            V5,
            &client_id,
            &[],
            receiver == FOLLOWER.0,
        ))
    }

    /// Each burst comes from a new client, so that all partitions get some.
    async fn send_bursts(self) {
        let mut over = self.run.over.clone();
        for burst in 0.. {
            // Every fiftieth number has a payload of 5000 bytes, and the one after it a short one.
            // So a burst exceeds a block's 512 messages, or its 128 KiB.
            let (count, remainder) = if burst % 16 == 1 { (520, 1) } else { (27, 0) };
            let numbers: Vec<u64> = (0..count).map(|index| index * 50 + remainder).collect();
            // A burst may break off. Only its acknowledged messages are promised.
            let _ = self
                .send_burst(&self.open_topic(&format!("burst/{burst}")), &numbers)
                .await;
            if timeout(BURST_INTERVAL, over.wait_for(|is_over| *is_over))
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    async fn send_burst(&self, topic: &str, numbers: &[u64]) -> Result<()> {
        let (mut client, _) = connect(self.world.any_node(), ConnectOptions::v5(topic)).await?;
        for window in numbers.chunks(BURST_WINDOW) {
            let mut sent = Vec::new();
            for &number in window {
                self.run.history().sending(topic, number);
                sent.extend(
                    client
                        .send_publish(Message::new(topic, payload_of(number)).qos(1))
                        .await?,
                );
            }
            for (packet_id, &number) in sent.into_iter().zip(window) {
                let reason = client.expect_puback(packet_id).await?.reason_code;
                ensure!((reason as u8) < 0x80, "{reason:?}");
                self.run.history().acknowledged(topic, number);
            }
        }
        client.disconnect().await
    }
}

/// Raises the partitions to these numbers, at times that depend on the seed and fall among the
/// faults.
pub(super) async fn grow<F: Future<Output = Result<()>>>(
    world: &World,
    counts: [u32; 2],
    declare: impl Fn(u32) -> F,
) {
    for count in counts {
        sleep(Duration::from_millis(2000 + world.options.seed * 1237 % 8000)).await;
        // A cluster may have too few shards, or be down for long.
        let result = declare(count).await;
        world.note(format_args!("declared {count} partitions: {result:?}"));
    }
}

/// Repeats a declaration until the cluster accepts it.
pub(super) async fn declare(world: &World, name: String, declaration: DeclareStream) -> Result<()> {
    let insist = async {
        loop {
            let (name, declaration) = (name.clone(), declaration.clone());
            let declared = world.command(world.any_node(), |cluster| async move {
                anyhow::Ok(cluster.streams().declare(&name, declaration).await?)
            });
            match declared.await.and_then(|declared| declared) {
                Ok(_) => break,
                Err(error) => world.note(format_args!("a declaration is refused: {error}")),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(SETTLED_TIMEOUT, insist)
        .await
        .with_context(|| format!("declaring {name}"))
}
