//! A leader loses all its followers at once and can neither commit nor refuse. Waiting clients get
//! an error in time, others are served meanwhile, and everything works again when the followers
//! return.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::{NodeId, ShardId};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, open, run};
use tokio::time::{Instant, sleep};

use crate::common::{START, sound};

/// A proposal times out after ten seconds. The rest is for the steps around it.
const ANSWERED_TIMEOUT: Duration = Duration::from_secs(15);

fn five(seed: u64) -> Options {
    Options {
        nodes: 5,
        shards: 8,
        ..sound(seed, 13_000)
    }
}

/// A shard with its leader and followers. No follower leads the meta group, so the cluster works
/// without them.
struct Scene {
    shard: u16,
    leader: usize,
    followers: Vec<usize>,
}

fn scene(world: &World) -> Result<Scene> {
    let cluster = world.cluster(1).context("node 1 runs")?;
    let status = cluster.ops().status();
    let number = |id: NodeId| world.nodes().find(|node| world.id(*node) == Some(id));
    for shard in status.shards {
        let followers: Vec<NodeId> = shard
            .placed
            .iter()
            .copied()
            .filter(|node| Some(*node) != shard.leader)
            .collect();
        let meta_goes_on = followers.iter().all(|node| Some(*node) != status.meta_leader);
        let followers: Vec<usize> = followers.into_iter().filter_map(number).collect();
        if let Some(leader) = shard.leader.and_then(number)
            && meta_goes_on
            && followers.len() == 2
        {
            return Ok(Scene {
                shard: shard.shard,
                leader,
                followers,
            });
        }
    }
    bail!("no shard has two followers apart from the meta leader");
}

/// A client id whose session belongs to this shard.
fn client_of(world: &World, shard: u16, from: usize) -> Result<String> {
    let cluster = world.cluster(1).context("node 1 runs")?;
    let mut names = (from..).map(|number| format!("client-{number}"));
    let found = names.find(|name| cluster.shards().shard_of_client(name) == ShardId(shard));
    found.context("no client id belongs to this shard")
}

/// Reason code of the CONNACK, or `None` for a closed connection. Either must come in time.
async fn answer_to_connect(node: usize, options: ConnectOptions) -> Result<Option<ReasonCode>> {
    let begun = Instant::now();
    let mut client: Client = open(node).await?;
    client.send_connect(options).await?;
    loop {
        match client.connack_code().await {
            Ok(code) => return Ok(code),
            Err(error) if !format!("{error:#}").contains("no packet came") => return Err(error),
            Err(_) => {}
        }
        ensure!(
            begun.elapsed() < ANSWERED_TIMEOUT,
            "CONNECT was not answered within {:?}",
            begun.elapsed()
        );
    }
}

/// Connects clients whose sessions belong to the shard without followers. Each must be refused in
/// time.
async fn refuse_clients(world: &World, scene: &Scene) -> Result<()> {
    // Several clients wait at the same time, and new ones connect after the others were answered.
    for round in 0..2 {
        let mut asking = Vec::new();
        for number in 0..3 {
            let name = client_of(world, scene.shard, 100 * (1 + round * 3 + number))?;
            let options = ConnectOptions::v5(&name).persistent();
            asking.push(tokio::spawn(answer_to_connect(scene.leader, options)));
        }
        for asked in asking {
            let reason = asked.await?.with_context(|| format!("round {round}"))?;
            ensure!(reason.is_none(), "a CONNACK without a majority: {reason:?}");
        }
        world.note(format_args!("round {round} is answered"));
    }
    Ok(())
}

async fn abandoned(world: &World) -> Result<()> {
    world.settled(START).await?;
    let scene = scene(world)?;
    world.note(format_args!(
        "node {} leads shard {} with {:?}",
        scene.leader, scene.shard, scene.followers
    ));
    let kept = client_of(world, scene.shard, 0)?;
    let kept = || ConnectOptions::v5(&kept).persistent();
    let (mut subscriber, _) = connect(scene.leader, kept()).await?;
    subscriber.subscribe("news", 1).await?;
    subscriber.disconnect().await?;
    let (mut publisher, _) = connect(scene.leader, ConnectOptions::v5("publisher")).await?;
    publisher.publish(Message::new("news", "before").qos(1)).await?;
    scene
        .followers
        .iter()
        .for_each(|node| world.fault(Fault::Crash(*node)));
    sleep(Duration::from_millis(100)).await;
    refuse_clients(world, &scene).await?;
    ensure!(
        world.is_ready(scene.leader),
        "the leader's node is no longer ready"
    );
    // The node still serves sessions of other shards.
    let status = world
        .cluster(scene.leader)
        .map(|cluster| cluster.ops().status())
        .unwrap_or_default();
    let lost: Vec<NodeId> = scene
        .followers
        .iter()
        .filter_map(|node| world.id(*node))
        .collect();
    let whole = status.shards.iter().find(|shard| {
        let left = shard.placed.iter().filter(|node| !lost.contains(node)).count();
        left * 2 > shard.placed.len()
    });
    if let Some(whole) = whole {
        let name = client_of(world, whole.shard, 0)?;
        connect_at_last(scene.leader, ConnectOptions::v5(&name).persistent()).await?;
    }
    scene
        .followers
        .iter()
        .for_each(|node| world.fault(Fault::Restart(*node)));
    world.settled(START).await?;
    let mut publisher = connect_at_last(scene.leader, ConnectOptions::v5("publisher")).await?;
    publisher.publish(Message::new("news", "after").qos(1)).await?;
    let mut subscriber = connect_at_last(scene.leader, kept()).await?;
    ensure!(subscriber.connack().session_present, "the session is missing");
    for expected in ["before", "after"] {
        let received = subscriber.receive().await?;
        ensure!(
            received.publication.payload() == expected.as_bytes(),
            "{:?} instead of {expected}",
            received.publication.payload()
        );
    }
    Ok(())
}

#[test]
fn a_leader_without_followers_answers_in_time_and_recovers() {
    for_seeds(
        "a_leader_without_followers_answers_in_time_and_recovers",
        |seed| run(&five(seed), async |world| abandoned(&world).await),
    );
}

#[test]
fn proposals_without_a_timeout_are_caught() {
    is_caught("CONNECT was not answered", |seed| {
        let mut options = five(seed);
        options.faults.waits_for_ever = true;
        run(&options, async |world| abandoned(&world).await)
    });
}
