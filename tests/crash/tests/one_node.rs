//! Kills the broker at random moments under load, and checks every promise to a client.
//!
//! `FLOTILLA_CRASH_ROUNDS` sets the number of kills, and `FLOTILLA_CRASH_SEED` repeats the moments
//! of an earlier run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, number_from_env};
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::{Clients, Run, Stream, look};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

const ROUNDS: u64 = 20;
const STREAMS: [Stream; 4] = [
    ("one/new", 1, V5),
    ("two/new", 2, V5),
    ("one/old", 1, V3_1_1),
    ("two/old", 2, V3_1_1),
];
const RETAINED: [&str; 4] = ["state/0", "state/1", "state/2", "state/3"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_messages_survive_kill_9_once_and_in_order() -> Result<()> {
    let rounds = number_from_env("FLOTILLA_CRASH_ROUNDS")?.unwrap_or(ROUNDS);
    let seed = number_from_env("FLOTILLA_CRASH_SEED")?.unwrap_or_else(|| rand::rng().random());
    println!("{rounds} rounds; repeat with FLOTILLA_CRASH_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);

    let mut broker = block_in_place(|| Broker::start(BrokerOptions::default()))?;
    let (moved, address) = watch::channel(broker.mqtt_addr());
    let (stop, over) = watch::channel(false);
    let run = Run::new(address, over);
    let clients = Clients::start(|_| run.clone(), stop, &STREAMS, &RETAINED).await?;

    for round in 0..rounds {
        sleep(Duration::from_millis(random.random_range(20..600))).await;
        block_in_place(|| broker.kill9());
        block_in_place(|| broker.restart()).with_context(|| format!("restart {round} of seed {seed}"))?;
        moved.send_replace(broker.mqtt_addr());
        let (acknowledged, received) = run.history().totals();
        println!("round {round}: {acknowledged} acknowledged, {received} delivered, so far");
    }

    // One more kill, so that the retained messages come from the disk.
    let look_at_retained = async |run: &Run| -> Result<()> {
        block_in_place(|| broker.restart())?;
        for topic in RETAINED {
            let found = look(broker.mqtt_addr(), topic).await?;
            run.history().found_retained(topic, found);
        }
        Ok(())
    };
    let judged = clients.judge(look_at_retained).await;
    judged.with_context(|| format!("seed {seed}"))?;
    let (acknowledged, received) = run.history().totals();
    ensure!(
        acknowledged as u64 > rounds,
        "only {acknowledged} messages were acknowledged"
    );
    println!("{rounds} rounds: {acknowledged} acknowledged, {received} delivered, every promise kept");
    Ok(())
}
