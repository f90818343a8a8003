//! A reconnect storm is admitted at the rate that the cluster commits, and connected clients stay
//! served. Slow disks make a few thousand devices a storm.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, open, run};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{START, sound};

/// Time that a sync of a slow disk takes.
const SYNC: Duration = Duration::from_millis(200);
/// Time after which a device closes a connection without a CONNACK.
const PATIENCE: Duration = Duration::from_secs(8);
/// The largest window of CONNECTs.
const WINDOW_MAX: usize = 256;

fn with_shards(seed: u64, shards: u16) -> Options {
    Options {
        shards,
        ..sound(seed, 31_000)
    }
}

fn slow_disks(world: &World, sync: Duration) {
    world
        .nodes()
        .for_each(|node| world.fault(Fault::SlowDisk(node, Some(sync))));
}

async fn send_connect(node: usize, options: ConnectOptions) -> Result<Client> {
    let mut client = open(node).await?;
    client.send_connect(options).await?;
    Ok(client)
}

/// A connected client that sends messages to itself through its persistent session.
struct Bystander(Client);

impl Bystander {
    async fn connect(node: usize, id: &str) -> Result<Self> {
        let (mut client, _) = connect(node, ConnectOptions::v5(id).persistent()).await?;
        client.subscribe("bystander", 1).await?;
        Ok(Self(client))
    }

    /// Returns the result of `work`, and the longest time that a message took meanwhile. Fails if
    /// one takes longer than `limit`.
    async fn beside<T>(
        &mut self,
        qos: u8,
        limit: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Duration)> {
        let (mut longest, is_over) = (Duration::ZERO, Cell::new(false));
        let publishing = async {
            while !is_over.get() {
                let begun = Instant::now();
                let reason = self.0.publish(Message::new("bystander", "here").qos(qos)).await?;
                ensure!(!reason.is_error(), "{reason:?}");
                self.0.receive().await?;
                longest = longest.max(begun.elapsed());
                ensure!(longest <= limit, "a message took {longest:?}");
            }
            Ok(())
        };
        let publishing = async { publishing.await.context("a connected client was not served") };
        let working = async { work.await.inspect(|_| is_over.set(true)) };
        let ((), done) = tokio::try_join!(publishing, working)?;
        Ok((done, longest))
    }
}

/// Counts of a fleet's attempts that failed.
#[derive(Debug, Default)]
struct Failures {
    refused: Cell<usize>,
    unanswered: Cell<usize>,
    unsubscribed: Cell<usize>,
}

/// Connects and subscribes like a device, with a pause after each failure.
async fn arrive(node: usize, number: u64, failures: &Failures) -> Result<Client> {
    let filter = format!("devices/device-{number}/#");
    loop {
        let options = ConnectOptions::v5(format!("device-{number}")).persistent();
        // Large wills let a small fleet fill the entries of the log.
        let will = Message::new("wills", [0; 2048]);
        let mut client = send_connect(node, options.delayed_will(will, 600)).await?;
        let count = match timeout(PATIENCE, client.connack_code()).await {
            Err(_) => &failures.unanswered,
            Ok(code) => match code? {
                None => &failures.refused,
                Some(ReasonCode::Success) => match client.subscribe(&filter, 1).await {
                    Ok(ReasonCode::GrantedQoS1) => return Ok(client),
                    _ => &failures.unsubscribed,
                },
                other => bail!("CONNECT: {other:?}"),
            },
        };
        count.set(count.get() + 1);
        drop(client);
        sleep(Duration::from_millis(2000 + number % 4000)).await;
    }
}

