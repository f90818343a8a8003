//! Usage of the quotas that hold for the whole cluster: the last count in all shards, plus what
//! this node has admitted since.
//!
//! A node with all shards counts by itself. Any other has to ask, so it counts again only when it
//! has used up its small share of the remaining room. Far below a limit, no client waits for that.
//!
//! For example, with room for 3,000 more sessions, each of three nodes admits 100 before it counts
//! again. A `Measure` names what is counted, such as the sessions of one tenant.

use std::time::Duration;

use cluster::Cluster;
use cluster::proto::{Amount, Measure, measure::Kind};
use config::Limits;
use hash_maps::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// A count of this age is as good as a new one.
pub(super) const FRESH: Duration = Duration::from_millis(100);
/// The maximum age of a count from other nodes that is still used far below the limit.
const AGE_MAX: Duration = Duration::from_secs(10);
/// The same for a tenant's stored bytes. A node cannot know how many queues store a message.
const STORED_AGE_MAX: Duration = Duration::from_secs(1);
/// Divisor of the remaining room. All nodes together may use that fraction before the next count.
const ROOM_PARTS: u64 = 10;
/// Pause between the starts of two counts. Requests that arrive meanwhile share the next one.
const PAUSE: Duration = Duration::from_millis(5);
/// Time limit for waiting behind other counts. After it, the last count decides.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The approximate limit on the bytes of other requests' measures that join one count.
const BATCH_BYTES: usize = 128 << 10;
/// Once this many measures are known, the old ones are removed.
const SWEEP_FROM: usize = 4096;

/// The limit of a measure. A `count` or `bytes` of 0 means no limit.
pub(super) struct Quota {
    pub(super) measure: Measure,
    pub(super) max: Amount,
}

impl Quota {
    pub(super) fn new(measure: Measure, max: Amount) -> Self {
        Self { measure, max }
    }

    pub(super) fn is_set(&self) -> bool {
        self.max != Amount::default()
    }

    pub(super) fn allows(&self, amount: Amount) -> bool {
        let fits = |now: u64, max: u64| max == 0 || now <= max;
        fits(amount.count, self.max.count) && fits(amount.bytes, self.max.bytes)
    }
}

#[derive(Clone, Copy, Debug)]
struct Count {
    /// The time at which the count began.
    at: Instant,
    amount: Amount,
    /// The amount that this node has admitted since then.
    added: Amount,
    /// The number of nodes that share the room, or `None` if this node has counted by itself.
    nodes: Option<u64>,
}

impl Count {
    fn new(at: Instant, amount: Amount, nodes: Option<u64>) -> Self {
        Self {
            at,
            amount,
            added: Amount::default(),
            nodes,
        }
    }

    /// Whether `more` fits into this node's share of the room.
    fn has_spare(&self, quota: &Quota, more: Amount) -> bool {
        let parts = ROOM_PARTS * self.nodes.unwrap_or(1);
        let fits = |used: u64, more: u64, max: u64| max == 0 || more <= max.saturating_sub(used) / parts;
        let used = self.amount;
        let more = self.added + more;
        let max = quota.max;
        let age_max = match (self.nodes, quota.measure.kind()) {
            (None, _) => FRESH,
            (Some(_), Kind::Stored) => STORED_AGE_MAX,
            (Some(_), _) => AGE_MAX,
        };
        self.at.elapsed() <= age_max
            && fits(used.count, more.count, max.count)
            && fits(used.bytes, more.bytes, max.bytes)
    }
}

/// The quotas for retained messages and timers. `retained_quota` and `timer_quota` have the checks.
pub(super) struct StorageQuotas<'a> {
    pub(super) usage: &'a Usage,
    pub(super) cluster: &'a Cluster,
    pub(super) limits: &'a Limits,
}

impl StorageQuotas<'_> {
    /// The amount in this node's shards, or at the last count if it lacks them.
    pub(super) fn amount(&self, measure: &Measure) -> Amount {
        let here = self.cluster.shards().amount_here(measure);
        here.unwrap_or_else(|| self.usage.counted(measure))
    }
}

/// The known usage of quotas.
#[derive(Default, Debug)]
pub(super) struct Usage {
    state: Mutex<State>,
    /// The earliest time for the next count on other nodes. Locked during a count.
    next_count: tokio::sync::Mutex<Option<Instant>>,
}

