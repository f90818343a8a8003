//! Healthy nodes keep their clients while the meta group's leader is slow or is being elected.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect, for_seeds, is_caught, open, run, wait_until};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

/// The meta group's leader and the other nodes of a cluster that has formed.
async fn leader_and_others(world: &World) -> Result<(usize, Vec<usize>)> {
    world.settled(START).await?;
    let leader = world
        .cluster(1)
        .and_then(|cluster| cluster.ops().status().meta_leader);
    let (leaders, others): (Vec<usize>, _) = world.nodes().partition(|node| world.id(*node) == leader);
    Ok((*leaders.first().context("no node leads")?, others))
}

/// The leader dies while the others' disks hang, so that the election outlasts their leases.
async fn long_election(world: &World) -> Result<()> {
    let (leader, others) = leader_and_others(world).await?;
    let (mut subscriber, _) = connect(others[0], ConnectOptions::v5("subscriber").persistent()).await?;
    subscriber.subscribe("t", 1).await?;
    let (mut publisher, _) = connect(others[1], ConnectOptions::v5("publisher")).await?;
    let set_disks = |sync| {
        others
            .iter()
            .for_each(|node| world.fault(Fault::SlowDisk(*node, sync)))
    };
    set_disks(Some(START));
    world.fault(Fault::Crash(leader));
    let have_lapsed = || others.iter().all(|node| !world.is_ready(*node));
    wait_until("the leases have lapsed", START, have_lapsed).await?;

    let kept = async {
        let packet_id = publisher.send_publish(Message::new("t", "late").qos(1)).await?;
        publisher.send(&mqtt_codec::Packet::PingReq).await?;
        publisher.expect_silence(world.options.down_after).await?;
        set_disks(None);
        let are_renewed = || others.iter().all(|node| world.is_ready(*node));
        wait_until("the leases are renewed", START, are_renewed).await?;
        ensure!(publisher.receive_packet().await? == mqtt_codec::Packet::PingResp);
        let answer = publisher
            .expect_puback(packet_id.context("no packet id")?)
            .await?;
        ensure!(answer.reason_code as u8 == 0, "{answer:?}");
        subscriber.receive().await.map(drop)
    };
    kept.await.context("a healthy node has not kept its client")
}

#[test]
fn connections_pause_during_a_long_election() {
    for_seeds("connections_pause_during_a_long_election", |seed| {
        run(&sound(seed, 6500), async |world| long_election(&world).await)
    });
}

#[test]
fn closing_connections_at_a_lapse_is_caught() {
    is_caught("has not kept its client", |seed| {
        let mut options = sound(seed, 6500);
        options.faults.closes_at_lapse = true;
        run(&options, async |world| long_election(&world).await)
    });
}

/// Clients arrive twice a second at a node whose lease has lapsed, until it is back.
async fn arrive_during_a_lapse(world: &World) -> Result<()> {
    let (_, others) = leader_and_others(world).await?;
    let node = others[0];
    world.fault(Fault::Hold(node));
    wait_until("the lease has lapsed", START, || !world.is_ready(node)).await?;
    let arrive = async |id: String| {
        let mut client = open(node).await?;
        client.send_connect(ConnectOptions::v5(id)).await?;
        anyhow::Ok(client)
    };
    arrive("early".to_owned()).await?.expect_closed().await?;
    world.fault(Fault::Release(node));
    for number in 0..60 {
        let mut client = arrive(format!("device-{number}")).await?;
        sleep(Duration::from_millis(500)).await;
        if world.is_ready(node) {
            let code = client.connack_code().await?;
            ensure!(
                code == Some(mqtt_codec::ReasonCode::Success),
                "not held: {code:?}"
            );
            return Ok(());
        }
    }
    anyhow::bail!("the node has not got its lease back")
}

#[test]
fn a_node_that_is_not_ready_holds_a_connect_or_closes_it() {
    for_seeds("a_node_that_is_not_ready_holds_a_connect_or_closes_it", |seed| {
        run(&sound(seed, 6550), async |world| {
            arrive_during_a_lapse(&world).await
        })
    });
}

/// A node is cut off from all others, or only from the leader. Its clients must move in time.
async fn left_behind(world: &World, reaches_others: bool) -> Result<()> {
    let (leader, others) = leader_and_others(world).await?;
    let (mut client, _) = connect(others[0], ConnectOptions::v5("device")).await?;
    let (unreached, limit) = if reaches_others {
        (vec![leader], world.options.down_after)
    } else {
        ([&[leader], &others[1..]].concat(), world.options.lease)
    };
    world.fault(Fault::Partition(vec![others[0]], unreached));
    let closed = timeout(limit + Duration::from_millis(200), client.drain_until_closed());
    closed.await.context("the client stays on a node that is out")?
}

#[test]
fn a_node_that_is_out_closes_its_connections() {
    for_seeds("a_node_that_is_out_closes_its_connections", |seed| {
        run(&sound(seed, 6600), async |world| left_behind(&world, false).await)?;
        run(&sound(seed, 6600), async |world| left_behind(&world, true).await)
    });
}

/// The leader stands still for too long to grant leases, but not long enough for an election.
async fn starved_leader(world: &World) -> Result<()> {
    let (leader, others) = leader_and_others(world).await?;
    let has_lapsed = || others.iter().any(|node| !world.is_ready(*node));
    for _ in 0..15 {
        world.fault(Fault::Hold(leader));
        let lapsed = wait_until("a lease lapses", Duration::from_millis(1050), has_lapsed).await;
        ensure!(lapsed.is_err(), "a slow leader stays: a lease has lapsed");
        world.fault(Fault::Release(leader));
        sleep(Duration::from_millis(50)).await;
    }
    let status = world
        .cluster(others[0])
        .context("a node has stopped")?
        .ops()
        .status();
    ensure!(status.meta_leader != world.id(leader), "a slow leader stays");
    Ok(())
}

fn without_diagnosis(seed: u64) -> Options {
    let mut options = sound(seed, 6700);
    options.faults.ignores_symptoms = true;
    options
}

#[test]
fn a_slow_leader_steps_down_before_a_lease_lapses() {
    for_seeds("a_slow_leader_steps_down_before_a_lease_lapses", |seed| {
        run(&without_diagnosis(seed), async |world| {
            starved_leader(&world).await
        })
    });
}

#[test]
fn a_slow_leader_that_stays_is_caught() {
    is_caught("a slow leader stays", |seed| {
        let mut options = without_diagnosis(seed);
        options.faults.leads_slowly = true;
        run(&options, async |world| starved_leader(&world).await)
    });
}
