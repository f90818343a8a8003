//! A single node syncs retained messages with QoS 0 every few seconds, and all others at once.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use promises::payload_of;
use simulator::{Fault, NodeRecorder, Options, World, connect, for_seeds, look, run};
use tokio::time::sleep;

use crate::common::{START, sound};

const OUTAGE: Duration = Duration::from_millis(200);

/// Retains twenty readings, one after the other, and loses power after a pause. Returns their syncs.
async fn retain_and_lose_power(
    world: &World,
    recorder: &NodeRecorder,
    qos: u8,
    pause: Duration,
) -> Result<f64> {
    world.settled(START).await?;
    let topic = format!("state/{qos}");
    let (mut meter, _) = connect(1, ConnectOptions::v5("meter")).await?;
    meter.subscribe(&topic, 0).await?;
    let [_, before, ..] = recorder.totals();
    for number in 1..=20 {
        meter
            .publish(Message::new(&topic, payload_of(number)).qos(qos).retain())
            .await?;
        meter.receive().await?;
    }
    let [_, after, ..] = recorder.totals();
    sleep(pause).await;
    world.fault(Fault::Crash(1));
    sleep(OUTAGE).await;
    world.fault(Fault::Restart(1));
    world.settled(START).await?;
    let found = look(1, &topic).await?;
    ensure!(
        found == Some(20),
        "with QoS {qos}, the retained value is {found:?}"
    );
    Ok(after - before)
}

async fn compare(world: Arc<World>, recorder: Arc<NodeRecorder>) -> Result<()> {
    let shared = retain_and_lose_power(&world, &recorder, 0, Duration::from_secs(6)).await?;
    let single = retain_and_lose_power(&world, &recorder, 1, Duration::ZERO).await?;
    ensure!(
        shared < 5.0 && single >= 20.0,
        "QoS 0 took {shared} syncs, and QoS 1 {single}"
    );
    Ok(())
}

#[test]
fn only_readings_with_qos_0_share_a_late_sync() {
    for_seeds("only_readings_with_qos_0_share_a_late_sync", |seed| {
        let options = Options {
            nodes: 1,
            checkpoint_interval: Duration::from_secs(3600),
            ..sound(seed, 32_500)
        };
        let recorder = Arc::new(NodeRecorder::default());
        recorder.record(|| run(&options, |world| compare(world, recorder.clone())))
    });
}
