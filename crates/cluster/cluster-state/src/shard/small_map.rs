//! A sorted map that takes little memory while it has few entries. A `BTreeMap` allocates room for
//! eleven entries with its first one, and keeps it when it is emptied.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum number of entries in a list. Each insertion and removal reallocates it.
const LIST_MAX: usize = 8;

/// A sorted map of two words, which has no allocation while it is empty.
#[derive(Clone, Debug)]
pub(crate) enum SmallMap<K, V> {
    /// Ordered by key.
    List(Box<[(K, V)]>),
    /// A map that has outgrown its list stays a tree until it is empty.
    #[expect(
        clippy::box_collection,
        reason = "an inline tree would double the size of every map"
    )]
    Tree(Box<BTreeMap<K, V>>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::List(Box::default())
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Tree(tree) => tree.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::List(list) => {
                let (key, value) = &list[find(list, key).ok()?];
                Some((key, value))
            }
            Self::Tree(tree) => tree.get_key_value(key),
        }
    }

    /// Sets the value of a key, and returns the previous one.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let list = match self {
            Self::List(list) => list,
            Self::Tree(tree) => return tree.insert(key, value),
        };
        let place = match find(list, &key) {
            Ok(place) => return Some(std::mem::replace(&mut list[place].1, value)),
            Err(place) => place,
        };
        let mut entries = std::mem::take(list).into_vec();
        entries.reserve_exact(1);
        entries.insert(place, (key, value));
        *self = if entries.len() <= LIST_MAX {
            Self::List(entries.into())
        } else {
            Self::Tree(Box::new(entries.into_iter().collect()))
        };
        None
    }

    /// Removes the entry of a key, and returns it.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::List(list) => {
                let place = find(list, key).ok()?;
                let mut entries = std::mem::take(list).into_vec();
                let removed = entries.remove(place);
                *list = entries.into();
                Some(removed)
            }
            Self::Tree(tree) => {
                let removed = tree.remove_entry(key);
                if tree.is_empty() {
                    *self = Self::default();
                }
                removed
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let (list, tree) = match self {
            Self::List(list) => (list.iter(), Default::default()),
            Self::Tree(tree) => (Default::default(), tree.iter()),
        };
        list.map(|(key, value)| (key, value)).chain(tree)
    }

    /// The entries from a key on.
    pub(crate) fn iter_from<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = (&K, &V)>
    where
        K: Borrow<Q>,
    {
        let range = (Bound::Included(key), Bound::Unbounded);
        let (list, tree) = match self {
            Self::List(list) => {
                let (Ok(place) | Err(place)) = find(list, key);
                (list[place..].iter(), Default::default())
            }
            Self::Tree(tree) => (Default::default(), tree.range::<Q, _>(range)),
        };
        list.map(|(key, value)| (key, value)).chain(tree)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(list: &[(K, V)], key: &Q) -> Result<usize, usize> {
    list.binary_search_by(|(known, _)| known.borrow().cmp(key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0..12_u8, 1..14_u8), 1..60)) {
            let mut map = SmallMap::default();
            let mut model = BTreeMap::new();
            for (insert, first, run) in steps {
                for key in first..first + run {
                    if insert {
                        prop_assert_eq!(map.insert(key, first), model.insert(key, first));
                    } else {
                        prop_assert_eq!(map.remove(&key), model.remove_entry(&key));
                    }
                }
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.iter_from(&run).eq(model.range(run..)));
                prop_assert_eq!(map.get_key_value(&run), model.get_key_value(&run));
                prop_assert_eq!(map.len(), model.len());
                match &map {
                    SmallMap::List(list) => prop_assert!(list.len() <= LIST_MAX),
                    SmallMap::Tree(tree) => prop_assert!(!tree.is_empty()),
                }
            }
        }
    }
}
