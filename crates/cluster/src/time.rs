//! Clocks, the cluster's time, and its record.

mod clock;
mod cluster_clock;
pub(crate) mod record;
mod rhythm;
mod ticks;

pub use clock::{Clock, SinceBoot, SystemClock};
pub(crate) use cluster_clock::ClockChange;
pub use cluster_clock::ClusterClock;
pub(crate) use record::ClockRecord;
pub(crate) use rhythm::Rhythm;
pub use rhythm::{CommitPace, ROUND};
pub(crate) use ticks::Ticks;
pub use ticks::{BEAT, next_tick};
