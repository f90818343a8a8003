//! The earlier versions of the rules, to which an operator can go back.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::EarlierRules;

/// Maximum number of earlier versions.
pub const VERSIONS_MAX: usize = 20;
/// Maximum size of their texts. Every node holds them in memory.
const BYTES_MAX: usize = 4 << 20;

#[derive(Default, Debug)]
pub(super) struct History {
    pub(super) by_revision: BTreeMap<u64, EarlierRules>,
    /// Revisions that were added or removed since the last checkpoint.
    pub(super) dirty: BTreeSet<u64>,
}

impl History {
    /// Adds a version, and removes the oldest ones beyond the limits.
    pub(super) fn push(&mut self, rules: EarlierRules) {
        self.dirty.insert(rules.revision);
        self.by_revision.insert(rules.revision, rules);
        while (self.by_revision.len() > VERSIONS_MAX || self.bytes() > BYTES_MAX)
            && let Some((revision, _)) = self.by_revision.pop_first()
        {
            self.dirty.insert(revision);
        }
    }

    fn bytes(&self) -> usize {
        self.by_revision.values().map(|rules| rules.text().len()).sum()
    }
}
