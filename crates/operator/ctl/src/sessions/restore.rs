//! Restores the lines of a backup of sessions, and counts the results.
//!
//! A session's lines have to arrive in order. So parallel requests divide the sessions among them by
//! client id, and the next ones wait for all of their answers.

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{Context, ensure};
use api::{ClusterStatus, SessionLine, Verbatim, routes};
use cluster_proto::lineage;
use serde_json::{Value, json};
use terminal::plain;

use super::{Count, VERSION, end_of};
use crate::backup::record::LineRecord;
use crate::backup::{Outcome, expiry};
use crate::backup_lines::{BackupLine, BackupLines};
use crate::backup_pace::Pace;
use crate::backup_payloads::Earlier;
use crate::backup_streams::{StreamRestore, is_stream_line};
use crate::progress::Progress;
use crate::publish::send;
use crate::{Ctl, items};

pub(crate) fn restore(
    ctl: &Ctl<'_>,
    rate: Option<u32>,
    status: &ClusterStatus,
    record: LineRecord,
    lines: &mut BackupLines,
    mut earlier: Earlier,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let head = lines.next_line()?.context("the backup is empty")?;
    let backup = backup_of(&head)?;
    let head = head.parse::<Value>()?["flotilla_sessions"].take();
    let taken_at_s = head["taken_at_s"].as_u64();
    let is_own = lineage(head["cluster_id"].as_str().unwrap_or_default()) == lineage(&status.cluster_id);
    let mut restoring = Restoring::new(ctl, rate, status.awaits_restore, backup, record);
    let mut end = None;
    while let Some(mut line) = lines.next_line()? {
        let mut value: Value = line.parse()?;
        if value["end"].is_object() {
            end = Some(value["end"].clone());
            break;
        }
        let mut is_changed = earlier.complete(&line, &mut value)?;
        for key in ["message", "stream_message"] {
            is_changed |= value
                .get_mut(key)
                .is_some_and(|one| expiry::shorten_lifetime(one, taken_at_s));
        }
        if is_changed {
            line.text = value.to_string();
        }
        if restoring.add(&line, lines.count, value)? {
            progress.update(|| restoring.progress(&lines.percentage()));
        }
    }
    restoring.send()?;
    restoring.streams.end_stream(&mut restoring.pace)?;
    progress.finish(|| restoring.progress(&lines.percentage()));
    let is_complete = end == Some(end_of(&restoring.read, &restoring.streams.read));
    Ok(restoring.finish(is_complete, is_own))
}

/// Reads the backup id from the first line. Fails for an unknown version.
fn backup_of(line: &BackupLine) -> anyhow::Result<String> {
    let head: Value = line.parse()?;
    ensure!(
        head["flotilla_backup"].is_null(),
        line.wrong("this is a backup of the whole cluster: use `flotilla ctl restore`")
    );
    let head = &head["flotilla_sessions"];
    ensure!(head.is_object(), line.wrong("this is not a backup of sessions"));
    let version = &head["version"];
    ensure!(
        matches!(version.as_u64(), Some(1..=VERSION)),
        line.wrong(&format!(
            "unsupported version {version} of the format, only 1 to {VERSION} are supported"
        ))
    );
    let backup = head["backup"].as_str();
    Ok(backup
        .ok_or_else(|| line.wrong("`backup` is missing"))?
        .to_owned())
}

#[derive(Default)]
struct Batch {
    lines: Vec<Value>,
    numbers: Vec<u64>,
    bytes: usize,
}

struct Restoring<'a> {
    ctl: &'a Ctl<'a>,
    backup: String,
    record: LineRecord,
    pace: Pace,
    /// The cluster waits for this restore.
    is_closed: bool,
    /// The unsent lines of each parallel request.
    batches: Vec<Batch>,
    streams: StreamRestore<'a>,
    read: Count,
    restored: Count,
    known: Count,
    /// Lines of clients that have another session.
    newer: Count,
    expired: u64,
    /// Readers of streams whose positions are lost.
    rewound: u64,
    full: u64,
    failed: u64,
}

