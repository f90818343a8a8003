//! Circuit breaker for the authentication service. After repeated failures it pauses the requests.
//! The pauses grow with the outage, so that they never make a short one much longer.

use hash_maps::HashSet;

/// Maximum number of remembered users with failed requests. Failures of further ones all count.
const FAILED_USERS_MAX: usize = 10_000;
/// The first pause.
const PAUSE_MIN_MS: u64 = 100;
/// Later pauses are the duration of the outage, divided by this.
const PAUSE_DIVISOR: u64 = 4;

/// State of the circuit breaker. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct CircuitBreaker {
    failures_max: u32,
    pause_max_ms: u64,
    failures: u32,
    /// Hashes of the user names that `failed_for` has counted since the last success.
    failed_users: HashSet<u64>,
    /// The time of the next trial request, if the circuit is open.
    next_try_ms: Option<u64>,
    /// The time at which the circuit was last opened.
    opened_ms: u64,
}

impl CircuitBreaker {
    /// Creates a closed circuit breaker. It opens after `failures_max` failures in a row.
    pub fn new(failures_max: u32, pause_max_ms: u64) -> Self {
        Self {
            failures_max,
            pause_max_ms,
            ..Self::default()
        }
    }

    /// Whether requests are refused now.
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.next_try_ms.is_some_and(|at| now_ms < at)
    }

    /// Whether a request may be sent now. After a pause this allows a single trial request, and
    /// another one after each further pause without a result.
    pub fn may_ask(&mut self, now_ms: u64) -> bool {
        match self.next_try_ms {
            None => true,
            Some(at) if now_ms < at => false,
            Some(_) => {
                self.pause(now_ms);
                true
            }
        }
    }

    /// Records a response, which closes the circuit. Returns whether it was open.
    pub fn succeeded(&mut self) -> bool {
        self.failures = 0;
        self.failed_users.clear();
        self.next_try_ms.take().is_some()
    }

    /// Like `failed`, for an error that the user's credentials may have caused. Each user counts
    /// once, so that a single device can neither open the circuit nor use up all trial requests.
    pub fn failed_for(&mut self, user: u64, now_ms: u64) -> bool {
        if self.failed_users.contains(&user) {
            self.next_try_ms = self.next_try_ms.map(|_| now_ms);
            return false;
        }
        if self.failed_users.len() < FAILED_USERS_MAX {
            self.failed_users.insert(user);
        }
        // The service answers, so the pauses do not grow.
        self.opened_ms = now_ms;
        self.failed(now_ms)
    }

    /// Records a failed request. Returns whether it has opened the circuit.
    pub fn failed(&mut self, now_ms: u64) -> bool {
        self.failures = self.failures.saturating_add(1);
        if self.failures < self.failures_max {
            return false;
        }
        let was_closed = self.next_try_ms.is_none();
        if was_closed {
            self.opened_ms = now_ms;
        }
        self.pause(now_ms);
        was_closed
    }

    fn pause(&mut self, now_ms: u64) {
        let outage_ms = now_ms.saturating_sub(self.opened_ms);
        let pause_ms = (outage_ms / PAUSE_DIVISOR).max(PAUSE_MIN_MS);
        self.next_try_ms = Some(now_ms.saturating_add(pause_ms.min(self.pause_max_ms)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_circuit_opens_after_failures_in_a_row_and_closes_with_a_success() {
        let mut breaker = CircuitBreaker::new(3, 10_000);
        assert!(!breaker.failed(0) && !breaker.failed(0));
        assert!(!breaker.succeeded(), "it was never open");
        assert!(!breaker.failed(0) && !breaker.failed(0) && breaker.may_ask(0));
        assert!(breaker.failed(1_000), "the third in a row");
        assert!(breaker.is_open(1_099) && !breaker.may_ask(1_099));
        assert!(!breaker.is_open(1_100), "looking takes no turn");
        assert!(breaker.may_ask(11_000), "one may try");
        assert!(!breaker.may_ask(11_000), "and nobody else meanwhile");
        assert!(!breaker.failed(12_000), "it is open already");
        assert!(!breaker.may_ask(14_749) && breaker.may_ask(14_750));
        assert!(breaker.succeeded());
        assert!(breaker.may_ask(22_000) && breaker.may_ask(22_000));
    }

    #[test]
    fn one_user_neither_opens_the_circuit_nor_keeps_it_open() {
        let mut breaker = CircuitBreaker::new(2, 10_000);
        assert!((0..10).all(|_| !breaker.failed_for(1, 0)) && breaker.may_ask(0));
        assert!(breaker.failed_for(2, 0) && !breaker.may_ask(99));
        assert!(breaker.may_ask(10_000) && !breaker.failed_for(1, 10_001));
        assert!(breaker.may_ask(10_001), "the trial goes to the next client");
    }

    #[test]
    fn a_trial_request_without_result_does_not_keep_the_circuit_open() {
        let mut breaker = CircuitBreaker::new(1, 10_000);
        assert!(breaker.failed(0) && breaker.may_ask(100_000));
        assert!(!breaker.may_ask(109_999) && breaker.may_ask(110_000));
    }
}
