//! `flotilla ctl overview`: the overview of the cluster, with its alarms.

use std::process::ExitCode;

use api::{Alarm, LeaveState, NodeNumbers, Overview, Severity, routes};
use terminal::{cell, plain, span, table};

use super::columns::{Column, table_of};
use super::node::state_name;
use super::{Ctl, Endpoint, exit_code};

/// The number of kinds of data that the table of room names.
const USES_SHOWN: usize = 5;

pub(super) fn show(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let overview = ctl.show(routes::overview(), |overview: &Overview| {
        let summary = (overview.node.membership != LeaveState::Left).then(|| summary(overview));
        let alarms = overview
            .alarms
            .iter()
            .map(|alarm| alarm_lines(alarm, &ctl.endpoint));
        let suggestions = overview
            .suggestions
            .iter()
            .map(|text| format!("\nSuggestion: {}\n", plain(text)));
        summary.into_iter().chain(alarms).chain(suggestions).collect()
    })?;
    let mut alarms = overview.alarms.iter();
    Ok(exit_code(
        alarms.all(|alarm| alarm.severity != Severity::Critical),
    ))
}

fn summary(overview: &Overview) -> String {
    let Overview {
        node, totals, nodes, ..
    } = overview;
    let is_lower_bound = nodes.iter().any(|node| node.subscriptions.is_none());
    let backup = match overview.cluster.backup_age_s {
        Some(age_s) => format!("last complete backup: {} ago\n", span(Some(age_s))),
        None => String::new(),
    };
    format!(
        "{} is {}, Flotilla {}\n{} sessions, {}{} subscriptions, {} queued messages, {} retained messages, \
         {} messages in backlogs\n{backup}\n{}{}",
        cell(&node.name),
        state_name(node),
        cell(&node.version),
        totals.sessions,
        if is_lower_bound { "at least " } else { "" },
        totals.subscriptions,
        totals.queued_messages,
        totals.retained_messages,
        totals.backlog_messages,
        node_table(nodes),
        room_table(nodes)
    )
}

/// A table of each node's disk and memory by kind. Empty if no node reports that.
fn room_table(nodes: &[NodeNumbers]) -> String {
    let mut rows = Vec::new();
    for node in nodes {
        let Some(resources) = &node.resources else {
            continue;
        };
        for (resource, room) in [("disk", &resources.disk), ("memory", &resources.memory)] {
            let Some(room) = room else { continue };
            rows.push([
                cell(&node.name),
                resource.to_owned(),
                room.state.as_str().to_owned(),
                format!("{} MiB", room.left_bytes >> 20),
                match &room.receiver {
                    Some(receiver) => plain(&format!("{} ({receiver})", room.limit)),
                    None => cell(&room.limit),
                },
                span(room.left_s),
                plain(&room.largest_uses(USES_SHOWN)),
            ]);
        }
    }
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "\n{}",
        table(
            ["NODE", "ROOM", "STATE", "LEFT", "UNTIL", "LASTS FOR", "TAKEN BY"],
            rows
        )
    )
}

fn node_table(nodes: &[NodeNumbers]) -> String {
    let columns: [Column<NodeNumbers>; _] = [
        ("NODE", |one| cell(&one.name)),
        ("CONNECTIONS", |one| if_answered(one, cell(&one.connections))),
        ("RECEIVED", |one| if_answered(one, cell(&one.messages_received))),
        ("SENT", |one| if_answered(one, cell(&one.messages_sent))),
        ("DROPPED", |one| if_answered(one, cell(&one.messages_dropped))),
        ("UP FOR", |one| if_answered(one, span(Some(one.uptime_s)))),
        ("DASHBOARD", |one| cell(&one.dashboard_url)),
    ];
    table_of(nodes, columns)
}

fn if_answered(node: &NodeNumbers, text: String) -> String {
    if node.answered { text } else { "?".to_owned() }
}

fn alarm_lines(alarm: &Alarm, endpoint: &Endpoint) -> String {
    let (severity, title, text) = (alarm.severity.as_str(), cell(&alarm.title), cell(&alarm.text));
    let link = |name: &str, path: &str| match path {
        "" => String::new(),
        path => format!("  {name}: {endpoint}{}\n", plain(path)),
    };
    let links = link("runbook", &alarm.runbook_url) + &link("page", &alarm.page_url);
    format!("\n{severity}: {title}\n  {text}\n{links}")
}
