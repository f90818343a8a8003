//! Shared parts of the simulation tests.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Options, connect};

/// Time for a cluster to form or to recover.
pub(crate) const START: Duration = Duration::from_secs(60);
/// After a pause of this length, a client's message may wait for rounds.
pub(crate) const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// Options without fault injection. Each test has its own range of seeds.
pub(crate) fn sound(seed: u64, of_test: u64) -> Options {
    let mut options = Options::new(seed);
    options.seed += of_test;
    options
}

/// Publishes retained messages through this node, with enough topics for all shards. Every shard
/// must accept some.
pub(crate) async fn accepted_everywhere(node: usize, writer: &str) -> Result<()> {
    let (mut client, _) = connect(node, ConnectOptions::v5(writer)).await?;
    // The topics 0 and 1 belong to the load, which checks their last values.
    for number in 2..26 {
        let message = Message::new(&format!("state/{number}"), "is").qos(1).retain();
        let reason = client.publish(message).await?;
        ensure!((reason as u8) < 0x80, "{reason:?}");
    }
    Ok(())
}
