//! The durations of snapshots, for Prometheus.

use std::time::Duration;

use metrics::histogram;

/// Steps of handling a snapshot, as labelled in the metric.
#[derive(Clone, Copy)]
pub(crate) enum SnapshotStep {
    /// Writing a checkpoint.
    Write,
    /// Sending a snapshot to a peer, until the peer has installed it.
    Send,
    /// Installing a snapshot from a peer.
    Install,
}

/// Records the duration of a step. Snapshots are rare, so the metric's handle is not cached.
pub(crate) fn record_snapshot_step(what: SnapshotStep, took: Duration) {
    let step = match what {
        SnapshotStep::Write => "write",
        SnapshotStep::Send => "send",
        SnapshotStep::Install => "install",
    };
    histogram!("flotilla_snapshot_duration_seconds", "step" => step).record(took);
}
