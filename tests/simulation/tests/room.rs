//! No node stops, is killed, or fails to start because of data that the cluster has accepted. The
//! simulation itself checks that. `room` in `tests/cluster` fills real volumes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{LeaveTerms, MemberRefusal, Resource};
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use simulator::{
    Fault, Flood, MachineSize, Options, World, connect_at_last, for_seeds_up_to, is_caught, run, wait_until,
};

use crate::common::{START, accepted_everywhere, sound};

const SMALL: MachineSize = MachineSize {
    disk_mib: 40,
    memory_mib: 128,
};
const LARGE: MachineSize = MachineSize {
    disk_mib: 400,
    memory_mib: 1024,
};
const SHARED: MachineSize = MachineSize {
    disk_mib: 32_000,
    memory_mib: 1024,
};
const LITTLE_MEMORY: MachineSize = MachineSize {
    disk_mib: 400,
    memory_mib: 24,
};
const DEFAULT_QUEUE_BYTES: u64 = 64 << 20;

fn options(seed: u64, nodes: usize, sizes: &'static [MachineSize]) -> Options {
    Options {
        nodes,
        sizes,
        replace_after: Duration::from_secs(10),
        ..sound(seed, 41_000)
    }
}

async fn lose_power(world: &World) -> Result<()> {
    world.nodes().for_each(|node| world.fault(Fault::Crash(node)));
    wait_until("the power is off", START, || {
        !world.nodes().any(|node| world.is_ready(node))
    })
    .await?;
    world.nodes().for_each(|node| world.fault(Fault::Restart(node)));
    world.settled(START).await
}

async fn has_room_again(world: &World) -> Result<()> {
    let is_open = |node| {
        let verdict = world.cluster(node).map(|cluster| **cluster.room().verdict());
        verdict.is_some_and(|verdict| verdict.refuses_state.is_none() && verdict.fair_share.is_none())
    };
    let outlook = |node| world.cluster(node).map(|cluster| cluster.room().outlooks());
    let waited = wait_until("there is room again", START, || world.nodes().all(is_open)).await;
    waited.with_context(|| format!("{:?}", Vec::from_iter(world.nodes().map(outlook))))?;
    accepted_everywhere(1, "afterwards").await
}

async fn flood_the_smallest_disk(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let mut flood = Flood::start(&world, 0).await?;
    let bytes = flood.until_refused().await?;
    ensure!(
        bytes > (SMALL.disk_mib << 20) / 2,
        "refused after only {bytes} bytes"
    );
    accepted_everywhere(2, "connected").await?;
    lose_power(&world).await?;
    flood.judge().await?;
    has_room_again(&world).await
}

#[test]
fn absent_devices_fill_no_disk_and_get_all_that_was_acknowledged() {
    for_seeds_up_to(
        1,
        "absent_devices_fill_no_disk_and_get_all_that_was_acknowledged",
        |seed| run(&options(seed, 3, &[LARGE, LARGE, SMALL]), flood_the_smallest_disk),
    );
}

/// One display stays away, and then another. A node crashes while the first queue grows.
async fn grow_two_queues(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let mut first = Flood::for_displays(&world, 0, 1).await?;
    let queued = || {
        world
            .cluster(1)
            .map(|one| one.shards().local_totals().queued_bytes)
    };
    wait_until("the queue is beyond its default size", 4 * START, || {
        queued() > Some(DEFAULT_QUEUE_BYTES)
    })
    .await?;
    world.fault(Fault::Crash(2));
    wait_until("the node is off", START, || !world.is_ready(2)).await?;
    world.fault(Fault::Restart(2));
    let first_bytes = first.until_refused().await?;
    ensure!(
        (DEFAULT_QUEUE_BYTES * 3 / 2..(LARGE.disk_mib << 20) / 2).contains(&first_bytes),
        "the first queue stops at {first_bytes} bytes"
    );
    let mut second = Flood::for_displays(&world, 1, 1).await?;
    let second_bytes = second.until_refused().await?;
    ensure!(
        (first_bytes / 4..first_bytes).contains(&second_bytes),
        "the second queue stops at {second_bytes} bytes"
    );
    lose_power(&world).await?;
    first.judge().await?;
    second.judge().await
}

#[test]
fn queues_grow_with_the_room_and_leave_some_for_the_next() {
    for_seeds_up_to(
        1,
        "queues_grow_with_the_room_and_leave_some_for_the_next",
        |seed| run(&options(seed, 3, &[LARGE]), grow_two_queues),
    );
}

/// Replaces node 1, while more files for absent devices arrive.
async fn replace_the_full_machine(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let mut first = Flood::start(&world, 0).await?;
    first.until_refused().await?;
    let former = world.id(1).context("node 1 has not run")?;
    let second = Flood::start(&world, 1).await?;
    world.fault(Fault::Wipe(1));
    wait_until("the machine is off", START, || !world.is_ready(1)).await?;
    world.configure(1, |setup| {
        setup.name.insert_str(0, "new-");
        setup.peer_port += 1;
        setup.seeds = vec![world.peer_address(2), world.peer_address(3)];
    });
    world.fault(Fault::Restart(1));
    let is_replaced = |cluster: cluster::Cluster| {
        let shards = cluster.ops().status().shards;
        shards.iter().all(|shard| !shard.voters.contains(&former))
    };
    let has_all_copies = || world.is_ready(1) && world.cluster(2).is_some_and(is_replaced);
    wait_until("the new machine has all copies", 2 * START, has_all_copies).await?;
    accepted_everywhere(2, "connected").await?;
    first.judge().await?;
    second.judge().await
}

