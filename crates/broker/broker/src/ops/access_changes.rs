//! Wakes idle connections after the cluster's users, rules or bans have changed, so that they check
//! themselves. Active connections notice a change without this.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

/// Connections woken between two pauses: at most 50,000 per second, however often users change.
const WOKEN_PER_BATCH: usize = 500;
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) async fn run(node: Arc<Node>) {
    let waking = async {
        loop {
            node.cluster.access_changed().await;
            for mailboxes in node.registry.newest_first().chunks(WOKEN_PER_BATCH) {
                mailboxes.iter().for_each(|mailbox| mailbox.wake());
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    node.stopping.run_until_cancelled(waking).await;
}
