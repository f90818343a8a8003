//! The clients and topics with the most traffic on this node, for each of the last minutes.
//!
//! A thread counts its first messages of each second one by one, and after that a random sample.
//! So quiet nodes are exact, and busy ones pay almost nothing. Each table keeps the largest names
//! by number and by size, as in the Space-Saving algorithm of Metwally, Agrawal and El Abbadi.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::VecDeque;

use cluster::proto::{self, Amount, NamedAmount, Shares};
use hash_maps::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::refusals::beginning;

/// The most minutes that are kept, besides the present one.
pub const TOP_MINUTES_MAX: u32 = 15;
const MINUTE_MS: u64 = 60_000;
/// Events that a thread counts one by one in each second.
const EXACT_PER_SECOND: u32 = 2048;
/// Each sample of the further events stands for this many.
const SAMPLE_WEIGHT: u32 = 32;
/// Events of this size are always counted: they are few, and decide the ranking by bytes.
const EXACT_BYTES: u64 = 16 << 10;
/// The names that a table keeps by number, and by size.
const KEPT: usize = 200;
/// The size at which a table drops the other names.
const NAMES_MAX: usize = 1000;

thread_local! {
    /// The present second, and the events that were counted one by one in it.
    static COUNTED: Cell<(u32, u32)> = const { Cell::new((0, 0)) };
    static RANDOM: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default)]
pub(crate) struct Top(Mutex<VecDeque<Minute>>);

#[derive(Clone, Default)]
struct Minute {
    /// Minutes since the start of the node.
    number: u64,
    publishers: Table,
    topics: Table,
    receivers: Table,
}

#[derive(Clone, Default)]
struct Table {
    total: Amount,
    /// Most names are short enough to need no allocation.
    names: HashMap<SmallVec<u8, 48>, Tally>,
    /// The most that a dropped name may have had.
    dropped: Amount,
}

#[derive(Clone, Copy)]
struct Tally {
    amount: Amount,
    /// `Table::dropped` when the name was added. It lets a newcomer compete, and is not reported.
    credit: Amount,
}

impl Top {
    /// Counts a published message. `now_ms` is the time since the start of the node.
    #[inline]
    pub(crate) fn published(&self, client: &str, topic: &str, bytes: u64, now_ms: u64) {
        if let Some(amount) = sampled(1, bytes, now_ms) {
            self.change(now_ms, &|minute| {
                minute.publishers.add(client, amount);
                minute.topics.add(topic, amount);
            });
        }
    }

    /// Counts messages that were sent to a client.
    #[inline]
    pub(crate) fn sent(&self, client: &str, count: u64, bytes: u64, now_ms: u64) {
        if let Some(amount) = sampled(count, bytes, now_ms) {
            self.change(now_ms, &|minute| minute.receivers.add(client, amount));
        }
    }

    #[inline(never)]
    fn change(&self, now_ms: u64, change: &dyn Fn(&mut Minute)) {
        let number = now_ms / MINUTE_MS;
        let mut minutes = self.0.lock();
        if minutes.back().is_none_or(|last| last.number < number) {
            minutes.back_mut().into_iter().for_each(Minute::shrink);
            minutes.retain(|minute| minute.number + u64::from(TOP_MINUTES_MAX) >= number);
            minutes.push_back(Minute {
                number,
                ..Minute::default()
            });
        }
        minutes.back_mut().into_iter().for_each(change);
    }

    /// The sums over these whole minutes and the present one.
    pub(crate) fn of_last(&self, minutes: u32, now_ms: u64) -> proto::Top {
        let first = (now_ms / MINUTE_MS).saturating_sub(minutes.min(TOP_MINUTES_MAX).into());
        let mut sum = Minute::default();
        for number in first..=now_ms / MINUTE_MS {
            // Publishers wait only for the copy of one minute.
            let minute = self
                .0
                .lock()
                .iter()
                .find(|minute| minute.number == number)
                .cloned();
            let Some(minute) = minute else { continue };
            sum.publishers.add_all(minute.publishers);
            sum.topics.add_all(minute.topics);
            sum.receivers.add_all(minute.receivers);
        }
        proto::Top {
            publishers: Some(sum.publishers.into_shares()),
            topics: Some(sum.topics.into_shares()),
            receivers: Some(sum.receivers.into_shares()),
            period_ms: now_ms - first * MINUTE_MS,
        }
    }
}

