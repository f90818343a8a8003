//! Reuse of a data directory whose node has handed over all its data and left its cluster.

use super::{DataDir, Identity, PARTS};
use crate::StorageError;

/// The file with the id of the node that has left. It has no effect on a node with another id.
const LEFT: &str = "LEFT";

impl DataDir {
    /// Records that the node's files are no longer needed.
    pub fn release(&self) -> Result<(), StorageError> {
        self.write_text(LEFT, &self.node_text()?)
    }

    /// Deletes released files, and draws an identity without a cluster. Returns whether it did so.
    /// To be called before the log is opened. After a crash, the next call completes it.
    pub fn renew_if_released(&self, shards: u16) -> Result<bool, StorageError> {
        let Some(left) = self.read_text(LEFT)? else {
            return Ok(false);
        };
        if left.is_empty() || left != self.node_text()? {
            return Ok(false);
        }
        for part in PARTS {
            self.files.move_directory(&self.path.join(part), None)?;
        }
        self.change(None, |identity| {
            *identity = Identity::draw(shards, &self.files);
            Ok(())
        })?;
        Ok(true)
    }

    fn node_text(&self) -> Result<String, StorageError> {
        let text = self
            .identity()?
            .map(|identity| format!("{:016x}\n", identity.node_id));
        Ok(text.unwrap_or_default())
    }
}
