//! All thresholds of a node's memory, in percent of its budget. `docs/operation/when-full.md` has
//! the same table.
//!
//! The cluster's verdict applies them to the node with the least room. Each node also applies them
//! to itself, as its overload level.

/// Caches and waiting messages stop growing, so that they alone reach no further mark.
pub const CACHES_END: u64 = 70;
/// Absent sessions are limited to a fair share.
pub const TIGHT: u64 = 75;
/// New data that stays in memory is refused. Overload level 1.
pub const FULL: u64 = 80;
/// Messages for queues and streams are refused too. Overload level 2.
pub const EXHAUSTED: u64 = 90;
/// Overload level 3.
pub const SHEDDING: u64 = 95;
/// `FULL` and the levels end this many points below their start.
pub const HYSTERESIS: u64 = 5;
