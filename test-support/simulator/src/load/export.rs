//! An integration that every node has. Its target is away now and then, rejects some messages, and
//! fails others for ever. It gets every other acknowledged message, in each publisher's order.
//! Some messages reach it through a second integration, which republishes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use broker::config::{Integration, IntegrationKind};
use cluster::proto::DeclareStream;
use futures_util::future::BoxFuture;
use integrations::{Definition, Failure, Kind, Message, Outcome, Target};
use mqtt_codec::ProtocolVersion::V5;
use parking_lot::Mutex;
use promises::oracle::{Broken, Promise};
use promises::{Publisher, Run, number_of};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{balanced_run, streams};
use crate::World;

const NAME: &str = "warehouse";
/// The integration that republishes, and the first level of the topics that devices send to it.
const RELAY: &str = "relay";
const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(200);
const LATENCY: Duration = Duration::from_millis(20);
/// The target is away for the first part of each period.
const PERIOD_MS: u64 = 9000;
const OUTAGE_MS: u64 = 2000;
/// The last topic level of the messages that it rejects.
const REJECTED: &str = "rejected";
/// The same for those that it throttles for ever. They must not hold up other publishers.
const THROTTLED: &str = "throttled";
/// The same for a publisher whose messages with some numbers always fail, without a clear answer.
const MIXED: &str = "mixed";
const POISON_INTERVAL: u64 = 16;

/// The target, which outlives all nodes.
pub(crate) struct Warehouse {
    pub(crate) elapsed_ms: Arc<AtomicU64>,
    /// Fault injection: it confirms messages during an outage.
    pub(crate) lies: bool,
    /// Topics and numbers, in the order of their arrival.
    pub(crate) rows: Mutex<Vec<(String, u64)>>,
}

struct Connection(Arc<Warehouse>);

impl Warehouse {
    pub(crate) fn definitions(self: &Arc<Self>) -> Vec<Definition> {
        // The second filter matches the republished messages, which invites a loop.
        let relay = Integration {
            kind: Some(IntegrationKind::Republish),
            from: vec![format!("{RELAY}/#"), format!("{NAME}/+/from-{RELAY}")],
            topic: Some(format!("{NAME}/${{topic[1]}}/from-${{topic[0]}}")),
            ..Integration::default()
        };
        let mut definitions = Definition::read_all(&[(RELAY.to_owned(), relay)].into()).expect("it is valid");
        definitions.push(self.definition());
        definitions
    }

    fn definition(self: &Arc<Self>) -> Definition {
        let entry = Integration {
            from: vec![format!("{NAME}/#")],
            partitions: 1,
            ..Integration::default()
        };
        let warehouse = Arc::clone(self);
        Definition::with_target(
            NAME,
            &entry,
            Box::new(move || Box::new(Connection(Arc::clone(&warehouse)))),
        )
    }
}

fn is_poison(topic: &str, number: u64) -> bool {
    topic.ends_with(MIXED) && number % POISON_INTERVAL == 1
}

fn fault_of((topic, number): &(String, u64)) -> Option<Kind> {
    match topic.rsplit('/').next() {
        Some(REJECTED) => Some(Kind::Permanent),
        Some(THROTTLED) => Some(Kind::Busy),
        _ => is_poison(topic, *number).then_some(Kind::RetryableError),
    }
}

impl Target for Connection {
    fn batch_max(&self) -> usize {
        50
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let is_away = self.0.elapsed_ms.load(Relaxed) % PERIOD_MS < OUTAGE_MS;
            let rows = batch.iter().map(|message| &message.publication);
            let rows: Vec<_> = rows
                .map(|stored| {
                    (
                        stored.topic.clone(),
                        number_of(&stored.payload).unwrap_or(u64::MAX),
                    )
                })
                .collect();
            let outcome = match rows.iter().find_map(fault_of) {
                _ if is_away && self.0.lies => Outcome::Done,
                _ if is_away => Failure::new(Kind::Unavailable, "away").into(),
                Some(kind) if batch.len() == 1 => {
                    // The history counts the attempt, since the message can never arrive.
                    if kind == Kind::RetryableError {
                        self.0.rows.lock().extend(rows);
                    }
                    Failure::new(kind, "no").into()
                }
                Some(_) => Failure::new(Kind::Split, "no").into(),
                None => {
                    self.0.rows.lock().extend(rows);
                    Outcome::Done
                }
            };
            sleep(LATENCY).await;
            vec![outcome; batch.len()]
        })
    }
}

