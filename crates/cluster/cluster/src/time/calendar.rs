//! Converts between the cluster's monotonic *time* and *dates* (Unix milliseconds). An *era* is a
//! period with one offset between the two.
//!
//! The cluster's time stands still while a virtual machine is paused, and the wall clock does not.
//! For example, after a pause of an hour, a new era begins whose dates are an hour ahead of the
//! time. Earlier eras stay, so an old time keeps its date. Before the first era, dates equal times.
//!
//! An era's dates are the time plus `offset_ms`. If the wall clock is set back a little, dates do
//! not go back: they begin `excess_ms` ahead, and run at half speed until that is used up.

use cluster_proto::{Date, Era};

/// A smaller change of the wall clock begins no era.
const PRECISION_MS: u64 = 500;
/// After a step back up to this size, dates slow down instead of going back.
const SMALL_STEP_MS: u64 = 300_000;

#[derive(Clone, Default, Debug)]
pub(super) struct Calendar {
    /// The eras of the meta group, the oldest first.
    pub(super) stored: Vec<Era>,
    /// The present era as this node has seen it begin. The meta group has it a moment later.
    pub(super) present: Option<Era>,
}

fn date_in(era: &Era, time_ms: u64) -> u64 {
    let excess_ms = era
        .excess_ms
        .saturating_sub(time_ms.saturating_sub(era.from_ms) / 2);
    time_ms
        .saturating_add_signed(era.offset_ms)
        .saturating_add(excess_ms)
}

/// The time of a date in an era, as if the era never ended. A date before the era maps to its
/// beginning.
fn time_in(era: &Era, date: Date) -> u64 {
    let passed_ms = date.unix_ms().saturating_sub(date_in(era, era.from_ms));
    let slowed_ms = passed_ms.min(era.excess_ms);
    (era.from_ms + slowed_ms).saturating_add(passed_ms)
}

impl Calendar {
    /// All eras, the latest first.
    fn eras(&self) -> impl Iterator<Item = Era> {
        let end_ms = self.present.map_or(u64::MAX, |present| present.from_ms);
        let stored = self.stored.iter().rev().filter(move |era| era.from_ms < end_ms);
        self.present
            .into_iter()
            .chain(stored.copied())
            .chain([Era::default()])
    }

    pub(super) fn date_of(&self, time_ms: u64) -> Date {
        let era = self.eras().find(|era| era.from_ms <= time_ms);
        Date::from_unix_ms(date_in(&era.unwrap_or_default(), time_ms))
    }

    /// The time of a date. A date that the clock has skipped belongs to the end of the gap, and one
    /// that it has shown twice to the later time.
    pub(super) fn time_of(&self, date: Date) -> u64 {
        let mut end_ms = u64::MAX;
        for era in self.eras() {
            if date_in(&era, era.from_ms) <= date.unix_ms() {
                return time_in(&era, date).min(end_ms);
            }
            end_ms = era.from_ms;
        }
        0
    }

    /// The first time with this date or a later one, so that a replay of messages skips nothing. An
    /// era that ended after `today`, the current date, had a wrong clock. It is ignored if a later
    /// era also contains `date`.
    pub(super) fn start_of(&self, date: Date, today: Date) -> u64 {
        let mut start_ms = u64::MAX;
        let mut end_ms = u64::MAX;
        let mut was_shown = false;
        for era in self.eras() {
            let last_date_ms = date_in(&era, end_ms);
            let is_corrected = was_shown && last_date_ms > today.unix_ms();
            if last_date_ms > date.unix_ms() && !is_corrected {
                start_ms = time_in(&era, date);
                was_shown |= date_in(&era, era.from_ms) <= date.unix_ms()
                    && date.unix_ms() <= today.unix_ms() + SMALL_STEP_MS;
            }
            end_ms = era.from_ms;
        }
        start_ms
    }

    pub(super) fn has_offset(&self, offset_ms: i64) -> bool {
        self.present
            .is_some_and(|era| era.offset_ms.abs_diff(offset_ms) <= PRECISION_MS)
    }

