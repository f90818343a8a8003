//! Writes the data of another broker as a backup, for `flotilla import`.

use std::path::Path;

use api::SessionLine;
use serde_json::{Value, json};

use super::access::{SavedLogin, SavedRules};
use super::archive::{Section, SectionWriter, VERSION_WITHOUT_TIMERS};
use crate::backup_output::BackupOutput;
use crate::sessions::{head_for, write_imported};

/// Writes or replaces a file for `flotilla ctl restore`, with `source` in place of a cluster id.
/// Restoring it leaves the cluster's users, rules and bans unchanged.
pub fn write_backup(
    file: &Path,
    source: &str,
    mut retained: impl Iterator<Item = Value>,
    streams: &[Value],
    mut sessions: impl Iterator<Item = SessionLine>,
) -> anyhow::Result<()> {
    let source = json!(source);
    let head = head_for(&source, VERSION_WITHOUT_TIMERS)?;
    let mut writer = SectionWriter::start(BackupOutput::open(Some(file))?, &head)?;
    for section in Section::all_of(&head) {
        let lines = writer.section();
        match section {
            Section::Timers | Section::Bans | Section::Users => {}
            Section::Rules => lines.write_line(&json!(SavedRules::default()))?,
            Section::Login => lines.write_line(&json!(SavedLogin::default()))?,
            Section::Retained => retained.try_for_each(|message| lines.write_line(&message))?,
            Section::Sessions => write_imported(&source, streams, &mut sessions, lines)?,
        }
    }
    writer.commit()
}

#[cfg(test)]
mod tests {
    use api::{SavedMessage, SavedSession};

    use super::*;
    use crate::backup::archive::Archive;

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
        let counts: Vec<_> = archive.sections().map(|(_, count)| count).collect();
        assert_eq!(counts, [1, 0, 0, 1, 1, 5]);
        let lines = archive.body().unwrap().next_batch(|_, _| false).unwrap();
        assert_eq!(lines[0], json!({"rules": null}));
        assert_eq!(lines[1], json!({"login_required": false}));
        assert_eq!(lines[2], retained);
        assert_eq!(lines[3]["flotilla_sessions"]["version"], 2);
        assert_eq!(lines[7], json!({"end": {"sessions": 1, "messages": 2}}));
        assert_eq!(json!(lines).to_string().matches(&payload).count(), 1);
    }
}
