//! Limit on the bulk data in flight to or from one peer. It follows the speed of the link, so that
//! a fraction of a second is queued. More would delay heartbeats on a thin link.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::CALL_BYTES_MAX;

/// The lowest assumed speed of a link, and that of a new one, in bytes a second.
const RATE_MIN: f64 = 256.0 * 1024.0;
const FIRST_RATE: f64 = 2.0 * 1024.0 * 1024.0;
const BYTES_MAX: usize = CALL_BYTES_MAX / 2;

/// The bytes in flight to a peer, and their limit.
pub(crate) struct PeerWindow {
    /// The wanted time from sending a request to its answer, without the link's round trip.
    delay: Duration,
    state: Mutex<State>,
    /// Keeps waiting requests in order.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

struct State {
    limit: usize,
    in_flight: usize,
}

/// Room for one request. It is given back when this is dropped.
pub(crate) struct WindowPermit<'a> {
    window: &'a PeerWindow,
    bytes: usize,
    /// Bytes in flight when the request was sent, its own included.
    pub(crate) queued: usize,
}

impl PeerWindow {
    pub(crate) fn new(delay: Duration) -> Self {
        Self {
            delay,
            state: Mutex::new(State {
                limit: (FIRST_RATE * delay.as_secs_f64()) as usize,
                in_flight: 0,
            }),
            turn: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.state.lock().limit
    }

    /// Waits for room. A request above the limit is sent alone.
    pub(crate) async fn enter(&self, bytes: usize) -> WindowPermit<'_> {
        let _turn = self.turn.lock().await;
        loop {
            if let Some(room) = self.try_enter(bytes) {
                return room;
            }
            self.freed.notified().await;
        }
    }

    fn try_enter(&self, bytes: usize) -> Option<WindowPermit<'_>> {
        let mut state = self.state.lock();
        if state.in_flight > 0 && state.in_flight + bytes > state.limit {
            return None;
        }
        state.in_flight += bytes;
        Some(WindowPermit {
            window: self,
            bytes,
            queued: state.in_flight,
        })
    }
}

impl WindowPermit<'_> {
    /// Adapts the limit to the time that the request took, without the link's round trip. The limit
    /// grows only while it is in use.
    ///
    /// `on_disk` is the part of that time in which the peer waited for its disk. A sync takes about
    /// as long for many bytes as for few, so only the rest grows with the bytes in flight.
    pub(crate) fn finish(self, took: Duration, on_disk: Duration) {
        let mut state = self.window.state.lock();
        let on_link = took.saturating_sub(on_disk);
        let took_if_full = on_disk + on_link.mul_f64(state.limit as f64 / self.queued.max(1) as f64);
        if took > 2 * self.window.delay {
            let fitting = self.queued as f64 * self.window.delay.div_duration_f64(took);
            let least = RATE_MIN * self.window.delay.as_secs_f64();
            state.limit = state.limit.min(fitting.max(least) as usize);
        } else if took_if_full < self.window.delay && self.queued * 8 >= state.limit {
            state.limit = (state.limit + self.bytes).min(BYTES_MAX);
        }
    }
}

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        self.window.state.lock().in_flight -= self.bytes;
        self.window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BULK_DELAY;

    /// Sends full windows in four parts over a link with this many bytes a second.
    fn limit_after_rounds(rate: f64) -> usize {
        let window = PeerWindow::new(BULK_DELAY);
        for _ in 0..20 {
            let part = window.limit() / 4;
            let rooms: Vec<WindowPermit> = std::iter::from_fn(|| window.try_enter(part)).collect();
            assert_eq!(rooms.len(), 4);
            for room in rooms {
                let took = Duration::from_secs_f64(room.queued as f64 / rate);
                room.finish(took, Duration::ZERO);
            }
        }
        window.limit()
    }

    #[test]
    fn at_most_a_second_of_data_is_queued_on_a_thin_link() {
        for rate in [200e3, 1e6, 10e6] {
            let queued_s = limit_after_rounds(rate) as f64 / rate;
            assert!((0.2..=1.0).contains(&queued_s), "{queued_s} s at {rate} B/s");
        }
    }

    #[test]
    fn a_fast_link_gets_the_largest_window() {
        assert_eq!(limit_after_rounds(1e9), BYTES_MAX);
    }

    /// Sends one part at a time, as a single shard does, to a disk with this time for a part.
    fn limit_with_disk(on_disk: impl Fn(usize) -> Duration) -> usize {
        let window = PeerWindow::new(BULK_DELAY);
        for _ in 0..40 {
            let part = window.limit() / 4;
            let took = on_disk(part) + Duration::from_millis(1);
            window.try_enter(part).unwrap().finish(took, on_disk(part));
        }
        window.limit()
    }

    #[test]
    fn slow_syncs_leave_the_window_large_but_a_disk_with_little_bandwidth_limits_it() {
        assert_eq!(limit_with_disk(|_| Duration::from_millis(200)), BYTES_MAX);
        let rate = 2e6;
        let part = limit_with_disk(|bytes| Duration::from_secs_f64(bytes as f64 / rate)) / 4;
        assert!(part as f64 / rate < 0.7, "{part} bytes");
    }

    #[test]
    fn a_request_above_the_limit_is_sent_alone() {
        let window = PeerWindow::new(BULK_DELAY);
        let small = window.try_enter(1);
        assert!(window.try_enter(2 * window.limit()).is_none());
        drop(small);
        let large = window.try_enter(2 * window.limit());
        assert!(large.is_some() && window.try_enter(1).is_none());
    }
}
