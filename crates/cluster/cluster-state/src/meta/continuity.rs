//! The state that connects a cluster with its earlier and later lives: the wait for a restore, the
//! ids that outlast a disaster, and the last backup.
//!
//! A cluster that waits for a restore is *closed*. It opens once: as the *replacement* of the
//! original, whose names at other systems it takes, or as a *copy* with names of its own. A
//! copy's integrations would repeat the original's work at the same targets, so they are paused.

use cluster_proto::{Continuity, LastBackup, NoteOriginal, OpenCluster, SavedLine};

use super::{MetaEffect, MetaState};
use crate::protocol::HARMLESS_RESTORES;

/// The age from which a backup is overdue, unless an operator has chosen one. It suits daily backups.
const BACKUP_AGE_MAX_S: u64 = 26 * 3600;

impl MetaState {
    /// The wait for a restore, and the last backup.
    pub fn continuity(&self) -> &Continuity {
        &self.continuity
    }

    /// The id with which the cluster was founded. A recovery does not change it.
    pub fn first_id(&self) -> &str {
        match self.continuity.first_id.as_str() {
            "" => &self.cluster_id,
            first_id => first_id,
        }
    }

    /// The id that the cluster's default names at other systems follow from.
    pub fn name_id(&self) -> &str {
        if self.continuity.awaits_restore || self.continuity.name_id.is_empty() {
            return self.first_id();
        }
        &self.continuity.name_id
    }

    /// Whether the users, rules, bans or stream messages of this line of a backup were restored.
    pub fn has_restored(&self, line: &SavedLine) -> bool {
        self.restored.has(line)
    }

    /// Applies a change, unless it is for a line of a backup that was restored before.
    pub(super) fn restore_once(
        &mut self,
        line: Option<SavedLine>,
        change: impl FnOnce(&mut Self) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        let Some(line) = line else { return change(self) };
        if !self.restored.has(&line) {
            change(self)?;
            self.restored.add(&line);
            self.dirty.cluster = true;
        }
        Ok(())
    }

    pub(super) fn note_original(&mut self, command: NoteOriginal) -> Result<(), &'static str> {
        if !self.continuity.awaits_restore {
            return Err("the cluster is open, and keeps its names");
        }
        if ![0, command.restored_backup].contains(&self.continuity.restored_backup) {
            return Err("the cluster has the sessions of another backup: start again with empty nodes");
        }
        self.continuity.name_id = command.name_id;
        self.continuity.restored_backup = command.restored_backup;
        self.note_backup(command.last_backup.unwrap_or_default())
    }

    pub(super) fn open_cluster(
        &mut self,
        command: OpenCluster,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        let continuity = &mut self.continuity;
        if !continuity.awaits_restore {
            if continuity.will_wait_s == command.will_wait_s {
                // The command may be a repetition.
                return Ok(());
            }
            return Err("the cluster is open already, and that cannot be changed");
        }
        if command.will_wait_s.is_none() {
            // The data of another broker, or none at all, makes no copy.
            if !continuity.name_id.is_empty() && self.protocol >= HARMLESS_RESTORES {
                self.streams.pause_in_copy();
                effects.push(MetaEffect::StreamsChanged);
            }
            continuity.name_id.clear();
            continuity.last_backup = None;
        } else if continuity.name_id.is_empty() {
            return Err("no backup of a whole cluster was restored, so there is no original to replace");
        }
        continuity.awaits_restore = false;
        continuity.will_wait_s = command.will_wait_s;
        self.dirty.cluster = true;
        Ok(())
    }

    pub(super) fn note_backup(&mut self, backup: LastBackup) -> Result<(), &'static str> {
        let last = self.continuity.last_backup.get_or_insert_default();
        // A slow backup may end after a later one.
        last.at_ms = last.at_ms.max(backup.at_ms);
        last.age_max_s = Some(backup.age_max_s.or(last.age_max_s).unwrap_or(BACKUP_AGE_MAX_S));
        self.dirty.cluster = true;
        Ok(())
    }
}
