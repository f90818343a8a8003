//! An isolated node acknowledges no QoS 1 or 2 message after its lease has ended, and is not
//! declared down earlier.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Incarnation, NodeId};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, RecordedLog, World, connect, for_seeds, is_caught, run, wait_until};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{START, sound};

/// The lease, and one second for the node to notice.
const FENCED_AFTER: Duration = Duration::from_secs(4);

/// A client publishes on a node that gets isolated. After the lease has ended the node must
/// acknowledge nothing. It must not be ready any more when the others declare it down.
async fn cut_off(world: &World) -> Result<()> {
    world.settled(START).await?;
    let alone = 1 + world.options.seed as usize % world.options.nodes;
    let (mut client, _) = connect(alone, ConnectOptions::v5("on the isolated node")).await?;
    let reason = client.publish(Message::new("t", "0").qos(1)).await?;
    ensure!((reason as u8) < 0x80, "refused before the partition: {reason:?}");
    let others: Vec<usize> = world.nodes().filter(|node| *node != alone).collect();
    let witness = others[0];
    let id = world.cluster(alone).map(|cluster| cluster.node_id());
    world.fault(Fault::Partition(vec![alone], others));
    let begun = Instant::now();
    let mut declared_down = None;
    let mut last_acknowledged = Duration::ZERO;
    while begun.elapsed() < Duration::from_secs(12) {
        let attempt = async {
            let (mut client, _) = connect(alone, ConnectOptions::v5("another")).await?;
            client.publish(Message::new("t", "1").qos(1)).await
        };
        // Tried on the existing connection, and on new ones.
        if let Ok(Ok(reason)) = timeout(
            Duration::from_millis(400),
            client.publish(Message::new("t", "1").qos(1)),
        )
        .await
            && (reason as u8) < 0x80
        {
            last_acknowledged = begun.elapsed();
        }
        if let Ok(Ok(reason)) = timeout(Duration::from_millis(400), attempt).await
            && (reason as u8) < 0x80
        {
            last_acknowledged = begun.elapsed();
        }
        ensure!(
            last_acknowledged < FENCED_AFTER,
            "acknowledged {last_acknowledged:?} after the node was isolated"
        );
        ensure!(
            begun.elapsed() < FENCED_AFTER || !world.is_ready(alone),
            "ready {:?} after the node was isolated",
            begun.elapsed()
        );
        if declared_down.is_none() && is_down(world, witness, id) {
            declared_down = Some(begun.elapsed());
            ensure!(!world.is_ready(alone), "declared down while it is ready");
        }
        sleep(Duration::from_millis(20)).await;
    }
    ensure!(declared_down.is_some(), "the other nodes did not declare it down");
    world.fault(Fault::Heal);
    world.settled(START).await
}

fn is_down(world: &World, witness: usize, id: Option<NodeId>) -> bool {
    let status = world
        .cluster(witness)
        .map(|cluster| cluster.ops().status())
        .unwrap_or_default();
    let mut members = status.members.iter();
    members.any(|member| Some(member.node) == id && member.down)
}

#[test]
fn an_isolated_node_acknowledges_nothing_after_its_lease() {
    for_seeds("an_isolated_node_acknowledges_nothing_after_its_lease", |seed| {
        run(&sound(seed, 6000), async |world| cut_off(&world).await)
    });
}

#[test]
fn a_lease_that_never_ends_is_caught() {
    is_caught("after the node was isolated", |seed| {
        let options = Options {
            lease: Duration::from_secs(3600),
            ..sound(seed, 6000)
        };
        run(&options, async |world| cut_off(&world).await)
    });
}

/// The leader of the meta group is cut off for longer than `down_after`. Nobody replaces it,
/// because the others cannot reach each other either. No node was silent towards a leader with a
/// quorum.
async fn leader_returns(world: &World) -> Result<()> {
    world.settled(START).await?;
    let incarnations = || -> Vec<Option<Incarnation>> {
        let incarnation = |node| world.cluster(node).map(|cluster| cluster.incarnation());
        world.nodes().map(incarnation).collect()
    };
    let before = incarnations();
    for node in world.nodes() {
        world.fault(Fault::Partition(vec![node], (1..node).collect()));
    }
    sleep(world.options.down_after + Duration::from_secs(2)).await;
    world.fault(Fault::Heal);
    world.settled(START).await?;
    // A node that was declared down has learned it by then, and has begun another incarnation.
    sleep(FENCED_AFTER).await;
    ensure!(incarnations() == before, "a healthy node was declared down");
    Ok(())
}

#[test]
fn a_leader_without_a_quorum_declares_no_node_down() {
    for_seeds("a_leader_without_a_quorum_declares_no_node_down", |seed| {
        run(&sound(seed, 6100), async |world| leader_returns(&world).await)
    });
}

#[test]
fn verdicts_of_a_leader_without_a_quorum_are_caught() {
    is_caught("a healthy node was declared down", |seed| {
        let mut options = sound(seed, 6100);
        options.faults.judges_without_quorum = true;
        run(&options, async |world| leader_returns(&world).await)
    });
}

/// The meta group's leader transfers its leadership, and never hears of its successor. The
/// successor counts on the end of its lease.
async fn transfer_behind_firewall(world: &World) -> Result<()> {
    world.settled(START).await?;
    let leader_for = |node| world.cluster(node)?.ops().status().meta_leader;
    let old = world.nodes().find(|node| world.id(*node) == leader_for(1));
    let old = old.context("the meta group has no leader")?;
    let others: Vec<usize> = world.nodes().filter(|node| *node != old).collect();
    world.fault(Fault::Firewall(old));
    let has_successor = || others.iter().any(|node| leader_for(*node) == world.id(*node));
    wait_until("another node leads", START, has_successor).await?;
    world.fault(Fault::Partition(vec![old], others));
    let has_ended = || {
        world
            .cluster(old)
            .is_some_and(|cluster| !cluster.may_acknowledge())
    };
    wait_until("the old leader's lease has ended", world.options.lease, has_ended).await
}

