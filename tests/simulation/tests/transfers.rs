//! A leader that hands over its leadership stops before its successor starts. If messages between
//! them are lost, the shard soon has a leader again, and finally its preferred one.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{Fault, Options, World, for_seeds, is_caught, run, wait_until};
use tokio::time::{Instant, sleep};

use crate::common::{START, accepted_everywhere, sound};

/// Number of restarts. After each one the node gets its leaderships back.
const ROUNDS: usize = 4;
/// Number of partitions after each restart.
const CUTS: usize = 8;
/// Time in which a shard accepts messages after a failed transfer. Elections take less than two
/// seconds.
const LED_TIMEOUT: Duration = Duration::from_secs(10);

fn three(seed: u64) -> Options {
    Options {
        nodes: 3,
        shards: 6,
        ..sound(seed, 14_000)
    }
}

/// Whether all nodes report that each shard is led by its preferred node, the first of its
/// placement.
fn led_by_the_first(world: &World) -> bool {
    world.nodes().all(|node| {
        let status = world
            .cluster(node)
            .map(|cluster| cluster.ops().status())
            .unwrap_or_default();
        !status.shards.is_empty()
            && status
                .shards
                .iter()
                .all(|shard| shard.leader.is_some() && shard.leader == shard.placed.first().copied())
    })
}

/// The node that a load balancer would choose. Simulated TCP repeats no lost segment, so even a
/// brief partition silences a link for five seconds. That may take a node out of service.
fn ready_node(world: &World) -> usize {
    world.nodes().find(|node| world.is_ready(*node)).unwrap_or(1)
}

async fn handed_over(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    for round in 0..ROUNDS {
        let node = random.random_range(world.nodes());
        let others: Vec<usize> = world.nodes().filter(|other| *other != node).collect();
        world.fault(Fault::Crash(node));
        sleep(Duration::from_secs(4)).await;
        world.fault(Fault::Restart(node));
        wait_until("the restarted node is ready", START, || world.is_ready(node)).await?;
        // The links fail while the other nodes hand over leaderships.
        for _ in 0..CUTS {
            let cut = random.random_range(0..4);
            match cut {
                0 => world.fault(Fault::Partition(vec![node], others.clone())),
                1 => others
                    .iter()
                    .for_each(|other| world.fault(Fault::OneWay(*other, node))),
                2 => others
                    .iter()
                    .for_each(|other| world.fault(Fault::OneWay(node, *other))),
                _ => world.fault(Fault::Partition(vec![others[0]], vec![others[1]])),
            }
            sleep(Duration::from_millis(random.random_range(50..700))).await;
            world.fault(Fault::Heal);
            sleep(Duration::from_millis(random.random_range(10..200))).await;
        }
        world.fault(Fault::Heal);
        world.note(format_args!("round {round}: all links work"));
        let begun = Instant::now();
        let mut writer = || format!("writer {}", random.random::<u64>());
        while let Err(error) = accepted_everywhere(ready_node(world), &writer()).await {
            ensure!(
                begun.elapsed() < LED_TIMEOUT,
                "round {round}: not every shard accepts messages within {LED_TIMEOUT:?}: {error:#}"
            );
            sleep(Duration::from_millis(50)).await;
        }
        wait_until("each shard is led by its preferred node", START, || {
            led_by_the_first(world) && world.nodes().all(|node| world.is_ready(node))
        })
        .await?;
    }
    Ok(())
}

#[test]
fn an_interrupted_leadership_transfer_is_repeated() {
    for_seeds("an_interrupted_leadership_transfer_is_repeated", |seed| {
        run(&three(seed), async |world| handed_over(&world).await)
    });
}

#[test]
fn a_leadership_transfer_that_is_never_repeated_is_caught() {
    is_caught("each shard is led by its preferred node", |seed| {
        let mut options = three(seed);
        options.faults.moves_once = true;
        run(&options, async |world| handed_over(&world).await)
    });
}
