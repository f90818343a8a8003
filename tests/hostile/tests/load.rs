//! Ten times the load that a node can handle. It must answer every client, stay within its memory,
//! and deliver what it has acknowledged.

mod asking;
mod carried;
mod publishers;
mod subscribers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Client, ConnectOptions, wait_for};
use tokio::time::Instant;

use asking::Pinging;
use carried::carried;
use publishers::{Publishers, Taken};
use subscribers::{Keeper, Slow};

use crate::support::Scene;

/// Bytes of each payload.
const PAYLOAD: usize = 1024;
/// Most memory that the node may use in addition to its idle use, in MiB.
const ROOM_MIB: u64 = 64;
/// Offered load as a multiple of the measured capacity.
const TIMES: f64 = 10.0;
const OFFERED_FOR: Duration = Duration::from_secs(10);
/// Time after the load in which messages in flight must arrive and memory must be freed.
const SETTLED_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_overloaded_node_stays_responsive_within_its_memory_and_keeps_acknowledged_messages() -> Result<()>
{
    let budget = (Scene::begin("").await?.resident()? >> 20) + ROOM_MIB;
    // The queue of a single session is not limited here.
    let config = format!("[overload]\nmemory_max = \"{budget}MiB\"\n[queues]\nmessages_max = 1000000\n");
    let scene = Scene::begin_with(BrokerOptions {
        config: Some(config),
        ..BrokerOptions::default()
    })
    .await?;
    let address = scene.broker.mqtt_addr();
    let carried = [carried(address, 0).await?, carried(address, 1).await?];
    let offered = carried.map(|rate| rate * TIMES);

    let slow = Slow::connect(address).await?;
    let publishers = Publishers::connect(address).await?;
    let pinging = Pinging::connect(address).await?;
    let keeper = Keeper::connect(address).await?;
    let end = Instant::now() + OFFERED_FOR;
    let (publishing, pinging) = (
        tokio::spawn(publishers.offer(offered, end)),
        tokio::spawn(pinging.until(end)),
    );
    let (asked, level) = asking::until(&scene, end).await?;
    let pinged = pinging.await??;
    let Taken { written, sent } = publishing.await??;

    let peak = scene.resident_peak()?;
    let acknowledged: usize = sent.iter().map(|sent| sent.acknowledged.len()).sum();
    let messages = offered.map(|rate| rate * OFFERED_FOR.as_secs_f64());
    println!(
        "carried in a second: {:.0} messages with QoS 0, {:.0} with QoS 1; offered in {OFFERED_FOR:?}: {:.0} and {:.0}; \
         {written} written, {acknowledged} acknowledged; peak the node used {} KiB of its budget of {budget} MiB, level {level}; {}, \
         pings within {pinged:?}, the admin listener within {asked:?}",
        carried[0],
        carried[1],
        messages[0],
        messages[1],
        peak >> 10,
        scene.seen(),
    );
    ensure!(
        peak <= budget << 20,
        "the node used {} KiB of its budget of {budget} MiB",
        peak >> 10
    );
    ensure!(scene.metric("flotilla_rate_limited_total{kind=\"overload\"}")? > 0.0);
    for sent in &sent {
        let acknowledged = sent.acknowledged.len();
        ensure!(
            acknowledged > 0,
            "publisher {} got no message acknowledged",
            sent.publisher
        );
    }
    keeper.has_all(&sent, SETTLED_TIMEOUT).await?;

    drop(slow);
    let newcomer = async || {
        let options = ConnectOptions::v5("newcomer");
        Client::connect(address, options).await.is_ok()
    };
    wait_for(newcomer, SETTLED_TIMEOUT)
        .await
        .context("new clients are still refused after the load")?;
    scene.ends_well().await
}
