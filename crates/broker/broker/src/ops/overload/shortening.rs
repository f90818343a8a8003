//! The last resort against a lack of memory: drops messages that wait for disconnected clients.

use std::sync::Arc;
use std::time::Duration;

use cluster::next_tick;
use tokio::time::sleep_until;
use tracing::warn;

use crate::node::Node;

const SHORTEN_INTERVAL: Duration = Duration::from_secs(1);

/// Shortens the longest queues of disconnected clients while memory is short.
pub(crate) async fn shorten_queues(node: Arc<Node>) {
    loop {
        tokio::select! {
            () = sleep_until(next_tick(SHORTEN_INTERVAL)) => {}
            () = node.stopping.cancelled() => return,
        }
        if !node.overload.refuses() {
            continue;
        }
        let Some((thousandths, kept_bytes)) = node.overload.surplus.excess() else {
            continue;
        };
        let dropped = tokio::select! {
            dropped = node.cluster.shards().shorten_queues(thousandths, kept_bytes) => dropped,
            () = node.stopping.cancelled() => return,
        };
        if dropped > 0 {
            warn!(
                messages = dropped,
                "memory is running short: dropped messages from the longest queues of disconnected clients"
            );
        }
    }
}
