//! Backup and restore of sessions as JSON lines. The first line identifies the backup, and the last
//! one shows that it is complete. A restore has a rate limit.
//!
//! Declared streams and groups precede the sessions, whose members would create a group with
//! default settings. Undeclared groups follow them, since they do not exist without members.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{SessionLine, SessionsQuery, Verbatim, routes};
use config::TimeSpan;
use serde_json::{Value, json};

use super::Ctl;
use super::arguments::{ClientFlags, Noun, SessionsCommand};
use super::backup::Outcome;
use super::backup::scope::Scope;
use super::backup_lines::{BackupLine, BackupLines};
use super::backup_output::BackupOutput;
use super::backup_pace::Pace;
use super::backup_payloads::{Earlier, Written};
use super::backup_streams::{self, StreamCount, StreamRestore, is_stream_line};
use super::progress::Progress;
use super::publish::send;
use super::{clients, deletion, items};
use terminal::plain;

/// Version of the backup format. Version 1 repeats all payloads.
const VERSION: u64 = 3;
/// Version of a backup without streams and groups, so that older programs can restore it.
const VERSION_WITHOUT_STREAMS: u64 = 2;

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<ClientFlags, SessionsCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return clients::list(ctl, &noun.flags);
    };
    match command {
        SessionsCommand::List(flags) => clients::list(ctl, flags),
        SessionsCommand::Delete {
            prefix,
            offline_for,
            dry_run,
        } => {
            let prefix = prefix.as_deref().unwrap_or_default();
            deletion::sessions(ctl, prefix, offline_for.map(TimeSpan::get), *dry_run)
        }
        SessionsCommand::Backup { progress, file } => {
            let mut lines = BackupOutput::open(file.as_deref())?;
            let written = write(ctl, &Scope::Cluster, &mut lines, Progress::new(progress.progress))?;
            lines.commit()?;
            written.iter().for_each(|part| eprintln!("{part} written"));
            Ok(ExitCode::SUCCESS)
        }
        SessionsCommand::Restore { rate, progress, file } => {
            let mut lines = BackupLines::open(file.as_deref())?;
            let earlier = Earlier::new(file.as_deref())?;
            restore(ctl, *rate, &mut lines, earlier, Progress::new(progress.progress))?.print(ctl)
        }
    }
}

/// Number of backup lines of each kind.
#[derive(Debug, Default, PartialEq, Eq)]
struct Count {
    sessions: u64,
    messages: u64,
}

impl Count {
    fn add(&mut self, is_session: bool) {
        if is_session {
            self.sessions += 1;
        } else {
            self.messages += 1;
        }
    }

    fn summary(&self) -> String {
        format!("{} sessions, {} messages", self.sessions, self.messages)
    }

    fn to_json(&self) -> Value {
        json!({"sessions": self.sessions, "messages": self.messages})
    }
}

/// The content of the last line.
fn end_of(sessions: &Count, streams: &StreamCount) -> Value {
    let mut end = sessions.to_json();
    if *streams != StreamCount::default() {
        (end["streams"], end["stream_messages"]) = (streams.streams.into(), streams.messages.into());
    }
    end
}

/// Writes a backup of sessions, streams and groups. Returns descriptions of its parts.
pub(super) fn write(
    ctl: &Ctl<'_>,
    scope: &Scope,
    lines: &mut BackupOutput<'_>,
    mut progress: Progress,
) -> anyhow::Result<Vec<String>> {
    let mut definitions = backup_streams::definitions(ctl)?;
    definitions.retain(|stream| scope.has_stream(stream));
    let version = if definitions.is_empty() {
        VERSION_WITHOUT_STREAMS
    } else {
        VERSION
    };
    lines.write_line(&json!({ "flotilla_sessions": head(ctl, version)? }))?;
    let (declared, undeclared): (Vec<_>, Vec<_>) = definitions.into_iter().partition(|one| one.is_declared);
    let mut streams = StreamCount::default();
    for stream in declared {
        backup_streams::back_up(ctl, stream, lines, &mut streams, &mut progress)?;
    }
    let count = write_sessions(ctl, scope, lines, &mut progress)?;
    for group in undeclared {
        backup_streams::back_up(ctl, group, lines, &mut streams, &mut progress)?;
    }
    lines.write_line(&json!({ "end": end_of(&count, &streams) }))?;
    progress.finish(|| format!("writing {}", count.summary()));
    let mut parts = vec![format!(
        "{} sessions with {} messages",
        count.sessions, count.messages
    )];
    parts.extend((streams.streams > 0).then(|| streams.summary()));
    Ok(parts)
}

