//! `flotilla ctl clients story`, which `clients show` includes.

use std::process::ExitCode;

use api::{GroupDeadLetter, PastConnection, Story, routes};
use serde_json::Value;
use terminal::{cell, plain, span};

use super::clients::disconnect_text;
use super::columns::{Column, table_of};
use super::streams::timestamp;
use super::{Ctl, typed};

pub(super) fn show(ctl: &Ctl<'_>, client: &str) -> anyhow::Result<ExitCode> {
    ctl.show(routes::client_story(client), |story| {
        text(story) + &super::refusals::titled("Refused logins", &story.refused_logins)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The story as JSON, and as a section below other output. Both are empty after a failure.
pub(super) fn section(ctl: &Ctl<'_>, client: &str) -> (Value, String) {
    let reply = ctl.ask_json(routes::client_story(client));
    let json = reply.map_or(Value::Null, |reply| reply.json);
    let section = typed(&json).map(|story| format!("\n{}", text(&story)));
    (json, section.unwrap_or_default())
}

fn text(story: &Story) -> String {
    let since = timestamp(story.since_ms);
    let connections: [Column<PastConnection>; _] = [
        ("ENDED AT", |one| timestamp(one.ending.at_ms)),
        ("LASTED", |one| span(one.lasted_s)),
        ("NODE", |one| cell(&one.node)),
        ("ADDRESS", |one| cell(&one.address)),
        ("USER", |one| cell(&one.user)),
        ("END", |one| disconnect_text(&one.ending)),
    ];
    let mut text = if story.connections.is_empty() {
        format!("No connection has ended since {since}. Earlier ones are not remembered.\n")
    } else {
        let table = table_of(&story.connections, connections);
        format!("Last connections (nodes remember those since {since}):\n{table}")
    };
    if !story.dead_letters.is_empty() {
        let letters: [Column<GroupDeadLetter>; _] = [
            ("GROUP", |one| cell(&one.group)),
            ("ID", |one| cell(&one.letter.id)),
            ("FAILED AT", |one| timestamp(one.letter.failed_at_ms)),
            ("TOPIC", |one| cell(&one.letter.topic)),
            ("ANSWER", |one| cell(&one.letter.answer)),
        ];
        text += &format!("\nIts dead letters:\n{}", table_of(&story.dead_letters, letters));
    }
    text.extend(story.notes.iter().map(|note| plain(note) + "\n"));
    text
}
