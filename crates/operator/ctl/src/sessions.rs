//! Backup and restore of sessions as JSON lines. The first line identifies the backup, and the last
//! one shows that it is complete.
//!
//! Declared streams and groups precede the sessions, whose members would create a group with
//! default settings. Undeclared groups follow them, since they do not exist without members.

mod restore;

use std::collections::BTreeSet;
use std::process::ExitCode;

use api::{SavedSessionsQuery, SessionLine, routes};
use config::TimeSpan;
use serde::Serialize;
use serde_json::{Value, json};
use terminal::plain;

use super::Ctl;
use super::arguments::{ClientFlags, Noun, SessionsCommand};
use super::backup::record::LineRecord;
use super::backup::restore::RestoreFlags;
use super::backup::scope::Scope;
use super::backup::{self, Part, Saver, expiry};
use super::backup_lines::BackupLines;
use super::backup_output::BackupOutput;
use super::backup_payloads::{Earlier, Written};
use super::backup_streams::{self, StreamCount};
use super::progress::Progress;
use super::{clients, deletion, items};
pub(super) use restore::restore;

/// Version of the backup format. Version 1 repeats all payloads, version 3 adds streams, and version 4
/// adds wills, the offsets of readers, and the dates at which messages expire.
const VERSION: u64 = 4;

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
            let cluster_id = ctl.ask(routes::cluster())?.cluster_id;
            let mut saver = Saver {
                ctl,
                scope: &Scope::Cluster,
                lines: &mut lines,
                progress: Progress::new(progress.progress),
            };
            let written = write(&mut saver, &cluster_id, false)?;
            lines.commit()?;
            written.iter().for_each(|part| eprintln!("{part} written"));
            Ok(ExitCode::SUCCESS)
        }
        SessionsCommand::Restore { rate, progress, file } if backup::is_archive(file.as_deref()) => {
            let flags = RestoreFlags::of_part(Part::Sessions, file.as_deref(), *progress);
            backup::restore::run(ctl, &RestoreFlags { rate: *rate, ..flags })
        }
        SessionsCommand::Restore { rate, progress, file } => {
            let mut lines = BackupLines::open(file.as_deref())?;
            let earlier = Earlier::new(file.as_deref())?;
            let status = ctl.ask(routes::cluster())?;
            let progress = Progress::new(progress.progress);
            // The file may have been edited, so the number of a line does not identify it.
            restore(
                ctl,
                *rate,
                &status,
                LineRecord::default(),
                &mut lines,
                earlier,
                progress,
            )?
            .print(ctl)
        }
    }
}

/// Number of backup lines of each kind.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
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
}

/// The content of the last line.
fn end_of(sessions: &Count, streams: &StreamCount) -> Value {
    let mut end = json!(sessions);
    if *streams != StreamCount::default() {
        (end["streams"], end["stream_messages"]) = (streams.streams.into(), streams.messages.into());
    }
    end
}

/// Writes a backup of sessions, streams and groups. Returns descriptions of its parts.
pub(super) fn write(
    saver: &mut Saver<'_>,
    cluster_id: &str,
    with_wills: bool,
) -> anyhow::Result<Vec<String>> {
    let mut definitions = backup_streams::definitions(saver.ctl)?;
    definitions.retain(|stream| saver.scope.has_stream(stream));
    saver
        .lines
        .write_line(&json!({ "flotilla_sessions": head_for(cluster_id, VERSION) }))?;
    let (declared, undeclared): (Vec<_>, Vec<_>) = definitions.into_iter().partition(|one| one.is_declared);
    let mut streams = StreamCount::default();
    for stream in declared {
        backup_streams::back_up(saver, stream, &mut streams)?;
    }
    let (count, groups) = write_sessions(saver, with_wills)?;
    for group in undeclared {
        // It stays for some seconds after its last member, and could not be restored.
        if !groups.contains(&group.name) {
            eprintln!(
                "flotilla: {}: left out, since it has no persistent member any more",
                plain(&group.name)
            );
            continue;
        }
        backup_streams::back_up(saver, group, &mut streams)?;
    }
    saver
        .lines
        .write_line(&json!({ "end": end_of(&count, &streams) }))?;
    saver.progress.finish(|| format!("writing {}", count.summary()));
    let mut parts = vec![format!(
        "{} sessions with {} messages",
        count.sessions, count.messages
    )];
    parts.extend((streams.streams > 0).then(|| streams.summary()));
    Ok(parts)
}

/// Writes a backup of the declared streams and the sessions of another broker.
pub(super) fn write_imported(
    source: &str,
    streams: &[Value],
    sessions: impl Iterator<Item = SessionLine>,
    lines: &mut BackupOutput,
) -> anyhow::Result<()> {
    lines.write_line(&json!({ "flotilla_sessions": head_for(source, VERSION) }))?;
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
pub(super) fn head_for(cluster_id: &str, version: u64) -> Value {
    let taken_ms = expiry::now_ms();
    // The process id makes backups taken at the same time different.
    let backup = taken_ms << 20 | u64::from(std::process::id() & 0xf_ffff);
    json!({
        "version": version,
        "backup": format!("{backup:016x}"),
        "cluster_id": cluster_id,
        "taken_at_s": taken_ms / 1000,
    })
}

/// Also returns the names of the sessions' shared subscriptions.
fn write_sessions(saver: &mut Saver<'_>, with_wills: bool) -> anyhow::Result<(Count, BTreeSet<String>)> {
    let mut query = SavedSessionsQuery {
        with_wills,
        with_offsets: true,
        ..SavedSessionsQuery::default()
    };
    let mut count = Count::default();
    let mut groups = BTreeSet::new();
    let mut written = Written::default();
    // The messages of a session follow it.
    let mut has_session = false;
    loop {
        let part = saver.ctl.ask_json(routes::save_sessions(&query))?.json;
        for line in items(&part) {
            if let Some(session) = line.get("session") {
                has_session = saver.scope.has_session(session);
                let subscriptions = session["subscriptions"].as_array().into_iter().flatten();
                let filters = subscriptions.filter_map(|one| one["filter"].as_str());
                groups.extend(
                    filters
                        .filter(|filter| filter.starts_with("$share/"))
                        .map(str::to_owned),
                );
            }
            let message = line.get("message");
            if !has_session || message.is_some_and(|message| !saver.scope.has_field(&message["topic"])) {
                continue;
            }
            let mut line = line.clone();
            if let Some(message) = line.get_mut("message") {
                expiry::add_date(message);
            }
            written.shorten(&mut line);
            saver.lines.write_line(&line)?;
            count.add(line["session"].is_object());
        }
        saver.progress.update(|| format!("writing {}", count.summary()));
        match part["next"].as_str() {
            Some(next) => next.clone_into(&mut query.after),
            None => return Ok((count, groups)),
        }
    }
}
