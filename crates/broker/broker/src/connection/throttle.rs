//! Rate limits of one client. A client that publishes too fast is not read from for a while, so its
//! packets wait in the socket. Deliveries beyond the limits wait in its queue.

use std::sync::Arc;

use crate::limits::overload::Level;
use crate::limits::rate_limiter::{RateLimiter, Rates};
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;

/// Burst that the limit for short memory allows: what its rate permits in 0.1 seconds.
const OVERLOAD_BURST_US: u64 = 100_000;
/// Longest pause that one message can cause while memory is short. By then, there may be enough
/// memory again.
const OVERLOAD_WAIT_US: u64 = 5_000_000;

/// Rate limits for what a client publishes.
#[derive(Debug)]
pub(super) struct Throttle {
    pub(super) rates: Rates,
    /// Additional limit on bytes while memory is short.
    overload: RateLimiter,
    /// The node's memory pressure when the last message was charged.
    level: Level,
    /// The client's tenant, if it has a rate limit for all its clients together.
    tenant: Option<Arc<Tenant>>,
    /// Time at which the tenant's limit allows the next message.
    tenant_allowed_at_ms: u64,
}

impl Default for Throttle {
    fn default() -> Self {
        Self::new(0.0, 0.0, None)
    }
}

impl Throttle {
    /// `messages` and `bytes` are limits per second; 0 means no limit.
    pub(super) fn new(messages: f64, bytes: f64, tenant: Option<Arc<Tenant>>) -> Self {
        Self {
            rates: Rates::new(messages, bytes),
            overload: RateLimiter::new(0.0, OVERLOAD_BURST_US),
            level: Level::Normal,
            tenant_allowed_at_ms: tenant.as_ref().map_or(0, |tenant| tenant.allowed_at_ms()),
            tenant,
        }
    }

    /// Follows a change of the tenant's rate limit. A pause may get shorter, but not longer.
    pub(super) fn set_tenant(&mut self, tenant: Option<Arc<Tenant>>) {
        let allowed_at_ms = tenant.as_ref().map_or(0, |tenant| tenant.allowed_at_ms());
        self.tenant_allowed_at_ms = self.tenant_allowed_at_ms.min(allowed_at_ms);
        self.tenant = tenant;
    }

    /// Charges a published message. Returns the limit that pauses reading from now on; `None` if
    /// there is no pause, or it began earlier.
    #[inline]
    pub(super) fn charge(&mut self, bytes: usize, now_ms: u64, level: Level) -> Option<Limited> {
        let is_unlimited =
            self.rates.messages.is_unlimited() && self.rates.bytes.is_unlimited() && self.tenant.is_none();
        if is_unlimited && level == Level::Normal && self.level == level {
            return None;
        }
        let was_paused = self.waits_until(now_ms).is_some();
        self.rates.charge(bytes, now_ms);
        self.charge_memory(bytes, now_ms * 1000, level);
        if let Some(tenant) = &self.tenant {
            self.tenant_allowed_at_ms = tenant.charge(bytes, now_ms);
        }
        let latest = [
            (self.rates.messages.allowed_at_ms(), Limited::Messages),
            (self.rates.bytes.allowed_at_ms(), Limited::Bytes),
            (self.overload.allowed_at_ms(), Limited::Overload),
            (self.tenant_allowed_at_ms, Limited::Tenant),
        ];
        let (allowed_at_ms, limited) = latest
            .into_iter()
            .max_by_key(|(allowed_at_ms, _)| *allowed_at_ms)?;
        (!was_paused && allowed_at_ms > now_ms).then_some(limited)
    }

    /// Charges the copies of a message that wait in queues, while memory is short. Returns the
    /// limit as `charge` does.
    pub(super) fn charge_stored(&mut self, bytes: usize, now_ms: u64, level: Level) -> Option<Limited> {
        let was_paused = self.waits_until(now_ms).is_some();
        self.charge_memory(bytes, now_ms * 1000, level);
        (!was_paused && self.waits_until(now_ms).is_some()).then_some(Limited::Overload)
    }

    fn charge_memory(&mut self, bytes: usize, now_us: u64, level: Level) {
        if level == Level::Normal && self.level == level {
            return;
        }
        self.level = level;
        let rate = level.bytes_per_second_max() as f64;
        self.overload.set(rate, now_us, OVERLOAD_WAIT_US);
        self.overload.charge(bytes as u64, now_us);
        self.overload.set(rate, now_us, OVERLOAD_WAIT_US);
    }

    /// Time at which reading continues, in milliseconds, or `None` if it is not paused.
    pub(super) fn waits_until(&self, now_ms: u64) -> Option<u64> {
        let own_ms = self.rates.allowed_at_ms().max(self.overload.allowed_at_ms());
        let allowed_at_ms = own_ms.max(self.tenant_allowed_at_ms);
        (allowed_at_ms > now_ms).then_some(allowed_at_ms)
    }
}

