//! Rate limiter using virtual scheduling (GCRA): each unit moves forward the time at which all
//! usage is paid off. A client has to wait while that time is too far in the future.

#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// Units per second; 0: no limit.
    per_second: f64,
    /// How far `paid_at_us` may be ahead of the clock, in microseconds.
    burst_us: u64,
    paid_at_us: u64,
}

impl RateLimiter {
    /// A limit of `per_second` units with bursts worth `burst_us` microseconds. 0 per second: no
    /// limit.
    pub(crate) fn new(per_second: f64, burst_us: u64) -> Self {
        Self {
            per_second,
            burst_us,
            paid_at_us: 0,
        }
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.per_second == 0.0
    }

    /// Records the use of `count` units.
    pub(crate) fn charge(&mut self, count: u64, now_us: u64) {
        if !self.is_unlimited() {
            self.paid_at_us = self.paid_at_us.max(now_us).saturating_add(self.cost_us(count));
        }
    }

    fn cost_us(&self, count: u64) -> u64 {
        (count as f64 * 1e6 / self.per_second) as u64
    }

    /// The burst holds at least one unit. Otherwise a client that keeps to a rate below one a second
    /// would be paused after each message.
    fn burst_us(&self) -> u64 {
        if self.is_unlimited() {
            return self.burst_us;
        }
        self.burst_us.max(self.cost_us(1))
    }

    /// Takes over usage from an earlier limiter, which is paid off at `paid_at_us`.
    pub(crate) fn restore_debt(&mut self, paid_at_us: u64) {
        if !self.is_unlimited() {
            self.paid_at_us = self.paid_at_us.max(paid_at_us);
        }
    }

    /// Changes the rate. Earlier usage still counts, but delays the client by at most `ahead_us`
    /// beyond the burst.
    pub(crate) fn set(&mut self, per_second: f64, now_us: u64, ahead_us: u64) {
        self.per_second = per_second;
        let longest = now_us.saturating_add(self.burst_us()).saturating_add(ahead_us);
        self.paid_at_us = if self.is_unlimited() {
            0
        } else {
            self.paid_at_us.min(longest)
        };
    }

    /// Returns the number of units allowed now. If it is above 0, one message of any size may pass.
    pub(crate) fn room(&self, now_us: u64) -> u64 {
        if self.is_unlimited() {
            return u64::MAX;
        }
        let ahead_us = now_us
            .saturating_add(self.burst_us())
            .saturating_sub(self.paid_at_us);
        (ahead_us.min(self.burst_us()) as f64 * self.per_second / 1e6) as u64
    }

    /// Changes the rate, if it differs, as `set` does with `ahead_us` 0.
    pub(crate) fn change(&mut self, per_second: f64, now_us: u64) {
        if self.per_second != per_second {
            self.set(per_second, now_us, 0);
        }
    }

    /// Time in milliseconds from which the next unit is allowed.
    pub(crate) fn allowed_at_ms(&self) -> u64 {
        self.paid_at_us.saturating_sub(self.burst_us()).div_ceil(1000)
    }
}

/// Burst that the configured limits allow: what the rate permits in one second.
pub(crate) const BURST_US: u64 = 1_000_000;

/// The configured limits on messages and on their bytes.
#[derive(Debug)]
pub(crate) struct Rates {
    pub(crate) messages: RateLimiter,
    pub(crate) bytes: RateLimiter,
}

impl Rates {
    /// `messages` and `bytes` are limits per second; 0 means no limit.
    pub(crate) fn new(messages: f64, bytes: f64) -> Self {
        Self {
            messages: RateLimiter::new(messages, BURST_US),
            bytes: RateLimiter::new(bytes, BURST_US),
        }
    }

    /// Changes the limits. A pause because of a limit that changes ends at once.
    pub(crate) fn change(&mut self, messages: f64, bytes: f64, now_ms: u64) {
        self.messages.change(messages, now_ms * 1000);
        self.bytes.change(bytes, now_ms * 1000);
    }

    /// Records one message of this size.
    pub(crate) fn charge(&mut self, bytes: usize, now_ms: u64) {
        self.messages.charge(1, now_ms * 1000);
        self.bytes.charge(bytes as u64, now_ms * 1000);
    }

    /// Time in milliseconds from which the next message is allowed.
    pub(crate) fn allowed_at_ms(&self) -> u64 {
        self.messages.allowed_at_ms().max(self.bytes.allowed_at_ms())
    }

    /// The times at which all usage is paid off. They are carried over to the client's next
    /// connection, so that reconnecting does not reset the limits.
    pub(crate) fn debt(&self) -> [u64; 2] {
        [self.messages.paid_at_us, self.bytes.paid_at_us]
    }

    pub(crate) fn restore_debt(&mut self, [messages, bytes]: [u64; 2]) {
        self.messages.restore_debt(messages);
        self.bytes.restore_debt(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_the_unused_part_of_the_burst() {
        let mut meter = RateLimiter::new(1_000.0, 1_000_000);
        assert_eq!(meter.room(5_000_000), 1_000);
        meter.charge(400, 5_000_000);
        assert_eq!(meter.room(5_000_000), 600);
        meter.charge(2_000, 5_000_000);
        assert_eq!((meter.room(5_000_000), meter.room(6_500_000)), (0, 100));
        assert_eq!(RateLimiter::new(0.0, 1_000_000).room(0), u64::MAX);
    }

    #[test]
    fn changing_the_rate_caps_the_delay_and_removing_it_clears_it() {
        let mut meter = RateLimiter::new(1_000.0, 100_000);
        meter.charge(60_000, 1_000_000);
        assert_eq!(meter.allowed_at_ms(), 60_900);
        meter.set(10.0, 1_000_000, 500_000);
        assert_eq!(meter.allowed_at_ms(), 1_500);
        meter.set(0.0, 1_000_000, 500_000);
        assert_eq!(meter.allowed_at_ms(), 0);
    }
}
