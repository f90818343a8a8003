//! `--dry-run` of the commands that change the rules: shows who would lose and gain what.

use std::process::ExitCode;

use api::{PreviewCounts, ProposedRules, RightsChange, RulesPreview, routes};
use serde_json::Value;
use terminal::{cell, table};

use crate::list::print_notes;
use crate::{Ctl, success, typed};

/// Prints the effect of these rules. `None`: the rules are switched off.
pub(super) fn show(ctl: &Ctl<'_>, items: Option<Vec<String>>) -> anyhow::Result<ExitCode> {
    let preview = fetch(ctl, items)?;
    if ctl.is_json() {
        ctl.write_json(&preview).map(success)
    } else {
        print(ctl, &preview)
    }
}

pub(crate) fn fetch(ctl: &Ctl<'_>, items: Option<Vec<String>>) -> anyhow::Result<Value> {
    Ok(ctl
        .ask_json(routes::preview_rules(&ProposedRules { items }))?
        .json)
}

pub(crate) fn print(ctl: &Ctl<'_>, preview: &Value) -> anyhow::Result<ExitCode> {
    let preview: RulesPreview = typed(preview)?;
    ctl.write(&text(&preview))?;
    super::print_warnings(&preview.warnings);
    print_notes(&preview.notes);
    eprintln!("dry run: nothing was changed");
    Ok(ExitCode::SUCCESS)
}

/// Formats the affected sessions and users, and their numbers.
fn text(preview: &RulesPreview) -> String {
    let rows: Vec<[String; 5]> = preview.items.iter().flat_map(rows).collect();
    let mut text = if rows.is_empty() {
        String::new()
    } else {
        table(["CLIENT", "USER", "STATE", "WOULD", "TOPICS"], rows) + "\n"
    };
    for (name, counts) in [("sessions", &preview.sessions), ("stored users", &preview.users)] {
        let PreviewCounts {
            checked,
            losing,
            gaining,
        } = counts;
        text +=
            &format!("{name}: {checked} checked, {losing} would lose rights, {gaining} would gain rights\n");
    }
    text + &format!("subscriptions: {} would be forbidden\n", preview.subscriptions)
}

fn rows(change: &RightsChange) -> Vec<[String; 5]> {
    let state = match (&change.client_id, change.connected) {
        (None, _) => "stored user",
        (Some(_), true) => "connected",
        (Some(_), false) => "away",
    };
    let lists = [
        ("lose subscription", &change.subscriptions),
        ("lose publish", &change.loses_publish),
        ("lose subscribe", &change.loses_subscribe),
        ("gain publish", &change.gains_publish),
        ("gain subscribe", &change.gains_subscribe),
    ];
    let row = |effect: &str, topics: &String| {
        [
            cell(&change.client_id),
            cell(&change.user),
            state.to_owned(),
            effect.to_owned(),
            cell(topics),
        ]
    };
    let rows = lists
        .into_iter()
        .flat_map(|(effect, all)| all.iter().map(move |topics| row(effect, topics)));
    rows.collect()
}
