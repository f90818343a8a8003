//! `flotilla ctl streams`, and the parts that `flotilla ctl shares` has in common with it.

use std::process::ExitCode;

use anyhow::Context;
use api::{
    OneStream, PartitionKey, StreamDeclaration, StreamKind, StreamList, StreamView, StreamsQuery, routes,
};
use clap::{Args, Subcommand};
use config::{ByteSize, TimeSpan};
use terminal::{cell, facts, span};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::arguments::Noun;
use super::columns::{Column, table_of};
use super::search::{self, SearchFlags};
use super::{Ctl, harm, typed};

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct StreamFlags {
    /// Text that the name contains.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum StreamsCommand {
    /// List streams, sorted by name.
    List(StreamFlags),
    /// Show the settings, size and rate of one stream.
    Show(StreamName),
    /// List or search the stored messages, newest first.
    #[command(visible_alias = "search")]
    Messages {
        #[command(flatten)]
        stream: StreamName,
        #[command(flatten)]
        search: SearchFlags,
    },
    /// Create a stream, or change it. Clients read it by subscribing to `$stream/NAME`. Omitted
    /// settings of an existing stream stay as they are.
    Declare {
        #[command(flatten)]
        stream: StreamName,
        /// Topic filters of the messages to store, up to 16. Required for a new stream.
        #[arg(value_name = "FILTER")]
        filters: Vec<String>,
        /// Age at which messages are deleted, such as `7d`. Default: `0s`, no limit.
        #[arg(long, value_name = "TIME", value_parser = whole_seconds, allow_hyphen_values = true)]
        keep_for: Option<u64>,
        #[command(flatten)]
        storage: StorageFlags,
    },
    /// Delete a stream with all its messages. This cannot be undone.
    Delete(StreamName),
}

#[derive(Debug, Args)]
pub(crate) struct StreamName {
    /// Name of the stream.
    #[arg(value_parser = stream_name)]
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct GroupName {
    /// The shared subscription in single quotes: '$share/NAME/FILTER' or '$queue/FILTER'.
    #[arg(id = "group", value_name = "GROUP", value_parser = group_name)]
    pub(super) name: String,
}

fn group_name(text: &str) -> Result<String, &'static str> {
    if text.starts_with("$share/") || text.starts_with("$queue/") {
        Ok(text.to_owned())
    } else {
        Err("write a group as '$share/NAME/FILTER', in single quotes so that the shell keeps `$share`")
    }
}

/// The settings that streams and groups have in common.
#[derive(Debug, Args)]
pub(crate) struct StorageFlags {
    /// Size limit, such as `10GiB`. Default: `0B`, so that only `queues.disk_bytes_max` applies.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    bytes_max: Option<ByteSize>,
    /// Number of partitions, from 1 to 16. It can be multiplied later. Default: 4.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=16))]
    partitions: Option<u32>,
    /// Messages keep their order for each publishing client, or for each topic. It cannot be
    /// changed later. Default: `client`, or `topic` for a group with the strategy `hash-topic`.
    #[arg(long, value_name = "KEY", value_parser = ["client", "topic"])]
    key: Option<String>,
}

impl StorageFlags {
    pub(super) fn declaration(&self, name: &str, keep_for_seconds: Option<u64>) -> StreamDeclaration {
        StreamDeclaration {
            name: name.to_owned(),
            partitions: self.partitions,
            key: self.key.as_deref().map(|key| match key {
                "topic" => PartitionKey::Topic,
                _ => PartitionKey::Client,
            }),
            keep_for_seconds,
            bytes_max: self.bytes_max.map(ByteSize::get),
            ..StreamDeclaration::default()
        }
    }
}

fn stream_name(text: &str) -> Result<String, &'static str> {
    if text.starts_with('$') {
        return Err("write a stream's name without `$stream/`, and use `flotilla ctl shares` for groups");
    }
    Ok(text.to_owned())
}

pub(super) fn whole_seconds(text: &str) -> anyhow::Result<u64> {
    let duration = text.parse::<TimeSpan>()?.get();
    anyhow::ensure!(duration.subsec_millis() == 0, "use whole seconds");
    Ok(duration.as_secs())
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<StreamFlags, StreamsCommand>) -> anyhow::Result<ExitCode> {
    let columns: [Column<StreamView>; _] = [
        ("STREAM", |one| cell(&one.name)),
        ("MESSAGES", |one| cell(&one.messages)),
        ("BYTES", |one| cell(&one.bytes)),
        ("OLDEST", |one| span(one.oldest_age_seconds)),
        ("IN/S", |one| rate(one.appended_per_second)),
        ("KEEP FOR", keep_for),
        ("FILTERS", |one| cell(&one.filters.join(" "))),
    ];
    match noun.command() {
        None => list(ctl, StreamKind::Stream, &noun.flags, columns),
        Some(StreamsCommand::List(flags)) => list(ctl, StreamKind::Stream, flags, columns),
        Some(StreamsCommand::Show(stream)) => show(ctl, &stream.name, |stream| Ok(details(stream))),
        Some(StreamsCommand::Messages { stream, search }) => search::messages(ctl, &stream.name, search),
        Some(StreamsCommand::Declare {
            stream,
            filters,
            keep_for,
            storage,
        }) => {
            let declaration = StreamDeclaration {
                filters: (!filters.is_empty()).then(|| filters.clone()),
                ..storage.declaration(&stream.name, *keep_for)
            };
            declare(ctl, &declaration)
        }
        Some(StreamsCommand::Delete(stream)) => delete(ctl, &stream.name),
    }
}

