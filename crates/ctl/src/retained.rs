//! `flotilla ctl retained`: lists, shows and deletes retained messages.

use std::process::ExitCode;

use anyhow::Context;
use api::{Encoding, RetainedQuery, RetainedView};
use terminal::{cell, span};

use super::arguments::{Noun, RetainedCommand, RetainedFlags};
use super::http::escaped;
use super::list::fetch_all;
use super::progress::Progress;
use super::{Ctl, backup, deletion};

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<RetainedFlags, RetainedCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return list(ctl, &noun.flags);
    };
    match command {
        RetainedCommand::List(flags) => list(ctl, flags),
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
        } => ctl.change(
            "DELETE",
            &format!("/api/v1/retained/message?topic={}", escaped(topic)),
        ),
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
        RetainedCommand::Restore { progress, file } => {
            backup::retained::restore(ctl, file.as_deref(), Progress::new(progress.progress))
        }
    }
}

fn list(ctl: &Ctl<'_>, flags: &RetainedFlags) -> anyhow::Result<ExitCode> {
    let head = ["TOPIC", "QOS", "BYTES", "EXPIRES IN", "PUBLISHER", "MESSAGE"];
    let query = RetainedQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        ..RetainedQuery::default()
    };
    fetch_all(ctl, "retained", &query, flags.paging.limit)?.print(ctl, head, |one: &RetainedView| {
        let text = match one.encoding {
            Encoding::Utf8 => cell(&one.payload),
            Encoding::Base64 => "(binary)".to_owned(),
        };
        let mut message: String = text.chars().take(60).collect();
        if message.len() < text.len() || one.truncated {
            message.push('…');
        }
        let ends = span(one.expires_in_s);
        [
            cell(&one.topic),
            cell(&one.qos),
            cell(&one.bytes),
            ends,
            cell(&one.publisher),
            message,
        ]
    })
}

fn show(ctl: &Ctl<'_>, topic: &str) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/retained/message?topic={}", escaped(topic));
    ctl.show("GET", &path, |message: &RetainedView| {
        if message.encoding != Encoding::Utf8 {
            eprintln!("binary payload, encoded as base64:");
        }
        format!("{}\n", message.payload)
    })?;
    Ok(ExitCode::SUCCESS)
}