    /// Follows the wall clock from now on. Dates were given out up to the time `used_ms`. Returns
    /// the milliseconds by which they go back, if they do.
    pub(super) fn follow(&mut self, offset_ms: i64, now_ms: u64, used_ms: u64) -> Option<u64> {
        let present = self.eras().next();
        self.present = present;
        if self.has_offset(offset_ms) {
            return None;
        }
        let back_ms = self
            .date_of(used_ms)
            .unix_ms()
            .saturating_sub(now_ms.saturating_add_signed(offset_ms));
        let is_small = back_ms <= SMALL_STEP_MS;
        self.present = Some(Era {
            from_ms: now_ms,
            offset_ms,
            excess_ms: if is_small { back_ms } else { 0 },
        });
        (!is_small).then_some(back_ms)
    }

    /// The present era, if the meta group lacks it.
    pub(super) fn unstored(&self) -> Option<Era> {
        let last = self.stored.last().copied().unwrap_or_default();
        self.present
            .filter(|era| era.from_ms > last.from_ms && !self.has_offset(last.offset_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const YEAR: u64 = 365 * 24 * HOUR;

    fn set(calendar: &mut Calendar, at_ms: u64, offset_ms: i64) -> Option<u64> {
        let back_ms = calendar.follow(offset_ms, at_ms, at_ms);
        calendar.stored.extend(calendar.unstored());
        back_ms
    }

    #[test]
    fn old_times_keep_their_dates_after_a_pause() {
        let mut calendar = Calendar::default();
        set(&mut calendar, HOUR, 400);
        assert_eq!(calendar.stored, []);
        set(&mut calendar, 2 * HOUR, HOUR as i64);
        for (time_ms, date_ms) in [(HOUR, HOUR), (2 * HOUR, 3 * HOUR), (5 * HOUR, 6 * HOUR)] {
            assert_eq!(calendar.date_of(time_ms).unix_ms(), date_ms);
            assert_eq!(calendar.time_of(Date::from_unix_ms(date_ms)), time_ms);
        }
        assert_eq!(calendar.time_of(Date::from_unix_ms(2 * HOUR + 7)), 2 * HOUR);
    }

    #[test]
    fn a_small_step_back_slows_dates_until_they_are_right() {
        let mut calendar = Calendar::default();
        assert_eq!(set(&mut calendar, HOUR, -3000), None);
        let times = HOUR - 10..=HOUR + 6000;
        assert!(times.clone().map(|time_ms| calendar.date_of(time_ms)).is_sorted());
        assert_eq!(calendar.date_of(HOUR + 6000).unix_ms(), HOUR + 3000);
        assert!(
            times
                .into_iter()
                .all(|time_ms| calendar.time_of(calendar.date_of(time_ms)).abs_diff(time_ms) <= 1)
        );
    }

    #[test]
    fn a_replay_begins_at_its_date_after_a_clock_was_wrong_for_a_while() {
        for wrong_ms in [-3 * HOUR as i64, YEAR as i64] {
            let mut calendar = Calendar::default();
            set(&mut calendar, 10 * HOUR, wrong_ms);
            set(&mut calendar, 11 * HOUR, 0);
            for date_ms in [7 * HOUR + 1, 9 * HOUR, 12 * HOUR] {
                let start_ms = calendar.start_of(Date::from_unix_ms(date_ms), calendar.date_of(13 * HOUR));
                assert_eq!(start_ms, date_ms, "{wrong_ms}");
            }
        }
    }

    #[test]
    fn a_clock_that_was_a_year_ahead_pins_no_later_date() {
        let mut calendar = Calendar::default();
        set(&mut calendar, HOUR, YEAR as i64);
        assert_eq!(set(&mut calendar, 2 * HOUR, 0), Some(YEAR));
        assert_eq!(calendar.date_of(3 * HOUR).unix_ms(), 3 * HOUR);
        assert_eq!(calendar.time_of(Date::from_unix_ms(3 * HOUR)), 3 * HOUR);
        assert_eq!(calendar.date_of(HOUR).unix_ms(), HOUR + YEAR);
    }
}
