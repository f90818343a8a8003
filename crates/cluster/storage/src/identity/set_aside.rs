//! Setting damaged files aside. The node then is a new node of the same cluster: with its old id
//! and an empty log, it would vote as if it had never acknowledged anything.

use super::{DataDir, Identity, PARTS};
use crate::StorageError;

/// The directory with the files that were set aside last.
const SET_ASIDE_DIRECTORY: &str = "damaged";
/// This file has text while the files are moved. A start completes the move.
const MOVING: &str = "SETTING_ASIDE";

impl DataDir {
    /// Moves the data into the directory `damaged`, in place of earlier data,
    /// and draws a new node id. `reason` is kept with them.
    pub fn set_aside(&self, reason: &str) -> Result<(), StorageError> {
        self.remove_set_aside()?;
        self.files
            .create_directory(&self.path.join(SET_ASIDE_DIRECTORY))?;
        let identity = self.read_text("IDENTITY")?.unwrap_or_default();
        self.write_text(&format!("{SET_ASIDE_DIRECTORY}/IDENTITY"), &identity)?;
        self.write_text(&format!("{SET_ASIDE_DIRECTORY}/REASON"), reason)?;
        self.write_text(MOVING, reason)?;
        self.finish_setting_aside()
    }

    /// Completes a move that a crash has interrupted. To be called before the log is opened.
    pub(super) fn finish_setting_aside(&self) -> Result<(), StorageError> {
        if self.read_text(MOVING)?.is_none_or(|text| text.is_empty()) {
            return Ok(());
        }
        for part in PARTS {
            let aside = self.path.join(SET_ASIDE_DIRECTORY).join(part);
            self.files.move_directory(&self.path.join(part), Some(&aside))?;
        }
        self.change(None, |identity| {
            let cluster_id = identity.cluster_id.take();
            *identity = Identity {
                cluster_id,
                ..Identity::draw(identity.shards, &self.files)
            };
            Ok(())
        })?;
        self.write_text(MOVING, "")
    }

    /// Whether files that were set aside still exist.
    pub fn has_set_aside(&self) -> bool {
        self.files.exists(&self.path.join(SET_ASIDE_DIRECTORY))
    }

    /// Removes the files that were set aside.
    pub fn remove_set_aside(&self) -> Result<(), StorageError> {
        self.files
            .move_directory(&self.path.join(SET_ASIDE_DIRECTORY), None)
    }

    /// Drops the data from the system's page cache.
    pub fn drop_cached(&self) {
        PARTS
            .iter()
            .for_each(|part| self.files.drop_cached(&self.path.join(part)));
    }
}
