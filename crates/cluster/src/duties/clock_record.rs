//! Writes the record of the cluster's time to the data directory.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::base::simulation_env;
use crate::local::NodeIdentity;
use crate::time::record::FILE;
use crate::time::{ClusterClock, Ticks};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the record on the disk up to date until the node stops.
pub(crate) async fn run(clock: Arc<ClusterClock>, identity: Arc<NodeIdentity>, stop: CancellationToken) {
    let mut look = Ticks::new(CHECK_INTERVAL);
    while look.tick_unless(&stop).await {
        let Some(record) = clock.record_due() else {
            continue;
        };
        let identity = identity.clone();
        let text = record.to_text();
        let written = simulation_env::blocking(move || identity.write_text(FILE, &text)).await;
        match written {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, file = FILE, "writing the clock record failed"),
            Err(error) => warn!(%error, file = FILE, "writing the clock record panicked"),
        }
    }
}
