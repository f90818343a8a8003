//! The rule for a pool that tenants share: they take turns, and a full pool drops an item of the
//! tenant that has the most.
//!
//! Each tenant has a line of items, sorted by key. With the lines `a1 a2 a3` and `b1`, the items
//! are served in the order `a1 b1 a2 a3`, and `a3` is dropped first. With one line, this is an
//! ordinary queue. No tenant has a fixed share, so one that is alone can use the whole pool.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The lines of all tenants. `T` names a tenant, and `K` orders the items in a line.
#[derive(Debug)]
pub struct FairQueue<T, K, V = ()> {
    lines: BTreeMap<T, BTreeMap<K, V>>,
    /// The length, last key and tenant of each line.
    by_length: BTreeSet<(usize, K, T)>,
    len: usize,
    /// The tenant that had the last turn. Replicas store it, and rebuild the lines.
    pub last_served: T,
}

impl<T: Default, K, V> Default for FairQueue<T, K, V> {
    fn default() -> Self {
        Self {
            lines: BTreeMap::new(),
            by_length: BTreeSet::new(),
            len: 0,
            last_served: T::default(),
        }
    }
}

impl<T: Ord + Copy, K: Ord + Copy, V> FairQueue<T, K, V> {
    /// The number of items of all tenants.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no tenant has an item.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of a tenant's items.
    pub fn length(&self, tenant: T) -> usize {
        self.lines.get(&tenant).map_or(0, BTreeMap::len)
    }

    /// The tenants that have items, each with their number.
    pub fn lengths(&self) -> impl ExactSizeIterator<Item = (T, usize)> {
        self.lines.iter().map(|(tenant, line)| (*tenant, line.len()))
    }

    /// The items of a tenant, in order.
    pub fn line(&self, tenant: T) -> impl Iterator<Item = (&K, &V)> {
        self.lines.get(&tenant).into_iter().flatten()
    }

    /// Adds an item to a tenant's line.
    pub fn insert(&mut self, tenant: T, key: K, value: V) {
        self.change_line(tenant, |line| line.insert(key, value));
    }

    /// Removes an item from a tenant's line.
    pub fn remove(&mut self, tenant: T, key: K) -> Option<V> {
        self.change_line(tenant, |line| line.remove(&key))
    }

    /// Removes all items for which `stays` is false.
    pub fn retain(&mut self, stays: impl Fn(&V) -> bool) {
        for tenant in Vec::from_iter(self.lines.keys().copied()) {
            self.change_line(tenant, |line| line.retain(|_, value| stays(value)));
        }
    }

    /// Gives the turn to the next tenant whose first item is ready. The item stays in its line.
    pub fn next(&mut self, is_ready: impl Fn(T, &K) -> bool) -> Option<(T, K)> {
        let later = self
            .lines
            .range((Bound::Excluded(self.last_served), Bound::Unbounded));
        let (tenant, key) = later
            .chain(self.lines.range(..=self.last_served))
            .filter_map(|(tenant, line)| Some((*tenant, *line.first_key_value()?.0)))
            .find(|(tenant, key)| is_ready(*tenant, key))?;
        self.last_served = tenant;
        Some((tenant, key))
    }

    /// Whether a full pool has a place for the tenant, since another one would still have as many.
    pub fn would_displace(&self, tenant: T) -> bool {
        let longest = self.by_length.last().map_or(0, |(length, ..)| *length);
        self.length(tenant) + 1 < longest
    }

    /// Removes the last item of the longest line. Among equal lines, it has the highest key.
    pub fn drop_from_longest(&mut self) -> Option<V> {
        let (_, key, tenant) = *self.by_length.last()?;
        self.remove(tenant, key)
    }

    fn change_line<R>(&mut self, tenant: T, change: impl FnOnce(&mut BTreeMap<K, V>) -> R) -> R {
        let line = self.lines.entry(tenant).or_default();
        if let Some((last, _)) = line.last_key_value() {
            self.by_length.remove(&(line.len(), *last, tenant));
        }
        self.len -= line.len();
        let result = change(line);
        self.len += line.len();
        if let Some((last, _)) = line.last_key_value() {
            self.by_length.insert((line.len(), *last, tenant));
        } else {
            self.lines.remove(&tenant);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue of items such as `a1`, which are numbered in this order.
    fn queue(items: &'static str) -> FairQueue<u8, usize, &'static str> {
        let mut queue = FairQueue::default();
        for (number, item) in items.split(' ').enumerate() {
            queue.insert(item.as_bytes()[0], number, item);
        }
        queue
    }

    #[test]
    fn tenants_that_are_ready_take_turns() {
        let mut queue = queue("a1 a2 a3 c1 b1 b2");
        let served = std::iter::from_fn(|| {
            let (tenant, key) = queue.next(|tenant, _| tenant != b'c')?;
            queue.remove(tenant, key)
        });
        assert_eq!(Vec::from_iter(served), ["a1", "b1", "a2", "b2", "a3"]);
        assert_eq!(Vec::from_iter(queue.lengths()), [(b'c', 1)]);
    }

    #[test]
    fn the_longest_line_loses_its_last_item() {
        let mut queue = queue("b1 b2 b3 a1 a2 c1");
        assert!(queue.would_displace(b'c') && !queue.would_displace(b'a'));
        let dropped = Vec::from_iter(std::iter::from_fn(|| queue.drop_from_longest()));
        assert_eq!(dropped, ["b3", "a2", "b2", "c1", "a1", "b1"]);
        assert!(queue.is_empty() && queue.by_length.is_empty());
    }
}
