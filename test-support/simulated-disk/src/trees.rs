//! Simulated store of ordered trees. A crash loses the latest batches since the last checkpoint: a
//! random number of them.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::SmallRng;

/// A change of one key: its new value, or `None` to remove it.
pub(crate) type Write = (Vec<u8>, Option<Vec<u8>>);

type Tree = BTreeMap<Vec<u8>, Vec<u8>>;

/// A change of one tree.
#[derive(Clone)]
pub(crate) enum Batch {
    Write(u64, Vec<Write>),
    Remove(u64),
}

#[derive(Clone, Default)]
pub(super) struct Trees {
    seen: BTreeMap<u64, Tree>,
    synced: BTreeMap<u64, Tree>,
    unsynced: Vec<Batch>,
}

impl Trees {
    pub(super) fn tree(&self, tree: u64) -> Option<&Tree> {
        self.seen.get(&tree)
    }

    pub(super) fn bytes(&self) -> u64 {
        let pairs = self.seen.values().flatten();
        pairs.map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    pub(super) fn apply(&mut self, batch: Batch) {
        apply(&mut self.seen, batch.clone());
        self.unsynced.push(batch);
    }

    pub(super) fn sync(&mut self) {
        for batch in self.unsynced.drain(..) {
            apply(&mut self.synced, batch);
        }
    }

    /// Loses the changes since the last sync, after a failed one.
    pub(super) fn lose_unsynced(&mut self) {
        self.unsynced.clear();
    }

    /// Loses the chosen trees.
    pub(super) fn lose(&mut self, is_lost: impl Fn(u64) -> bool) {
        self.seen.retain(|tree, _| !is_lost(*tree));
        self.synced.retain(|tree, _| !is_lost(*tree));
    }

    pub(super) fn crash(&mut self, random: &mut SmallRng) {
        let kept = random.random_range(0..=self.unsynced.len());
        for batch in self.unsynced.drain(..).take(kept) {
            apply(&mut self.synced, batch);
        }
        self.seen = self.synced.clone();
    }
}

fn apply(trees: &mut BTreeMap<u64, Tree>, batch: Batch) {
    match batch {
        Batch::Remove(tree) => drop(trees.remove(&tree)),
        Batch::Write(tree, writes) => {
            let tree = trees.entry(tree).or_default();
            for (key, value) in writes {
                match value {
                    Some(value) => tree.insert(key, value),
                    None => tree.remove(&key),
                };
            }
        }
    }
}
