//! A device that leaves and returns while its last messages wait for a round.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{World, connect_at_last, for_seeds_up_to, run};
use tokio::time::sleep;

use super::{steady, three};
use crate::common::REPORT_PAUSE;

/// Long enough for the node to read each packet on its own.
const GAP: Duration = Duration::from_millis(2);

async fn leave_and_return(world: Arc<World>) -> Result<()> {
    steady(&world).await?;
    let mut watcher = connect_at_last(1, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("status", 1).await?;
    let status = |text: &str| Message::new("status", text).qos(1).retain();
    let options = ConnectOptions::v5("device").will(status("lost"));
    let texts = ["one", "two", "three"];
    let mut device = connect_at_last(1, options.clone()).await?;
    for attempt in 0..8 {
        sleep(REPORT_PAUSE + GAP * attempt).await;
        for text in texts {
            device.send_publish(status(text)).await?;
            sleep(GAP).await;
        }
        device.send_disconnect().await?;
        device = connect_at_last(1, options.clone()).await?;
        for text in texts {
            let got = watcher.receive().await?.publication;
            ensure!(
                got.payload_slice() == text.as_bytes(),
                "expected {text}, got {got:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_takeover_finds_the_disconnect_behind_waiting_messages() {
    for_seeds_up_to(
        1,
        "a_takeover_finds_the_disconnect_behind_waiting_messages",
        |seed| {
            let mut options = three(seed);
            options.faults.eager_rounds = true;
            run(&options, leave_and_return)
        },
    );
}