impl<'a> Restoring<'a> {
    fn new(ctl: &'a Ctl<'a>, rate: Option<u32>, is_closed: bool, backup: String, record: LineRecord) -> Self {
        let pace = Pace::new(rate, is_closed);
        Self {
            ctl,
            streams: StreamRestore::new(ctl, backup.clone(), record.clone()),
            backup,
            record,
            is_closed,
            batches: (0..pace.parallel_requests()).map(|_| Batch::default()).collect(),
            pace,
            read: Count::default(),
            restored: Count::default(),
            known: Count::default(),
            newer: Count::default(),
            expired: 0,
            rewound: 0,
            full: 0,
            failed: 0,
        }
    }

    /// Restores a line, or keeps it for the next request. Returns whether there may be progress.
    fn add(&mut self, line: &BackupLine, number: u64, mut value: Value) -> anyhow::Result<bool> {
        // Sessions and streams have requests of their own, which keep the order of the file.
        if is_stream_line(&value) {
            self.send()?;
            return self.streams.add(line, number, &mut self.pace).map(|()| true);
        }
        self.streams.end_stream(&mut self.pace)?;
        // Validated here, so that the error can name the line.
        let parsed: SessionLine = line.parse()?;
        self.read.add(value["session"].is_object());
        let client = match parsed {
            // It has only a will, which an open cluster does not take.
            SessionLine::Session(one)
                if one.will.is_some() && one.session_expiry_s == 0 && !self.is_closed =>
            {
                return Ok(false);
            }
            SessionLine::Session(session) => session.client_id,
            SessionLine::Message(message) => message.client_id,
            SessionLine::Key(_) => return Err(line.wrong("a key is no part of a session")),
        };
        let readers = value
            .pointer_mut("/session/streams")
            .and_then(Value::as_array_mut);
        for reader in readers.into_iter().flatten() {
            self.rewound += u64::from(!self.streams.place_reader(reader));
        }
        let mut hasher = DefaultHasher::new();
        client.hash(&mut hasher);
        let index = hasher.finish() as usize % self.batches.len();
        let batch = &mut self.batches[index];
        batch.bytes += line.text.len();
        batch.lines.push(value);
        batch.numbers.push(number);
        let is_full = self.pace.is_full(batch.lines.len(), batch.bytes);
        if is_full {
            self.send()?;
        }
        Ok(is_full)
    }

    fn progress(&self, percentage: &str) -> String {
        let streams = match self.streams.read.streams {
            0 => String::new(),
            _ => format!(", {}", self.streams.results.restored.summary()),
        };
        format!("restoring: {}{streams}{percentage}", self.restored.summary())
    }