/// The amount to count for an event, or `None` if it is not in the sample.
#[inline]
fn sampled(count: u64, bytes: u64, now_ms: u64) -> Option<Amount> {
    let now_s = (now_ms / 1000) as u32;
    let (second, counted) = COUNTED.get();
    let counted = if second == now_s { counted } else { 0 };
    if counted < EXACT_PER_SECOND || bytes >= EXACT_BYTES {
        COUNTED.set((now_s, counted + 1));
        return Some(Amount { count, bytes });
    }
    // A fixed stride would miss the topics of a client that cycles through them. This is the linear
    // congruential generator of Numerical Recipes, whose high bits are random enough.
    let random = RANDOM.get().wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
    RANDOM.set(random);
    (random <= u32::MAX / SAMPLE_WEIGHT).then(|| Amount {
        count: count * u64::from(SAMPLE_WEIGHT),
        bytes: bytes * u64::from(SAMPLE_WEIGHT),
    })
}

impl Minute {
    fn shrink(&mut self) {
        for table in [&mut self.publishers, &mut self.topics, &mut self.receivers] {
            table.keep_largest();
            table.names.shrink_to_fit();
        }
    }
}

impl Table {
    fn add(&mut self, name: &str, amount: Amount) {
        self.total = self.total + amount;
        let name = beginning(name).as_bytes();
        if let Some(tally) = self.names.get_mut(name) {
            tally.amount = tally.amount + amount;
            return;
        }
        if self.names.len() >= NAMES_MAX {
            self.keep_largest();
        }
        let credit = self.dropped;
        self.names.insert(name.into(), Tally { amount, credit });
    }

    fn add_all(&mut self, other: Self) {
        self.total = self.total + other.total;
        let none = Tally {
            amount: Amount::default(),
            credit: Amount::default(),
        };
        for (name, tally) in other.names {
            let sum = self.names.entry(name).or_insert(none);
            sum.amount = sum.amount + tally.amount;
        }
    }

    /// Keeps the `KEPT` largest names by number and by size. As many stay of those in a tie for
    /// the last place, so that a uniform fleet leaves some.
    fn keep_largest(&mut self) {
        if self.names.len() <= 3 * KEPT {
            return;
        }
        let rank = |tally: &Tally| tally.amount + tally.credit;
        let threshold = |measure: fn(Amount) -> u64| {
            let mut ranks: Vec<_> = self
                .names
                .values()
                .map(|tally| Reverse(measure(rank(tally))))
                .collect();
            ranks.select_nth_unstable(KEPT).1.0
        };
        let dropped = Amount::new(threshold(|rank| rank.count), threshold(|rank| rank.bytes));
        let mut ties = 0..KEPT;
        self.names.retain(|_, tally| {
            let Amount { count, bytes } = rank(tally);
            count > dropped.count
                || bytes > dropped.bytes
                || (count == dropped.count && ties.next().is_some())
        });
        self.dropped = dropped;
    }

    fn into_shares(mut self) -> Shares {
        self.keep_largest();
        let largest = self.names.into_iter().map(|(name, tally)| NamedAmount {
            name: String::from_utf8_lossy(&name).into_owned(),
            amount: Some(tally.amount),
        });
        Shares {
            total: Some(self.total),
            largest: largest.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount_of(shares: Option<&Shares>, name: &str) -> Amount {
        let found = shares.unwrap().largest.iter().find(|one| one.name == name);
        found.and_then(|one| one.amount).unwrap_or_default()
    }

    #[test]
    fn a_quiet_node_counts_exactly_and_forgets_old_minutes() {
        let top = Top::default();
        for second in 0..1800 {
            top.published("meter", "a", 10, second * 1000);
        }
        let last = top.of_last(2, 1_799_000);
        assert_eq!(last.period_ms, 179_000);
        assert_eq!(
            amount_of(last.topics.as_ref(), "a"),
            Amount {
                count: 180,
                bytes: 1800
            }
        );
        assert_eq!(top.0.lock().len(), TOP_MINUTES_MAX as usize + 1);
    }

    #[test]
    fn a_late_chatterer_and_a_camera_stand_out_of_a_large_fleet() {
        let top = Top::default();
        for number in 0..1_000_000_u64 {
            let now_ms = number / 100;
            top.published("fleet", &format!("meters/{number}"), 20, now_ms);
            if number >= 500_000 && number % 31 == 0 {
                top.published("chatterer", "chat", 1, now_ms);
            }
            if number % 100_000 == 0 {
                top.published("camera", "picture", 1 << 20, now_ms);
            }
        }
        assert!(top.0.lock()[0].topics.names.len() <= NAMES_MAX);
        let topics = top.of_last(1, 10_000).topics;
        assert_eq!(amount_of(topics.as_ref(), "picture").bytes, 10 << 20);
        let chat = amount_of(topics.as_ref(), "chat").count;
        assert!((14_000..18_000).contains(&chat), "{chat}");
    }
}