pub(super) fn declare(ctl: &Ctl<'_>, declaration: &StreamDeclaration) -> anyhow::Result<ExitCode> {
    let limit = declaration.bytes_max.filter(|bytes| *bytes > 0);
    let age = declaration.keep_for_seconds;
    let note = harm::of_stream(ctl, &declaration.name, limit.unwrap_or(u64::MAX), age);
    harm::change(ctl, note, routes::declare_stream(declaration))
}

pub(super) fn delete(ctl: &Ctl<'_>, name: &str) -> anyhow::Result<ExitCode> {
    let note = harm::of_stream(ctl, name, 0, None);
    let name = name.to_owned();
    harm::change(ctl, note, routes::delete_stream(&OneStream { name }))
}

pub(super) fn list<const COLUMNS: usize>(
    ctl: &Ctl<'_>,
    kind: StreamKind,
    flags: &StreamFlags,
    columns: [Column<StreamView>; COLUMNS],
) -> anyhow::Result<ExitCode> {
    let query = StreamsQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        kind: Some(kind),
        name: None,
    };

    let rows = |list: &StreamList| table_of(&list.streams, columns);
    report_incomplete(&ctl.show(routes::streams(&query), rows)?.streams);
    Ok(ExitCode::SUCCESS)
}

/// Prints one stream or group as JSON, or as `text` formats it.
pub(super) fn show(
    ctl: &Ctl<'_>,
    name: &str,
    text: impl FnOnce(&StreamView) -> anyhow::Result<String>,
) -> anyhow::Result<ExitCode> {
    let query = StreamsQuery {
        name: Some(name.to_owned()),
        ..StreamsQuery::default()
    };
    let list = ctl.ask_json(routes::streams(&query))?.json;
    let json = list["streams"]
        .get(0)
        .context("the node's response has no stream")?;
    let stream = typed(json)?;
    if ctl.is_json() {
        ctl.write_json(json)?;
    } else {
        ctl.write(&text(&stream)?)?;
    }
    report_incomplete(&[stream]);
    Ok(ExitCode::SUCCESS)
}

pub(super) fn report_incomplete<'a>(streams: impl IntoIterator<Item = &'a StreamView>) {
    for stream in streams.into_iter().filter(|stream| !stream.is_complete) {
        let name = cell(&stream.name);
        eprintln!("incomplete: a partition of {name} did not answer, so its numbers are too low");
    }
}

fn details(stream: &StreamView) -> String {
    let mut known = vec![("stream", cell(&stream.name))];
    known.extend(stream.filters.iter().map(|filter| ("filter", cell(filter))));
    known.push(("oldest", span(stream.oldest_age_seconds)));
    known.push((
        "appended",
        total(stream.appended_total, stream.appended_per_second),
    ));
    known.extend(storage_facts(stream));
    known.extend(difference_facts(stream));
    facts(&known)
}

pub(super) fn storage_facts(stream: &StreamView) -> [(&'static str, String); 5] {
    let key = match stream.key {
        PartitionKey::Client => "client",
        PartitionKey::Topic => "topic",
    };
    let bytes_max = (stream.bytes_max != 0).then(|| ByteSize::from_bytes(stream.bytes_max).to_string());
    [
        ("dropped", cell(&stream.dropped_total)),
        (
            "stored",
            format!("{} messages, {} bytes", stream.messages, stream.bytes),
        ),
        ("keep for", keep_for(stream)),
        ("bytes max", cell(&bytes_max)),
        ("partitions", format!("{}, by {key}", stream.partitions)),
    ]
}

/// One line for each setting that differs from the stream's `[[streams]]` block.
pub(super) fn difference_facts(stream: &StreamView) -> impl Iterator<Item = (&'static str, String)> {
    let differences = stream.config_differences.iter();
    differences.map(|difference| ("differs", cell(&difference.to_string())))
}

fn keep_for(stream: &StreamView) -> String {
    span(Some(stream.keep_for_seconds).filter(|seconds| *seconds != 0))
}

pub(super) fn total(count: u64, per_second: f64) -> String {
    format!("{count}, now {} per second", rate(per_second))
}

/// Formats milliseconds since the Unix epoch as RFC 3339 in UTC, rounded down to a second.
pub(super) fn timestamp(at_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((at_ms / 1000) as i64).ok();
    cell(&time.and_then(|time| time.format(&Rfc3339).ok()))
}

pub(super) fn rate(per_second: f64) -> String {
    format!("{per_second:.1}")
}
