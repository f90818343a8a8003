//! The section of a backup with the idempotency keys.

use api::{SavedSessionsQuery, SessionLine, Verbatim, routes};
use serde_json::{Value, json};

use super::{Outcome, Saver};
use crate::Ctl;
use crate::backup_lines::BackupLines;
use crate::backup_pace::Pace;

/// Reads some keys from the position `next`, and advances it. Empty at the end.
fn read(ctl: &Ctl<'_>, next: &mut Option<String>) -> anyhow::Result<Vec<SessionLine>> {
    while let Some(after) = next.take() {
        let query = SavedSessionsQuery {
            after,
            only_keys: true,
            ..SavedSessionsQuery::default()
        };
        let part = ctl.ask(routes::save_sessions(&query))?;
        *next = part.next;
        if !part.items.is_empty() {
            return Ok(part.items);
        }
    }
    Ok(Vec::new())
}

/// Whether the cluster has any key to save.
pub(super) fn exist(ctl: &Ctl<'_>) -> anyhow::Result<bool> {
    Ok(!read(ctl, &mut Some(String::new()))?.is_empty())
}

pub(super) fn write(saver: &mut Saver<'_>) -> anyhow::Result<()> {
    let mut next = Some(String::new());
    while next.is_some() {
        for key in read(saver.ctl, &mut next)? {
            saver.lines.write_line(&json!(key))?;
        }
    }
    Ok(())
}

/// Needs no record of lines: a key that the cluster has stays as it is.
pub(super) fn restore(
    ctl: &Ctl<'_>,
    head: &Value,
    mut pace: Pace,
    lines: &mut BackupLines,
) -> anyhow::Result<Outcome> {
    let mut restored = 0;
    loop {
        let items = lines.next_batch(|count, bytes| pace.is_full(count, bytes))?;
        if items.is_empty() {
            break;
        }
        pace.wait(items.len());
        restored += items.len();
        let body = json!({"backup": head["backup"], "items": items});
        ctl.send(routes::restore_sessions(Verbatim(body)))?;
    }
    let text = format!("restored: {restored} idempotency keys\n");
    Ok(Outcome::complete(restored.into(), text))
}