#[test]
fn a_machine_of_the_same_size_replaces_one_that_absent_devices_have_filled() {
    for_seeds_up_to(
        1,
        "a_machine_of_the_same_size_replaces_one_that_absent_devices_have_filled",
        |seed| {
            run(
                &options(seed, 3, &[SMALL, LARGE, LARGE]),
                replace_the_full_machine,
            )
        },
    );
}

#[test]
fn a_gap_that_is_not_announced_is_caught() {
    is_caught("and was told of", |seed| {
        let mut options = options(seed, 3, &[LARGE, LARGE, SMALL]);
        options.faults.hides_gaps = true;
        run(&options, flood_the_smallest_disk)
    });
}

#[test]
fn a_cluster_that_fills_a_disk_is_caught() {
    is_caught("its storage failed", |seed| {
        let mut options = options(seed, 3, &[LARGE, LARGE, SMALL]);
        options.faults.ignores_room = true;
        run(&options, flood_the_smallest_disk)
    });
}

/// Passes pictures to a recorder that acknowledges each, while other files take more and more of
/// all disks. The cluster stores next to nothing, so it may refuse nothing.
async fn pass_pictures_beside_a_growing_file(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let mut recorder = connect_at_last(1, ConnectOptions::v5("recorder").persistent()).await?;
    recorder.subscribe("pictures", 1).await?;
    let mut camera = connect_at_last(1, ConnectOptions::v5("camera")).await?;
    for left_mib in [200, 100, 50, 30] {
        for node in world.nodes() {
            world.fault(Fault::ForeignFile(node, Some(left_mib << 20)));
        }
        for number in 0..400 {
            let answer = camera
                .publish(Message::new("pictures", vec![1; 96 << 10]).qos(1))
                .await?;
            ensure!(
                !answer.is_error(),
                "picture {number} is refused with {left_mib} MiB left: {answer:?}"
            );
            recorder.receive().await?;
        }
    }
    lose_power(&world).await?;
    has_room_again(&world).await
}

#[test]
fn an_empty_cluster_on_disks_that_others_fill_refuses_nothing() {
    for_seeds_up_to(
        1,
        "an_empty_cluster_on_disks_that_others_fill_refuses_nothing",
        |seed| run(&options(seed, 3, &[SHARED]), pass_pictures_beside_a_growing_file),
    );
}

#[test]
fn a_log_that_ignores_other_files_is_caught() {
    is_caught("is refused with", |seed| {
        let mut options = options(seed, 3, &[SHARED]);
        options.faults.keeps_log_surplus = true;
        run(&options, pass_pictures_beside_a_growing_file)
    });
}

/// The publisher's own node has plenty of memory.
async fn retain_until_refused(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let picture = |number: u32, bytes| {
        Message::new(&format!("cameras/{number}"), vec![1; bytes])
            .qos(1)
            .retain()
    };
    let mut camera = connect_at_last(1, ConnectOptions::v5("camera")).await?;
    let mut count = 0;
    while camera.publish(picture(count, 64 << 10)).await? != ReasonCode::QuotaExceeded {
        count += 1;
    }
    let refusal = || {
        world
            .cluster(1)
            .and_then(|cluster| cluster.room().refuses_state())
    };
    ensure!(
        refusal() == Some(Resource::Memory),
        "refused after {count} pictures: {:?}",
        refusal()
    );
    ensure!(
        !camera.publish(picture(0, 64 << 10)).await?.is_error(),
        "a replacement adds nothing"
    );
    lose_power(&world).await?;
    let mut camera = connect_at_last(1, ConnectOptions::v5("camera")).await?;
    for number in 0..count {
        ensure!(!camera.publish(picture(number, 0)).await?.is_error());
    }
    has_room_again(&world).await
}

#[test]
fn retained_messages_through_a_large_node_kill_no_small_one() {
    for_seeds_up_to(
        1,
        "retained_messages_through_a_large_node_kill_no_small_one",
        |seed| {
            run(
                &options(seed, 3, &[LARGE, LARGE, LITTLE_MEMORY]),
                retain_until_refused,
            )
        },
    );
}

#[test]
fn a_cluster_that_fills_the_memory_of_a_node_is_caught() {
    is_caught("is killed", |seed| {
        let mut options = options(seed, 3, &[LARGE, LARGE, LITTLE_MEMORY]);
        options.faults.ignores_room = true;
        run(&options, retain_until_refused)
    });
}

#[test]
fn copies_that_do_not_fit_are_not_made_and_their_size_is_named() {
    for_seeds_up_to(
        1,
        "copies_that_do_not_fit_are_not_made_and_their_size_is_named",
        |seed| {
            run(&options(seed, 4, &[SMALL]), |world| async move {
                world.settled(START).await?;
                let mut flood = Flood::start(&world, 0).await?;
                flood.until_refused().await?;
                let leave = |cluster: cluster::Cluster| async move {
                    cluster
                        .ops()
                        .leave(cluster.node_id(), LeaveTerms::default())
                        .await
                };
                let refused = world.command(4, leave).await;
                ensure!(
                    matches!(refused, Ok(Err(MemberRefusal::NoRoom(_)))),
                    "{refused:?}"
                );

                world.fault(Fault::Crash(4));
                let lacks = |node| {
                    world
                        .cluster(node)
                        .is_some_and(|one| !one.room().missing_for_copies().is_zero())
                };
                wait_until("all nodes know what is missing", START, || (1..=3).all(lacks)).await?;
                accepted_everywhere(1, "connected").await?;

                world.fault(Fault::Restart(4));
                world.settled(START).await?;
                flood.judge().await?;
                has_room_again(&world).await
            })
        },
    );
}
