//! Orders come from a log with offsets, and states from a remote broker over a bridge. Each topic is
//! retained, and gets a few values in a row and then no more. So an old value that comes late stays.
//!
//! An absent device collects the orders, and an operator cancels some. Each order has to end in one
//! way, under one id: queued, cancelled, or as a dead letter because it has no key.

mod log;
mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::config::{Integration, IntegrationKind};
use cluster::Cluster;
use cluster::proto::{Cancellation, CommandQuery, ReadDeadLetters};
use harness::ConnectOptions;
use integrations::Definition;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::dial::at_last;
use crate::{World, connect, connect_at_last, wait_until};
use log::{PARTITIONS, Topic};
use remote::Remote;

/// The filter of the orders, which have receipts.
pub(crate) const ORDERS: &str = "orders/#";
const VALUES_PER_TOPIC: usize = 16;
/// Every order with this remainder has no key.
const UNFIT: (usize, usize) = (VALUES_PER_TOPIC * 2, 5);
const INTERVAL: Duration = Duration::from_millis(200);
const CANCEL_INTERVAL: Duration = Duration::from_millis(700);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);

/// The systems outside of the cluster.
pub(crate) struct Upstream {
    topic: Arc<Topic>,
    remote: Arc<Remote>,
}

impl Upstream {
    pub(crate) fn new(elapsed_ms: Arc<AtomicU64>) -> Self {
        Self {
            topic: Arc::new(Topic::new(elapsed_ms)),
            remote: Arc::default(),
        }
    }

    pub(crate) fn definitions(&self) -> [Definition; 2] {
        let consumer = Integration {
            kind: Some(IntegrationKind::Kafka),
            consume: vec!["orders".to_owned()],
            topic: Some("${key}".to_owned()),
            retain: Some(true),
            ..Integration::default()
        };
        let bridge = Integration {
            kind: Some(IntegrationKind::Mqtt),
            url: "mqtt://remote".to_owned(),
            subscribe: vec!["far/#".to_owned()],
            ..Integration::default()
        };
        let remote = Arc::clone(&self.remote);
        [
            Definition::with_log("orders", &consumer, self.topic.clone()),
            Definition::with_remote("far", &bridge, Arc::new(move || remote.dial())),
        ]
        .map(|definition| definition.expect("it is valid"))
    }

    /// Waits until all that is there now has come in.
    async fn await_intake(&self, within: Duration) -> Result<()> {
        let ends = self.topic.ends();
        let end = self.remote.end();
        wait_until("the consumer makes progress", within, || {
            self.topic.has_committed(ends)
        })
        .await?;
        wait_until("the bridge makes progress", within, || {
            self.remote.acknowledged() >= end
        })
        .await
    }
}

pub(super) struct Sources {
    world: Arc<World>,
    name: u64,
    ledger: Arc<Mutex<Ledger>>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Ledger {
    /// The number of orders so far, and of states.
    count: usize,
    /// The orders whose cancellation was requested, and those for which it was confirmed.
    doubtful: BTreeSet<usize>,
    cancelled: BTreeSet<usize>,
}

fn device(name: u64) -> ConnectOptions {
    ConnectOptions::v5(format!("ordered {name}")).persistent()
}

fn is_unfit(number: usize) -> bool {
    number % UNFIT.0 == UNFIT.1
}

/// The number in a payload of this load.
fn number_in(payload: &[u8], name: u64) -> Option<usize> {
    str::from_utf8(payload)
        .ok()?
        .strip_prefix(&format!("{name} "))?
        .parse()
        .ok()
}

impl Sources {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let mut client = connect_at_last(world.any_node(), device(name)).await?;
        ensure!(!client.subscribe(&format!("orders/{name}/#"), 1).await?.is_error());
        client.disconnect().await?;
        let ledger = Arc::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(produce(world.clone(), name, Arc::clone(&ledger)));
        tasks.spawn(keep_cancelling(world.clone(), name, Arc::clone(&ledger)));
        Ok(Self {
            world: world.clone(),
            name,
            ledger,
            tasks,
        })
    }

    /// Checks that the healthy nodes take messages in. A full cluster may make them wait.
    pub(super) async fn check_progress(&self) -> Result<()> {
        if self.world.options.features.flood {
            return Ok(());
        }
        self.world.upstream.await_intake(PROGRESS_TIMEOUT).await
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.tasks.shutdown().await;
        self.world.upstream.await_intake(SETTLED_TIMEOUT).await?;
        let ledger = std::mem::take(&mut *self.ledger.lock());
        for root in ["orders", "far"] {
            self.check_retained(root, ledger.count).await?;
        }
        let queued = self.queued_orders().await?;
        let reading = || self.world.command(self.world.any_node(), dead_letters);
        let letters = at_last(async || reading().await?).await?;
        let letters: BTreeSet<_> = letters
            .iter()
            .filter_map(|payload| number_in(payload, self.name))
            .collect();
        for number in 0..ledger.count {
            let ids = queued.get(&number);
            ensure!(
                ids.is_none_or(|ids| ids.len() == 1),
                "order {number} has several ids: {ids:?}"
            );
            let ends = [
                ids.is_some(),
                letters.contains(&number),
                ledger.cancelled.contains(&number),
            ];
            let count = ends.into_iter().filter(|end| *end).count();
            ensure!(count <= 1, "order {number} has several outcomes: {ends:?}");
            ensure!(
                count == 1 || ledger.doubtful.contains(&number),
                "order {number} has no outcome"
            );
        }
        Ok(())
    }

