//! The section of a backup with the positions of the integrations that consume from Kafka.

use api::{Items, SavedOffset, routes};
use serde_json::{Value, json};
use terminal::plain;

use super::Outcome;
use super::record::LineRecord;
use crate::Ctl;
use crate::backup_lines::BackupLines;
use crate::backup_output::BackupOutput;
use crate::backup_streams::status_of;

/// Returns a description of them, if there are any.
pub(super) fn write(ctl: &Ctl<'_>, lines: &mut BackupOutput) -> anyhow::Result<Vec<String>> {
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

/// Gives consumers the positions that they lack. If it `rewinds`, they go back to the saved ones.
pub(super) fn restore(
    ctl: &Ctl<'_>,
    rewinds: bool,
    record: &LineRecord,
    lines: &mut BackupLines,
) -> anyhow::Result<Outcome> {
    let mut offsets: Vec<SavedOffset> = Vec::new();
    let mut lacks_some = false;
    let first = lines.count + 1;
    while let Some(line) = lines.next_line()? {
        if let Some(note) = line.parse::<Value>()?["note"].as_str() {
            eprintln!("flotilla: the backup says: {}", plain(note));
            lacks_some = true;
        } else {
            offsets.push(line.parse()?);
        }
    }
    let mut restored = 0;
    for (number, own) in (first..).zip(offsets.chunk_by(|one, other| one.integration == other.integration)) {
        let name = plain(&own[0].integration);
        let items = Items { items: own.to_vec() };
        let call = if rewinds {
            record.mark(routes::restore_offsets(&items), vec![number])
        } else {
            routes::add_offsets(&items)
        };
        let advice = match ctl.send(call) {
            Err(error) if status_of(&error) == Some(404) => "configure this integration",
            // A node of 0.7.0 lacks the route.
            Err(error) if matches!(status_of(&error), Some(405 | 409)) && !rewinds => "upgrade all nodes",
            answer => {
                answer?;
                restored += own.len();
                continue;
            }
        };
        eprintln!("flotilla: the offsets of {name} are not restored: {advice}, and repeat the restore");
    }
    Ok(Outcome {
        is_complete: restored == offsets.len() && !(rewinds && lacks_some),
        json: restored.into(),
        text: if offsets.is_empty() && !rewinds {
            String::new()
        } else {
            format!("restored: {restored} offsets in Kafka\n")
        },
    })
}
