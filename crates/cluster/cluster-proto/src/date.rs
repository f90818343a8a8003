//! Dates, as users see and give them.

use crate::StreamRecord;

/// A moment of the wall clock on which most nodes agree.
///
/// Everything that expires or falls due uses the cluster's time instead, which is a plain number.
/// That time ignores changes of the clocks, so it may be weeks away from the date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Date(u64);

impl Date {
    pub const fn from_unix_ms(unix_ms: u64) -> Self {
        Self(unix_ms)
    }

    pub const fn unix_ms(self) -> u64 {
        self.0
    }
}

impl StreamRecord {
    /// The date at which the message was stored. It never changes, since targets use it as a key.
    pub fn date(&self) -> Date {
        Date(if self.date_ms == 0 {
            self.stored_at_ms
        } else {
            self.date_ms
        })
    }

    /// Sets the cluster's time and the date at which the message is stored.
    pub fn stamp(&mut self, time_ms: u64, date: Date) {
        self.stored_at_ms = time_ms;
        self.date_ms = if date.0 == time_ms { 0 } else { date.0 };
    }
}