/// Rate limits for the messages that one client is sent.
#[derive(Debug)]
pub(super) struct DeliveryLimiter {
    pub(super) rates: Rates,
}

impl DeliveryLimiter {
    /// `messages` and `bytes` are limits per second; 0 means no limit. Returns `None` if there is
    /// neither.
    pub(super) fn new(messages: f64, bytes: f64) -> Option<Box<Self>> {
        let rates = Rates::new(messages, bytes);
        (messages > 0.0 || bytes > 0.0).then(|| Box::new(Self { rates }))
    }

    /// Changes the limits. A pause because of a limit that changes ends at once.
    pub(super) fn change(limiter: &mut Option<Box<Self>>, messages: f64, bytes: f64, now_ms: u64) {
        match limiter {
            Some(limiter) if messages > 0.0 || bytes > 0.0 => limiter.rates.change(messages, bytes, now_ms),
            _ => *limiter = Self::new(messages, bytes),
        }
    }

    /// Charges a sent message. Returns the limit that pauses sending from now on; `None` if there
    /// is no pause, or it began earlier.
    pub(super) fn charge(&mut self, bytes: usize, now_ms: u64) -> Option<Limited> {
        let was_paused = self.waits_until(now_ms).is_some();
        self.rates.charge(bytes, now_ms);
        let latest = if self.rates.messages.allowed_at_ms() > self.rates.bytes.allowed_at_ms() {
            Limited::DeliveredMessages
        } else {
            Limited::DeliveredBytes
        };
        (!was_paused && self.waits_until(now_ms).is_some()).then_some(latest)
    }

    /// Time at which the next message may be sent, in milliseconds, unless that is now.
    pub(super) fn waits_until(&self, now_ms: u64) -> Option<u64> {
        let allowed_at_ms = self.rates.allowed_at_ms();
        (allowed_at_ms > now_ms).then_some(allowed_at_ms)
    }

