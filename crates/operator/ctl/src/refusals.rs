//! `flotilla ctl refusals`, and the refusals that other commands show with a client.

use std::process::ExitCode;

use api::{LIMIT_MAX, RefusalQuery, RefusalView, Refusals, routes};
use serde_json::Value;
use terminal::{cell, span};

use super::arguments::RefusalFlags;
use super::columns::{Column, table_of};
use super::list::print_notes;
use super::{Ctl, items, typed};

/// Refusals that are shown with a client or a search.
const RECENT: usize = 5;

pub(super) fn list(ctl: &Ctl<'_>, flags: &RefusalFlags) -> anyhow::Result<ExitCode> {
    let query = RefusalQuery {
        client: flags.client.clone(),
        user: flags.user.clone(),
        address: flags.address.clone(),
        filter: flags.filter.clone().unwrap_or_default(),
        kind: flags.kind.clone(),
        limit: Some(match flags.paging.limit {
            0 => LIMIT_MAX,
            limit => limit,
        }),
    };
    let found = ctl.show(routes::refusals(&query), |found: &Refusals| {
        refusal_table(&found.items)
    })?;
    if ctl.is_json() {
        return Ok(ExitCode::SUCCESS);
    }
    // Advice goes to standard error, so that scripts can count the lines of the table.
    eprint!("{}", advice(&found.items));
    print_notes(&found.notes);
    if found.more {
        let kinds = found.kinds.iter().filter(|kind| kind.count != 0);
        let kinds: Vec<_> = kinds
            .map(|kind| format!("{} {}", kind.count, cell(&kind.kind)))
            .collect();
        eprintln!(
            "list shortened: narrow it with --filter or --kind ({})",
            kinds.join(", ")
        );
    }
    if found.items.is_empty() && (flags.client.is_some() || flags.user.is_some() || flags.filter.is_some()) {
        eprintln!("failed TLS and WebSocket handshakes have no client id or user: search by --address");
    }
    Ok(ExitCode::SUCCESS)
}

/// The latest refusals that match a query. They only add to another answer, so a failure gives
/// none.
pub(super) fn recent(ctl: &Ctl<'_>, query: RefusalQuery) -> Vec<Value> {
    let limit = Some(RECENT);
    let found = ctl.ask_json(routes::refusals(&RefusalQuery { limit, ..query }));
    found.map_or(Vec::new(), |found| items(&found.json).to_vec())
}

/// Formats refusals as a section below other output. Empty if there are none.
pub(super) fn section(refusals: &[Value]) -> anyhow::Result<String> {
    let refusals: Vec<RefusalView> = refusals.iter().map(typed).collect::<Result<_, _>>()?;
    Ok(titled("Latest refusals", &refusals))
}

/// Like `section`, with another title.
pub(super) fn titled(title: &str, refusals: &[RefusalView]) -> String {
    if refusals.is_empty() {
        return String::new();
    }
    format!("\n{title}:\n{}{}", refusal_table(refusals), advice(refusals))
}

fn refusal_table(refusals: &[RefusalView]) -> String {
    let columns: [Column<RefusalView>; _] = [
        ("AGO", |one| span(Some(one.ago_s))),
        ("COUNT", |one| cell(&one.count)),
        ("NODE", |one| cell(&one.node)),
        ("ACTION", |one| cell(&one.action)),
        ("CLIENT", |one| cell(&one.client_id)),
        ("USER", |one| cell(&one.user)),
        ("ADDRESS", |one| cell(&one.address)),
        ("TOPIC", |one| cell(&one.topic)),
        ("CODE", |one| {
            cell(&one.reason_code.map(|code| format!("0x{code:02X}")))
        }),
        ("KIND", |one| cell(&one.kind)),
        ("REASON", |one| cell(&one.reason)),
    ];
    table_of(refusals, columns)
}

/// One line for each different advice, in the order of the table.
fn advice(refusals: &[RefusalView]) -> String {
    let mut lines = Vec::new();
    for one in refusals.iter().filter(|one| one.advice.is_some()) {
        let line = format!("  {}: {}\n", cell(&one.kind), cell(&one.advice));
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    if lines.is_empty() {
        String::new()
    } else {
        format!("\nWhat to do:\n{}", lines.concat())
    }
}
