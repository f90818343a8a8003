//! The bound on receipts (events that report a delivery or a drop) that wait to be published. No
//! receipt may be dropped, so the messages that would cause more are refused.

use cluster::Cluster;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::usage::FRESH;

/// The most receipts in the replicas of one node, where they take about 40 MB.
const RECEIPTS_MAX: u64 = 250_000;

/// The last count, with its time.
#[derive(Default)]
pub(crate) struct PendingReceipts(Mutex<Option<(Instant, u64)>>);

impl PendingReceipts {
    pub(crate) fn has_room(&self, cluster: &Cluster) -> bool {
        let known = *self.0.lock();
        if let Some((at, count)) = known
            && at.elapsed() < FRESH
        {
            return count < RECEIPTS_MAX;
        }
        let mut count = cluster.shards().local_totals().pending_receipts;
        if !cluster.shards().are_all_here()
            && let Some(census) = cluster.ops().recent_census()
        {
            // The receipts may pile up in shards of other nodes.
            count = count.max(census.totals().pending_receipts / census.members.len().max(1) as u64);
        }
        *self.0.lock() = Some((Instant::now(), count));
        count < RECEIPTS_MAX
    }
}
