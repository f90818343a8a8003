//! Opens a cluster that waits for a restore, and keeps the record of its last backup.

use cluster_proto::{LastBackup, NoteOriginal, OpenCluster, SavedLine, meta_command::Command};
use metrics::{describe_gauge, gauge};

use super::Ops;
use super::access::ChangeError;
use crate::time::Clock;

impl Ops {
    /// Records whose backup a waiting cluster gets, so that it can replace that cluster.
    ///
    /// # Errors
    /// The cluster is open, has begun with another backup, or has not confirmed the change.
    pub async fn note_original(&self, original: NoteOriginal) -> Result<(), ChangeError> {
        self.commit_everywhere(Command::NoteOriginal(original)).await
    }

    /// Ends the wait for a restore. With a time for the restored wills, the cluster replaces the
    /// original. Otherwise it is a copy.
    ///
    /// # Errors
    /// The cluster was opened in another way, has no original, or has not confirmed the change.
    pub async fn open(&self, will_wait_s: Option<u32>) -> Result<(), ChangeError> {
        let open = OpenCluster { will_wait_s };
        self.commit_everywhere(Command::OpenCluster(open)).await
    }

    /// Records a complete backup.
    ///
    /// # Errors
    /// The cluster has not confirmed the change.
    pub async fn note_backup(&self, backup: LastBackup) -> Result<(), ChangeError> {
        self.commit_everywhere(Command::NoteBackup(backup)).await
    }

    /// Records lines of a backup whose messages a stream has got.
    ///
    /// # Errors
    /// The cluster has not confirmed the change.
    pub async fn note_restored(&self, line: SavedLine) -> Result<(), ChangeError> {
        self.commit_everywhere(Command::NoteRestored(line)).await
    }

    /// Whether `note_restored` has recorded this line.
    pub fn has_restored(&self, line: &SavedLine) -> bool {
        self.meta.read(|state| state.has_restored(line))
    }

    /// The id of the backup that the cluster has waited for, if any.
    pub fn restored_backup(&self) -> Option<u64> {
        Some(self.meta.read(|state| state.continuity().restored_backup)).filter(|backup| *backup != 0)
    }

    /// The seconds since the start of the last complete backup, if there was one.
    pub fn backup_age_s(&self) -> Option<u64> {
        let last = self.meta.read(|state| state.continuity().last_backup)?;
        Some(self.local.clock.now_ms().saturating_sub(last.at_ms) / 1000)
    }

    pub(super) fn measure_continuity(&self) {
        gauge!("flotilla_cluster_awaits_restore").set(u8::from(self.meta.awaits_restore()));
        let paused = self.meta.read(|state| {
            let integrations = state.streams().integrations();
            integrations.filter(|stream| stream.is_paused_in_copy).count()
        });
        gauge!("flotilla_integrations_paused_in_copy").set(paused as f64);
        let last = self.meta.read(|state| state.continuity().last_backup);
        let age_s = self.backup_age_s().unwrap_or(0);
        let overdue_s = match last.unwrap_or_default().age_max_s() {
            0 => 0,
            age_max_s => age_s.saturating_sub(age_max_s),
        };
        gauge!("flotilla_backup_overdue_seconds").set(overdue_s as f64);
        if last.is_some() {
            gauge!("flotilla_backup_age_seconds").set(age_s as f64);
        }
    }
}

pub(super) fn describe() {
    describe_gauge!(
        "flotilla_cluster_awaits_restore",
        "1 while the cluster waits for a restore, and admits no client"
    );
    describe_gauge!(
        "flotilla_integrations_paused_in_copy",
        "Integrations that have been paused since the cluster opened as a copy"
    );
    describe_gauge!(
        "flotilla_backup_age_seconds",
        "Time since the start of the last complete backup. Absent before the first one"
    );
    describe_gauge!(
        "flotilla_backup_overdue_seconds",
        "Time by which the last complete backup is older than its `--alert-after`"
    );
}
