//! A map for keys that are mostly inserted in ascending order. Entries are stored in full blocks,
//! without the unused space of a tree that grows at its end.

use std::collections::VecDeque;

/// Maximum number of entries in a block. An insertion or removal in the middle moves at most this
/// many.
const BLOCK: usize = 256;

/// A sorted map for mostly ascending keys.
#[derive(Debug)]
pub(crate) struct RisingMap<K, V> {
    /// Ordered by key. No block is empty.
    blocks: VecDeque<Block<K, V>>,
    len: usize,
}

#[derive(Debug)]
struct Block<K, V> {
    /// Lower bound of the block's keys, so that the search for a block does not read its entries.
    from: K,
    entries: VecDeque<(K, V)>,
}

impl<K, V> Default for RisingMap<K, V> {
    fn default() -> Self {
        Self {
            blocks: VecDeque::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Copy, V> Block<K, V> {
    fn find(&self, key: K) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key)
    }
}

impl<K: Ord + Copy, V> RisingMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The highest key.
    pub(crate) fn last(&self) -> Option<K> {
        self.blocks.back()?.entries.back().map(|(key, _)| *key)
    }

    /// The number of the block that holds the key, or would hold it.
    fn block_of(&self, key: K) -> usize {
        let after = self.blocks.partition_point(|block| block.from <= key);
        after.saturating_sub(1)
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        let block = self.blocks.get(self.block_of(key))?;
        let place = block.find(key).ok()?;
        block.entries.get(place).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let number = self.block_of(key);
        let block = self.blocks.get_mut(number)?;
        let place = block.find(key).ok()?;
        block.entries.get_mut(place).map(|(_, value)| value)
    }

    /// Adds or replaces the entry of a key.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let number = self.block_of(key);
        let found = self
            .blocks
            .get(number)
            .map_or(Err(BLOCK), |block| block.find(key));
        match found {
            Ok(place) => {
                self.blocks[number].entries[place].1 = value;
                return;
            }
            // The key belongs after a full block, or the map is empty.
            Err(BLOCK) => {
                let next = self.blocks.len().min(number + 1);
                self.insert_block(next, VecDeque::from([(key, value)]));
            }
            Err(place) => {
                let block = &mut self.blocks[number];
                let rest = match block.entries.len() {
                    BLOCK => block.entries.split_off(place),
                    _ => VecDeque::new(),
                };
                block.from = block.from.min(key);
                block.entries.insert(place, (key, value));
                self.insert_block(number + 1, rest);
            }
        }
        self.len += 1;
    }

    fn insert_block(&mut self, number: usize, entries: VecDeque<(K, V)>) {
        if let Some((from, _)) = entries.front() {
            debug_assert!(number == 0 || self.blocks[number - 1].from < *from, "keys rise");
            self.blocks.insert(number, Block { from: *from, entries });
        }
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let number = self.block_of(key);
        let block = self.blocks.get_mut(number)?;
        let place = block.find(key).ok()?;
        let (_, value) = block.entries.remove(place)?;
        self.len -= 1;
        shrink(&mut block.entries);
        if block.entries.is_empty() {
            self.blocks.remove(number);
            shrink(&mut self.blocks);
        }
        debug_assert!(self.blocks.len() <= self.len, "no block is empty");
        Some(value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.entries_from(0)
    }

    /// Entries after a key.
    pub(crate) fn after(&self, key: K) -> impl Iterator<Item = (K, &V)> {
        let rest = self.entries_from(self.block_of(key));
        rest.skip_while(move |(known, _)| *known <= key)
    }

    fn entries_from(&self, number: usize) -> impl Iterator<Item = (K, &V)> {
        let blocks = self.blocks.range(number..);
        blocks.flat_map(|block| block.entries.iter().map(|(key, value)| (*key, value)))
    }
}

/// Releases memory of a list that uses less than a quarter of its capacity. Some room to grow is
/// left, so that this happens rarely.
pub(crate) fn shrink<T>(list: &mut VecDeque<T>) {
    if list.is_empty() || list.len() < list.capacity() / 4 {
        list.shrink_to(list.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;

    fn reserved(map: &RisingMap<u64, u64>) -> usize {
        map.blocks.iter().map(|block| block.entries.capacity()).sum()
    }

    #[test]
    fn ascending_keys_fill_blocks_and_removed_keys_free_memory() {
        let mut map = RisingMap::default();
        (0..100_000).for_each(|key| map.insert(key, key));
        assert!(reserved(&map) < 100_000 + BLOCK, "{}", reserved(&map));
        (0..100_000).filter(|key| key % 100 != 0).for_each(|key| {
            map.remove(key);
        });
        assert!(
            reserved(&map) <= 4 * map.len(),
            "{} for {}",
            reserved(&map),
            map.len()
        );
        (0..100_000).for_each(|key| {
            map.remove(key);
        });
        assert_eq!((map.len(), map.blocks.capacity()), (0, 0));
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0..2000_u64, 1..300_u64), 1..60)) {
            let mut map = RisingMap::default();
            let mut model = BTreeMap::new();
            for (insert, first, run) in steps {
                for key in first..first + run {
                    if insert {
                        map.insert(key, first);
                        model.insert(key, first);
                    } else {
                        prop_assert_eq!(map.remove(key), model.remove(&key));
                    }
                }
                prop_assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
                let after = model.range((Bound::Excluded(first), Bound::Unbounded));
                prop_assert!(map.after(first).eq(after.map(|(key, value)| (*key, value))));
                prop_assert_eq!((map.len(), map.last()), (model.len(), model.keys().last().copied()));
                prop_assert_eq!(map.get(first), model.get(&first));
                prop_assert_eq!(map.get_mut(first + 1), model.get_mut(&(first + 1)));
                prop_assert!(map.blocks.iter().all(|block| (1..=BLOCK).contains(&block.entries.len())));
            }
        }
    }
}
