//! The dates of a cluster. They follow the wall clock of most nodes, which each lease reports. A
//! cluster's only node follows its own.
//!
//! The cluster's *time* is monotonic, and a *date* is that time plus an offset. If the wall clocks
//! are set an hour ahead, an *era* with a new offset begins. Earlier times keep their dates,
//! because the meta group stores the eras.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use cluster_proto::{Date, Era};
use parking_lot::Mutex;
use tracing::warn;

use super::ClusterClock;
use crate::time::Clock;
use crate::time::calendar::Calendar;
use crate::time::record::OLDEST_MS;

/// Dates that have gone back are reported for this long.
const REVERSAL_REPORTED_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct Dates {
    calendar: ArcSwap<Calendar>,
    /// The time and size of the last large step back of the dates, in milliseconds. The lock also
    /// serializes changes of `calendar`.
    reversal: Mutex<Option<(u64, u64)>>,
    pub(super) is_alone: AtomicBool,
    /// The time up to which the node's last run has given out dates.
    pub(super) resumed_from_ms: AtomicU64,
}

impl Dates {
    /// The wall clock of most nodes minus the cluster's time, once it is known.
    pub(super) fn offset_ms(&self) -> Option<i64> {
        self.calendar.load().present.map(|era| era.offset_ms)
    }
}

impl ClusterClock {
    /// The present time. A cluster's only node first begins a new era if its wall clock was set.
    pub(crate) fn dated_now_ms(&self) -> u64 {
        self.follow_own_wall();
        self.now_ms()
    }

    /// The present date.
    pub fn date(&self) -> Date {
        self.date_of(self.dated_now_ms())
    }

    /// The date of a time of the cluster.
    pub fn date_of(&self, time_ms: u64) -> Date {
        self.dates.calendar.load().date_of(time_ms)
    }

    /// The cluster's time at a date.
    pub fn time_of(&self, date: Date) -> u64 {
        self.follow_own_wall();
        self.dates.calendar.load().time_of(date)
    }

    /// The cluster's time at which a replay from this date begins.
    pub fn start_of(&self, date: Date) -> u64 {
        let today = self.date();
        self.dates.calendar.load().start_of(date, today)
    }

    /// Takes in the meta group's eras, and whether this node has others to compare its clock with.
    pub(crate) fn learn_eras(&self, stored: &[Era], is_alone: bool) {
        if self.dates.calendar.load().stored != stored {
            let _changing = self.dates.reversal.lock();
            let present = self.dates.calendar.load().present;
            self.dates.calendar.store(Arc::new(Calendar {
                stored: stored.to_vec(),
                present,
            }));
        }
        self.dates.is_alone.store(is_alone, Relaxed);
        self.follow_own_wall();
    }

    /// The present era, if the meta group lacks it.
    pub(crate) fn unstored_era(&self) -> Option<Era> {
        self.dates.calendar.load().unstored()
    }

    /// The milliseconds by which dates have recently gone back, or 0.
    pub(crate) fn recent_reversal_ms(&self) -> u64 {
        match *self.dates.reversal.lock() {
            Some((at_ms, back_ms)) if self.now_ms() < at_ms + REVERSAL_REPORTED_MS => back_ms,
            _ => 0,
        }
    }

    pub(super) fn follow_own_wall(&self) {
        if !self.dates.is_alone.load(Relaxed) || !self.is_known.load(Relaxed) {
            return;
        }
        // A thread that is paused between the two clocks measures too little.
        let measure = || self.own.wall_ms() as i64 - self.now_ms() as i64;
        let offset_ms = measure();
        if !self.dates.calendar.load().has_offset(offset_ms) {
            self.follow_offset(offset_ms.max(measure()));
        }
    }

    pub(super) fn follow_offset(&self, offset_ms: i64) {
        let mut reversal = self.dates.reversal.lock();
        let now_ms = self.now_ms();
        let known = self.dates.calendar.load();
        if known.has_offset(offset_ms) || now_ms.saturating_add_signed(offset_ms) < OLDEST_MS {
            return;
        }
        let mut calendar = Calendar::clone(&known);
        let used_ms = match calendar.present {
            Some(_) => now_ms,
            None => self.dates.resumed_from_ms.load(Relaxed),
        };
        if let Some(back_ms) = calendar.follow(offset_ms, now_ms, used_ms) {
            *reversal = Some((now_ms, back_ms));
            warn!(
                by_s = back_ms / 1000,
                "the clocks were set back: targets and streams may hold messages with future dates"
            );
        }
        self.dates.calendar.store(Arc::new(calendar));
    }
}
