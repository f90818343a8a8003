//! `flotilla ctl refusals`, and the refusals that other commands show with a client.

use std::process::ExitCode;

use serde_json::Value;

use super::Ctl;
use super::arguments::RefusalFlags;
use super::http::query_string;
use super::show::print_notes;
use super::table::{cell, items, span, table};

/// The most refusals that the API returns.
const LIMIT_MAX: usize = 1000;
/// Refusals that are shown with a client or a search.
const RECENT: usize = 5;

pub(super) fn list(ctl: &Ctl<'_>, flags: &RefusalFlags) -> anyhow::Result<ExitCode> {
    let query = [
        ("client", flags.client.as_deref()),
        ("user", flags.user.as_deref()),
        ("address", flags.address.as_deref()),
        ("filter", flags.filter.as_deref()),
        ("kind", flags.kind.as_deref()),
    ];
    let limit = match flags.paging.limit {
        0 => LIMIT_MAX,
        limit => limit,
    };
    let answer = fetch(ctl, &query, limit)?;
    if ctl.is_json() {
        return ctl.write_json(&answer);
    }
    let found = items(&answer, "items");
    ctl.write(&refusal_table(found))?;
    // Advice goes to standard error, so that scripts can count the lines of the table.
    eprint!("{}", advice(found));
    print_notes(&answer);
    if answer["more"] == true {
        let kinds = items(&answer, "kinds").iter().filter(|kind| kind["count"] != 0);
        let kinds: Vec<_> = kinds
            .map(|kind| format!("{} {}", cell(kind, "count"), cell(kind, "kind")))
            .collect();
        eprintln!(
            "list shortened: narrow it with --filter or --kind ({})",
            kinds.join(", ")
        );
    }
    if found.is_empty() && (flags.client.is_some() || flags.user.is_some() || flags.filter.is_some()) {
        eprintln!("failed TLS and WebSocket handshakes have no client id or user: search by --address");
    }
    Ok(ExitCode::SUCCESS)
}

fn fetch(ctl: &Ctl<'_>, query: &[(&str, Option<&str>)], limit: usize) -> anyhow::Result<Value> {
    ctl.get(&format!("/api/v1/refusals?limit={limit}&{}", query_string(query)))
}

/// The latest refusals that match a query. They only add to another answer, so a failure gives
/// none: nodes of older versions reject `filter`.
pub(super) fn recent(ctl: &Ctl<'_>, query: &[(&str, Option<&str>)]) -> Vec<Value> {
    items(&fetch(ctl, query, RECENT).unwrap_or_default(), "items").to_vec()
}

/// Formats refusals as a section below other output. Empty if there are none.
pub(super) fn section(refusals: &[Value]) -> String {
    match refusals.is_empty() {
        true => String::new(),
        false => format!(
            "\nLatest refusals:\n{}{}",
            refusal_table(refusals),
            advice(refusals)
        ),
    }
}

fn refusal_table(refusals: &[Value]) -> String {
    let rows = refusals.iter().map(|one| {
        let code = one["reason_code"].as_u64().map(|code| format!("0x{code:02X}"));
        [
            span(&one["ago_s"]),
            cell(one, "count"),
            cell(one, "node"),
            cell(one, "action"),
            cell(one, "client_id"),
            cell(one, "user"),
            cell(one, "address"),
            cell(one, "topic"),
            code.unwrap_or_else(|| "-".to_owned()),
            cell(one, "kind"),
            cell(one, "reason"),
        ]
    });
    let head = [
        "AGO", "COUNT", "NODE", "ACTION", "CLIENT", "USER", "ADDRESS", "TOPIC", "CODE", "KIND", "REASON",
    ];
    table(head, rows.collect())
}

/// One line for each different advice, in the order of the table.
fn advice(refusals: &[Value]) -> String {
    let mut lines = Vec::new();
    for one in refusals.iter().filter(|one| one["advice"].is_string()) {
        let line = format!("  {}: {}\n", cell(one, "kind"), cell(one, "advice"));
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    match lines.is_empty() {
        true => String::new(),
        false => format!("\nWhat to do:\n{}", lines.concat()),
    }
}
