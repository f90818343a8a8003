//! Backup and restore of retained messages as JSON lines.

use std::path::Path;
use std::process::ExitCode;

use api::{Encoding, RetainedQuery, Verbatim, routes};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::Ctl;
use crate::backup_lines::{BackupLine, BackupLines};
use crate::backup_output::BackupOutput;
use crate::items;
use crate::progress::Progress;
use crate::publish::send;

/// Maximum number and size of the messages in one request, well below the limits of the API.
const BATCH: usize = 500;
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// The keys of a backup line that are restored. The others are for information only.
const KEYS: [&str; 6] = [
    "topic",
    "payload",
    "encoding",
    "qos",
    "properties",
    "expires_in_s",
];

pub(crate) fn back_up(
    ctl: &Ctl<'_>,
    filter: &str,
    file: Option<&Path>,
    progress: Progress,
) -> anyhow::Result<ExitCode> {
    let mut lines = BackupOutput::open(file)?;
    let count = write(ctl, &[filter.to_owned()], &mut lines, progress)?;
    lines.commit()?;
    eprintln!("{count} retained messages written");
    Ok(ExitCode::SUCCESS)
}

/// Writes the messages that match the filters. An empty one matches all. Returns their number.
pub(super) fn write(
    ctl: &Ctl<'_>,
    filters: &[String],
    lines: &mut BackupOutput<'_>,
    mut progress: Progress,
) -> anyhow::Result<u64> {
    let mut count = 0;
    for filter in filters {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let query = RetainedQuery {
                filter: filter.clone(),
                after,
                limit: Some(BATCH),
                full: true,
            };
            let page = ctl.ask_json(routes::retained(&query))?.json;
            for message in items(&page) {
                lines.write_line(message)?;
                count += 1;
            }
            progress.update(|| format!("writing retained messages: {count}"));
            next = page["next"].as_str().map(str::to_owned);
        }
    }
    progress.finish(|| format!("writing retained messages: {count}"));
    Ok(count)
}

pub(crate) fn restore(ctl: &Ctl<'_>, file: Option<&Path>, progress: Progress) -> anyhow::Result<ExitCode> {
    // A file is validated completely before anything is changed. Standard input cannot be read
    // twice.
    if let Some(path) = file.filter(|path| path.is_file()) {
        let mut lines = BackupLines::open(Some(path))?;
        while let Some(line) = lines.next_line()? {
            message_of(&line)?;
        }
    }
    restore_lines(ctl, &mut BackupLines::open(file)?, progress)?.print(ctl)
}

pub(super) fn restore_lines(
    ctl: &Ctl<'_>,
    lines: &mut BackupLines,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut tally = Tally::default();
    while let Some(line) = lines.next_line()? {
        batch.push(message_of(&line)?);
        bytes += line.text.len();
        if batch.len() >= BATCH || bytes >= BATCH_BYTES {
            tally.set(ctl, std::mem::take(&mut batch))?;
            progress.update(|| tally.progress(&lines.percentage()));
            bytes = 0;
        }
    }
    tally.set(ctl, batch)?;
    progress.finish(|| tally.progress(&lines.percentage()));
    Ok(Outcome {
        is_complete: tally.failed == 0,
        json: json!({"done": tally.done, "failed": tally.failed}),
        text: format!("{} retained messages set, {} failed\n", tally.done, tally.failed),
    })
}

/// Results of the restored messages.
#[derive(Default)]
struct Tally {
    done: usize,
    failed: usize,
}

impl Tally {
    fn progress(&self, percentage: &str) -> String {
        let failed = match self.failed {
            0 => String::new(),
            failed => format!(", {failed} failed"),
        };
        format!("setting retained messages: {}{failed}{percentage}", self.done)
    }

    fn set(&mut self, ctl: &Ctl<'_>, batch: Vec<Value>) -> anyhow::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let outcomes = send(ctl, routes::retain(Verbatim(json!({ "messages": batch }))))?.json;
        for outcome in items(&outcomes) {
            if outcome["done"] == true {
                self.done += 1;
            } else {
                self.failed += 1;
                eprintln!("flotilla: {}: {}", outcome["topic"], outcome["reason"]);
            }
        }
        Ok(())
    }
}

/// The known keys of a backup line with their types.
#[derive(Deserialize)]
#[expect(
    dead_code,
    reason = "only used to validate the types; the line itself is sent"
)]
struct Retained {
    topic: String,
    payload: Option<String>,
    encoding: Option<Encoding>,
    qos: Option<u8>,
    properties: Option<String>,
    expires_in_s: Option<u32>,
    #[serde(default)]
    truncated: bool,
}

/// Validates a backup line, and reduces it to the keys that are restored. An empty payload is an
/// error, since it would delete the retained message.
fn message_of(line: &BackupLine) -> anyhow::Result<Value> {
    let read: Retained = line.parse()?;
    if read.truncated {
        return Err(
            line.wrong("the payload is truncated: this is the output of `retained list`, not a backup")
        );
    }
    match read.payload.as_deref() {
        None => return Err(line.wrong("`payload` is missing")),
        Some("") => {
            let reason = "the payload is empty, which would delete the message: use `flotilla ctl \
                          retained delete` instead";
            return Err(line.wrong(reason));
        }
        Some(_) => {}
    }
    let whole: Value = line.parse()?;
    let known = KEYS.iter().filter(|key| !whole[**key].is_null());
    let known = known.map(|key| ((*key).to_owned(), whole[*key].clone()));
    Ok(known.collect::<serde_json::Map<_, _>>().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: String) -> BackupLine {
        let place = "line 2".to_owned();
        BackupLine { place, text }
    }

    #[test]
    fn only_restored_keys_are_sent() {
        let whole = json!({"topic": "a", "payload": "x", "encoding": "utf8", "qos": 1, "bytes": 1, "shard": 3,
            "publisher": "p", "truncated": false, "expires_in_s": null});
        assert_eq!(
            message_of(&line(whole.to_string())).unwrap(),
            json!({"topic": "a", "payload": "x", "encoding": "utf8", "qos": 1})
        );
    }

    #[test]
    fn invalid_lines_are_rejected_with_their_number() {
        for (text, expected) in [
            (
                r#"{"topic":"a","payload":21.5}"#,
                "line 2: payload: expected a text, found floating point `21.5`",
            ),
            (r#"{"topic":"a","payload":null}"#, "line 2: `payload` is missing"),
            (r#"{"topic":"a","paylod":"x"}"#, "line 2: `payload` is missing"),
            (r#"{"topic":"a","payload":""}"#, "line 2: the payload is empty"),
            (
                r#"{"topic":"a","payload":"x","qos":"1"}"#,
                "line 2: qos: expected a whole number",
            ),
            (r#"{"topic":"a","payload":"x","encoding":"hex"}"#, "line 2: "),
            (r#"{"payload":"x"}"#, "line 2: missing field `topic`"),
            (r#"{"topic":"a","payload":"x"#, "line 2: invalid JSON"),
            (r#"["a"]"#, "line 2: each line of a backup must be a JSON object"),
        ] {
            let error = message_of(&line(text.to_owned())).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