    async fn check_retained(&self, root: &str, count: usize) -> Result<()> {
        let filter = format!("{root}/{}/#", self.name);
        let reading = || {
            let filter = filter.clone();
            let read = move |cluster: Cluster| async move { cluster.shards().retained(&filter, count).await };
            self.world.command(self.world.any_node(), read)
        };
        let stored = at_last(async || Ok(reading().await??)).await?;
        let values: BTreeSet<_> = stored
            .iter()
            .filter_map(|one| number_in(&one.payload, self.name))
            .collect();
        for first in (0..count).step_by(VALUES_PER_TOPIC) {
            let numbers = first..count.min(first + VALUES_PER_TOPIC);
            let last = numbers.rev().find(|number| root == "far" || !is_unfit(*number));
            ensure!(
                last.is_none_or(|last| values.contains(&last)),
                "a retained value of {root} is outdated: {:?} in place of {last:?}",
                values.range(first..).next()
            );
        }
        Ok(())
    }

    /// The ids of each order in the device's queue.
    async fn queued_orders(&self) -> Result<BTreeMap<usize, BTreeSet<String>>> {
        let orders = Mutex::new(BTreeMap::<_, BTreeSet<_>>::new());
        let end = format!("orders/{}/end", self.name);
        let mut operator = connect_at_last(self.world.any_node(), ConnectOptions::v5(&end)).await?;
        operator.publish(harness::Message::new(&end, "").qos(1)).await?;
        let receive = async || {
            let (mut client, _) = connect(self.world.any_node(), device(self.name)).await?;
            loop {
                let order = client.receive().await?.publication;
                let Some(number) = number_in(order.payload_slice(), self.name) else {
                    return Ok(());
                };
                let pairs = order.properties().user_properties;
                let id = pairs
                    .iter()
                    .find(|(name, _)| name == "receipt-id")
                    .context("an order has no id")?;
                orders.lock().entry(number).or_default().insert(id.1.to_string());
            }
        };
        at_last(receive).await?;
        Ok(orders.into_inner())
    }
}

async fn produce(world: Arc<World>, name: u64, ledger: Arc<Mutex<Ledger>>) {
    for number in 0..usize::MAX {
        let topic = number / VALUES_PER_TOPIC;
        let value = format!("{name} {number}");
        let key = (!is_unfit(number)).then(|| format!("orders/{name}/{topic}"));
        world
            .upstream
            .topic
            .produce(topic % PARTITIONS, key, value.clone());
        world
            .upstream
            .remote
            .publish(format!("far/{name}/{topic}"), value);
        ledger.lock().count += 1;
        sleep(INTERVAL).await;
    }
}

/// Cancels the newest order, which a new runner is the most likely to repeat.
async fn keep_cancelling(world: Arc<World>, name: u64, ledger: Arc<Mutex<Ledger>>) {
    loop {
        sleep(CANCEL_INTERVAL).await;
        let ledger = Arc::clone(&ledger);
        // A request that gets no answer promises nothing.
        let _ = world
            .command(world.any_node(), move |cluster| {
                cancel_newest(cluster, name, ledger)
            })
            .await;
    }
}

async fn cancel_newest(cluster: Cluster, name: u64, ledger: Arc<Mutex<Ledger>>) -> Option<()> {
    let newest = ledger.lock().count.checked_sub(2)?;
    let topic = format!("orders/{name}/{}", newest / VALUES_PER_TOPIC);
    let order = cluster.shards().retained(&topic, 1).await.ok()?.pop()?;
    let number = number_in(&order.payload, name)?;
    let properties = mqtt_codec::Publication::with_properties(
        mqtt_topic::TopicName::empty(),
        order.properties,
        None,
        order.payload,
    );
    let query = CommandQuery {
        id: properties.properties().user_properties.last()?.1.to_string(),
        client: format!("ordered {name}"),
        ..CommandQuery::default()
    };
    ledger.lock().doubtful.insert(number);
    let report = |_: &str, result| {
        if result == Cancellation::Cancelled {
            ledger.lock().cancelled.insert(number);
        }
    };
    cluster.ops().cancel_command(&query, &report).await.ok()
}

/// The payloads of the consumer's dead letters.
async fn dead_letters(cluster: Cluster) -> Result<Vec<Vec<u8>>> {
    let stream = cluster
        .streams()
        .find("$integration/orders")
        .context("it is not declared")?;
    let mut payloads = Vec::new();
    let mut read = ReadDeadLetters {
        from: 0,
        count_max: 1000,
    };
    loop {
        let page = cluster.streams().dead_letters(&stream, 0, read).await?;
        if page.records.is_empty() {
            return Ok(payloads);
        }
        read.from = page.next;
        for record in page.records.into_iter().filter_map(|letter| letter.record) {
            payloads.push(cluster::publication_of(&record)?.payload.to_vec());
        }
    }
}
