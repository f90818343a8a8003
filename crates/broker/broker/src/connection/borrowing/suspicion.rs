//! Finds the message that makes a worker crash, without slowing a worker that has crashed for
//! another reason. A message counts a *failure* whenever a connection breaks while it is in flight.
//! From two failures on, it is a *suspect*.
//!
//! A connection gets its first suspect alone. Once the client has acknowledged one, suspects fill
//! the window again, but each further failure quarters it. With a window of 64, a message with
//! three failures is one of 16 in flight, with four failures one of 4, and with five it is alone.
//!
//! A crash makes a dead letter only of a message that was alone in flight.

use std::collections::BTreeMap;

const SUSPECT_FAILURES: u32 = 2;
/// The longest wait for room in a narrowed window, after which the limit is lifted. A worker may
/// have a long job, or may acknowledge only full batches.
const PATIENCE_MS: u64 = 5000;

/// The state of one connection.
#[derive(Default)]
pub(super) struct Suspicion {
    /// Whether the client has acknowledged a suspect.
    has_succeeded: bool,
    /// The number of failures up to which the window is not narrowed, because a wait has timed out.
    excused_failures: u32,
    /// The number of suspects in flight, by their failures.
    in_flight: BTreeMap<u32, usize>,
    /// The end of the wait on the node's steady clock, while a message is held back.
    waits_until: Option<u64>,
}

/// The way in which a message may be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SendMode {
    Later,
    /// The message is the only one in flight. It is blamed if the connection breaks before its
    /// PUBACK.
    Alone,
    Together,
}

/// Whether a message that gets the blame for a failure has used up its deliveries.
pub(super) fn is_last_delivery(earlier_failures: u32, deliveries_max: u32) -> bool {
    earlier_failures >= SUSPECT_FAILURES && earlier_failures + 1 >= deliveries_max
}

impl Suspicion {
    /// Decides whether a message with this many failures may join those in flight.
    pub(super) fn send_mode(
        &mut self,
        failures: u32,
        in_flight: usize,
        window: usize,
        steady: u64,
    ) -> SendMode {
        let worst_in_flight = self.in_flight.keys().next_back().copied().unwrap_or(0);
        let worst = failures.max(worst_in_flight);
        let limit = self.limit(worst, window);
        if limit.is_some_and(|limit| in_flight >= limit) {
            if steady < *self.waits_until.get_or_insert(steady + PATIENCE_MS) {
                return SendMode::Later;
            }
            self.excused_failures = worst;
        }
        self.waits_until = None;
        if limit == Some(1) && in_flight == 0 {
            SendMode::Alone
        } else {
            SendMode::Together
        }
    }

    /// The most messages in flight while one of them has failed so often, or `None` for no limit.
    fn limit(&self, failures: u32, window: usize) -> Option<usize> {
        if failures < SUSPECT_FAILURES || failures <= self.excused_failures {
            return None;
        }
        if !self.has_succeeded {
            return Some(1);
        }
        let further = (failures - SUSPECT_FAILURES).min(8);
        Some((window >> (2 * further)).max(1))
    }

    /// The time at which a message that is held back may be sent all the same.
    pub(super) fn waits_until(&self) -> Option<u64> {
        self.waits_until
    }

    /// Ends the wait, because no message is held back any more.
    pub(super) fn stop_waiting(&mut self) {
        self.waits_until = None;
    }

    pub(super) fn sent(&mut self, failures: u32) {
        if failures >= SUSPECT_FAILURES {
            *self.in_flight.entry(failures).or_default() += 1;
        }
    }

    pub(super) fn acknowledged(&mut self, failures: u32) {
        self.waits_until = None;
        let Some(count) = self.in_flight.get_mut(&failures) else {
            return;
        };
        self.has_succeeded = true;
        *count -= 1;
        if *count == 0 {
            self.in_flight.remove(&failures);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: usize = 64;

    /// Sends messages with this many failures until one is held back or the window is full.
    fn fill(suspicion: &mut Suspicion, failures: u32, steady: u64) -> usize {
        let mut count = 0;
        while count < WINDOW && suspicion.send_mode(failures, count, WINDOW, steady) != SendMode::Later {
            suspicion.sent(failures);
            count += 1;
        }
        count
    }

    #[test]
    fn the_first_success_opens_a_window_that_shrinks_with_the_failures() {
        assert_eq!(fill(&mut Suspicion::default(), 1, 0), WINDOW);
        for (failures, window) in [(2, WINDOW), (3, 16), (4, 4), (5, 1), (1000, 1)] {
            let mut suspicion = Suspicion::default();
            assert_eq!(fill(&mut suspicion, failures, 0), 1);
            assert_eq!(suspicion.send_mode(0, 1, WINDOW, 0), SendMode::Later);
            suspicion.acknowledged(failures);
            assert_eq!(fill(&mut suspicion, failures, 0), window, "{failures} failures");
        }
    }

    #[test]
    fn a_suspect_that_stays_open_holds_up_the_others_for_a_limited_time() {
        for failures in [2, 19] {
            let mut suspicion = Suspicion::default();
            let end = 100 + PATIENCE_MS;
            assert_eq!(suspicion.send_mode(failures, 0, WINDOW, 100), SendMode::Alone);
            suspicion.sent(failures);
            for (failures, steady, expected) in [
                (failures, 100, SendMode::Later),
                (failures, end - 1, SendMode::Later),
                (failures, end, SendMode::Together),
                (failures, end, SendMode::Together),
                (failures + 1, end, SendMode::Later),
            ] {
                assert_eq!(suspicion.send_mode(failures, 1, WINDOW, steady), expected);
            }
        }
    }
}
