//! Writes the record of the cluster's time to the data directory.

use std::time::Duration;

use tracing::warn;

use crate::base::simulation_env;
use crate::local::LocalNode;
use crate::time::Ticks;
use crate::time::record::FILE;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the record on the disk up to date until the node stops.
pub(crate) async fn run(local: &LocalNode) {
    let mut look = Ticks::new(CHECK_INTERVAL);
    while look.tick_unless(&local.lifecycle.stop).await {
        let Some(record) = local.clock.record_due() else {
            continue;
        };
        let identity = local.identity.clone();
        let text = record.to_text();
        let written = simulation_env::blocking(move || identity.write_text(FILE, &text)).await;
        match written {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, file = FILE, "writing the clock record failed"),
            Err(error) => warn!(%error, file = FILE, "writing the clock record panicked"),
        }
    }
}
