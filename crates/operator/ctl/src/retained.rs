//! `flotilla ctl retained`: lists, shows and deletes retained messages.

use std::process::ExitCode;

use anyhow::Context;
use api::{Encoding, OneTopic, RetainedQuery, RetainedView, TreeEntry, TreeQuery, routes};
use terminal::{cell, span};

use super::arguments::{Noun, RetainedCommand, RetainedFlags};
use super::columns::Column;
use super::http::has_warned;
use super::list::fetch_all;
use super::progress::Progress;
use super::search::preview;
use super::streams::timestamp;
use super::{Ctl, backup, deletion, success};

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<RetainedFlags, RetainedCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return list(ctl, &noun.flags);
    };
    match command {
        RetainedCommand::List(flags) => list(ctl, flags),
        RetainedCommand::Tree { branch, paging } => {
            tree(ctl, branch.as_deref().unwrap_or_default(), paging.limit)
        }
        RetainedCommand::Show { topic } => show(ctl, topic),
        RetainedCommand::Delete {
            topic: Some(topic), ..
        } if topic.contains(['+', '#']) => {
            anyhow::bail!("a topic has no wildcards: use --filter to delete all matching messages")
        }
        RetainedCommand::Delete {
            topic: Some(topic),
            dry_run: false,
            ..
        } => delete(ctl, topic),
        RetainedCommand::Delete {
            topic,
            filter,
            dry_run,
        } => {
            let filter = filter.as_ref().or(topic.as_ref());
            deletion::retained(ctl, filter.context("name a topic, or use --filter")?, *dry_run)
        }
        RetainedCommand::Backup {
            filter,
            progress,
            file,
        } => backup::retained::back_up(ctl, filter, file.as_deref(), Progress::new(progress.progress)),
        RetainedCommand::Restore {
            selection,
            progress,
            file,
        } => backup::retained::restore(ctl, selection, file.as_deref(), *progress),
    }
}

fn list(ctl: &Ctl<'_>, flags: &RetainedFlags) -> anyhow::Result<ExitCode> {
    let query = RetainedQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        ..RetainedQuery::default()
    };
    let columns: [Column<RetainedView>; _] = [
        ("TOPIC", |one| cell(&one.message.topic)),
        ("QOS", |one| cell(&one.message.qos)),
        ("BYTES", |one| cell(&one.message.bytes)),
        ("EXPIRES IN", |one| span(one.message.expires_in_s)),
        ("PUBLISHER", |one| cell(&one.message.publisher)),
        ("MESSAGE", |one| preview(&one.message)),
    ];
    fetch_all(ctl, routes::retained(&query), flags.paging.limit)?.print(ctl, columns)
}

fn tree(ctl: &Ctl<'_>, branch: &str, limit: usize) -> anyhow::Result<ExitCode> {
    let query = TreeQuery {
        branch: branch.to_owned(),
        ..TreeQuery::default()
    };
    let columns: [Column<TreeEntry>; _] = [
        ("TOPIC", |one| cell(&one.topic)),
        ("BELOW", |one| cell(&one.message.is_none().then_some(one.count))),
        ("STORED AT", |one| {
            cell(
                &one.message
                    .as_ref()
                    .and_then(|message| message.stored_at_ms)
                    .map(timestamp),
            )
        }),
        ("PUBLISHER", |one| {
            cell(&one.message.as_ref().map(|view| view.message.publisher.clone()))
        }),
        ("MESSAGE", |one| {
            cell(&one.message.as_ref().map(|view| preview(&view.message)))
        }),
    ];
    fetch_all(ctl, routes::retained_tree(&query), limit)?.print(ctl, columns)
}

fn delete(ctl: &Ctl<'_>, topic: &str) -> anyhow::Result<ExitCode> {
    let topic = topic.to_owned();
    ctl.send(routes::delete_retained(&OneTopic { topic }))?;
    if has_warned() && !ctl.is_json() {
        return ctl.write("nothing deleted\n").map(success);
    }
    ctl.done()
}

fn show(ctl: &Ctl<'_>, topic: &str) -> anyhow::Result<ExitCode> {
    let topic = topic.to_owned();
    let call = routes::retained_message(&OneTopic { topic });
    ctl.show(call, |RetainedView { message, .. }| {
        if message.encoding != Encoding::Utf8 {
            eprintln!("binary payload, encoded as base64:");
        }
        format!("{}\n", message.payload)
    })?;
    Ok(ExitCode::SUCCESS)
}
