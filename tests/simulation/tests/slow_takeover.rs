//! A device returns while the last messages of its previous connection wait for a slow disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seeds, is_caught, run};
use tokio::time::sleep;

use crate::common::{START, sound};

/// Time for the device's packets to reach its node.
const ARRIVAL: Duration = Duration::from_millis(100);

fn set_sync_time(world: &World, time: Option<Duration>) {
    for node in world.nodes() {
        world.fault(Fault::SlowDisk(node, time));
    }
}

/// The device connects to the first node, and returns to the last node.
async fn return_during_a_stall(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let mut watcher = connect_at_last(1, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("status", 1).await?;
    let status = |text: &str| Message::new("status", text);
    let options = ConnectOptions::v5("device").will(status("lost"));
    let mut previous = connect_at_last(1, options.clone()).await?;

    let stall = Duration::from_millis(1000 + world.options.seed * 137 % 1000);
    set_sync_time(&world, Some(stall));
    previous.send_publish(status("retained").retain()).await?;
    previous.send_publish(status("plain")).await?;
    previous.send_disconnect().await?;
    sleep(ARRIVAL).await;
    let recover = async {
        sleep(stall).await;
        set_sync_time(&world, None);
    };
    let (next, ()) = tokio::join!(connect_at_last(world.options.nodes, options), recover);
    let mut next = next?;
    next.send_publish(status("back")).await?;

    for text in ["retained", "plain", "back"] {
        let got = watcher.receive().await?.publication;
        ensure!(
            got.payload_slice() == text.as_bytes(),
            "expected {text}, got {got:?}"
        );
    }
    Ok(())
}

fn cluster_of(nodes: usize, seed: u64) -> Options {
    Options {
        nodes,
        ..sound(seed, 9900)
    }
}

#[test]
fn a_takeover_waits_for_messages_behind_a_slow_commit() {
    for_seeds("a_takeover_waits_for_messages_behind_a_slow_commit", |seed| {
        [1, 3, 5]
            .into_iter()
            .try_for_each(|nodes| run(&cluster_of(nodes, seed), return_during_a_stall))
    });
}

#[test]
fn a_takeover_that_drops_waiting_messages_is_caught() {
    is_caught("expected plain", |seed| {
        let mut options = cluster_of(1, seed);
        options.faults.cuts_takeovers_short = true;
        run(&options, return_during_a_stall)
    });
}