/// The whole fleet arrives at the node of a connected client.
async fn storm(world: &World) -> Result<()> {
    const FLEET: u64 = 2500;
    world.settled(START).await?;
    let mut bystander = Bystander::connect(1, "bystander").await?;
    slow_disks(world, SYNC);
    let (failures, begun) = (Failures::default(), Instant::now());
    let arriving: FuturesUnordered<_> = (0..FLEET).map(|number| arrive(1, number, &failures)).collect();
    // A message may wait for six syncs. The network adds some milliseconds, so a seventh exceeds
    // this limit.
    let arrived = bystander
        .beside(1, 7 * SYNC, arriving.try_collect::<Vec<_>>())
        .await;
    let (_devices, longest) = arrived?;
    let took = begun.elapsed();
    let refused = failures.refused.get();
    println!("{FLEET} devices in {took:?} with {refused} refusals; a connected client waited {longest:?}");
    let lost = failures.unanswered.get() + failures.unsubscribed.get();
    ensure!(lost == 0, "devices were neither served nor refused: {failures:?}");
    Ok(())
}

#[test]
fn connected_clients_stay_served_in_a_storm() {
    for_seeds("connected_clients_stay_served_in_a_storm", |seed| {
        run(&with_shards(seed, 1), async |world| storm(&world).await)
    });
}

#[test]
fn admitting_a_whole_storm_is_caught() {
    is_caught("a connected client was not served", |seed| {
        let mut options = with_shards(seed, 1);
        options.faults.admits_all = true;
        run(&options, async |world| storm(&world).await)
    });
}

/// More devices than fit into a window connect, and give up before the first is answered.
async fn give_up(world: &World) -> Result<()> {
    world.settled(START).await?;
    slow_disks(world, 3 * SYNC);
    let ids: Vec<String> = (0..2 * WINDOW_MAX)
        .map(|number| format!("device-{number}"))
        .collect();
    let persistent = |id: &str| ConnectOptions::v5(id).persistent();
    let devices = try_join_all(ids.iter().map(|id| send_connect(1, persistent(id)))).await?;
    sleep(SYNC).await;
    // This one does not wait for an answer either, but its message counts.
    let mut hasty = send_connect(1, persistent("hasty")).await?;
    hasty.send_publish(Message::new("last", "words").retain()).await?;
    drop((devices, hasty));
    sleep(SYNC).await;
    let (mut late, _) = connect(1, ConnectOptions::v5("late")).await?;
    late.subscribe("last", 0).await?;
    late.receive().await.context("the message behind a CONNECT")?;
    let mut stored = 0;
    for id in ids {
        let ask = async move |cluster: cluster::Cluster| cluster.ops().session(&id, 0).await.ok().flatten();
        stored += usize::from(world.command(1, ask).await?.is_some());
    }
    ensure!(
        (1..=WINDOW_MAX).contains(&stored),
        "{stored} sessions were stored for clients that had given up"
    );
    Ok(())
}

#[test]
fn nothing_is_committed_for_clients_that_gave_up() {
    for_seeds("nothing_is_committed_for_clients_that_gave_up", |seed| {
        run(&with_shards(seed, 1), async |world| give_up(&world).await)
    });
}

#[test]
fn committing_for_clients_that_gave_up_is_caught() {
    is_caught("512 sessions were stored for clients that had given up", |seed| {
        let mut options = with_shards(seed, 1);
        options.faults.admits_gone_clients = true;
        run(&options, async |world| give_up(&world).await)
    });
}

/// Client ids whose sessions are in a shard.
fn ids_in(world: &World, shard: u16) -> impl Iterator<Item = String> {
    let ids = (0u32..).map(|number| format!("device-{number}"));
    ids.filter(move |id| cluster::shard_of(id, world.options.shards) == shard)
}