async fn add_partitions(world: Arc<World>) {
    let declare = |count| {
        let declaration = DeclareStream {
            filters: vec![format!("{NAME}/#")],
            partitions: Some(count),
            ..DeclareStream::default()
        };
        streams::declare(&world, format!("$integration/{NAME}"), declaration)
    };
    streams::grow(&world, [2, 4], declare).await;
}

pub(super) struct Export {
    world: Arc<World>,
    run: Run,
    /// The start of this load's topics.
    prefix: String,
    /// The topic of the messages that are republished.
    relayed: String,
    stop: watch::Sender<bool>,
    publishers: JoinSet<()>,
    _growing: JoinSet<()>,
}

impl Export {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let has_stream = |node| {
            world.cluster(node).is_some_and(|cluster| {
                let is_declared = |name| cluster.streams().find(&format!("$integration/{name}")).is_some();
                is_declared(NAME) && is_declared(RELAY)
            })
        };
        let declared = async {
            while !world.installed().into_iter().all(has_stream) {
                sleep(LOOK).await;
            }
        };
        timeout(SETTLED_TIMEOUT, declared)
            .await
            .context("the integration was not declared")?;
        let ((run, stop), prefix, mut publishers) =
            (balanced_run(world), format!("{NAME}/{name}/"), JoinSet::new());
        for qos in [1, 2] {
            let topic = format!("{prefix}{qos}");
            run.history().subscribed(NAME, &topic, Promise::AtLeastOnce);
            publishers.spawn(Publisher::new(run.clone(), V5, &topic, qos).run());
        }
        let relayed = format!("{RELAY}/{name}");
        let slower = Run {
            pause: run.pause * 3,
            ..run.clone()
        };
        run.history().subscribed(NAME, &relayed, Promise::AtLeastOnce);
        publishers.spawn(Publisher::new(slower, V5, &relayed, 1).run());
        let seldom = Run {
            pause: run.pause * 10,
            ..run.clone()
        };
        run.history()
            .subscribed(NAME, &format!("{prefix}{MIXED}"), Promise::AtLeastOnce);
        for kind in [REJECTED, THROTTLED, MIXED] {
            publishers.spawn(Publisher::new(seldom.clone(), V5, &format!("{prefix}{kind}"), 1).run());
        }
        let mut growing = JoinSet::new();
        growing.spawn(add_partitions(world.clone()));
        Ok(Self {
            _growing: growing,
            world: world.clone(),
            run,
            prefix,
            relayed,
            stop,
            publishers,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.stop.send_replace(true);
        let ended = timeout(SETTLED_TIMEOUT, async {
            while self.publishers.join_next().await.is_some() {}
        });
        ended
            .await
            .context("some messages for the integration were never acknowledged")?;
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        while self.take_rows()? > 0 && Instant::now() < deadline {
            sleep(LOOK).await;
        }
        let mut broken = self.run.history().judge();
        broken.retain(|broken| !matches!(broken, Broken::Duplicated(_)));
        ensure!(
            broken.is_empty(),
            "{} broken promises to the integration's target, first {}",
            broken.len(),
            broken[0]
        );
        Ok(())
    }

    /// Moves the target's rows into the history. Returns the number of missing messages.
    fn take_rows(&self) -> Result<usize> {
        let (rows, mut history) = (
            std::mem::take(&mut *self.world.warehouse.rows.lock()),
            self.run.history(),
        );
        for (topic, number) in rows
            .into_iter()
            .filter(|(topic, _)| topic.starts_with(&self.prefix))
        {
            let original = match topic[self.prefix.len()..].strip_prefix("from-") {
                None => &topic,
                Some(RELAY) => &self.relayed,
                Some(_) => bail!("message {number} was republished in a loop"),
            };
            history.received(NAME, original, number, true);
        }
        Ok(history.missing())
    }
}