/// The last count of each measure. Totals are found by their kind alone. Their names are empty
/// strings, which glibc compares very slowly on processors with AVX-512.
#[derive(Default, Debug)]
struct Counts {
    totals: HashMap<i32, Count>,
    others: HashMap<Measure, Count>,
    sweep_at: usize,
}

impl Counts {
    fn get(&self, measure: &Measure) -> Option<&Count> {
        if measure.is_total() {
            return self.totals.get(&measure.kind);
        }
        self.others.get(measure)
    }

    fn get_mut(&mut self, measure: &Measure) -> Option<&mut Count> {
        if measure.is_total() {
            return self.totals.get_mut(&measure.kind);
        }
        self.others.get_mut(measure)
    }

    fn record(&mut self, measure: &Measure, count: Count) {
        if measure.is_total() {
            self.totals.insert(measure.kind, count);
            return;
        }
        if self.others.len() >= self.sweep_at.max(SWEEP_FROM) {
            self.others.retain(|_, count| count.at.elapsed() <= AGE_MAX);
            self.sweep_at = self.others.len() * 2;
        }
        self.others.insert(measure.clone(), count);
    }
}

#[derive(Default, Debug)]
struct State {
    counts: Counts,
    /// Measures that requests wait for.
    wanted: HashSet<Measure>,
}

impl State {
    fn is_counted_since(&self, measure: &Measure, since: Instant) -> bool {
        self.counts.get(measure).is_some_and(|count| count.at >= since)
    }

    /// These measures, and as many of the other wanted ones as fit into a batch.
    fn take_batch(&mut self, own: &[Measure]) -> Vec<Measure> {
        own.iter().for_each(|measure| _ = self.wanted.remove(measure));
        let mut bytes = 0;
        let others = self.wanted.extract_if(|measure| {
            bytes += measure.owner.len() + measure.topic.len() + 32;
            bytes <= BATCH_BYTES
        });
        own.iter().cloned().chain(others).collect()
    }
}

impl Usage {
    /// Whether the usage is so far below the limit that `more` can be admitted without a new count.
    pub(super) fn has_spare(&self, cluster: &Cluster, quota: &Quota, more: Amount) -> bool {
        if !quota.is_set() {
            return true;
        }
        let known = self.state.lock().counts.get(&quota.measure).copied();
        if known.is_some_and(|count| count.has_spare(quota, more)) {
            return true;
        }
        // The census, a periodic collection of all shards' totals, spares most nodes their own
        // count.
        let census = cluster.ops().recent_census().filter(|census| {
            quota.measure.is_total()
                && census.shards.len() == usize::from(cluster.shards().count())
                && known.is_none_or(|count| count.nodes.is_some() && count.at < census.at)
        });
        let Some(census) = census else { return false };
        if cluster.shards().are_all_here() {
            return false;
        }
        let amount = quota.measure.of_totals(&census.totals());
        let count = Count::new(census.at, amount, Some(census.members.len().max(1) as u64));
        self.state.lock().counts.record(&quota.measure, count);
        count.has_spare(quota, more)
    }

    /// Counts locally if the last count is older than `age_max`. Returns false if a new count is
    /// needed, but this node lacks the shards for it.
    pub(super) fn refresh(&self, cluster: &Cluster, measure: &Measure, age_max: Duration) -> bool {
        let now = Instant::now();
        let is_current = |count: &Count| now.duration_since(count.at) < age_max;
        if self.state.lock().counts.get(measure).is_some_and(is_current) {
            return true;
        }
        let Some(amount) = cluster.shards().amount_here(measure) else {
            return false;
        };
        self.state
            .lock()
            .counts
            .record(measure, Count::new(now, amount, None));
        true
    }