/// Two of five nodes die, which leaves one shard without a quorum and another with one.
async fn lose_a_shard(world: &World) -> Result<()> {
    world.settled(START).await?;
    let shards = world.cluster(1).context("node 1 runs")?.ops().status().shards;
    let dead = &shards[0].placed[..2];
    let healthy = shards
        .iter()
        .find(|shard| !dead.iter().all(|id| shard.placed.contains(id)));
    let healthy = healthy.context("a shard keeps its quorum")?.shard;
    let (dead, alive): (Vec<_>, Vec<_>) = world
        .nodes()
        .partition(|node| world.id(*node).is_some_and(|id| dead.contains(&id)));
    dead.into_iter().for_each(|node| world.fault(Fault::Crash(node)));
    sleep(2 * world.options.down_after).await;
    let (node, mut others) = (alive[0], ids_in(world, healthy).map(ConnectOptions::v5));
    connect_at_last(node, others.next().context("an id")?).await?;
    let stranded = ids_in(world, 0).take(2 * WINDOW_MAX);
    let mut stranded = try_join_all(stranded.map(|id| send_connect(node, ConnectOptions::v5(id)))).await?;
    sleep(Duration::from_secs(1)).await;
    for options in others.take(10) {
        let connected = timeout(SYNC, connect(node, options)).await;
        connected.context("a client of a healthy shard was held up")??;
    }
    for client in &mut stranded {
        client.expect_closed().await?;
    }
    Ok(())
}

fn five(seed: u64) -> Options {
    Options {
        nodes: 5,
        ..with_shards(seed, 4)
    }
}

#[test]
fn shard_without_a_leader_holds_up_no_other_clients() {
    for_seeds("shard_without_a_leader_holds_up_no_other_clients", |seed| {
        run(&five(seed), async |world| lose_a_shard(&world).await)
    });
}

#[test]
fn one_queue_for_all_shards_is_caught() {
    is_caught("a client of a healthy shard was held up", |seed| {
        let mut options = five(seed);
        options.faults.one_connect_queue = true;
        run(&options, async |world| lose_a_shard(&world).await)
    });
}

/// A node dies with many devices, whose wills are retained. QoS 2 messages share the outbox with
/// them.
async fn wave_of_wills(world: &World) -> Result<()> {
    const FLEET: usize = 600;
    world.settled(START).await?;
    let status = world.cluster(1).context("node 1 runs")?.ops().status();
    let leads = |node: &usize| {
        let mut leaders = status
            .shards
            .iter()
            .map(|shard| shard.placed[0])
            .chain(status.meta_leader);
        leaders.any(|leader| world.id(*node) == Some(leader))
    };
    let doomed = world
        .nodes()
        .find(|node| !leads(node))
        .context("a node leads nothing")?;
    let other = world
        .nodes()
        .find(|node| *node != doomed)
        .context("another node")?;
    let mut ids = ids_in(world, 0);
    let mut bystander = Bystander::connect(other, &ids.next().context("an id")?).await?;
    let (mut watcher, _) = connect(other, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("status/#", 0).await?;
    let device = |id: String| {
        let will = Message::new(&format!("status/{id}"), "offline").qos(1).retain();
        connect(doomed, ConnectOptions::v5(id).will(will))
    };
    let _devices = try_join_all(ids.take(FLEET).map(device)).await?;
    slow_disks(world, SYNC / 40);
    world.fault(Fault::Crash(doomed));
    watcher.receive().await.context("the first will")?;
    let begun = Instant::now();
    let watching = async {
        for _ in 1..FLEET {
            watcher.receive().await.context("a will")?;
        }
        Ok(())
    };
    let ((), longest) = bystander.beside(2, 4 * SYNC, watching).await?;
    println!(
        "wills in {:?}; a connected client waited {longest:?}",
        begun.elapsed()
    );
    Ok(())
}

/// One of these nodes leads no group.
fn two_shards_on_five(seed: u64) -> Options {
    Options {
        shards: 2,
        ..five(seed)
    }
}

#[test]
fn connected_clients_stay_served_in_a_wave_of_wills() {
    for_seeds("connected_clients_stay_served_in_a_wave_of_wills", |seed| {
        run(&two_shards_on_five(seed), async |world| {
            wave_of_wills(&world).await
        })
    });
}
