//! Backup and restore of timers as JSON lines.

use api::{Page, RestoreResult, SessionsQuery, Verbatim, routes};
use serde_json::{Value, json};

use super::directory::format_time;
use super::record::LineRecord;
use super::{Outcome, Saver, expiry};
use crate::backup_lines::BackupLines;
use crate::backup_pace::Pace;
use crate::progress::Progress;
use crate::publish::send;
use crate::{Ctl, parse};

/// Writes the timers of a scope, and returns a description of them.
pub(super) fn write(saver: &mut Saver<'_>) -> anyhow::Result<String> {
    let mut count = 0;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let body = saver.ctl.send(routes::save_timers(&SessionsQuery { after }))?;
        let mut page: Page<Value> = parse(&body)?;
        page.items.retain(|timer| saver.scope.has_field(&timer["topic"]));
        for timer in &page.items {
            saver.lines.write_line(timer)?;
        }
        count += page.items.len();
        saver.progress.update(|| format!("writing timers: {count}"));
        next = page.next;
    }
    saver.progress.finish(|| format!("writing timers: {count}"));
    Ok(format!("{count} timers"))
}

/// Sets the saved timers. `is_origin`: the backup is of this cluster, which may have fired them.
pub(super) fn restore(
    ctl: &Ctl<'_>,
    all_timers: bool,
    is_origin: bool,
    mut pace: Pace,
    mut record: LineRecord,
    lines: &mut BackupLines,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let mut restored = 0;
    let mut known = 0;
    let mut failed = 0;
    let mut left_out = 0;
    loop {
        let first = lines.count + 1;
        let batch = lines.next_batch(|count, bytes| pace.is_full(count, bytes))?;
        if batch.is_empty() {
            break;
        }
        pace.wait(batch.len());
        let missing_before = left_out + failed;
        let mut timers: Vec<_> = (first..).zip(batch).collect();
        if !all_timers {
            left_out += leave_out_stale(&mut timers, is_origin);
        }
        let (numbers, items): (_, Vec<_>) = timers.into_iter().unzip();
        let call = routes::restore_timers(Verbatim(json!({ "items": items })));
        let results = send(ctl, record.mark(call, numbers))?.typed()?;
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
        record.advance(lines.count, left_out + failed == missing_before);
        progress.update(|| format!("setting timers: {restored}"));
    }
    progress.finish(|| format!("setting timers: {restored}"));
    let mut text = format!("{restored} timers set, {known} pending or restored earlier, {failed} failed\n");
    if left_out > 0 {
        text = format!(
            "{text}{left_out} timers left out, since they may have fired or been cancelled. To set them, \
             use --all-timers (backup.restoreAllTimers in the Helm chart)\n"
        );
    }
    Ok(Outcome {
        is_complete: failed == 0,
        json: json!({"restored": restored, "known": known, "failed": failed, "left_out": left_out}),
        text,
    })
}

/// Removes and prints the timers that may have fired or been cancelled. Returns their number.
fn leave_out_stale(timers: &mut Vec<(u64, Value)>, is_origin: bool) -> usize {
    let now_ms = expiry::now_ms() as i64;
    let count = timers.len();
    timers.retain(|(_, timer)| {
        let due_ms = timer["due_at_ms"].as_i64().unwrap_or_default();
        let reason = if is_origin {
            "the backup is of this cluster"
        } else if due_ms <= now_ms {
            "it is overdue"
        } else {
            return true;
        };
        let topic = timer["topic"].as_str().unwrap_or_default();
        let key = timer["key"].as_str().unwrap_or_default();
        let due = format_time(due_ms / 1000).unwrap_or_default();
        eprintln!("flotilla: left out the timer for {topic:?} (key {key:?}, due {due}): {reason}");
        false
    });
    count - timers.len()
}
