//! The section of a backup with the offsets that integrations have committed in Kafka.

use api::{Items, SavedOffset, routes};
use serde_json::{Value, json};
use terminal::plain;

use super::Outcome;
use crate::Ctl;
use crate::backup_lines::BackupLines;
use crate::backup_output::BackupOutput;
use crate::backup_streams::status_of;

/// Returns a description of them, if there are any. A Kafka that is away does not fail the backup.
pub(super) fn write(ctl: &Ctl<'_>, lines: &mut BackupOutput<'_>) -> anyhow::Result<Vec<String>> {
    let saved = ctl.ask(routes::save_offsets())?;
    for note in &saved.notes {
        eprintln!("flotilla: {}", plain(note));
        lines.write_line(&json!({ "note": note }))?;
    }
    for offset in &saved.items {
        lines.write_line(&json!(offset))?;
    }
    let count = saved.items.len();
    Ok(Vec::from_iter(
        (count > 0).then(|| format!("{count} offsets in Kafka")),
    ))
}

pub(super) fn restore(ctl: &Ctl<'_>, lines: &mut BackupLines) -> anyhow::Result<Outcome> {
    let mut offsets: Vec<SavedOffset> = Vec::new();
    let mut lacks_some = false;
    while let Some(line) = lines.next_line()? {
        if let Some(note) = line.parse::<Value>()?["note"].as_str() {
            eprintln!("flotilla: the backup says: {}", plain(note));
            lacks_some = true;
        } else {
            offsets.push(line.parse()?);
        }
    }
    let mut restored = 0;
    for own in offsets.chunk_by(|one, other| one.integration == other.integration) {
        match ctl.send(routes::restore_offsets(&Items { items: own.to_vec() })) {
            Err(error) if status_of(&error) == Some(404) => {
                let name = plain(&own[0].integration);
                eprintln!(
                    "flotilla: the offsets of {name} are not restored: configure this integration first"
                );
            }
            answer => restored += answer.map(|_| own.len())?,
        }
    }
    Ok(Outcome {
        is_complete: restored == offsets.len() && !lacks_some,
        json: restored.into(),
        text: format!("restored: {restored} offsets in Kafka\n"),
    })
}
