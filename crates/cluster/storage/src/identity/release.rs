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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Files, SimulatedDisk};

    #[test]
    fn a_released_directory_is_renewed_once_despite_a_power_failure() {
        for step in 1.. {
            let disk = SimulatedDisk::new(step);
            let open = || DataDir::open_on(&Files::Simulated(disk.clone()), Path::new("/data")).unwrap();
            let data_dir = open();
            data_dir.start_identity(4).unwrap();
            let old = data_dir.adopt("cluster").unwrap();
            data_dir.write_text("log/1", "entries").unwrap();
            assert!(!data_dir.renew_if_released(4).unwrap());
            data_dir.release().unwrap();
            disk.fail_power_at(disk.operations() + step);
            let is_complete = data_dir.renew_if_released(4).is_ok();
            disk.crash();

            let data_dir = open();
            data_dir.renew_if_released(4).unwrap();
            let new = data_dir.start_identity(4).unwrap();
            assert!(
                new.node_id != old.node_id && new.cluster_id.is_none(),
                "step {step}"
            );
            assert_eq!(data_dir.read_text("log/1").unwrap(), None, "step {step}");
            assert!(!data_dir.renew_if_released(4).unwrap(), "step {step}");
            if is_complete {
                return;
            }
        }
    }
}
