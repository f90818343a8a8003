//! A leader that restarts before the others notice its absence loses no acknowledged message.

use std::time::Duration;

use crash::Stream;
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use simulator::{Fault, Load, Options, is_caught, run};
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
        flickers(&sound(seed, 0)).unwrap();
    }
}

#[test]
fn a_restarted_leader_that_keeps_its_old_term_is_caught() {
    is_caught("Lost(Arrival", |seed| {
        let mut options = sound(seed, 0);
        options.faults.leads_on = true;
        flickers(&options)
    });
}
