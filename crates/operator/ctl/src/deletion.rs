//! Deletes many retained messages or offline sessions, one page at a time.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use api::{
    Call, ClientQuery, ClientView, LIMIT_MAX, Page, RetainedQuery, RetainedView, SessionIds, Verbatim, routes,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use terminal::{exit_code, plain};

use super::list::print_notes;
use super::publish::send;
use super::{Ctl, items};

/// Deletes the retained messages that match a filter. Subscribers are not told.
pub(super) fn retained(ctl: &Ctl<'_>, filter: &str, dry_run: bool) -> anyhow::Result<ExitCode> {
    let mut matched = 0;
    let mut deleted = 0;
    let list = |after| {
        routes::retained(&RetainedQuery {
            filter: filter.to_owned(),
            after,
            limit: Some(LIMIT_MAX),
            full: false,
        })
    };
    let is_complete = for_each_page(ctl, list, |page: Vec<RetainedView>| {
        let topics: Vec<String> = page.into_iter().map(|one| one.message.topic).collect();
        matched += topics.len();
        if dry_run {
            return print_names(ctl, &topics);
        }
        deleted += delete_retained(ctl, &topics)?;
        Ok(())
    })?;
    let text = if dry_run {
        format!("{matched} retained messages would be deleted\n")
    } else {
        format!("{deleted} of {matched} retained messages deleted\n")
    };
    ctl.print(&json!({"matched": matched, "deleted": deleted}), &text)?;
    Ok(exit_code(is_complete && (dry_run || deleted == matched)))
}

/// Returns the number of deleted messages, and prints the failures.
fn delete_retained(ctl: &Ctl<'_>, topics: &[String]) -> anyhow::Result<usize> {
    let empty: Vec<Value> = topics
        .iter()
        .map(|topic| json!({"topic": topic, "payload": ""}))
        .collect();
    let outcomes = send(
        ctl,
        routes::retain(
            &api::RetainQuery::default(),
            Verbatim(json!({ "messages": empty })),
        ),
    )?
    .json;
    let mut deleted = 0;
    for outcome in items(&outcomes) {
        if outcome["done"] == true {
            deleted += 1;
        } else {
            let failure = format!("{}: {}", outcome["topic"], outcome["reason"]);
            eprintln!("flotilla: {}", plain(&failure));
        }
    }
    Ok(deleted)
}

/// Deletes the offline sessions that have both the prefix and the age.
pub(super) fn sessions(
    ctl: &Ctl<'_>,
    prefix: &str,
    offline_for: Option<Duration>,
    dry_run: bool,
) -> anyhow::Result<ExitCode> {
    let mut matched = 0;
    let mut deleted = 0;
    let mut queued = 0;
    let mut unknown_age = 0;
    let mut similar = None;
    let list = |after| {
        routes::clients(&ClientQuery {
            filter: prefix.to_owned(),
            connected: Some(false),
            after,
            limit: Some(LIMIT_MAX),
            ..ClientQuery::default()
        })
    };
    let is_complete = for_each_page(ctl, list, |mut page: Vec<ClientView>| {
        // The list's filter matches any part of a client id.
        let other = page.iter().find(|one| !one.client_id.starts_with(prefix));
        similar = similar.take().or(other.map(|one| one.client_id.clone()));
        page.retain(|one| one.client_id.starts_with(prefix));
        if let Some(age_min) = offline_for {
            unknown_age += page.iter().filter(|one| age(one).is_none()).count();
            page.retain(|one| age(one).is_some_and(|age| age >= age_min));
        }
        matched += page.len();
        queued += page.iter().map(|one| one.queued_messages).sum::<u64>();
        let client_ids: Vec<String> = page.into_iter().map(|one| one.client_id).collect();
        if dry_run {
            return print_names(ctl, &client_ids);
        }
        deleted += delete_sessions(ctl, client_ids)?;
        Ok(())
    })?;
    if let Some(similar) = similar.filter(|_| matched == 0) {
        eprintln!(
            "no session matches. The prefix has to begin the id, unlike in {}",
            plain(&similar)
        );
    }
    if unknown_age > 0 {
        eprintln!(
            "{unknown_age} sessions skipped, since their age is unknown: select them by --prefix alone"
        );
    }
    if dry_run && matched > 0 {
        eprintln!("not counted: an undeclared group loses its backlog if its last worker is deleted");
    }
    let text = if dry_run {
        format!("{matched} sessions with {queued} queued messages would be deleted\n")
    } else {
        format!("{deleted} of {matched} sessions deleted\n")
    };
    let totals = json!({
        "matched": matched, "deleted": deleted, "queued_messages": queued, "unknown_age": unknown_age,
    });
    ctl.print(&totals, &text)?;
    Ok(exit_code(is_complete))
}

/// The time since the last disconnect. A restored session has none.
fn age(session: &ClientView) -> Option<Duration> {
    Some(Duration::from_secs(session.last_disconnect.as_ref()?.ago_s))
}

fn delete_sessions(ctl: &Ctl<'_>, client_ids: Vec<String>) -> anyhow::Result<usize> {
    if client_ids.is_empty() {
        return Ok(0);
    }
    let answer = ctl.ask(routes::delete_sessions(&SessionIds { client_ids }));
    Ok(answer.context("not all sessions were deleted")?.deleted)
}

/// Passes each page that has items to `handle`. Returns whether all pages included all shards.
fn for_each_page<T: DeserializeOwned>(
    ctl: &Ctl<'_>,
    list: impl Fn(String) -> Call<Page<T>>,
    mut handle: impl FnMut(Vec<T>) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let mut is_complete = true;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = ctl.ask(list(after))?;
        is_complete &= page.covers.shards >= page.covers.of;
        print_notes(&page.notes);
        if !page.items.is_empty() {
            handle(page.items)?;
        }
        next = page.next;
    }
    if !is_complete {
        eprintln!("incomplete: some shards did not respond. Check `flotilla ctl cluster`, and repeat this");
    }
    Ok(is_complete)
}

/// Prints one name a line: on standard error if standard output is JSON.
fn print_names(ctl: &Ctl<'_>, names: &[String]) -> anyhow::Result<()> {
    let lines: String = names.iter().map(|name| plain(name) + "\n").collect();
    if ctl.is_json() {
        eprint!("{lines}");
    } else {
        ctl.write(&lines)?;
    }
    Ok(())
}
