//! A leader that restarts before the others notice its absence loses no acknowledged message, and
//! a restarted node stays in service.

use std::time::Duration;

use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::Stream;
use simulator::{Fault, Load, Options, for_seed, for_seeds_up_to, is_caught, run, wait_until};
use tokio::time::sleep;

use crate::common::{START, sound};

const STREAMS: [Stream; 4] = [
    ("one/new", 1, V5),
    ("two/new", 2, V5),
    ("one/old", 1, V3_1_1),
    ("two/old", 2, V3_1_1),
];

/// Each node in turn loses its power for a moment while its disk has synced less than the others'.
fn flickers(options: &Options) -> anyhow::Result<()> {
    run(options, async |world| {
        world.settled(START).await?;
        let load = Load::start(&world, &STREAMS).await?;
        for node in world.nodes() {
            world.fault(Fault::SlowDisk(node, Some(Duration::from_millis(200))));
            sleep(Duration::from_millis(700 + world.options.seed * 37)).await;
            world.fault(Fault::Crash(node));
            sleep(Duration::from_millis(50)).await;
            world.fault(Fault::Restart(node));
            world.fault(Fault::SlowDisk(node, None));
            world.settled(START).await?;
        }
        load.judge().await
    })
}

#[test]
fn a_quickly_restarted_leader_overwrites_no_entry() {
    for seed in 1..=2 {
        for_seed(seed, |seed| flickers(&sound(seed, 0)));
    }
}

/// Nodes return just before their peers report them as unreachable.
fn returns_late(options: &Options) -> anyhow::Result<()> {
    run(options, async |world| {
        world.settled(START).await?;
        for (step, away_ms) in (2000..3500).step_by(125).enumerate() {
            let node = 1 + step % 3;
            let is_ready = || world.is_ready(node);
            world.fault(Fault::Crash(node));
            sleep(Duration::from_millis(away_ms)).await;
            world.fault(Fault::Restart(node));
            wait_until("the node is ready", START, is_ready).await?;
            let stopped = wait_until("the node stops", Duration::from_secs(3), || !is_ready()).await;
            anyhow::ensure!(
                stopped.is_err(),
                "a node is taken out again after {away_ms} ms of absence"
            );
            world.settled(START).await?;
        }
        Ok(())
    })
}

#[test]
fn a_restarted_node_stays_in_service() {
    for_seeds_up_to(3, "a_restarted_node_stays_in_service", |seed| {
        returns_late(&sound(seed, 0))
    });
}

#[test]
fn a_node_that_is_blamed_for_its_restart_is_caught() {
    is_caught("taken out again", |seed| {
        let mut options = sound(seed, 0);
        options.faults.blames_restarts = true;
        returns_late(&options)
    });
}
