//! The sections of a backup with rules, bans, users, and the end of anonymous access. Bans and
//! users are lines as in an export.

use std::collections::HashSet;

use access_lists::export::Export;
use anyhow::Context;
use api::{Format, ImportQuery, List, NewRules, RemovalQuery, UserRequest, routes};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::exact::{Removals, guards_tenant};
use super::record::LineRecord;
use super::{Outcome, Saver};
use crate::backup_lines::BackupLines;
use crate::backup_output::BackupOutput;
use crate::progress::Progress;
use crate::users::is_login_required;
use crate::{Ctl, transfer};

/// Maximum number and size of the entries in one request.
const BATCH: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
struct SavedRules {
    /// `None`: the cluster has no rules. An empty list allows nothing.
    rules: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize)]
struct SavedLogin {
    /// Whether a user has ever had a password.
    login_required: bool,
}

pub(super) fn rules(ctl: &Ctl<'_>) -> anyhow::Result<Option<Vec<String>>> {
    let view = ctl.ask(routes::rules())?;
    Ok(view.enabled.then_some(view.items))
}

fn describe(rules: Option<&Vec<String>>) -> String {
    rules.map_or("no rules".to_owned(), |lines| {
        format!("{} lines of rules", lines.len())
    })
}

/// Returns a description of what it has written.
pub(super) fn write_rules(ctl: &Ctl<'_>, lines: &mut BackupOutput) -> anyhow::Result<String> {
    let saved = SavedRules { rules: rules(ctl)? };
    lines.write_line(&json!(saved))?;
    Ok(describe(saved.rules.as_ref()))
}

pub(super) fn write_login(ctl: &Ctl<'_>, lines: &mut BackupOutput) -> anyhow::Result<()> {
    lines.write_line(&json!(SavedLogin {
        login_required: is_login_required(ctl)?
    }))
}

/// Writes users or bans. Returns a description of them.
pub(super) fn write_list(saver: &mut Saver<'_>, list: List) -> anyhow::Result<String> {
    let name = list.as_str();
    let mut export = Export::new(list, Format::Json);
    export.is_json_lines = true;
    while let Some(after) = export.wanted() {
        let mut page = transfer::fetch_page(saver.ctl, list, after)?;
        if let Some(entries) = page["items"].as_array_mut() {
            entries.retain(|entry| saver.scope.has_entry(entry));
        }
        saver.lines.write(&export.piece(&page)?)?;
        saver
            .progress
            .update(|| format!("writing {name}: {}", export.count));
    }
    Ok(format!("{} {name}", export.count))
}

fn saved_rules(lines: &mut BackupLines) -> anyhow::Result<SavedRules> {
    lines.next_line()?.context("the rules are missing")?.parse()
}

/// The lines of the cluster's rules that a restore removes.
pub(super) fn surplus_rules(ctl: &Ctl<'_>, lines: &mut BackupLines) -> anyhow::Result<Vec<String>> {
    let Some(saved) = saved_rules(lines)?.rules else {
        return Ok(Vec::new());
    };
    let saved: HashSet<String> = saved.into_iter().collect();
    let mut present = rules(ctl)?.unwrap_or_default();
    present.retain(|line| !saved.contains(line));
    Ok(present)
}

/// Restores the rules, unless the cluster has some and `keeps_own` is set.
///
/// A backup without rules leaves the cluster's rules, since removing them would allow everything.
pub(super) fn restore_rules(
    ctl: &Ctl<'_>,
    is_exact: bool,
    keeps_own: bool,
    record: &LineRecord,
    lines: &mut BackupLines,
) -> anyhow::Result<Outcome> {
    let saved = saved_rules(lines)?;
    let present = rules(ctl)?;
    let are_equal = saved.rules.is_some() || present.is_none();
    let text = match (&saved.rules, present) {
        (None, Some(_)) => "the backup has no rules: those of the cluster stay\n".to_owned(),
        (Some(_), Some(own)) if keeps_own => format!("unchanged: {}\n", describe(Some(&own))),
        (Some(items), present) if present.as_ref() != Some(items) => {
            let call = routes::set_rules(&NewRules {
                items: items.clone(),
                revision: None,
            });
            ctl.send(record.mark(call, vec![lines.count]))?;
            // An earlier restore may have set them, and an operator removed them since.
            format!("restored: {}\n", describe(rules(ctl)?.as_ref()))
        }
        (same, _) => format!("unchanged: {}\n", describe(same.as_ref())),
    };
    let json = json!(saved.rules.map(|lines| lines.len()));
    Ok(Outcome {
        is_complete: are_equal || !is_exact,
        json,
        text,
    })
}

/// Adds users or bans, except the users with the names in `kept`. With `exact`, saved bans also
/// replace longer ones, and the surplus is removed.
pub(super) fn restore_list(
    ctl: &Ctl<'_>,
    list: List,
    exact: Option<&Removals>,
    kept: &HashSet<String>,
    record: &LineRecord,
    lines: &mut BackupLines,
    mut progress: Progress,
) -> anyhow::Result<Outcome> {
    let name = list.as_str();
    let mut is_complete = true;
    if list == List::Users
        && let Some(removals) = exact
    {
        is_complete = removals.remove_passwords(ctl)? == 0;
    }
    let mut count = 0;
    loop {
        let mut batch = lines.next_batch(|count, bytes| count >= BATCH || bytes >= BATCH_BYTES)?;
        if batch.is_empty() {
            break;
        }
        batch.retain(|entry| entry["name"].as_str().is_none_or(|name| !kept.contains(name)));
        let replaces = |entry: &Value| exact.is_some() && list == List::Bans && !guards_tenant(entry);
        for entries in batch.chunk_by(|one, other| replaces(one) == replaces(other)) {
            let query = ImportQuery {
                replace: replaces(&entries[0]),
                ..ImportQuery::default()
            };
            // Each restore of a file has the same batches, so one line stands for all.
            let call = record.mark(routes::import_list(list, &query, entries), vec![lines.count]);
            count += ctl.ask(call)?.imported;
        }
        progress.update(|| format!("restoring {name}: {count}"));
    }
    let mut text = format!("restored: {count} {name}\n");
    if let Some(removals) = exact {
        let (line, are_gone) = removals.remove(ctl, list)?;
        text += &line;
        is_complete &= are_gone;
    }
    Ok(Outcome {
        is_complete,
        json: count.into(),
        text,
    })
}

/// Ends anonymous access if it had ended, although no user with a password is left. Only a password
/// does that, so a user with a random hash exists for a moment.
pub(super) fn restore_login(ctl: &Ctl<'_>, lines: &mut BackupLines) -> anyhow::Result<Outcome> {
    let saved: SavedLogin = lines
        .next_line()?
        .context("the state of anonymous access is missing")?
        .parse()?;
    if saved.login_required && !is_login_required(ctl)? {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random)
            .ok()
            .context("the system provides no random numbers")?;
        let name = format!("flotilla-restore-{}", std::process::id());
        let hash = format!("$sha256$${}", hex::encode(random));
        let user = UserRequest {
            name,
            password_hash: Some(hash),
            ..UserRequest::default()
        };
        ctl.send(routes::add_user(&user))?;
        ctl.send(routes::remove_user(user.name, &RemovalQuery::default()))?;
    }
    let text = if saved.login_required {
        "restored: the end of anonymous access\n"
    } else {
        ""
    };
    let json = json!({"required": saved.login_required});
    Ok(Outcome::complete(json, text.to_owned()))
}
