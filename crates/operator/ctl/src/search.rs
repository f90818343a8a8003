//! `messages` of `flotilla ctl streams`, `shares` and `integrations`: searches stored messages.

use std::process::ExitCode;

use api::{Encoding, MessageView, StoredMessage, StoredMessagesQuery, routes};
use clap::Args;
use terminal::cell;

use super::Ctl;
use super::arguments::Paging;
use super::columns::Column;
use super::list::fetch_all;
use super::streams::timestamp;

/// The characters of a payload that a table shows.
const PREVIEW_MAX: usize = 60;

#[derive(Debug, Args)]
pub(crate) struct SearchFlags {
    /// Only messages whose topics match this topic filter.
    #[arg(long, value_name = "FILTER")]
    pub(super) topic: Option<String>,
    /// Only messages of the publisher with this client id.
    #[arg(long, value_name = "ID", visible_alias = "client")]
    pub(super) publisher: Option<String>,
    /// Only messages stored from this time on: `2026-03-01T08:00:00Z`, or a duration ago such as
    /// `2h`.
    #[arg(long, value_name = "TIME")]
    pub(super) since: Option<String>,
    /// Only messages stored before this time.
    #[arg(long, value_name = "TIME")]
    pub(super) until: Option<String>,
    #[command(flatten)]
    pub(super) paging: Paging,
}

pub(super) fn messages(ctl: &Ctl<'_>, name: &str, flags: &SearchFlags) -> anyhow::Result<ExitCode> {
    let query = StoredMessagesQuery {
        name: name.to_owned(),
        topic: flags.topic.clone().unwrap_or_default(),
        publisher: flags.publisher.clone(),
        since: flags.since.clone(),
        until: flags.until.clone(),
        ..StoredMessagesQuery::default()
    };
    let columns: [Column<StoredMessage>; _] = [
        ("ID", |one| cell(&one.id)),
        ("STORED AT", |one| timestamp(one.stored_at_ms)),
        ("FINISHED", |one| cell(&one.is_finished)),
        ("PUBLISHER", |one| cell(&one.message.publisher)),
        ("BYTES", |one| cell(&one.message.bytes)),
        ("TOPIC", |one| cell(&one.message.topic)),
        ("MESSAGE", |one| preview(&one.message)),
    ];
    fetch_all(ctl, routes::stored_messages(&query), flags.paging.limit)?.print(ctl, columns)
}

/// The beginning of a payload, for a table.
pub(super) fn preview(message: &MessageView) -> String {
    if message.encoding == Encoding::Base64 {
        return "(binary)".to_owned();
    }
    let text = cell(&message.payload);
    let mut preview: String = text.chars().take(PREVIEW_MAX).collect();
    if preview.len() < text.len() || message.truncated {
        preview.push('…');
    }
    preview
}