/// Writes a backup of the declared streams and the sessions of another broker.
pub(super) fn write_imported(
    source: &Value,
    streams: &[Value],
    sessions: impl Iterator<Item = SessionLine>,
    lines: &mut BackupOutput<'_>,
) -> anyhow::Result<()> {
    let version = streams.first().map_or(VERSION_WITHOUT_STREAMS, |_| VERSION);
    lines.write_line(&json!({ "flotilla_sessions": head_for(source, version)? }))?;
    let mut stream_count = StreamCount::default();
    for line in streams {
        lines.write_line(line)?;
        stream_count.streams += u64::from(line["stream"].is_object());
        stream_count.messages += u64::from(line["stream_message"].is_object());
    }
    let mut count = Count::default();
    let mut written = Written::default();
    for line in sessions {
        let mut line = json!(line);
        written.shorten(&mut line);
        lines.write_line(&line)?;
        count.add(line["session"].is_object());
    }
    lines.write_line(&json!({ "end": end_of(&count, &stream_count) }))
}

/// The content of the first line.
pub(super) fn head(ctl: &Ctl<'_>, version: u64) -> anyhow::Result<Value> {
    let status = ctl.ask_json(routes::cluster())?.json;
    head_for(&status["cluster_id"], version)
}

/// Like `head`, without a request to a node.
pub(super) fn head_for(cluster_id: &Value, version: u64) -> anyhow::Result<Value> {
    #[allow(clippy::disallowed_methods, reason = "the time only labels the backup")]
    let taken_ms = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)?
        .as_millis() as u64;
    // The process id makes backups taken at the same time different.
    let backup = taken_ms << 20 | u64::from(std::process::id() & 0xf_ffff);
    Ok(json!({
        "version": version,
        "backup": format!("{backup:016x}"),
        "cluster_id": cluster_id,
        "taken_at_s": taken_ms / 1000,
    }))
}

fn write_sessions(
    ctl: &Ctl<'_>,
    scope: &Scope,
    lines: &mut BackupOutput<'_>,
    progress: &mut Progress,
) -> anyhow::Result<Count> {
    let mut count = Count::default();
    let mut query = SessionsQuery::default();
    let mut written = Written::default();
    loop {
        let part = ctl.ask_json(routes::save_sessions(&query))?.json;
        let is_wanted =
            |line: &&Value| scope.has(&line.get("session").unwrap_or(&line["message"])["client_id"]);
        for line in items(&part).iter().filter(is_wanted) {
            let mut line = line.clone();
            written.shorten(&mut line);
            lines.write_line(&line)?;
            count.add(line["session"].is_object());
        }
        progress.update(|| format!("writing {}", count.summary()));
        match part["next"].as_str() {
            Some(next) => next.clone_into(&mut query.after),
            None => return Ok(count),
        }
    }
}

pub(super) fn restore(
    ctl: &Ctl<'_>,
    rate: u32,
    lines: &mut BackupLines,
    mut earlier: Earlier,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let head = lines.next_line()?.context("the backup is empty")?;
    let mut restoring = Restoring::new(ctl, rate, backup_of(&head)?);
    let mut end = None;
    while let Some(mut line) = lines.next_line()? {
        let mut value: Value = line.parse()?;
        if value["end"].is_object() {
            end = Some(value["end"].clone());
            break;
        }
        if earlier.complete(&line, &mut value)? {
            line.text = value.to_string();
        }
        if restoring.add(&line, value)? {
            progress.update(|| restoring.progress(&lines.percentage()));
        }
    }
    restoring.send()?;
    restoring.streams.end_stream(&mut restoring.pace)?;
    progress.finish(|| restoring.progress(&lines.percentage()));
    Ok(restoring.finish(end == Some(end_of(&restoring.read, &restoring.streams.read))))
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

struct Restoring<'a> {
    ctl: &'a Ctl<'a>,
    backup: String,
    pace: Pace,
    /// Unsent lines of sessions, and their size.
    batch: Vec<Value>,
    batch_bytes: usize,
    streams: StreamRestore<'a>,
    read: Count,
    restored: Count,
    known: Count,
    newer: Count,
    full: u64,
    failed: u64,
}

