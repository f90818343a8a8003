//! The outlook for a node's disk or memory: the first limit at which something is refused or
//! dropped, the bytes that are left until then, and the time at the present rate.
//!
//! The rate is that of the stored data and of other programs' files. The log and the caches grow
//! after each start, and stop by themselves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cluster_proto::room_outlook::State;
use cluster_proto::{RoomOutlook, RoomUse, Space};
use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The rate is the average of this time.
const RATE_SPAN: Duration = Duration::from_secs(900);
/// The average of this shorter time counts if it would use up the room within `RATE_SPAN`.
const RECENT_SPAN: Duration = Duration::from_secs(30);
/// Room is filling if stored data has this many percent of what it can get.
const FILLING_PERCENT: u64 = 80;
/// It is also filling if the data has `GROWING_PERCENT`, and has the rest within `GROWING_S`.
const GROWING_PERCENT: u64 = 25;
const GROWING_S: u64 = 24 * 3600;
/// Growth that takes longer than this to fill the room counts as none.
const HORIZON_S: u64 = 365 * 24 * 3600;

/// The name of the streams' budget.
pub(crate) const STREAMS_LIMIT: &str = "queues.disk_bytes_max";

/// The distance of one kind of data from its limit.
#[derive(Clone, Copy)]
pub(crate) struct Headroom {
    /// The configuration key of the limit, or the name of a mark.
    pub(crate) limit: &'static str,
    pub(crate) used_bytes: u64,
    pub(crate) left_bytes: u64,
}

impl Headroom {
    /// The distance of the streams from their budget. Near it, old messages make way as they are
    /// meant to, so only the backlogs count.
    pub(crate) fn of_streams(budget: u64, stream_bytes: u64, backlog_bytes: u64) -> Self {
        let is_near = stream_bytes > budget - budget / 8;
        let used_bytes = if is_near { backlog_bytes } else { stream_bytes };
        Self {
            limit: STREAMS_LIMIT,
            used_bytes,
            left_bytes: budget.saturating_sub(used_bytes),
        }
    }

    fn estimate(self, growth: Growth) -> Estimate {
        let seconds_at = |rate: f64| (self.left_bytes as f64 / rate) as u64;
        let recent_s = seconds_at(growth.recent_rate);
        let mut left_s = seconds_at(growth.rate);
        if growth.recent_rate > growth.rate && recent_s < RATE_SPAN.as_secs() {
            left_s = recent_s;
        }
        let is_growing = growth.rate > 0.0 || growth.recent_rate > 0.0;
        let left_s = (is_growing && left_s < HORIZON_S).then_some(left_s);
        let percent = self.used_bytes * 100 / self.used_bytes.saturating_add(self.left_bytes).max(1);
        let is_soon = left_s.is_some_and(|left_s| left_s < GROWING_S);
        Estimate {
            headroom: self,
            left_s,
            is_filling: percent >= FILLING_PERCENT || percent >= GROWING_PERCENT && is_soon,
        }
    }
}

#[derive(Clone, Copy)]
struct Estimate {
    headroom: Headroom,
    left_s: Option<u64>,
    is_filling: bool,
}

impl Estimate {
    /// Sorts first the limits that are reached within a day, then those that are nearly used up.
    fn urgency(&self) -> (u64, bool, u64) {
        let left_s = self.left_s.unwrap_or(u64::MAX);
        (left_s.min(GROWING_S), !self.is_filling, left_s)
    }
}

/// The growth of a size: in bytes within `RATE_SPAN`, and in bytes a second.
#[derive(Clone, Copy, Default)]
struct Growth {
    bytes: u64,
    rate: f64,
    recent_rate: f64,
}

/// The recent values of a size.
#[derive(Default)]
struct Trend(VecDeque<(Instant, u64)>);

impl Trend {
    /// Records the present size, and returns its growth.
    fn growth(&mut self, bytes: u64) -> Growth {
        let now = Instant::now();
        // After a large deletion, the earlier growth says nothing.
        if self.0.back().is_some_and(|(_, before)| bytes < before / 2) {
            self.0.clear();
        }
        self.0.retain(|(at, _)| now - *at <= RATE_SPAN);
        if self.0.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.0.push_back((now, bytes));
        }
        let since = |span: Duration| match self.0.iter().find(|(at, _)| now - *at <= span) {
            Some((at, before)) if now - *at >= SAMPLE_INTERVAL => {
                let grown = bytes.saturating_sub(*before);
                (grown, grown as f64 / (now - *at).as_secs_f64())
            }
            _ => (0, 0.0),
        };
        let (bytes, rate) = since(RATE_SPAN);
        let (_, recent_rate) = since(RECENT_SPAN);
        Growth {
            bytes,
            rate,
            recent_rate,
        }
    }
}

/// The trends of a disk or memory.
#[derive(Default)]
pub(crate) struct Forecast {
    stored: Trend,
    foreign: Trend,
    by_limit: BTreeMap<&'static str, Trend>,
}

