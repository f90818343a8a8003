//! While some shards are lost, an operation completes if neither it nor its client's will needs one
//! of them. The waiting messages arrive once and in order when they return.

mod answers;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seeds, is_caught, run, wait_until};
use tokio::time::timeout;

use crate::common::{START, sound};

const SHARDS: u16 = 8;
/// So many devices share one outbox that they overtake a will by more than a batch.
const HEALTHY: usize = 100;
const AFFECTED: usize = 10;
/// More timers wait than an outbox takes at once.
const TIMERS: usize = 300;
const PROMPT: Duration = Duration::from_secs(8);

fn options(seed: u64) -> Options {
    let mut options = Options {
        nodes: 5,
        shards: SHARDS,
        ..sound(seed, 83_000)
    };
    options.features.commands = true;
    options
}

/// Two nodes that will fail, a shard that needs one of them, and a shard that does not.
struct Outage {
    failing: Vec<usize>,
    surviving: Vec<usize>,
    lost: u16,
    healthy: u16,
}

impl Outage {
    fn plan(world: &World, seed: u64) -> Result<Self> {
        let shards = world.cluster(1).context("node 1 runs")?.ops().status().shards;
        let lost = &shards[seed as usize % shards.len()];
        let doomed = &lost.voters[..2];
        let healthy = shards
            .iter()
            .find(|shard| !doomed.iter().all(|id| shard.voters.contains(id)));
        let (failing, surviving) = world
            .nodes()
            .partition(|node| world.id(*node).is_some_and(|id| doomed.contains(&id)));
        Ok(Self {
            failing,
            surviving,
            lost: lost.shard,
            healthy: healthy.context("a shard survives")?.shard,
        })
    }

    async fn begin(&self, world: &World) -> Result<()> {
        self.failing
            .iter()
            .for_each(|node| world.fault(Fault::Crash(*node)));
        let has_noticed = |node: &usize| {
            let shards = world.cluster(*node).expect("it survives").ops().status().shards;
            let leader = |shard| shards[usize::from(shard)].leader;
            world.is_ready(*node) && leader(self.lost).is_none() && leader(self.healthy).is_some()
        };
        wait_until("the shard is lost", START, || {
            self.surviving.iter().all(has_noticed)
        })
        .await
    }

    async fn connect(&self, place: usize, options: ConnectOptions) -> Result<Client> {
        connect_at_last(self.surviving[place % self.surviving.len()], options).await
    }

    /// Connects devices of the healthy shard, each with a retained will on its topic.
    async fn connect_devices(&self, kind: &str, topics: &[String]) -> Result<Vec<Client>> {
        let devices = names(kind, self.healthy)
            .zip(topics)
            .enumerate()
            .map(|(place, (id, topic))| {
                let will = Message::new(topic, "offline").qos(2).retain();
                self.connect(place, ConnectOptions::v5(id).persistent().will(will))
            });
        try_join_all(devices).await
    }
}

/// Client ids or topics that belong to a shard.
fn names(prefix: &str, shard: u16) -> impl Iterator<Item = String> {
    let names = (0u32..).map(move |number| format!("{prefix}{number}"));
    names.filter(move |name| cluster::shard_of(name, SHARDS) == shard)
}

fn name(prefix: &str, shard: u16) -> String {
    names(prefix, shard).next().expect("the names have no end")
}

/// Checks that exactly these payloads arrive on each topic, in this order.
async fn expect(client: &mut Client, topics: &[String], payloads: &[&str]) -> Result<()> {
    let mut received: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for _ in 0..topics.len() * payloads.len() {
        let message = client.receive().await?.publication;
        let payload = String::from_utf8(message.payload().to_vec())?;
        received
            .entry(message.topic().to_string())
            .or_default()
            .push(payload);
    }
    for topic in topics {
        let received = received.remove(topic).unwrap_or_default();
        ensure!(received == payloads, "{topic} had {received:?}");
    }
    client.expect_no_publish(Duration::from_millis(500)).await
}

/// Devices lose their connections, return, and publish on each path.
async fn return_and_report(outage: &Outage, topics: &[String]) -> Result<Vec<Client>> {
    let _old = outage.connect_devices("healthy", topics).await?;
    let mut devices = outage.connect_devices("healthy", topics).await?;
    let reports = devices.iter_mut().zip(topics).map(async |(device, topic)| {
        device
            .publish(Message::new(topic, "online").qos(2).retain())
            .await?;
        device.publish(Message::new(topic, "exact").qos(2)).await?;
        device.publish(Message::new(topic, "plain").qos(1)).await
    });
    try_join_all(reports).await?;
    Ok(devices)
}

