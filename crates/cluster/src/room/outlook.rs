//! The outlook for a node's disk or memory: how much is left, and for how long at the present rate.
//!
//! The rate is that of the stored data alone. The log and the caches grow after each start, and stop
//! by themselves.

use std::collections::VecDeque;
use std::time::Duration;

use cluster_proto::room_outlook::State;
use cluster_proto::{RoomOutlook, RoomUse, Space};
use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The rate is the average of this time.
const RATE_SPAN: Duration = Duration::from_secs(900);
/// Room is filling if stored data has this many percent of what it can get.
const FILLING_PERCENT: u64 = 80;
/// It is also filling if the data has `GROWING_PERCENT`, and has the rest within `GROWING_S`.
const GROWING_PERCENT: u64 = 25;
const GROWING_S: u64 = 24 * 3600;
/// Growth that takes longer than this to fill the room counts as none.
const HORIZON_S: u64 = 365 * 24 * 3600;

/// The recent sizes of a node's stored data.
#[derive(Default)]
pub(crate) struct Trend(VecDeque<(Instant, u64)>);

impl Trend {
    /// Records the size of the stored data, and returns the outlook. `uses` are bytes by kind.
    pub(crate) fn outlook(&mut self, space: Space, stored_bytes: u64, uses: &[(&str, u64)]) -> RoomOutlook {
        let next_mark = if space.used < space.tight {
            space.tight
        } else {
            space.full
        };
        let left_bytes = next_mark.saturating_sub(space.used);
        let rate = self.bytes_per_second(stored_bytes, Instant::now());
        let left_s = rate
            .map(|rate| (left_bytes as f64 / rate) as u64)
            .filter(|left_s| *left_s < HORIZON_S);
        let percent = stored_bytes * 100 / stored_bytes.saturating_add(left_bytes).max(1);
        let is_growing = percent >= GROWING_PERCENT && left_s.is_some_and(|left_s| left_s < GROWING_S);
        let state = if space.used >= space.full {
            State::Full
        } else if space.used >= space.tight {
            State::Tight
        } else if percent >= FILLING_PERCENT || is_growing {
            State::Filling
        } else {
            State::Fine
        };
        let named = |(kind, bytes): &(&str, u64)| RoomUse {
            kind: (*kind).to_owned(),
            bytes: *bytes,
        };
        RoomOutlook {
            state: state.into(),
            left_bytes,
            left_s,
            uses: uses.iter().map(named).collect(),
        }
    }

    /// The rate at which the data grows. Returns `None` if it does not, or that is not known yet.
    fn bytes_per_second(&mut self, bytes: u64, now: Instant) -> Option<f64> {
        // After a large deletion, the earlier growth says nothing.
        if self.0.back().is_some_and(|(_, before)| bytes < before / 2) {
            self.0.clear();
        }
        self.0.retain(|(at, _)| now - *at <= RATE_SPAN);
        if self.0.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.0.push_back((now, bytes));
        }
        let (at, before) = self.0.front()?;
        let span = now - *at;
        (span >= SAMPLE_INTERVAL && bytes > *before).then(|| (bytes - before) as f64 / span.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last outlook for data that has these sizes a minute apart, on a disk that is tight at 1000.
    async fn outlook(sizes: &[u64]) -> (State, Option<u64>) {
        let mut trend = Trend::default();
        let mut last = RoomOutlook::default();
        for size in sizes {
            let space = Space {
                used: *size,
                tight: 1000,
                full: 1100,
                ..Space::default()
            };
            last = trend.outlook(space, *size, &[]);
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
