//! Backup and restore of retained messages as JSON lines.

use std::path::Path;
use std::process::ExitCode;

use api::{Encoding, RetainQuery, RetainedQuery, Verbatim, routes};
use clap::Args;
use mqtt_topic::{TopicFilter, TopicName};
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::LineRecord;
use super::restore::{self, RestoreFlags};
use super::scope::Scope;
use super::{Outcome, Part, Saver, expiry, is_archive, named};
use crate::Ctl;
use crate::arguments::ProgressFlag;
use crate::backup_lines::{BackupLine, BackupLines};
use crate::backup_output::BackupOutput;
use crate::items;
use crate::progress::Progress;
use crate::publish::send;

/// Maximum number and size of the messages in one request, well below the limits of the API.
const BATCH: usize = 500;
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// The keys of a backup line that are restored. The others are for information only.
const KEYS: [&str; 7] = [
    "topic",
    "payload",
    "encoding",
    "qos",
    "properties",
    "expires_in_s",
    "expires_at_s",
];

/// Selects the retained messages that are restored.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Selection {
    /// Only the messages that match this topic filter.
    #[arg(long, value_name = "FILTER", value_parser = |text: &str| TopicFilter::parse(text.into()))]
    filter: Option<TopicFilter>,
    /// Only topics that have no retained message now.
    #[arg(long)]
    pub(super) missing: bool,
}

impl Selection {
    fn has(&self, message: &Value) -> bool {
        let topic = || TopicName::parse(message["topic"].as_str().unwrap_or_default().into());
        let matches = |filter: &TopicFilter| topic().is_ok_and(|topic| filter.matches(&topic));
        self.filter.as_ref().is_none_or(matches) && !is_bridge_state(message)
    }
}

/// Whether a message says if a bridge was connected at the backup. That says nothing of the present.
pub(super) fn is_bridge_state(message: &Value) -> bool {
    let topic = message["topic"].as_str().unwrap_or_default();
    topic.starts_with("$SYS/broker/connection/")
}

pub(crate) fn back_up(
    ctl: &Ctl<'_>,
    filter: &str,
    file: Option<&Path>,
    progress: Progress,
) -> anyhow::Result<ExitCode> {
    let mut lines = BackupOutput::open(file)?;
    let mut saver = Saver {
        ctl,
        scope: &Scope::Cluster,
        lines: &mut lines,
        progress,
    };
    let count = write(&mut saver, &[filter.to_owned()])?;
    lines.commit()?;
    eprintln!("{count} retained messages written");
    Ok(ExitCode::SUCCESS)
}

/// Writes the messages that match the filters. An empty one matches all. Returns their number.
pub(super) fn write(saver: &mut Saver<'_>, filters: &[String]) -> anyhow::Result<u64> {
    let mut count = 0;
    for filter in filters {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = fetch_page(saver.ctl, filter, after)?;
            for mut message in items(&page).iter().cloned() {
                expiry::add_date(&mut message);
                message.as_object_mut().and_then(|keys| keys.remove("etag"));
                saver.lines.write_line(&message)?;
                count += 1;
            }
            saver
                .progress
                .update(|| format!("writing retained messages: {count}"));
            next = page["next"].as_str().map(str::to_owned);
        }
    }
    saver
        .progress
        .finish(|| format!("writing retained messages: {count}"));
    Ok(count)
}

/// The messages that match a filter, from a cursor on.
pub(super) fn fetch_page(ctl: &Ctl<'_>, filter: &str, after: String) -> anyhow::Result<Value> {
    let query = RetainedQuery {
        filter: filter.to_owned(),
        after,
        limit: Some(BATCH),
        full: true,
    };
    Ok(ctl.ask_json(routes::retained(&query))?.json)
}

pub(crate) fn restore(
    ctl: &Ctl<'_>,
    selection: &Selection,
    file: Option<&Path>,
    progress: ProgressFlag,
) -> anyhow::Result<ExitCode> {
    if is_archive(file) {
        let flags = RestoreFlags {
            retained: selection.clone(),
            ..RestoreFlags::of_part(Part::Retained, file, progress)
        };
        return restore::run(ctl, &flags);
    }
    // A file is validated completely before anything is changed. Standard input cannot be read
    // twice.
    if let Some(path) = named(file).filter(|path| path.is_file()) {
        let mut lines = BackupLines::open(Some(path))?;
        while let Some(line) = lines.next_line()? {
            message_of(&line)?;
        }
    }
    let progress = Progress::new(progress.progress);
    let mut lines = BackupLines::open(file)?;
    restore_lines(ctl, selection, None, LineRecord::default(), &mut lines, progress)?.print(ctl)
}

pub(super) fn restore_lines(
    ctl: &Ctl<'_>,
    selection: &Selection,
    taken_at_s: Option<u64>,
    record: LineRecord,
    lines: &mut BackupLines,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut tally = Tally {
        record,
        ..Tally::default()
    };
    while let Some(line) = lines.next_line()? {
        let mut message = message_of(&line)?;
        if !selection.has(&message) {
            continue;
        }
        expiry::shorten_lifetime(&mut message, taken_at_s);
        if expiry::has_expired(&message) {
            tally.expired += 1;
            continue;
        }
        batch.push((lines.count, message));
        bytes += line.text.len();
        if batch.len() >= BATCH || bytes >= BATCH_BYTES {
            tally.set(ctl, std::mem::take(&mut batch), selection.missing)?;
            progress.update(|| tally.progress(&lines.percentage()));
            bytes = 0;
        }
    }
    tally.set(ctl, batch, selection.missing)?;
    progress.finish(|| tally.progress(&lines.percentage()));
    let mut json = json!({"done": tally.done, "failed": tally.failed});
    let mut text = format!("{} retained messages set, {} failed", tally.done, tally.failed);
    for (name, words, count) in [
        ("expired", "expired", tally.expired),
        ("present", "present or restored earlier", tally.present),
    ] {
        if count > 0 {
            json[name] = count.into();
            text += &format!(", {count} {words}");
        }
    }
    Ok(Outcome {
        is_complete: tally.failed == 0,
        json,
        text: text + "\n",
    })
}

/// Results of the restored messages.
#[derive(Default)]
struct Tally {
    done: usize,
    failed: usize,
    expired: usize,
    /// Messages whose topics have kept another one, or that were restored earlier.
    present: usize,
    record: LineRecord,
}

impl Tally {
    fn progress(&self, percentage: &str) -> String {
        let failed = match self.failed {
            0 => String::new(),
            failed => format!(", {failed} failed"),
        };
        format!("setting retained messages: {}{failed}{percentage}", self.done)
    }

    fn set(&mut self, ctl: &Ctl<'_>, batch: Vec<(u64, Value)>, only_missing: bool) -> anyhow::Result<()> {
        let Some(&(last, _)) = batch.last() else {
            return Ok(());
        };
        let (numbers, messages): (_, Vec<_>) = batch.into_iter().unzip();
        let call = routes::retain(
            &RetainQuery { only_missing },
            Verbatim(json!({ "messages": messages })),
        );
        let outcomes = send(ctl, self.record.mark(call, numbers))?.json;
        let failed_before = self.failed;
        for outcome in items(&outcomes) {
            if outcome["done"] == true && outcome["matched"] == false {
                self.present += 1;
            } else if outcome["done"] == true {
                self.done += 1;
            } else {
                self.failed += 1;
                eprintln!("flotilla: {}: {}", outcome["topic"], outcome["reason"]);
            }
        }
        self.record.advance(last, self.failed == failed_before);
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
    expires_at_s: Option<u64>,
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
