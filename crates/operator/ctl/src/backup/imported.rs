//! Writes the data of another broker as a backup, for `flotilla import`.

use std::path::Path;

use api::{ClusterStatus, SessionLine};
use serde_json::Value;

use super::archive::{self, SectionWriter};
use crate::backup_output::BackupOutput;
use crate::sessions::write_imported;

/// Writes or replaces a file for `flotilla ctl restore`, with `source` in place of a cluster id.
/// Restoring it leaves the cluster's users, rules and bans unchanged.
pub fn write_backup(
    file: &Path,
    source: &str,
    retained: impl Iterator<Item = Value>,
    streams: &[Value],
    sessions: impl Iterator<Item = SessionLine>,
) -> anyhow::Result<()> {
    let status = ClusterStatus {
        cluster_id: source.to_owned(),
        ..ClusterStatus::default()
    };
    let (head, _) = archive::head(&status, None, &[])?;
    let mut writer = SectionWriter::start(BackupOutput::open(Some(file))?, &head)?;
    let lines = writer.section();
    for message in retained {
        lines.write_line(&message)?;
    }
    write_imported(source, streams, sessions, writer.section())?;
    writer.commit()
}

#[cfg(test)]
mod tests {
    use api::{SavedMessage, SavedSession};

    use super::*;
    use crate::backup::archive::{Archive, Section};
    use serde_json::json;

    #[test]
    fn an_imported_backup_is_complete_and_leaves_access_unchanged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let payload = "x".repeat(2000);
        let message = SessionLine::Message(SavedMessage {
            payload: payload.clone(),
            ..SavedMessage::default()
        });
        let sessions = [
            SessionLine::Session(SavedSession::default()),
            message.clone(),
            message,
        ];
        let retained = json!({"topic": "a", "payload": "b"});
        write_backup(
            file.path(),
            "old",
            std::iter::once(retained.clone()),
            &[],
            sessions.into_iter(),
        )
        .unwrap();

        let archive = Archive::verified(Some(file.path())).unwrap();
        assert_eq!(archive.head["cluster_id"], "old");
        assert_eq!(
            archive.sections_to_restore(),
            [Section::Retained, Section::Sessions]
        );
        assert!(archive.is_whole() && archive.original().is_none());
        let read = |section| {
            archive
                .reader()
                .unwrap()
                .lines_of(section)
                .unwrap()
                .next_batch(|_, _| false)
                .unwrap()
        };
        assert_eq!(read(Section::Retained), [retained]);
        let lines = read(Section::Sessions);
        assert_eq!(lines[4], json!({"end": {"sessions": 1, "messages": 2}}));
        assert_eq!(json!(lines).to_string().matches(&payload).count(), 1);
    }
}
