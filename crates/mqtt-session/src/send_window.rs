//! The number of messages in flight to a client that states no Receive Maximum.
//!
//! A small device is overrun by a thousand messages, and a busy worker would keep them from idle ones.
//! A distant or batching subscriber needs that many. So the window begins small, and follows two rules:
//!
//! 1. It is twice what the client has acknowledged in a period. A period is a second, or the client's
//!    response time if that is longer. A client that keeps up doubles its window in each round trip.
//! 2. If the client takes all that it is sent, and acknowledges nothing for two seconds, it may be waiting
//!    for a full batch. The window then doubles each second.

const PERIOD_MIN_MS: u32 = 1000;
const SILENCE_MS: u64 = 2000;
const DOUBLING_MS: u64 = 1000;

#[derive(Debug)]
pub(crate) struct SendWindow {
    size: u16,
    min: u16,
    max: u16,
    /// Acknowledgements since the last call of `follow`.
    new_acknowledgements: u16,
    /// Acknowledgements in the current period, and in the one before it. Each period begins with one.
    in_period: u16,
    in_last_period: u16,
    /// The time that the client last took from an empty window to its first acknowledgement.
    response_ms: u32,
    period_began_ms: u64,
    /// The time at which the second rule applies next.
    doubles_at_ms: u64,
    flight: Flight,
}

/// The messages in flight, at the last call of `follow`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flight {
    Empty,
    /// None was acknowledged since the first was sent, at this time. It wraps around.
    Unanswered(u32),
    Answered,
}

impl SendWindow {
    /// A window between these sizes. If they are equal, it never changes.
    pub(crate) fn new(min: u16, max: u16) -> Self {
        Self {
            size: min,
            min,
            max,
            new_acknowledgements: 0,
            in_period: 0,
            in_last_period: 0,
            response_ms: 0,
            period_began_ms: 0,
            doubles_at_ms: 0,
            flight: Flight::Empty,
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.size.into()
    }

    pub(crate) fn max(&self) -> usize {
        self.max.into()
    }

    pub(crate) fn is_fixed(&self) -> bool {
        self.min == self.max
    }

    pub(crate) fn acknowledged(&mut self) {
        self.new_acknowledgements = self.new_acknowledgements.saturating_add(1);
    }

    /// Gives the window its largest size until the next acknowledgement.
    pub(crate) fn open(&mut self) {
        self.size = self.max;
    }

    /// Applies the first rule.
    #[inline]
    pub(crate) fn follow(&mut self, in_flight: usize, now_ms: u64) {
        if self.new_acknowledgements > 0 {
            self.follow_acknowledgements(now_ms);
        }
        if in_flight == 0 {
            self.flight = Flight::Empty;
        } else if self.flight == Flight::Empty {
            self.flight = Flight::Unanswered(now_ms as u32);
            self.doubles_at_ms = now_ms + SILENCE_MS;
        }
    }

    /// Applies the second rule, once the time of `doubles_at` has come.
    pub(crate) fn pass_deadline(&mut self, is_silent: bool, now_ms: u64) {
        if is_silent {
            self.size = self.size.saturating_mul(2).min(self.max);
        }
        self.doubles_at_ms = now_ms + DOUBLING_MS;
    }

    /// The time at which a full window doubles, unless the client acknowledges something.
    pub(crate) fn doubles_at(&self, in_flight: usize) -> Option<u64> {
        (in_flight >= self.size() && self.size < self.max).then_some(self.doubles_at_ms)
    }

    fn follow_acknowledgements(&mut self, now_ms: u64) {
        if let Flight::Unanswered(sent_ms) = self.flight {
            self.response_ms = (now_ms as u32).wrapping_sub(sent_ms);
        }
        self.flight = Flight::Answered;
        self.doubles_at_ms = now_ms + SILENCE_MS;
        if now_ms >= self.period_began_ms + u64::from(self.response_ms.max(PERIOD_MIN_MS)) {
            self.period_began_ms = now_ms;
            self.in_last_period = std::mem::take(&mut self.in_period);
        }
        self.in_period = self
            .in_period
            .saturating_add(std::mem::take(&mut self.new_acknowledgements));
        let acknowledged = self.in_period.max(self.in_last_period);
        self.size = acknowledged.saturating_mul(2).clamp(self.min, self.max);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// The most messages in flight during this time, from an endless queue. Each millisecond, the client
    /// gets the time and the times of its unacknowledged messages, and says how many it acknowledges.
    fn most_in_flight(
        until_ms: u64,
        takes_all: bool,
        client: impl Fn(u64, &VecDeque<u64>) -> usize,
    ) -> usize {
        let mut window = SendWindow::new(20, 1024);
        let mut sent = VecDeque::new();
        let mut most = 0;
        for now_ms in 1..=until_ms {
            for _ in sent.drain(..client(now_ms, &sent)) {
                window.acknowledged();
            }
            window.follow(sent.len(), now_ms);
            if window.doubles_at(sent.len()).is_some_and(|at_ms| at_ms <= now_ms) {
                window.pass_deadline(takes_all, now_ms);
            }
            sent.resize(window.size().max(sent.len()), now_ms);
            window.follow(sent.len(), now_ms);
            most = most.max(sent.len());
        }
        most
    }

    #[test]
    fn a_client_that_handles_one_message_after_the_other_keeps_a_small_window() {
        for (each_ms, most) in [(100, 20), (1500, 20), (2500, 40)] {
            let client = |now_ms, _: &VecDeque<u64>| usize::from(now_ms % each_ms == 0);
            assert_eq!(most_in_flight(60_000, true, client), most, "{each_ms}");
        }
    }

    #[test]
    fn a_client_that_keeps_up_has_the_whole_window_after_six_round_trips() {
        for round_trip_ms in [1, 50, 700, 1900, 10_000] {
            let client =
                |now_ms, sent: &VecDeque<u64>| sent.partition_point(|at_ms| at_ms + round_trip_ms <= now_ms);
            assert_eq!(
                most_in_flight(6 * round_trip_ms + 1, true, client),
                1024,
                "{round_trip_ms}"
            );
        }
    }

    #[test]
    fn a_long_silence_before_a_burst_doubles_the_window_only_once() {
        let mut window = SendWindow::new(20, 1024);
        window.follow(1, 0);
        window.pass_deadline(true, 60_000);
        assert_eq!((window.size(), window.doubles_at(40)), (40, Some(61_000)));
    }

    #[test]
    fn silence_opens_the_window_in_seven_seconds_unless_the_line_is_full() {
        assert_eq!(most_in_flight(2000, true, |_, _| 0), 20);
        assert_eq!(most_in_flight(7001, true, |_, _| 0), 1024);
        assert_eq!(most_in_flight(60_000, false, |_, _| 0), 20);
    }
}
