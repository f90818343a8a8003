//! A device on a node without a replica of its session gets each message, although no further
//! message follows that would wake it. Many such devices share their calls.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, NodeRecorder, Options, World, connect, for_seed, for_seeds, is_caught, run};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

const DEVICE: &str = "valve";
/// A few round trips over the slow link.
const PROMPT: Duration = Duration::from_millis(500);
/// An election, and the search for the new leader.
const AFTER_FAULT: Duration = Duration::from_secs(8);

/// A device, and a publisher on a follower of the device's shard.
struct Scene {
    device: Client,
    publisher: Client,
    leader: usize,
    /// The device's node.
    far: usize,
}

impl Scene {
    async fn start(world: &World) -> Result<Self> {
        world.settled(START).await?;
        let shard = usize::from(cluster::shard_of(DEVICE, world.options.shards));
        let status = |node| Some(world.cluster(node)?.ops().status().shards.swap_remove(shard));
        let placed = status(1).context("node 1 runs")?.placed;
        let (near, far): (Vec<_>, Vec<_>) = world
            .nodes()
            .partition(|node| world.id(*node).is_some_and(|id| placed.contains(&id)));
        // The first leaders move to their preferred nodes.
        sleep(AFTER_FAULT).await;
        let leader = status(near[0]).and_then(|status| status.leader);
        let (leader, followers): (Vec<_>, Vec<_>) =
            near.into_iter().partition(|node| world.id(*node) == leader);
        let (mut device, _) = connect(far[0], ConnectOptions::v5(DEVICE).persistent()).await?;
        device.subscribe(DEVICE, 1).await?;
        let (publisher, _) = connect(followers[0], ConnectOptions::v5("control")).await?;
        sleep(PROMPT).await;
        Ok(Self {
            device,
            publisher,
            leader: *leader.first().context("the shard has a leader")?,
            far: far[0],
        })
    }

    async fn publish(&mut self) -> Result<()> {
        let reason = self
            .publisher
            .publish(Message::new(DEVICE, "open").qos(1))
            .await?;
        ensure!(!reason.is_error(), "{reason:?}");
        Ok(())
    }

    async fn receive(&mut self, within: Duration) -> Result<()> {
        let received = timeout(within, self.device.receive())
            .await
            .map_err(anyhow::Error::from);
        received.flatten().map(drop).context("a command has not arrived")
    }
}

#[derive(Clone, Copy)]
enum Danger {
    NoticeDuringRead,
    LostNotice,
    LeaderFailsBeforeNotice,
}

async fn face(world: &World, danger: Danger) -> Result<()> {
    let mut scene = Scene::start(world).await?;
    let (leader, far) = (scene.leader, scene.far);
    if let Danger::NoticeDuringRead = danger {
        // Delays vary, so that a notice can overtake an answer.
        world.fault(Fault::SlowLink(leader, far, Duration::from_millis(20)));
        // The second command meets each moment of the reads that the first one causes.
        for pause_ms in 0..80 {
            scene.publish().await?;
            sleep(Duration::from_millis(pause_ms)).await;
            scene.publish().await?;
            scene.receive(PROMPT).await?;
            scene.receive(PROMPT).await?;
            sleep(PROMPT).await;
        }
        return Ok(());
    }
    world.fault(Fault::OneWay(leader, far));
    scene.publish().await?;
    sleep(PROMPT).await;
    if let Danger::LeaderFailsBeforeNotice = danger {
        world.fault(Fault::Crash(leader));
    }
    world.fault(Fault::Heal);
    scene.receive(AFTER_FAULT).await
}

fn five(seed: u64) -> Options {
    Options {
        nodes: 5,
        // The device stays connected, also if the fault hits the leader of the meta group.
        lease: Duration::from_secs(20),
        down_after: Duration::from_secs(30),
        ..sound(seed, 24_000)
    }
}

#[test]
fn last_message_arrives_on_a_node_without_a_replica() {
    for_seeds("last_message_arrives_on_a_node_without_a_replica", |seed| {
        [
            Danger::NoticeDuringRead,
            Danger::LostNotice,
            Danger::LeaderFailsBeforeNotice,
        ]
        .into_iter()
        .try_for_each(|danger| run(&five(seed), async move |world| face(&world, danger).await))
    });
}

fn catches(danger: Danger, disable: fn(&mut Options)) {
    is_caught("a command has not arrived", |seed| {
        let mut options = five(seed);
        disable(&mut options);
        run(&options, async move |world| face(&world, danger).await)
    });
}

#[test]
fn new_leader_without_a_notice_is_caught() {
    catches(Danger::LeaderFailsBeforeNotice, |options| {
        options.faults.leads_silently = true
    });
}

const FLEET: usize = 1000;

/// Connects devices that have the shard, the node and the subscription of the scene's device.
async fn connect_fleet(world: &World, scene: &Scene) -> Result<Vec<Client>> {
    let shard_of = |id: &str| cluster::shard_of(id, world.options.shards);
    let ids = (0..u32::MAX).map(|number| format!("device-{number}"));
    let ids: Vec<_> = ids
        .filter(|id| shard_of(id) == shard_of(DEVICE))
        .take(FLEET)
        .collect();
    let mut fleet = Vec::new();
    for wave in ids.chunks(25) {
        let connecting = wave.iter().map(async |id| {
            let (mut device, _) = connect(scene.far, ConnectOptions::v5(id.clone()).persistent()).await?;
            device.subscribe(DEVICE, 1).await?;
            anyhow::Ok(device)
        });
        fleet.extend(try_join_all(connecting).await?);
    }
    Ok(fleet)
}

async fn broadcast_in_few_calls(world: &World, recorder: &NodeRecorder) -> Result<()> {
    let mut scene = Scene::start(world).await?;
    let mut fleet = connect_fleet(world, &scene).await?;
    let calls = || {
        let [_, _, calls, _] = recorder.totals();
        calls as usize
    };
    let mut receive = async |step: &str, before: usize| {
        for message in try_join_all(fleet.iter_mut().map(Client::receive)).await? {
            ensure!(
                message.publication.payload_slice() == b"open",
                "{step}: another payload"
            );
        }
        // Heartbeats and elections count, too.
        let made = calls() - before;
        ensure!(made < FLEET, "{step}: {made} calls for {FLEET} devices");
        Ok(())
    };

    let before = calls();
    scene.publish().await?;
    scene.receive(AFTER_FAULT).await?;
    receive("QoS 1", before).await?;

    // Each device's connection asks for the end of its queue.
    let before = calls();
    scene.publisher.publish(Message::new(DEVICE, "open")).await?;
    scene.receive(AFTER_FAULT).await?;
    receive("QoS 0 behind QoS 1", before).await?;

    let before = calls();
    world.fault(Fault::OneWay(scene.leader, scene.far));
    scene.publish().await?;
    world.fault(Fault::Crash(scene.leader));
    world.fault(Fault::Heal);
    scene.receive(AFTER_FAULT).await?;
    receive("new leader", before).await
}

#[test]
fn broadcast_takes_fewer_calls_than_devices() {
    for_seed(0, |seed| {
        let recorder = Arc::new(NodeRecorder::default());
        let counted = recorder.clone();
        recorder.record(|| {
            run(&five(seed), async move |world| {
                broadcast_in_few_calls(&world, &counted).await
            })
        })
    });
}