async fn wills_wait_alone(world: &World, seed: u64) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let healthy: Vec<_> = names("status/", outage.healthy).take(HEALTHY).collect();
    let affected: Vec<_> = names("status/", outage.lost).take(AFFECTED).collect();
    let stored = ConnectOptions::v5(name("stored", outage.healthy)).persistent();
    let live = ConnectOptions::v5(name("live", outage.healthy));
    let mut offices = [outage.connect(0, stored).await?, outage.connect(1, live).await?];
    for office in &mut offices {
        office.subscribe("status/#", 1).await?;
    }
    outage.begin(world).await?;
    let _old = outage.connect_devices("affected", &affected).await?;
    let mut returned = outage.connect_devices("affected", &affected).await?;
    for (device, topic) in returned.iter_mut().zip(&affected) {
        device.send_publish(Message::new(topic, "online").qos(1)).await?;
    }
    let reported = timeout(PROMPT, return_and_report(&outage, &healthy)).await;
    let _devices = reported.context("an operation waits for a shard that it does not need")??;
    for office in &mut offices {
        expect(office, &healthy, &["offline", "online", "exact", "plain"]).await?;
    }
    world.fault(Fault::Restart(outage.failing[0]));
    for office in &mut offices {
        expect(office, &affected, &["offline", "online"])
            .await
            .context("an overtaken will is missing or late")?;
    }
    Ok(())
}

#[test]
fn a_will_for_a_lost_shard_holds_up_only_its_client() {
    for_seeds("a_will_for_a_lost_shard_holds_up_only_its_client", |seed| {
        run(&options(seed), async move |world| {
            wills_wait_alone(&world, seed).await
        })
    });
}

#[test]
fn a_blocked_outbox_is_caught() {
    is_caught("waits for a shard that it does not need", |seed| {
        let mut options = options(seed);
        options.faults.blocks_outboxes = true;
        run(&options, async move |world| wills_wait_alone(&world, seed).await)
    });
}

#[test]
fn a_will_that_is_taken_for_a_repetition_is_caught() {
    is_caught("an overtaken will is missing", |seed| {
        let mut options = options(seed);
        options.faults.hides_outbox_gaps = true;
        run(&options, async move |world| wills_wait_alone(&world, seed).await)
    });
}

/// Each timer has one subscriber in the lost shard, and one in the healthy shard.
async fn timers_outlast_the_outage(world: &World, seed: u64) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let session = |shard| ConnectOptions::v5(name("office", shard)).persistent();
    for shard in [outage.lost, outage.healthy] {
        let mut office = outage.connect(0, session(shard)).await?;
        office.subscribe("due/#", 1).await?;
        office.disconnect().await?;
    }
    outage.begin(world).await?;
    let topics: Vec<_> = names("due/", outage.healthy).take(TIMERS).collect();
    let mut office = outage.connect(0, session(outage.healthy)).await?;
    let mut planner = outage
        .connect(1, ConnectOptions::v5(name("planner", outage.healthy)))
        .await?;
    let timers = topics
        .iter()
        .map(|topic| Message::new(&format!("$delayed/1/{topic}"), "due").qos(1));
    planner.publish_pipelined(timers).await?;
    expect(&mut office, &topics, &["due"]).await?;
    office.disconnect().await?;

    outage
        .surviving
        .iter()
        .for_each(|node| world.fault(Fault::Crash(*node)));
    world.nodes().for_each(|node| world.fault(Fault::Restart(node)));
    expect(
        &mut outage.connect(0, session(outage.lost)).await?,
        &topics,
        &["due"],
    )
    .await?;
    expect(&mut outage.connect(0, session(outage.healthy)).await?, &[], &[]).await?;
    world.replicas_are_equal(START).await
}

#[test]
fn timers_reach_healthy_shards_at_once_and_lost_ones_after_a_power_failure() {
    for_seeds(
        "timers_reach_healthy_shards_at_once_and_lost_ones_after_a_power_failure",
        |seed| {
            run(&options(seed), async move |world| {
                timers_outlast_the_outage(&world, seed).await
            })
        },
    );
}
