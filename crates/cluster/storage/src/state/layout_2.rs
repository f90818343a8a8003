//! Opens old data: layout 2, in which version 0.1.0 kept message bodies and long records in the `Kv`.

use std::ops::ControlFlow;

use super::{StateStore, VALUE_BYTES_MAX, long_values, read_record};
use crate::types::bodies_tree;
use crate::{GroupId, SharedKv, StorageError};

impl StateStore {
    /// Opens the bodies of one group's messages. They have a tree of their own, so that reading the
    /// state does not read them.
    pub fn open_bodies(kv: SharedKv, group: GroupId) -> Result<Self, StorageError> {
        Self::of_tree(kv, bodies_tree(group))
    }

    /// Returns a function that reads records outside of segments. It may be used while checkpoints
    /// are written.
    pub fn reader(&self) -> impl Fn(&[u8]) -> Result<Option<Vec<u8>>, StorageError> + Send + Sync + 'static {
        let kv = self.kv.clone();
        let tree = self.tree;
        move |key| read_record(kv.as_ref(), tree, key)
    }

    /// Whether long records may still be in the `Kv`, although the store has segments.
    pub fn has_unmoved(&self) -> bool {
        self.long.as_ref().is_some_and(|long| !long.are_all_moved)
    }

    /// Moves long records that were written without segments there, about `bytes_max` of them.
    pub fn move_to_segments(&mut self, bytes_max: usize) -> Result<(), StorageError> {
        if !self.has_unmoved() {
            return Ok(());
        }
        let mut keys = Vec::new();
        let mut changes = Vec::new();
        let mut bytes = 0;
        self.kv.range(self.tree, &[], &mut |key, head| {
            if key.first() >= Some(&long_values::PREFIX) || keys.len() * VALUE_BYTES_MAX >= bytes_max {
                return ControlFlow::Break(());
            }
            if head.len() > 1 + VALUE_BYTES_MAX {
                keys.push(key.to_vec());
            }
            ControlFlow::Continue(())
        })?;
        while let Some(key) = keys.pop_if(|_| bytes < bytes_max) {
            let value = self.get(&key)?;
            bytes += value.as_ref().map_or(0, Vec::len);
            changes.push((key, value));
        }
        if let Some(long) = &mut self.long {
            long.are_all_moved = changes.is_empty();
        }
        self.apply(changes)
    }
}
