//! The record of the lines of backups that a group has restored.
//!
//! A line is recorded by the command that restores it. So a repeated restore skips it, also if its
//! message was delivered or its user was removed since.

use std::collections::VecDeque;

use cluster_proto::{RestoredBackup, SavedLine};

use crate::Offsets;

/// The most backups that a group remembers. A further one replaces the earliest.
const BACKUPS_MAX: usize = 64;

/// The ids of backups with the numbers of their restored lines, the earliest backup first.
#[derive(Default, Debug)]
pub(crate) struct RestoredLines(VecDeque<(u64, Offsets)>);

impl RestoredLines {
    pub(crate) fn has(&self, line: &SavedLine) -> bool {
        let mut backups = self.0.iter();
        backups.any(|(backup, lines)| *backup == line.backup && lines.contains(line.number))
    }

    pub(crate) fn add(&mut self, line: &SavedLine) {
        let known = self.0.iter().position(|(backup, _)| *backup == line.backup);
        let known = known.and_then(|index| self.0.remove(index));
        let (_, mut lines) = known.unwrap_or_default();
        lines.insert(line.done_from..line.done_until);
        lines.insert(line.number..line.number.saturating_add(1));
        self.0.push_back((line.backup, lines));
        if self.0.len() > BACKUPS_MAX {
            self.0.pop_front();
        }
    }

    pub(crate) fn encode(&self) -> Vec<RestoredBackup> {
        let record = |(backup, lines): &(u64, Offsets)| RestoredBackup {
            backup: *backup,
            lines: lines.encode(),
        };
        self.0.iter().map(record).collect()
    }

    pub(crate) fn decode(records: &[RestoredBackup]) -> Self {
        let backup = |record: &RestoredBackup| (record.backup, Offsets::decode(&record.lines));
        Self(records.iter().map(backup).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(backup: u64, number: u64, done_until: u64) -> SavedLine {
        SavedLine {
            backup,
            number,
            done_until,
            ..SavedLine::default()
        }
    }

    #[test]
    fn the_lines_of_other_groups_join_the_own_ones_into_one_range() {
        let mut restored = RestoredLines::default();
        for number in (0..1000).step_by(16) {
            restored.add(&line(7, number, number / 100 * 100));
        }
        restored.add(&line(7, 1000, 1000));
        assert_eq!(restored.encode()[0].lines.len(), 1);
        let restored = RestoredLines::decode(&restored.encode());
        assert!(restored.has(&line(7, 1000, 0)));
        assert!(!restored.has(&line(7, 1001, 0)) && !restored.has(&line(8, 5, 0)));
    }

    #[test]
    fn the_earliest_backup_is_forgotten_at_the_limit() {
        let mut restored = RestoredLines::default();
        for backup in 0..=BACKUPS_MAX as u64 {
            restored.add(&line(backup, 1, 0));
        }
        assert!(!restored.has(&line(0, 1, 0)) && restored.has(&line(1, 1, 0)));
    }
}