    /// Numbers of messages and bytes that may be sent now, at least one of each. The last message
    /// may be larger than the bytes that are left.
    pub(super) fn room(&self, now_ms: u64) -> (usize, usize) {
        let units =
            |limiter: &RateLimiter| usize::try_from(limiter.room(now_ms * 1000)).unwrap_or(usize::MAX);
        (
            units(&self.rates.messages).max(1),
            units(&self.rates.bytes).max(1),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_get_a_burst_of_one_second_and_then_the_rate() {
        let mut limiter = DeliveryLimiter::new(10.0, 0.0).expect("limited");
        let limits: Vec<_> = (0..10).filter_map(|_| limiter.charge(1_000_000, 7)).collect();
        assert_eq!(limits, [], "the burst");
        assert_eq!(limiter.charge(1, 7), Some(Limited::DeliveredMessages));
        assert_eq!(limiter.charge(1, 7), None, "each pause is reported once");
        assert_eq!(limiter.waits_until(7), Some(207));
        assert_eq!((limiter.waits_until(207), limiter.room(207).0), (None, 1));
        let mut limiter = DeliveryLimiter::new(0.0, 1_000.0).expect("limited");
        assert_eq!(limiter.room(7), (usize::MAX, 1_000));
        assert_eq!(limiter.charge(3_000, 7), Some(Limited::DeliveredBytes));
        assert_eq!(limiter.waits_until(7), Some(2_007));
        let mut limiter = Some(limiter);
        DeliveryLimiter::change(&mut limiter, 0.0, 1_000.0, 7);
        assert_eq!(
            limiter.as_ref().and_then(|limiter| limiter.waits_until(7)),
            Some(2_007),
            "an unchanged limit keeps its pause"
        );
        DeliveryLimiter::change(&mut limiter, 0.0, 100_000.0, 7);
        assert_eq!(limiter.as_ref().and_then(|limiter| limiter.waits_until(7)), None);
        DeliveryLimiter::change(&mut limiter, 0.0, 0.0, 7);
        assert!(limiter.is_none());
    }

    /// Number of messages of this size that a client can publish within ten seconds.
    fn published_in_10_s(mut throttle: Throttle, bytes: usize, level: Level) -> u64 {
        let (mut now, mut count) = (1_000_000, 0);
        while now < 1_010_000 {
            match throttle.waits_until(now) {
                Some(later) => now = later,
                None => {
                    throttle.charge(bytes, now, level);
                    count += 1;
                }
            }
            if count > 1_000_000 {
                break;
            }
        }
        count
    }

    #[test]
    fn publishers_get_a_burst_of_one_second_and_then_the_rate() {
        let by_messages = published_in_10_s(Throttle::new(100.0, 0.0, None), 10, Level::Normal);
        assert!((1_090..=1_110).contains(&by_messages), "{by_messages}");
        let by_bytes = published_in_10_s(Throttle::new(0.0, 1_000.0, None), 10, Level::Normal);
        assert!((1_090..=1_110).contains(&by_bytes), "{by_bytes}");
        let by_both = published_in_10_s(Throttle::new(100.0, 500.0, None), 10, Level::Normal);
        assert!((540..=560).contains(&by_both), "{by_both}");
    }

    #[test]
    fn a_rate_below_one_a_second_pauses_only_a_client_that_exceeds_it() {
        let mut throttle = Throttle::new(0.1, 0.0, None);
        for now_ms in [5, 10_005, 20_005] {
            assert_eq!(throttle.charge(10, now_ms, Level::Normal), None);
        }
        assert_eq!(
            throttle.charge(10, 20_005, Level::Normal),
            Some(Limited::Messages)
        );
        assert_eq!(throttle.waits_until(20_005), Some(30_005));
    }

    #[test]
    fn without_limits_reading_never_pauses() {
        assert!(published_in_10_s(Throttle::new(0.0, 0.0, None), 1_000_000, Level::Normal) > 1_000_000);
    }

    #[test]
    fn changing_a_limit_ends_its_pause_and_setting_the_same_one_does_not() {
        let mut throttle = Throttle::new(0.0, 1_000.0, None);
        throttle.charge(50_000, 5, Level::Normal);
        throttle.rates.change(0.0, 1_000.0, 5);
        assert_eq!(throttle.waits_until(5), Some(49_005));
        throttle.rates.change(0.0, 100_000.0, 5);
        assert_eq!(throttle.waits_until(5), None);
        throttle.rates.change(100.0, 0.0, 5);
        let by_messages = published_in_10_s(throttle, 10, Level::Normal);
        assert!((1_090..=1_110).contains(&by_messages), "{by_messages}");
    }

    #[test]
    fn a_message_larger_than_the_burst_delays_the_next_one() {
        let mut throttle = Throttle::new(0.0, 1_000.0, None);
        assert_eq!(throttle.waits_until(5), None);
        assert_eq!(throttle.charge(5_000, 5, Level::Normal), Some(Limited::Bytes));
        assert_eq!(throttle.waits_until(5), Some(4_005));
        assert_eq!(throttle.waits_until(4_005), None);
    }

    #[test]
    fn heavy_publishers_are_slowed_down_more_as_memory_gets_shorter() {
        let bytes = |level| published_in_10_s(Throttle::new(0.0, 0.0, None), 1_000, level) * 1_000 / 10;
        let rates = [Level::Slow, Level::Refuse, Level::Shed].map(bytes);
        for (rate, level) in rates.into_iter().zip([Level::Slow, Level::Refuse, Level::Shed]) {
            let allowed = level.bytes_per_second_max();
            assert!(
                (allowed..allowed + allowed / 10 + 2_000).contains(&rate),
                "{rate} of {allowed}"
            );
        }
    }

    #[test]
    fn stored_copies_are_charged_while_memory_is_short() {
        let mut throttle = Throttle::new(0.0, 0.0, None);
        assert_eq!(throttle.charge_stored(1 << 20, 1_000, Level::Normal), None);
        assert_eq!(throttle.charge(1_000, 1_000, Level::Shed), None);
        assert_eq!(
            throttle.charge_stored(11_000, 1_000, Level::Shed),
            Some(Limited::Overload)
        );
        assert_eq!(
            throttle.charge_stored(11_000, 1_000, Level::Shed),
            None,
            "each pause is reported once"
        );
        assert_eq!(
            throttle.waits_until(1_000),
            Some(1_251),
            "23,000 bytes, less the burst"
        );
    }

    #[test]
    fn light_publishers_are_not_slowed_down_while_memory_is_short() {
        let mut throttle = Throttle::new(0.0, 0.0, None);
        let noticed = (0..100).filter_map(|second| throttle.charge(1_000, second * 1_000, Level::Shed));
        assert_eq!(noticed.count(), 0);
    }

    #[test]
    fn a_huge_message_causes_only_a_limited_pause_while_memory_is_short() {
        let mut throttle = Throttle::new(0.0, 0.0, None);
        assert_eq!(throttle.charge(1 << 28, 5, Level::Shed), Some(Limited::Overload));
        assert_eq!(throttle.waits_until(5), Some(5_005));
        assert_eq!(throttle.charge(10, 5_005, Level::Normal), None);
        assert_eq!(throttle.waits_until(5_005), None);
    }
}
