//! A will is published if its client is lost with its node. It is not published after a DISCONNECT,
//! or if the client reconnects in time.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect, for_seeds, is_caught, run};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

/// Longer than it takes to declare a node down and to publish its wills.
const FIRED_TIMEOUT: Duration = Duration::from_secs(25);
/// Longer than any run.
const NEVER: Duration = Duration::from_secs(3600);

fn with_will(client: &str, delay_s: u32) -> ConnectOptions {
    let will = Message::new(&format!("wills/{client}"), client).qos(1);
    ConnectOptions::v5(client)
        .session_expiry(600)
        .delayed_will(will, delay_s)
}

/// Four clients on a node that crashes. One is lost, one has sent DISCONNECT, one reconnects before
/// its will delay has passed, and one is lost with a will delay.
async fn crash_with_clients(world: &World) -> Result<()> {
    world.settled(START).await?;
    let nodes = world.options.nodes;
    let doomed = 1 + world.options.seed as usize % nodes;
    let other = 1 + doomed % nodes;
    let watching = || ConnectOptions::v5("watcher").persistent();
    let (mut watcher, _) = connect(other, watching()).await?;
    watcher.subscribe("wills/#", 1).await?;
    let lost = connect(doomed, with_will("lost", 0)).await?;
    let late = connect(doomed, with_will("late", 2)).await?;
    let polite = connect(doomed, with_will("polite", 0)).await?;
    let back = connect(doomed, with_will("back", 60)).await?;
    polite.0.disconnect().await?;
    // A DISCONNECT has no acknowledgement, so it needs time to be committed before the crash.
    sleep(Duration::from_secs(1)).await;
    world.fault(Fault::Crash(doomed));
    sleep(Duration::from_millis(100)).await;
    drop((lost, late, back));
    let begun = tokio::time::Instant::now();
    let _back = loop {
        // A takeover gets the node declared down, which would repair the broken variant.
        if world.options.down_after == NEVER {
            break None;
        }
        // The client's shard first needs a new leader.
        match connect(other, with_will("back", 60).resume()).await {
            Ok(connected) => break Some(connected),
            Err(error) => ensure!(begun.elapsed() < START, "the client cannot reconnect: {error:#}"),
        }
        sleep(Duration::from_millis(100)).await;
    };
    let mut fired: BTreeMap<String, u32> = BTreeMap::new();
    let ends = tokio::time::Instant::now() + FIRED_TIMEOUT;
    while tokio::time::Instant::now() < ends {
        // Not every second has a will. The connection may also end while its node waits for a new
        // leader.
        match timeout(Duration::from_secs(1), watcher.receive()).await {
            Ok(Ok(received)) if !received.dup => {
                *fired.entry(received.publication.topic().to_string()).or_default() += 1;
            }
            Ok(Err(_)) => {
                world.note("the watcher was disconnected");
                sleep(Duration::from_millis(200)).await;
                if let Ok((again, _)) = connect(other, watching()).await {
                    watcher = again;
                }
            }
            _ => {}
        }
    }
    world.fault(Fault::Restart(doomed));
    let times = |client: &str| fired.get(&format!("wills/{client}")).copied().unwrap_or(0);
    ensure!(
        times("lost") == 1,
        "the lost client's will arrived {} times",
        times("lost")
    );
    ensure!(
        times("late") == 1,
        "the delayed will arrived {} times",
        times("late")
    );
    ensure!(times("polite") == 0, "a will was published after DISCONNECT");
    ensure!(
        times("back") == 0,
        "a will was published although its client had reconnected"
    );
    world.settled(START).await
}

#[test]
fn the_will_of_a_client_lost_with_its_node_is_published() {
    for_seeds("the_will_of_a_client_lost_with_its_node_is_published", |seed| {
        run(&sound(seed, 8000), async |world| crash_with_clients(&world).await)
    });
}

#[test]
fn a_cluster_that_never_declares_nodes_down_is_caught() {
    is_caught("the lost client's will arrived 0 times", |seed| {
        let options = Options {
            down_after: NEVER,
            ..sound(seed, 8000)
        };
        run(&options, async |world| crash_with_clients(&world).await)
    });
}
