//! `flotilla ctl timers`: lists and cancels delayed messages.

use std::collections::BTreeSet;
use std::process::ExitCode;

use api::{CancelledTimers, LIMIT_MAX, TimerIds, TimerView, TimersQuery, routes};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;
use terminal::{EXIT_NOT_FOUND, cell, span};

use super::Ctl;
use super::arguments::{Noun, Paging};
use super::columns::Column;
use super::list::fetch_all;
use super::search::preview;

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct TimerFlags {
    /// A topic filter, without `$delayed/SECONDS/`. For a whole branch, write `cmd/#`.
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
    /// Only the timers that this client id has set.
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Only the timers that this user has set.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TimersCommand {
    /// List pending timers, the earliest first.
    List(TimerFlags),
    /// Cancel timers by id or by topic. Exit code 4: an id has no pending timer.
    Cancel(CancelFlags),
}

#[derive(Debug, Args)]
pub(crate) struct CancelFlags {
    /// Ids, as shown by `flotilla ctl timers`.
    #[arg(value_name = "ID", required_unless_present = "filter", conflicts_with_all = ["filter", "key", "user"])]
    ids: Vec<String>,
    /// Cancel all timers whose topics match this filter.
    #[arg(long, value_name = "FILTER", value_parser = NonEmptyStringValueParser::new())]
    filter: Option<String>,
    /// Only timers with this `timer-key`.
    #[arg(long, value_name = "KEY", requires = "filter", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only timers that this user has set.
    #[arg(long, value_name = "NAME", requires = "filter", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<TimerFlags, TimersCommand>) -> anyhow::Result<ExitCode> {
    match noun.command() {
        None => list(ctl, &noun.flags),
        Some(TimersCommand::List(flags)) => list(ctl, flags),
        Some(TimersCommand::Cancel(flags)) => cancel(ctl, flags),
    }
}

fn list(ctl: &Ctl<'_>, flags: &TimerFlags) -> anyhow::Result<ExitCode> {
    let query = TimersQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        client: flags.client.clone().unwrap_or_default(),
        user: flags.user.clone().unwrap_or_default(),
        ..TimersQuery::default()
    };
    let columns: [Column<TimerView>; _] = [
        ("ID", |one| cell(&one.id)),
        ("DUE IN", |one| span(Some(one.due_in_s))),
        ("TOPIC", |one| cell(&one.message.topic)),
        ("KEY", |one| cell(&one.key)),
        ("QOS", |one| cell(&one.message.qos)),
        ("BYTES", |one| cell(&one.message.bytes)),
        ("PUBLISHER", |one| cell(&one.message.publisher)),
        ("MESSAGE", |one| preview(&one.message)),
    ];
    fetch_all(ctl, routes::timers(&query), flags.paging.limit)?.print(ctl, columns)
}

fn cancel(ctl: &Ctl<'_>, flags: &CancelFlags) -> anyhow::Result<ExitCode> {
    let cancelled = match &flags.filter {
        Some(filter) => cancel_matching(ctl, filter, flags)?,
        None => cancel_ids(ctl, &flags.ids)?,
    };
    ctl.print(
        &json!(CancelledTimers { cancelled }),
        &format!("{cancelled} timers cancelled\n"),
    )?;
    if cancelled < BTreeSet::from_iter(&flags.ids).len() {
        eprintln!("flotilla: an id has no pending timer: it may have been published or cancelled already");
        return Ok(ExitCode::from(EXIT_NOT_FOUND));
    }
    Ok(ExitCode::SUCCESS)
}

/// Cancels page by page, since there may be millions. Returns their number.
fn cancel_matching(ctl: &Ctl<'_>, filter: &str, flags: &CancelFlags) -> anyhow::Result<usize> {
    let key = flags.key.as_deref();
    let mut query = TimersQuery {
        filter: filter.to_owned(),
        user: flags.user.clone().unwrap_or_default(),
        limit: Some(LIMIT_MAX),
        ..TimersQuery::default()
    };
    let mut cancelled = 0;
    let mut is_complete = true;
    loop {
        let mut page = ctl.ask(routes::timers(&query))?;
        is_complete &= page.covers.shards >= page.covers.of;
        page.items.retain(|timer| key.is_none_or(|key| key == timer.key));
        let ids: Vec<_> = page.items.into_iter().map(|timer| timer.id).collect();
        cancelled += cancel_ids(ctl, &ids)?;
        match page.next {
            Some(next) => query.after = next,
            None if is_complete => return Ok(cancelled),
            None => anyhow::bail!(
                "{cancelled} timers cancelled, but some shards did not respond: check `flotilla ctl cluster`, \
                 and repeat this"
            ),
        }
    }
}

fn cancel_ids(ctl: &Ctl<'_>, ids: &[String]) -> anyhow::Result<usize> {
    let mut cancelled = 0;
    for ids in ids.chunks(LIMIT_MAX) {
        let ids = ids.to_vec();
        cancelled += ctl.ask(routes::cancel_timers(&TimerIds { ids }))?.cancelled;
    }
    Ok(cancelled)
}