impl<'a> Restoring<'a> {
    fn new(ctl: &'a Ctl<'a>, rate: u32, backup: String) -> Self {
        Self {
            ctl,
            streams: StreamRestore::new(ctl, backup.clone()),
            backup,
            pace: Pace::new(rate),
            batch: Vec::new(),
            batch_bytes: 0,
            read: Count::default(),
            restored: Count::default(),
            known: Count::default(),
            newer: Count::default(),
            full: 0,
            failed: 0,
        }
    }

    /// Restores a line, or keeps it for the next request. Returns whether there may be progress.
    fn add(&mut self, line: &BackupLine, value: Value) -> anyhow::Result<bool> {
        // Sessions and streams have requests of their own, which keep the order of the file.
        if is_stream_line(&value) {
            self.send()?;
            return self.streams.add(line, &mut self.pace).map(|()| true);
        }
        self.streams.end_stream(&mut self.pace)?;
        // Validated here, so that the error can name the line.
        line.parse::<SessionLine>()?;
        self.read.add(value["session"].is_object());
        self.batch_bytes += line.text.len();
        self.batch.push(value);
        let is_full = self.pace.is_full(self.batch.len(), self.batch_bytes);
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
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.pace.wait(batch.len());
        let body = json!({"backup": self.backup, "items": batch});
        let outcomes = send(self.ctl, routes::restore_sessions(Verbatim(body)))?.json;
        for outcome in items(&outcomes) {
            if let Some(line) = self.count(outcome) {
                eprintln!("flotilla: {line}");
            }
        }
        Ok(())
    }

    /// Counts the result of one line. Returns a message if the operator should know about it.
    fn count(&mut self, outcome: &Value) -> Option<String> {
        let is_session = outcome["sequence"].is_null();
        let client = plain(outcome["client_id"].as_str().unwrap_or_default());
        match outcome["outcome"].as_str() {
            Some("restored") => self.restored.add(is_session),
            Some("known") => self.known.add(is_session),
            Some("newer") => {
                self.newer.add(is_session);
                return is_session
                    .then(|| format!("{client}: its session is newer than the backup, and stays as it is"));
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

    fn finish(&self, is_complete: bool) -> Outcome {
        let mut json = json!({
            "restored": self.restored.to_json(), "known": self.known.to_json(), "newer": self.newer.to_json(),
            "full": self.full, "failed": self.failed, "whole": is_complete,
        });
        if self.streams.read.streams > 0 {
            json["streams"] = json!(self.streams.results);
        }
        if !is_complete {
            eprintln!(
                "flotilla: the backup is incomplete: its last line or other lines are missing. The \
                 lines that it has are restored"
            );
        }
        if self.full > 0 {
            eprintln!(
                "flotilla: to restore whole queues, raise `queues.messages_max` and `queues.bytes_max`. \
                 Then restore again, before their clients connect"
            );
        }
        let missing = self.full + self.failed + self.streams.results.failed.streams;
        Outcome {
            is_complete: is_complete && missing == 0,
            json,
            text: self.summary(),
        }
    }

    fn summary(&self) -> String {
        let line = |what: &str, count: &Count| format!("{what}: {}\n", count.summary());
        let mut lines = line("restored", &self.restored);
        if self.known != Count::default() {
            lines += &line("restored earlier, or expired", &self.known);
        }
        if self.newer != Count::default() {
            lines += &line("left unchanged, since they are newer", &self.newer);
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
                r#"{"flotilla_sessions":{"version":4,"backup":"00ff"}}"#,
                "unsupported version 4 of",
            ),
            (r#"{"flotilla_sessions":{"version":1}}"#, "`backup` is missing"),
            ("", "line 1"),
        ] {
            let error = backup_of(head).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
