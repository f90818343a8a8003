//! Entries and commit notices that are left out or sent later cost no guarantee.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, LONG_ROUND, ROUND_MAX};
use harness::{Client, ConnectOptions, Message, subscription_options};
use simulator::{Fault, World, connect_at_last, for_seeds_up_to, run, wait_until};
use tokio::time::sleep;

use super::{NODES, steady, three};
use crate::common::{REPORT_PAUSE, START};

/// After this time, no command waits for an entry any more.
const REST: Duration = Duration::from_secs(1);

/// Runs a test with rounds and with one shard, so that all entries are in one log.
fn check<F: Future<Output = Result<()>> + 'static>(name: &str, story: fn(Arc<World>, Leader) -> F) {
    for_seeds_up_to(1, name, |seed| {
        let mut options = three(seed);
        options.shards = 1;
        options.faults.eager_rounds = true;
        run(&options, move |world| async move {
            steady(&world).await?;
            let leader = Leader::of(&world).context("the shard has no leader")?;
            story(world, leader).await
        })
    });
}

struct Leader {
    node: usize,
    cluster: Cluster,
}

impl Leader {
    fn of(world: &World) -> Option<Self> {
        let id = world.cluster(1)?.ops().status().shards[0].leader?;
        let node = world.nodes().find(|node| world.id(*node) == Some(id))?;
        Some(Self {
            node,
            cluster: world.cluster(node)?,
        })
    }

    fn entries(&self) -> u64 {
        self.cluster.ops().status().shards[0]
            .applied
            .map_or(0, |index| index.0)
    }

    fn queued(&self) -> u64 {
        self.cluster.shards().local_totals().queued_messages
    }
}

async fn resume(node: usize, name: &str) -> Result<Client> {
    connect_at_last(node, ConnectOptions::v5(name).persistent()).await
}

/// Subscribes, and expects the retained message. Returns whether that has written an entry.
async fn is_written(leader: &Leader, device: &mut Client, qos: u8, id: Option<u32>) -> Result<bool> {
    sleep(REST).await;
    let before = leader.entries();
    device
        .subscribe_many(&[("mode", subscription_options(qos))], id)
        .await?;
    ensure!(device.receive().await?.retain, "it is not the retained message");
    Ok(leader.entries() > before)
}

async fn subscribe_again(world: Arc<World>, leader: Leader) -> Result<()> {
    let mut device = resume(1, "device").await?;
    // A retained message with QoS 0 is not queued, so its delivery writes nothing.
    device
        .publish(Message::new("mode", "eco").qos(0).retain())
        .await?;
    for (qos, id) in [(2, None), (1, Some(7)), (1, None), (0, None), (1, None)] {
        ensure!(
            is_written(&leader, &mut device, qos, id).await?,
            "QoS {qos} with {id:?} is not stored"
        );
        ensure!(
            !is_written(&leader, &mut device, qos, id).await?,
            "QoS {qos} with {id:?} is stored twice"
        );
    }
    device.unsubscribe(&["mode"]).await?;
    ensure!(
        is_written(&leader, &mut device, 1, None).await?,
        "not stored after UNSUBSCRIBE"
    );
    sleep(REST).await;
    let mut backend = resume(1, "backend").await?;
    for node in world.nodes() {
        device.disconnect().await?;
        backend.publish(Message::new("mode", "boost").qos(1)).await?;
        device = resume(node, "device").await?;
        ensure!(device.receive().await?.publication.payload_slice() == b"boost");
        ensure!(
            !is_written(&leader, &mut device, 1, None).await?,
            "node {node} stores it again"
        );
    }
    Ok(())
}

#[test]
fn only_a_subscribe_that_changes_something_is_written() {
    check(
        "only_a_subscribe_that_changes_something_is_written",
        subscribe_again,
    );
}

async fn acknowledge(world: Arc<World>, leader: Leader) -> Result<()> {
    let mut backend = resume(1, "backend").await?;
    for node in world.nodes() {
        let mut device = resume(node, "device").await?;
        device.subscribe("command", 1).await?;
        for has_next_entry in [false, true] {
            sleep(REST).await;
            backend.publish(Message::new("command", "open").qos(1)).await?;
            ensure!(leader.queued() == 1, "the command is not queued");
            device.receive().await?;
            let mut limit = LONG_ROUND + ROUND_MAX;
            if has_next_entry {
                device.ping().await?;
                device.subscribe(&format!("other/{node}"), 1).await?;
                limit = Duration::ZERO;
            }
            wait_until("the acknowledgement is stored", limit, || leader.queued() == 0).await?;
        }
        device.disconnect().await?;
    }
    Ok(())
}

#[test]
fn a_lone_acknowledgement_joins_the_next_entry_or_long_round() {
    check(
        "a_lone_acknowledgement_joins_the_next_entry_or_long_round",
        acknowledge,
    );
}

async fn inspect(world: Arc<World>, leader: Leader) -> Result<()> {
    let mut device = resume(leader.node, "device").await?;
    device.subscribe("command", 1).await?;
    device.disconnect().await?;
    let mut backend = resume(leader.node, "backend").await?;
    for sent in 1..=2 * NODES {
        sleep(REPORT_PAUSE).await;
        backend.publish(Message::new("command", "open").qos(1)).await?;
        let node = 1 + sent % NODES;
        let ask = |cluster: Cluster| async move { cluster.ops().session("device", 100).await };
        let session = world.command(node, ask).await?.ok().flatten();
        let shown = session.context("the session is not found")?.queue.len();
        ensure!(shown == sent, "node {node} shows {shown} of {sent} messages");
    }
    Ok(())
}

#[test]
fn a_follower_shows_operators_every_acknowledged_message() {
    check("a_follower_shows_operators_every_acknowledged_message", inspect);
}

async fn die_with_open_mark(world: Arc<World>, leader: Leader) -> Result<()> {
    let job = |number: u8| Message::new("jobs", [number]).qos(2);
    let dying = leader.node;
    let other = 1 + dying % NODES;
    // The worker is away, or its entries would take the mark along.
    let mut worker = resume(other, "worker").await?;
    worker.subscribe("$share/workers/jobs", 2).await?;
    worker.disconnect().await?;
    let mut device = resume(other, "device").await?;
    let mut sent = 0;
    loop {
        sleep(REST).await;
        let before = leader.entries();
        device.publish(job(sent)).await?;
        sent += 1;
        sleep(ROUND_MAX).await;
        // The PUBLISH, the PUBREL and the group's copy. The mark would be the fourth.
        let entries = leader.entries() - before;
        if entries == 3 {
            break;
        }
        ensure!(sent < 5, "no mark stays open: a job takes {entries} entries");
    }
    drop(leader);
    world.fault(Fault::Crash(dying));
    sleep(3 * REST).await;
    world.fault(Fault::Restart(dying));
    world.settled(START).await?;
    resume(other, "device").await?.publish(job(sent)).await?;
    let mut worker = resume(other, "worker").await?;
    for number in 0..=sent {
        let got = worker.receive().await?.publication;
        ensure!(
            got.payload_slice() == [number],
            "expected job {number}, got {got:?}"
        );
    }
    worker.expect_no_publish(REST).await
}

#[test]
fn a_job_arrives_once_if_the_leader_dies_with_an_open_mark() {
    check(
        "a_job_arrives_once_if_the_leader_dies_with_an_open_mark",
        die_with_open_mark,
    );
}
