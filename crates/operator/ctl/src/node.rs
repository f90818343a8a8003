//! `flotilla ctl node`, `log`, `config` and `certificates`: the state and settings of one node.

use std::process::ExitCode;

use api::{CertificateView, Items, LeaveState, LogLevel, NodeView, ReloadView, routes};
use serde_json::json;
use terminal::{cell, facts, plain, span, table};

use super::{Ctl, exit_code, success};

pub(super) fn show(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    ctl.show(routes::node(), |node: &NodeView| {
        let facts = facts(&[
            ("name", cell(&node.name)),
            ("id", cell(&node.node_id)),
            ("state", state(node)),
            (
                "version",
                format!("{} ({})", cell(&node.version), cell(&node.commit)),
            ),
            ("pid", cell(&node.pid)),
            ("up for", span(Some(node.uptime_s))),
        ]);
        let rows = node
            .listeners
            .iter()
            .map(|one| [&one.name, &one.protocol, &one.address].map(cell));
        format!(
            "{facts}\n{}",
            table(["LISTENER", "PROTOCOL", "ADDRESS"], rows.collect())
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn dashboard(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    // The request finds the local token, if the node needs it.
    ctl.send(routes::access())?;
    let fragment = ctl.local_token().as_ref().map(|token| format!("#token={token}"));
    let url = format!("{}/{}", ctl.endpoint, fragment.unwrap_or_default());
    ctl.print(&json!({ "url": url }), &format!("{url}\n"))
        .map(success)
}

/// Leaving the cluster takes precedence over the drain that is part of it.
pub(super) fn state_name(node: &NodeView) -> String {
    match node.membership {
        LeaveState::Staying => cell(&node.state),
        LeaveState::Leaving => "leaving".to_owned(),
        LeaveState::Left => "left".to_owned(),
    }
}

/// The state of a node. During a drain, with the number of clients that are still connected.
fn state(node: &NodeView) -> String {
    match &node.drain {
        _ if node.membership == LeaveState::Left => "left the cluster for good: stop this node".to_owned(),
        Some(drain) => format!(
            "{}, {} connections left",
            state_name(node),
            drain.remaining_connections
        ),
        None => state_name(node),
    }
}

pub(super) fn log(ctl: &Ctl<'_>, level: Option<&str>) -> anyhow::Result<ExitCode> {
    let Some(level) = level.map(str::to_owned) else {
        ctl.show(routes::log_level(), |log: &LogLevel| cell(&log.level) + "\n")?;
        return Ok(ExitCode::SUCCESS);
    };
    ctl.change(routes::set_log_level(&LogLevel { level }))
}

pub(super) fn config(ctl: &Ctl<'_>, set: bool) -> anyhow::Result<ExitCode> {
    let mut settings = ctl.ask(routes::config())?;
    settings.items.retain(|one| !set || one.origin != "default");
    let rows = settings.items.iter().map(|one| {
        let key = format!("{}.{}", cell(&one.section), cell(&one.key));
        [key, cell(&one.value), cell(&one.origin)]
    });
    let text = table(["KEY", "VALUE", "SOURCE"], rows.collect());
    ctl.print(&json!(settings), &text).map(success)
}

/// Triggers a reload, and prints the changed files and keys.
pub(super) fn reload(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let lines = |names: &[String], words: &str| -> String {
        names
            .iter()
            .map(|name| format!("{words}: {}\n", plain(name)))
            .collect()
    };
    ctl.show(routes::reload(), |reloaded: &ReloadView| {
        let text =
            lines(&reloaded.changed, "applied") + &lines(&reloaded.needs_restart, "requires a restart");
        if text.is_empty() {
            "no changes\n".to_owned()
        } else {
            text
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn certificates(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let row = |one: &CertificateView| {
        let ends = one
            .problem
            .as_deref()
            .map_or_else(|| span(Some(one.expires_in_s)), plain);
        [cell(&one.used_by), cell(&one.subject), ends, cell(&one.file)]
    };
    let known = ctl.show(routes::certificates(), |known: &Items<CertificateView>| {
        table(
            ["USED BY", "SUBJECT", "EXPIRES IN", "FILE"],
            known.items.iter().map(row).collect(),
        )
    })?;
    let is_valid = |one: &CertificateView| one.problem.is_none() && one.expires_in_s >= 0;
    Ok(exit_code(known.items.iter().all(is_valid)))
}