#[test]
fn a_transfer_ends_the_old_leaders_grants() {
    for_seeds("a_transfer_ends_the_old_leaders_grants", |seed| {
        run(&sound(seed, 6200), async |world| {
            transfer_behind_firewall(&world).await
        })
    });
}

#[test]
fn grants_after_a_transfer_are_caught() {
    is_caught("the old leader's lease has ended", |seed| {
        let mut options = sound(seed, 6200);
        options.faults.grants_after_transfer = true;
        run(&options, async |world| transfer_behind_firewall(&world).await)
    });
}

/// A client connects to a second node. Its first node cannot be called, but renews its lease, as
/// long as nobody takes it out.
async fn takeover_behind_firewall(world: &World) -> Result<()> {
    world.settled(START).await?;
    let leader = world
        .cluster(1)
        .and_then(|cluster| cluster.ops().status().meta_leader);
    let followers: Vec<usize> = world.nodes().filter(|node| world.id(*node) != leader).collect();
    let (mut first, _) = connect(followers[0], ConnectOptions::v5("twin")).await?;
    // The firewall must not hide the first connection from the second node.
    world.replicas_are_equal(START).await?;
    world.fault(Fault::Firewall(followers[0]));
    let second = connect(followers[1], ConnectOptions::v5("twin")).await;
    first.ping().await.context("the first node has lost its lease")?;
    ensure!(second.is_err(), "two nodes serve one client");
    Ok(())
}

fn without_diagnosis(seed: u64) -> Options {
    let mut options = sound(seed, 6300);
    options.faults.ignores_symptoms = true;
    options
}

#[test]
fn a_node_that_renews_its_lease_keeps_its_clients() {
    for_seeds("a_node_that_renews_its_lease_keeps_its_clients", |seed| {
        run(&without_diagnosis(seed), async |world| {
            takeover_behind_firewall(&world).await
        })
    });
}

#[test]
fn a_takeover_from_a_node_that_renews_its_lease_is_caught() {
    is_caught("two nodes serve one client", |seed| {
        let mut options = without_diagnosis(seed);
        options.faults.assumes_lease_ends = true;
        run(&options, async |world| takeover_behind_firewall(&world).await)
    });
}

/// A client moves to a second node. Its first node closes the connection and commits that, and then
/// stands still before it has answered. So the shard knows no previous owner.
async fn takeover_without_answer(world: &World) -> Result<()> {
    world.settled(START).await?;
    let status = world.cluster(1).context("node 1 does not run")?.ops().status();
    let leads = |node: &usize| [status.meta_leader, status.shards[0].leader].contains(&world.id(*node));
    let followers: Vec<usize> = world.nodes().filter(|node| !leads(node)).collect();
    let (old, new) = (followers[0], followers[1]);
    let mover = ConnectOptions::v5("mover").persistent();
    let (_first, _) = connect(old, mover.clone()).await?;
    world.replicas_are_equal(START).await?;
    let log = RecordedLog::begin("audit=info");
    world.fault(Fault::OneWay(old, new));
    let stands_still = async {
        let session = |node| world.cluster(node)?.sessions().session_info("mover");
        let has_ended = || {
            world
                .nodes()
                .filter_map(session)
                .any(|session| !session.connected)
        };
        wait_until("the first connection has ended", FENCED_AFTER, has_ended).await?;
        world.fault(Fault::Hold(old));
        Ok(())
    };
    tokio::try_join!(connect(new, mover), stands_still)?;
    let lines = log.count(&["event=\"takeover\"", "mover", "previous_node="]);
    ensure!(lines == 1, "{lines} lines about the takeover");
    ensure!(
        is_down(world, new, world.id(old)),
        "the first node may resume its connections"
    );
    Ok(())
}

/// The node is declared down because the takeover waits for it, or because of its silence.
#[test]
fn a_takeover_whose_answer_is_lost_is_audited_once() {
    for_seeds("a_takeover_whose_answer_is_lost_is_audited_once", |seed| {
        [60_000, 3400].into_iter().try_for_each(|down_after_ms| {
            let options = Options {
                nodes: 5,
                shards: 1,
                down_after: Duration::from_millis(down_after_ms),
                ..without_diagnosis(seed)
            };
            run(&options, async |world| takeover_without_answer(&world).await)
        })
    });
}

/// The meta group's leader stands still. The lease is long enough for one election, but not for
/// two renewals that time out.
async fn leader_stands_still(world: &World) -> Result<()> {
    world.settled(START).await?;
    let leader = world
        .cluster(1)
        .and_then(|cluster| cluster.ops().status().meta_leader);
    let (old, others): (Vec<usize>, Vec<usize>) = world.nodes().partition(|node| world.id(*node) == leader);
    sleep(Duration::from_millis(world.options.seed * 131 % 500)).await;
    world.fault(Fault::Hold(old[0]));
    let is_fenced = || others.iter().any(|node| !world.is_ready(*node));
    let fenced = wait_until("a node is fenced", FENCED_AFTER, is_fenced).await;
    ensure!(fenced.is_err(), "a healthy node has lost its lease");
    Ok(())
}

#[test]
fn renewals_follow_a_new_leader_at_once() {
    for_seeds("renewals_follow_a_new_leader_at_once", |seed| {
        let options = Options {
            nodes: 3,
            shards: 1,
            lease: Duration::from_millis(2600),
            ..sound(seed, 6400)
        };
        run(&options, async |world| leader_stands_still(&world).await)
    });
}