    fn send(&mut self) -> anyhow::Result<()> {
        let batches = self.batches.iter_mut().map(std::mem::take);
        let batches: Vec<_> = batches.filter(|batch| !batch.lines.is_empty()).collect();
        let Some(&last) = batches.iter().flat_map(|batch| batch.numbers.last()).max() else {
            return Ok(());
        };
        self.pace
            .wait(batches.iter().map(|batch| batch.lines.len()).sum());
        let post = |batch: &Batch| {
            let call =
                routes::restore_sessions(Verbatim(json!({"backup": self.backup, "items": batch.lines})));
            send(self.ctl, self.record.mark(call, batch.numbers.clone())).map(|reply| reply.json)
        };
        let answers: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = batches.iter().map(|batch| scope.spawn(|| post(batch))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a request does not panic"))
                .collect()
        });
        let mut are_done = true;
        for (batch, answer) in batches.iter().zip(answers) {
            for (line, outcome) in batch.lines.iter().zip(items(&answer?)) {
                are_done &= matches!(outcome["outcome"].as_str(), Some("restored" | "known"));
                if let Some(text) = self.count(line, outcome) {
                    eprintln!("flotilla: {text}");
                }
            }
        }
        self.record.advance(last, are_done);
        Ok(())
    }

    /// Counts the result of one line. Returns a message if the operator should know about it.
    fn count(&mut self, line: &Value, outcome: &Value) -> Option<String> {
        let is_session = outcome["sequence"].is_null();
        let client = plain(outcome["client_id"].as_str().unwrap_or_default());
        match outcome["outcome"].as_str() {
            Some("restored") => self.restored.add(is_session),
            // The cluster gets an expired message only to write its receipt.
            Some("known") if expiry::has_expired(&line["message"]) => self.expired += 1,
            Some("known") => self.known.add(is_session),
            Some("newer") => {
                self.newer.add(is_session);
                return is_session.then(|| format!("{client}: it has a session here, which stays as it is"));
            }
            Some("full") => {
                self.full += 1;
                return Some(format!(
                    "{client}: queue full, message {} not restored",
                    outcome["sequence"]
                ));
            }
            _ => {
                self.failed += 1;
                let reason = plain(outcome["reason"].as_str().unwrap_or("unknown reason"));
                return Some(format!("{client}: {reason}"));
            }
        }
        None
    }

    /// `is_own`: the backup is of this cluster, so the sessions that stay have had its messages.
    fn finish(&self, is_complete: bool, is_own: bool) -> Outcome {
        let mut json = json!({
            "restored": self.restored, "known": self.known, "newer": self.newer,
            "full": self.full, "failed": self.failed, "whole": is_complete,
        });
        if self.expired() > 0 {
            json["expired"] = self.expired().into();
        }
        if self.rewound > 0 {
            eprintln!(
                "flotilla: {} readers start again where their subscriptions began, since their streams \
                 have other partitions here, or were not restored",
                self.rewound
            );
        }
        if self.streams.read.streams > 0 {
            json["streams"] = json!(self.streams.results);
        }
        if !is_complete {
            eprintln!(
                "flotilla: the backup is incomplete: its last line or other lines are missing. The \
                 lines that it has are restored"
            );
        }
        if self.known != Count::default() && self.record.0.is_some() {
            eprintln!("flotilla: what was restored earlier and deleted since comes back only with --again");
        }
        if self.full > 0 {
            eprintln!(
                "flotilla: to restore whole queues, remove `queues.messages_max`, `queues.bytes_max` and \
                 `queues.when_full`, or raise the limits. Then restore again"
            );
        }
        let mut missing = self.full + self.failed + self.streams.results.failed.streams;
        if self.is_closed && self.newer.sessions > 0 {
            eprintln!("flotilla: this cluster has sessions of another backup: start again with empty nodes");
        }
        if self.newer.sessions > 0 && !is_own && self.record.0.is_some() {
            eprintln!(
                "flotilla: a session takes no saved queue if it is not persistent, has another user, or has \
                 got that of another backup"
            );
        }
        if self.is_closed || !is_own {
            missing += self.newer.sessions + self.newer.messages;
        }
        Outcome {
            is_complete: is_complete && missing == 0,
            json,
            text: self.summary(),
        }
    }

    fn expired(&self) -> u64 {
        self.expired + self.streams.results.expired
    }

    fn summary(&self) -> String {
        let line = |what: &str, count: &Count| format!("{what}: {}\n", count.summary());
        let mut lines = line("restored", &self.restored);
        if self.known != Count::default() {
            lines += &line("restored earlier", &self.known);
        }
        if self.newer != Count::default() {
            lines += &line("left out, since their clients have sessions", &self.newer);
        }
        if self.expired() > 0 {
            lines += &format!("expired: {} messages\n", self.expired());
        }
        if self.full + self.failed > 0 {
            lines += &format!(
                "not restored: {} because of full queues, {} failed\n",
                self.full, self.failed
            );
        }
        if self.streams.read.streams > 0 {
            lines += &self.streams.results.summary();
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_versions_are_rejected() {
        let backup_of = |head: &str| {
            let (place, text) = ("line 1".to_owned(), head.to_owned());
            super::backup_of(&BackupLine { place, text })
        };
        let head = r#"{"flotilla_sessions":{"version":1,"backup":"00ff"}}"#;
        assert_eq!(backup_of(head).unwrap(), "00ff");
        for (head, reason) in [
            (r#"{"topic":"a"}"#, "not a backup of sessions"),
            (
                r#"{"flotilla_sessions":{"version":5,"backup":"00ff"}}"#,
                "unsupported version 5 of",
            ),
            (r#"{"flotilla_sessions":{"version":1}}"#, "`backup` is missing"),
            ("", "line 1"),
        ] {
            let error = backup_of(head).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
