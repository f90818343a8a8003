//! A bounded map for caches.

use std::hash::Hash;

use hash_maps::HashMap;

/// A map that keeps its most recently inserted entries. When it is full, the older half is dropped.
pub struct RecentMap<K, V> {
    half: usize,
    young: HashMap<K, V>,
    old: HashMap<K, V>,
}

impl<K: Hash + Eq, V> RecentMap<K, V> {
    /// Creates a map for `entries_max` entries. With 0, it stays empty.
    pub fn new(entries_max: usize) -> Self {
        Self {
            half: entries_max.div_ceil(2),
            young: HashMap::default(),
            old: HashMap::default(),
        }
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    /// Inserts or replaces an entry, which then counts as recent.
    pub fn insert(&mut self, key: K, value: V) {
        if self.half == 0 {
            return;
        }
        self.remove(&key);
        if self.young.len() >= self.half {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, value);
    }

    /// Removes an entry.
    pub fn remove(&mut self, key: &K) {
        self.young.remove(key);
        self.old.remove(key);
    }

    pub(crate) fn clear(&mut self) {
        self.young.clear();
        self.old.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.young.len() + self.old.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_is_inserted_again_outlasts_the_others() {
        let mut map = RecentMap::new(4);
        for key in 1..100 {
            map.insert(0, key);
            map.insert(key, key);
            assert!(map.len() <= 4);
        }
        assert_eq!([0, 1, 99].map(|key| map.get(&key)), [Some(&99), None, Some(&99)]);
    }
}
