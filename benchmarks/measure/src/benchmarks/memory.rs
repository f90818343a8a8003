//! The memory that one node needs for each retained message, filter and queued message.

mod load;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::Cluster;
use tokio::time::{sleep, timeout};

use crate::nodes::Nodes;
use crate::page::table;
use load::{Kind, Load};

const SIZE: u64 = 1_000_000;
const KINDS: [(Kind, &str); 3] = [
    (Kind::Retained, "retained messages"),
    (Kind::Filters, "filters"),
    (Kind::References, "places in the queues of sessions"),
];
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait for a node to release memory after a load.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Memory counts as settled when it has not decreased for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Raises the limits that would stop the growth. Checkpoints are frequent, so that each load
/// includes some.
const CONFIG: &str = "\
[limits]
retained_messages_max = 0
retained_bytes_max = \"0B\"

[storage]
checkpoint_interval = \"10s\"
";

/// Adds each kind to a new node. Returns the table.
#[tokio::main]
pub(super) async fn measure(flotilla: &Path) -> Result<String> {
    let mut rows = Vec::new();
    for (kind, title) in KINDS {
        let node = Nodes::start(flotilla, 1, CONFIG)?.cluster;
        let before = harness::resident(node.pid(0))?;
        let load = Load::new(node.mqtt_addr(0), SIZE);
        let added = timeout(LOAD_TIMEOUT, load.add(kind)).await;
        added.with_context(|| format!("adding {title} took too long"))??;
        let bytes_each = settled_memory(&node).await?.saturating_sub(before) / SIZE;
        rows.push(format!("{title} | {bytes_each}"));
    }
    Ok(table("a million | bytes each", rows))
}

async fn settled_memory(node: &Cluster) -> Result<u64> {
    let resident = || harness::resident(node.pid(0));
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut least = resident()?;
    let mut since = Instant::now();
    while since.elapsed() < SETTLED_AFTER && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let now = resident()?;
        // Changes below one percent are noise.
        if now < least / 100 * 99 {
            least = now;
            since = Instant::now();
        }
    }
    resident()
}
