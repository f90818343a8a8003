//! `dead-letters` of `flotilla ctl shares` and `integrations`: messages that were set aside.

use std::collections::BTreeSet;
use std::process::ExitCode;

use api::{
    Call, DeadLetterCount, DeadLetterPartQuery, DeadLetterSelection, DeadLetterView, DeadLettersQuery,
    OneDeadLetter, routes,
};
use clap::{Args, Subcommand};
use serde_json::json;
use terminal::{EXIT_NOT_FOUND, cell};

use super::columns::Column;
use super::list::fetch_all;
use super::search::SearchFlags;
use super::streams::{GroupName, timestamp};
use super::{Ctl, message};

/// The argument that names the owner of dead letters.
pub(crate) trait DeadLetterOwner: Args {
    /// The name of its group in the API.
    fn group(&self) -> String;
}

impl DeadLetterOwner for GroupName {
    fn group(&self) -> String {
        self.name.clone()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum DeadLettersCommand<G: DeadLetterOwner> {
    /// List or search the dead letters.
    List {
        #[command(flatten)]
        group: G,
        #[command(flatten)]
        search: SearchFlags,
    },
    /// Show one dead letter with its payload and properties. `--output json` has the exact payload.
    Show {
        #[command(flatten)]
        group: G,
        /// Id of the dead letter, as the list shows it.
        id: String,
    },
    /// Append dead letters to the backlog again, each with a new count of deliveries.
    Requeue(Selection<G>),
    /// Delete dead letters. This cannot be undone.
    Discard(Selection<G>),
}

#[derive(Debug, Args)]
pub(crate) struct Selection<G: DeadLetterOwner> {
    #[command(flatten)]
    group: G,
    /// Ids of up to 1,000 dead letters, as the list shows them.
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<String>,
    /// All dead letters.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

pub(super) fn run(
    ctl: &Ctl<'_>,
    command: &DeadLettersCommand<impl DeadLetterOwner>,
) -> anyhow::Result<ExitCode> {
    match command {
        DeadLettersCommand::List { group, search } => list(ctl, &group.group(), search),
        DeadLettersCommand::Show { group, id } => {
            let query = OneDeadLetter {
                name: group.group(),
                id: id.clone(),
            };
            message::show(ctl, routes::dead_letter(&query))
        }
        DeadLettersCommand::Requeue(selection) => take_out(ctl, selection, "requeued", |part, all| {
            routes::requeue_dead_letters(part, all)
        }),
        DeadLettersCommand::Discard(selection) => take_out(ctl, selection, "discarded", |part, all| {
            routes::discard_dead_letters(part, all)
        }),
    }
}

fn list(ctl: &Ctl<'_>, name: &str, flags: &SearchFlags) -> anyhow::Result<ExitCode> {
    let query = DeadLettersQuery {
        name: name.to_owned(),
        topic: flags.topic.clone().unwrap_or_default(),
        publisher: flags.publisher.clone(),
        since: flags.since.clone(),
        until: flags.until.clone(),
        ..DeadLettersQuery::default()
    };
    let all = fetch_all(ctl, routes::dead_letters(&query), flags.paging.limit)?;
    let columns: [Column<DeadLetterView>; _] = [
        ("ID", |one| cell(&one.id)),
        ("STORED AT", |one| timestamp(one.stored_at_ms)),
        ("FAILED AT", |one| timestamp(one.failed_at_ms)),
        ("DELIVERIES", |one| cell(&one.deliveries)),
        ("MEMBER", |one| cell(&one.member)),
        ("PUBLISHER", |one| cell(&one.publisher)),
        ("BYTES", |one| cell(&one.bytes)),
        ("TOPIC", |one| cell(&one.topic)),
        ("ANSWER", |one| cell(&one.answer)),
    ];
    if name.starts_with("$integration/") {
        // An integration has neither deliveries nor members.
        let [id, stored, failed, _, _, publisher, bytes, topic, answer] = columns;
        return all.print(ctl, [id, stored, failed, publisher, bytes, topic, answer]);
    }
    all.print(ctl, columns)
}

/// Requeues or discards dead letters. `action` is the last part of the path.
fn take_out(
    ctl: &Ctl<'_>,
    selection: &Selection<impl DeadLetterOwner>,
    done: &str,
    route: fn(&DeadLetterPartQuery, &DeadLetterSelection) -> Call<DeadLetterCount>,
) -> anyhow::Result<ExitCode> {
    let request = DeadLetterSelection {
        name: selection.group.group(),
        ids: selection.ids.clone(),
        all: selection.all,
    };
    let mut count = 0;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let query = DeadLetterPartQuery {
            in_parts: true,
            after,
        };
        let part = ctl.ask(route(&query, &request))?;
        count += part.count;
        next = part.next;
    }
    ctl.print(
        &json!({"count": count}),
        &format!("{count} dead letters {done}\n"),
    )?;
    let named = BTreeSet::from_iter(&selection.ids).len() as u64;
    if count < named {
        eprintln!(
            "flotilla: the group does not have {} of the {named} ids",
            named - count
        );
        return Ok(ExitCode::from(EXIT_NOT_FOUND));
    }
    Ok(ExitCode::SUCCESS)
}
