//! Saves the cluster's time in the data directory, so that a restart can resume it.
//!
//! The cluster's time is monotonic, and dates are derived from it by an offset. When the wall
//! clocks are set, an *era* with a new offset begins. The meta group's leader commits each new era.

use std::time::Duration;

use cluster_proto::meta_command::Command;
use metrics::{describe_gauge, gauge};
use tracing::warn;

use crate::base::simulation_env;
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::time::record::FILE;
use crate::time::{ClockRecord, Ticks};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps both records up to date until the node stops.
pub(crate) async fn run(local: &LocalNode, meta: &MetaGroup) {
    describe_gauge!(
        "flotilla_cluster_dates_set_back_seconds",
        "Step by which the dates of new messages have gone back in the last hour, because the clocks were corrected"
    );
    let set_back = gauge!("flotilla_cluster_dates_set_back_seconds");
    let mut checks = Ticks::new(CHECK_INTERVAL);
    while checks.tick_unless(&local.lifecycle.stop).await {
        meta.share_eras();
        set_back.set((local.clock.recent_reversal_ms() / 1000) as f64);
        if let Some(record) = local.clock.record_due() {
            write(local, &record).await;
        }
        if let Some(era) = local.clock.unstored_era()
            && meta.group.leads()
        {
            // If the proposal fails, the next pass repeats it.
            let _ = meta.propose(Command::BeginEra(era), CHECK_INTERVAL).await;
        }
    }
    if let Some(record) = local.clock.record() {
        write(
            local,
            &ClockRecord {
                is_last: true,
                ..record
            },
        )
        .await;
    }
}

async fn write(local: &LocalNode, record: &ClockRecord) {
    let identity = local.identity.clone();
    let text = record.to_text();
    match simulation_env::blocking(move || identity.write_text(FILE, &text)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, file = FILE, "writing the clock record failed"),
        Err(error) => warn!(%error, file = FILE, "writing the clock record panicked"),
    }
}
