//! Clocks, the cluster's time, and its record.

mod clock;
mod cluster_clock;
pub(crate) mod record;

pub use clock::{Clock, SinceBoot, SystemClock};
pub(crate) use cluster_clock::ClockChange;
pub use cluster_clock::ClusterClock;
pub(crate) use record::ClockRecord;
