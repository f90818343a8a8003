//! Backup and restore of timers as JSON lines.

use api::{Items, Page, RestoreResult, RestoredTimer};
use serde_json::{Value, json};

use super::Outcome;
use crate::backup_lines::BackupLines;
use crate::backup_output::BackupOutput;
use crate::backup_pace::Pace;
use crate::backup_streams::status_of;
use crate::http::escaped;
use crate::progress::Progress;
use crate::publish::send;
use crate::{Ctl, typed};

const PATH: &str = "/api/v1/timers/backup";

/// Whether the cluster has timers. It has none while a node's version lacks them.
pub(super) fn exist(ctl: &Ctl<'_>) -> anyhow::Result<bool> {
    match ctl.get::<Page<Value>>("/api/v1/timers?limit=1") {
        Err(error) if status_of(&error) == Some(404) => Ok(false),
        page => page.map(|page| !page.items.is_empty() || page.next.is_some()),
    }
}

/// Writes all timers, and returns a description of them.
pub(super) fn write(
    ctl: &Ctl<'_>,
    lines: &mut BackupOutput<'_>,
    mut progress: Progress,
) -> anyhow::Result<String> {
    let mut count = 0;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page: Page<Value> = ctl.get(&format!("{PATH}?after={}", escaped(&after)))?;
        page.items.iter().try_for_each(|timer| lines.write_line(timer))?;
        count += page.items.len();
        progress.update(|| format!("writing timers: {count}"));
        next = page.next;
    }
    progress.finish(|| format!("writing timers: {count}"));
    Ok(format!("{count} timers"))
}

pub(super) fn restore(
    ctl: &Ctl<'_>,
    rate: u32,
    lines: &mut BackupLines,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let mut pace = Pace::new(rate);
    let mut restored = 0;
    let mut known = 0;
    let mut failed = 0;
    loop {
        let items = lines.next_batch(|count, bytes| pace.is_full(count, bytes))?;
        if items.is_empty() {
            break;
        }
        pace.wait(items.len());
        let results: Items<RestoredTimer> = typed(&send(ctl, PATH, &Items { items })?)?;
        for timer in results.items {
            match timer.outcome {
                RestoreResult::Restored => restored += 1,
                RestoreResult::Known => known += 1,
                _ => {
                    failed += 1;
                    eprintln!("flotilla: timer {}: {}", timer.id, terminal::cell(&timer.reason));
                }
            }
        }
        progress.update(|| format!("setting timers: {restored}"));
    }
    progress.finish(|| format!("setting timers: {restored}"));
    Ok(Outcome {
        is_complete: failed == 0,
        json: json!({"restored": restored, "known": known, "failed": failed}),
        text: format!("{restored} timers set, {known} already pending, {failed} failed\n"),
    })
}
