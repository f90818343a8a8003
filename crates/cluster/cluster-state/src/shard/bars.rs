//! Keeps the repeats of cancelled commands out of the queues.
//!
//! An integration repeats its last messages after a failure, with the same ids. So the cancellation
//! of such a command leaves a *bar*: hashes of the id and of the receivers that it was meant for.

use std::collections::{BTreeSet, VecDeque};

use cluster_proto::Bar;

use crate::placement::hash_of;

/// The time for which a bar holds.
const BAR_MS: u64 = 24 * 3600 * 1000;
/// The most bars that a shard keeps. A further bar replaces the oldest one.
const BARS_MAX: usize = 10_000;

#[derive(Default, Debug)]
pub(super) struct Bars {
    /// The oldest bar comes first.
    by_age: VecDeque<Bar>,
    /// The pairs of command and receivers.
    known: BTreeSet<(u64, u64)>,
}

impl Bars {
    /// Adds a bar, unless one for its command and receivers is stored.
    pub(super) fn add(&mut self, bar: Bar, now_ms: u64) {
        if self.known.insert((bar.command, bar.receivers)) {
            self.by_age.push_back(Bar {
                until_ms: now_ms.saturating_add(BAR_MS),
                ..bar
            });
        }
        self.expire(now_ms);
    }

    pub(super) fn remove(&mut self, bar: Bar) {
        let pair = (bar.command, bar.receivers);
        if self.known.remove(&pair) {
            self.by_age
                .retain(|other| (other.command, other.receivers) != pair);
        }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(oldest) = self.by_age.front()
            && (oldest.until_ms <= now_ms || self.by_age.len() > BARS_MAX)
        {
            self.known.remove(&(oldest.command, oldest.receivers));
            self.by_age.pop_front();
        }
    }

    /// Whether a command is barred for any receiver.
    pub(super) fn has(&self, command: u64) -> bool {
        let mut bars = self.known.range((command, 0)..=(command, u64::MAX));
        bars.next().is_some()
    }

    /// Whether a command is barred for all receivers, for the client's tenant, or for the client.
    pub(super) fn keeps_out(&self, command: u64, client: &str) -> bool {
        let tenant = client.split_inclusive('/').next().unwrap_or_default();
        let is_barred = |receivers| self.known.contains(&(command, hash_of(receivers)));
        ["", tenant, client].into_iter().any(is_barred)
    }

    pub(super) fn encode(&self) -> Vec<Bar> {
        self.by_age.iter().copied().collect()
    }

    pub(super) fn restore(bars: Vec<Bar>) -> Self {
        Self {
            known: bars.iter().map(|bar| (bar.command, bar.receivers)).collect(),
            by_age: bars.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bar(command: u64, receivers: &str) -> Bar {
        Bar {
            command,
            receivers: hash_of(receivers),
            until_ms: 0,
        }
    }

    #[test]
    fn a_bar_holds_for_its_receivers_until_it_ends() {
        let mut bars = Bars::default();
        for (command, receivers) in [(1, ""), (2, "acme/"), (3, "acme/door")] {
            bars.add(bar(command, receivers), 0);
        }
        let mut bars = Bars::restore(bars.encode());
        bars.expire(BAR_MS - 1);
        let barred = |client| [1, 2, 3].map(|command| bars.keeps_out(command, client));
        assert_eq!(barred("acme/door"), [true, true, true]);
        assert_eq!(barred("acme/gate"), [true, true, false]);
        assert_eq!(barred("acme"), [true, false, false]);
        bars.expire(BAR_MS);
        assert!(!bars.has(1) && bars.encode().is_empty());
    }

    #[test]
    fn the_oldest_bar_goes_at_the_limit() {
        let mut bars = Bars::default();
        for command in 0..=BARS_MAX as u64 {
            bars.add(bar(command, ""), 0);
        }
        assert!(!bars.has(0) && bars.has(1));
    }
}
