//! `flotilla ctl clients story`, which `clients show` includes.

use std::process::ExitCode;

use api::{Story, routes};
use serde_json::Value;
use terminal::{cell, plain, span, table};

use super::clients::disconnect_text;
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
    let connections = story.connections.iter().map(|one| {
        [
            timestamp(one.ending.at_ms),
            span(one.lasted_s),
            cell(&one.node),
            cell(&one.address),
            cell(&one.user),
            disconnect_text(&one.ending),
        ]
    });
    let mut text = if story.connections.is_empty() {
        format!("No connection has ended since {since}. Earlier ones are not remembered.\n")
    } else {
        let head = ["ENDED AT", "LASTED", "NODE", "ADDRESS", "USER", "END"];
        let table = table(head, connections.collect());
        format!("Last connections (nodes remember those since {since}):\n{table}")
    };
    if !story.dead_letters.is_empty() {
        let letters = story.dead_letters.iter().map(|one| {
            [
                cell(&one.group),
                cell(&one.letter.id),
                timestamp(one.letter.failed_at_ms),
                cell(&one.letter.topic),
                cell(&one.letter.answer),
            ]
        });
        let head = ["GROUP", "ID", "FAILED AT", "TOPIC", "ANSWER"];
        text += &format!("\nIts dead letters:\n{}", table(head, letters.collect()));
    }
    text.extend(story.notes.iter().map(|note| plain(note) + "\n"));
    text
}
