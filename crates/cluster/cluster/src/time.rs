//! Clocks, the cluster's time, and its record.

mod calendar;
mod clock;
mod cluster_clock;
mod deadline;
pub(crate) mod record;
mod rounds;
mod ticks;

pub use clock::{Clock, SinceBoot, SystemClock};
pub(crate) use cluster_clock::ClockChange;
pub use cluster_clock::ClusterClock;
pub use deadline::{Deadline, timeout_despite_stall};
pub(crate) use record::ClockRecord;
pub use rounds::{LONG_ROUND, ROUND_MAX, RoundRole};
pub(crate) use rounds::{Rounds, Timing, Usage};
pub(crate) use ticks::Ticks;
pub use ticks::next_tick;