    /// Counts with the help of other nodes. The last count stays where no shard answers.
    pub(super) async fn count(&self, cluster: &Cluster, measures: &[Measure]) {
        if measures.is_empty() {
            return;
        }
        let since = Instant::now();
        self.state.lock().wanted.extend(measures.iter().cloned());
        let Ok(mut next_count) = timeout(QUEUE_TIMEOUT, self.next_count.lock()).await else {
            return;
        };
        let is_counted = |measure| self.state.lock().is_counted_since(measure, since);
        if measures.iter().all(is_counted) {
            return;
        }
        if let Some(next) = next_count.filter(|next| *next > Instant::now()) {
            sleep_until(next).await;
        }
        let at = Instant::now();
        let batch = self.state.lock().take_batch(measures);
        *next_count = Some(at + PAUSE);
        let amounts = cluster.ops().amounts(&batch).await;
        let nodes = Some(cluster.ops().member_count().max(1) as u64);
        let mut state = self.state.lock();
        for (measure, amount) in batch.iter().zip(amounts) {
            let last = || state.counts.get(measure).map(|count| count.amount + count.added);
            let amount = amount.or_else(last).unwrap_or_default();
            state.counts.record(measure, Count::new(at, amount, nodes));
        }
    }

    /// Counts a measure again, unless its last count is fresh and exact. Messages admitted since
    /// then make it inexact, because they may have been delivered already.
    pub(super) async fn recount(&self, cluster: &Cluster, measure: &Measure) {
        let is_exact = |count: &Count| count.at.elapsed() < FRESH && count.added == Amount::default();
        if !self.state.lock().counts.get(measure).is_some_and(is_exact) {
            self.count(cluster, std::slice::from_ref(measure)).await;
        }
    }

    /// The amount at the last count. Zero without a recent one.
    pub(super) fn counted(&self, measure: &Measure) -> Amount {
        let state = self.state.lock();
        let count = state.counts.get(measure);
        let count = count.filter(|count| count.at.elapsed() <= AGE_MAX);
        count.map(|count| count.amount).unwrap_or_default()
    }

    /// Adds amounts to the usage of their quotas, if all fit. Otherwise returns the index of the
    /// first that does not. An amount of zero fits even an exceeded quota.
    pub(super) fn admit(&self, charges: &[(&Quota, Amount)]) -> Result<(), usize> {
        let counts = &mut self.state.lock().counts;
        let exceeds = |(quota, more): &(&Quota, Amount)| {
            let used = counts.get(&quota.measure).map(|count| count.amount + count.added);
            *more != Amount::default() && !quota.allows(used.unwrap_or_default() + *more)
        };
        if let Some(position) = charges.iter().position(exceeds) {
            return Err(position);
        }
        for (quota, more) in charges {
            if let Some(count) = counts.get_mut(&quota.measure) {
                count.added = count.added + *more;
            }
        }
        Ok(())
    }

    /// Adds an amount to the usage without a check.
    pub(super) fn add(&self, measure: &Measure, more: Amount) {
        if let Some(count) = self.state.lock().counts.get_mut(measure) {
            count.added = count.added + more;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(count: u64, bytes: u64) -> Amount {
        Amount { count, bytes }
    }

    #[tokio::test(start_paused = true)]
    async fn each_node_may_use_its_share_of_a_tenth_of_the_room_for_a_while() {
        let quota = Quota {
            measure: Measure::retained("", ""),
            max: amount(1500, 50_000),
        };
        let mut count = Count::new(Instant::now(), amount(1000, 0), Some(5));
        assert!(count.has_spare(&quota, amount(10, 1000)));
        assert!(!count.has_spare(&quota, amount(11, 0)));
        assert!(!count.has_spare(&quota, amount(1, 1001)));
        count.added = amount(9, 0);
        assert!(count.has_spare(&quota, amount(1, 0)) && !count.has_spare(&quota, amount(2, 0)));
        tokio::time::advance(AGE_MAX + FRESH).await;
        assert!(!count.has_spare(&quota, amount(1, 0)));
    }

    #[test]
    fn a_batch_is_bounded_and_leaves_the_rest_for_the_next() {
        let mut state = State::default();
        let long = |number: usize| Measure::retained("", &format!("{number:01000}"));
        state.wanted.extend((0..200).map(long));
        let batch = state.take_batch(&[long(7)]);
        assert_eq!(batch.iter().filter(|one| **one == long(7)).count(), 1);
        assert!((100..200).contains(&batch.len()), "{}", batch.len());
        assert_eq!(batch.len() + state.wanted.len(), 200);
    }
}
