//! A single node answers a clean CONNECT without a sync, unless it replaces what the node keeps.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::ConnectOptions;
use simulator::{Fault, Options, World, connect, for_seeds, is_caught, run};
use tokio::time::sleep;

use crate::common::{START, sound};

/// Time in which a DISCONNECT is committed.
const PAUSE: Duration = Duration::from_millis(200);

fn alone(seed: u64) -> Options {
    Options {
        nodes: 1,
        checkpoint_interval: Duration::from_secs(3600),
        ..sound(seed, 32_000)
    }
}

async fn lose_power_after_clean_starts(world: &World) -> Result<()> {
    world.settled(START).await?;
    let persistent = || ConnectOptions::v5("replaced").persistent();
    connect(1, persistent()).await?.0.disconnect().await?;
    sleep(PAUSE).await;
    for _ in 0..3 {
        connect(1, ConnectOptions::v5("visitor"))
            .await?
            .0
            .disconnect()
            .await?;
    }
    sleep(PAUSE).await;
    let _clean = connect(1, ConnectOptions::v5("replaced")).await?;
    world.fault(Fault::Crash(1));
    sleep(PAUSE).await;
    world.fault(Fault::Restart(1));
    world.settled(START).await?;
    let (_client, connack) = connect(1, persistent()).await?;
    ensure!(!connack.session_present, "a discarded session is back");
    Ok(())
}

#[test]
fn a_session_that_a_clean_start_discards_stays_away() {
    for_seeds("a_session_that_a_clean_start_discards_stays_away", |seed| {
        run(&alone(seed), async |world| {
            lose_power_after_clean_starts(&world).await
        })
    });
}

#[test]
fn syncing_no_clean_start_is_caught() {
    is_caught("a discarded session is back", |seed| {
        let mut options = alone(seed);
        options.faults.syncs_no_clean_start = true;
        run(&options, async |world| {
            lose_power_after_clean_starts(&world).await
        })
    });
}