impl Forecast {
    /// Records the sizes of the stored data and of other programs' files, and returns the outlook.
    /// `limits` may be reached before the marks of `space`. `uses` are bytes by kind.
    pub(crate) fn outlook(
        &mut self,
        space: Space,
        [stored_bytes, foreign_bytes]: [u64; 2],
        limits: &[Headroom],
        uses: &[(&str, u64)],
    ) -> RoomOutlook {
        let mut estimates = vec![self.estimate_mark(space, stored_bytes, foreign_bytes)];
        for headroom in limits {
            let trend = self.by_limit.entry(headroom.limit).or_default();
            estimates.push(headroom.estimate(trend.growth(headroom.used_bytes)));
        }
        let (state, first) = if space.used >= space.full {
            (State::Full, &estimates[0])
        } else if space.used >= space.tight {
            (State::Tight, &estimates[0])
        } else {
            let first = estimates.iter().min_by_key(|estimate| estimate.urgency());
            let is_filling = estimates.iter().any(|estimate| estimate.is_filling);
            let state = if is_filling { State::Filling } else { State::Fine };
            (state, first.unwrap_or(&estimates[0]))
        };
        let named = |(kind, bytes): &(&str, u64)| RoomUse {
            kind: (*kind).to_owned(),
            bytes: *bytes,
        };
        RoomOutlook {
            state: state.into(),
            limit: first.headroom.limit.to_owned(),
            receiver: String::new(),
            left_bytes: first.headroom.left_bytes,
            left_s: first.left_s,
            uses: uses.iter().map(named).collect(),
        }
    }

    /// The estimate for the next mark of a space.
    fn estimate_mark(&mut self, space: Space, stored_bytes: u64, foreign_bytes: u64) -> Estimate {
        let stored = self.stored.growth(stored_bytes);
        let foreign = self.foreign.growth(foreign_bytes);
        let (limit, mark) = if space.used < space.tight {
            ("tight", space.tight)
        } else {
            ("full", space.full)
        };
        let headroom = Headroom {
            limit,
            // Files that were there all along are no reason to warn.
            used_bytes: stored_bytes + foreign.bytes,
            left_bytes: mark.saturating_sub(space.used),
        };
        headroom.estimate(Growth {
            bytes: stored.bytes + foreign.bytes,
            rate: stored.rate + foreign.rate,
            recent_rate: stored.recent_rate + foreign.recent_rate,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(used: u64) -> Space {
        Space {
            used,
            tight: 1000,
            full: 1100,
            ..Space::default()
        }
    }

    /// The last outlook for data that has these sizes a minute apart.
    async fn outlook(sizes: &[u64]) -> (State, Option<u64>) {
        let mut forecast = Forecast::default();
        let mut last = RoomOutlook::default();
        for size in sizes {
            last = forecast.outlook(space(*size), [*size, 0], &[], &[]);
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        (last.state(), last.left_s)
    }

    #[tokio::test(start_paused = true)]
    async fn growth_warns_early_with_the_time_that_is_left() {
        assert_eq!(outlook(&[40, 100]).await, (State::Fine, Some(900)));
        assert_eq!(outlook(&[240, 300]).await, (State::Filling, Some(700)));
        assert_eq!(outlook(&[300, 300]).await, (State::Fine, None));
        assert_eq!(outlook(&[0, 900, 300]).await, (State::Fine, None));
    }

    #[tokio::test(start_paused = true)]
    async fn another_program_that_begins_to_fill_the_disk_shows_within_half_a_minute() {
        let mut forecast = Forecast::default();
        let mut last = RoomOutlook::default();
        for foreign in [100; 90].into_iter().chain([200, 300, 400]) {
            last = forecast.outlook(space(foreign), [0, foreign], &[], &[]);
            tokio::time::advance(SAMPLE_INTERVAL).await;
        }
        assert_eq!((last.state(), last.left_s), (State::Filling, Some(60)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_is_counted_to_its_budget_but_a_rotating_stream_is_not() {
        let first_limit = async |sizes: [(u64, u64); 2]| {
            let mut forecast = Forecast::default();
            let mut last = RoomOutlook::default();
            for (streams, backlog) in sizes {
                let budget = Headroom::of_streams(500, streams, backlog);
                last = forecast.outlook(space(streams), [streams, 0], &[budget], &[]);
                tokio::time::advance(SAMPLE_INTERVAL).await;
            }
            (last.state(), last.limit, last.left_s)
        };
        let budget = (State::Filling, "queues.disk_bytes_max".to_owned(), Some(20));
        assert_eq!(first_limit([(440, 440), (460, 460)]).await, budget);
        let mark = (State::Fine, "tight".to_owned(), None);
        assert_eq!(first_limit([(500, 0), (499, 0)]).await, mark);
    }

    #[tokio::test(start_paused = true)]
    async fn little_room_warns_without_growth() {
        for (size, state) in [
            (799, State::Fine),
            (800, State::Filling),
            (1000, State::Tight),
            (1100, State::Full),
        ] {
            assert_eq!(outlook(&[size, size]).await, (state, None));
        }
    }
}
