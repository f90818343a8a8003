//! `flotilla ctl tenants`: shows, suspends and deletes tenants.

use std::process::ExitCode;

use anyhow::Context;
use api::{Belongings, DeletionStep, Suspend, TenantView, TenantsQuery, Volume, routes};
use clap::{Args, Subcommand};
use terminal::{cell, plain, table};

use super::arguments::{Noun, Paging};
use super::columns::Column;
use super::list::fetch_all;
use super::streams::timestamp;
use super::{Ctl, success};

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct TenantFlags {
    /// The beginning of the name.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TenantsCommand {
    /// List the tenants that store anything, have had clients, or are suspended.
    List(TenantFlags),
    /// Show what a tenant uses, beside its quotas.
    Show {
        /// The tenant.
        name: String,
    },
    /// Disconnect a tenant's clients, and refuse them on all nodes. Its data stays.
    Suspend {
        /// The tenant.
        name: String,
        /// The reason, for operators. Clients do not get it.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Let a suspended tenant's clients connect again.
    Resume {
        /// The tenant.
        name: String,
    },
    /// Show what a tenant owns. With --yes, suspend the tenant and remove all of that.
    Delete {
        /// The tenant.
        name: String,
        /// Delete. It cannot be undone.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<TenantFlags, TenantsCommand>) -> anyhow::Result<ExitCode> {
    match noun.command() {
        None => list(ctl, &noun.flags),
        Some(TenantsCommand::List(flags)) => list(ctl, flags),
        Some(TenantsCommand::Show { name }) => {
            ctl.show(routes::tenant(name), details).map(|_| ExitCode::SUCCESS)
        }
        Some(TenantsCommand::Suspend { name, reason }) => {
            let note = super::harm::of_tenant(ctl, name);
            let reason = reason.clone().unwrap_or_default();
            super::harm::change(ctl, note, routes::suspend_tenant(name, &Suspend { reason }))
        }
        Some(TenantsCommand::Resume { name }) => ctl.change(routes::resume_tenant(name)),
        Some(TenantsCommand::Delete { name, yes }) => delete(ctl, name, *yes),
    }
}

/// Prints the node's warnings about a tenant, such as that a mistyped one has had no client. A
/// failure is left to the request that follows.
fn warn_if_unknown(ctl: &Ctl<'_>, tenant: &str) {
    drop(ctl.send(routes::tenant(tenant)));
}

fn list(ctl: &Ctl<'_>, flags: &TenantFlags) -> anyhow::Result<ExitCode> {
    let query = TenantsQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        ..TenantsQuery::default()
    };
    let columns: [Column<TenantView>; _] = [
        ("TENANT", |one| cell(&one.name)),
        ("STATE", |one| match one.suspension {
            Some(_) if one.is_deleted => "deleted".to_owned(),
            Some(_) => "suspended".to_owned(),
            None => "active".to_owned(),
        }),
        ("CONNECTIONS", |one| cell(&one.connections)),
        ("SESSIONS", |one| of_quota(one.sessions, one.quotas.sessions_max)),
        ("STORED BYTES", |one| {
            of_quota(one.stored_bytes(), one.quotas.stored_bytes_max)
        }),
        ("PUBLISHED", |one| cell(&one.published.messages)),
        ("SENT", |one| cell(&one.sent.messages)),
        ("REFUSALS", |one| cell(&one.refusals)),
    ];
    fetch_all(ctl, routes::tenants(&query), flags.paging.limit)?.print(ctl, columns)
}

fn of_quota(used: u64, max: u64) -> String {
    match max {
        0 => cell(&used),
        max => format!("{used} of {max}"),
    }
}

fn details(tenant: &TenantView) -> String {
    let quotas = &tenant.quotas;
    let row = |what: &str, used: Option<u64>, max: u64, scope: &str| {
        let quota = (max > 0).then(|| format!("{max}{scope}"));
        [what.to_owned(), cell(&used), cell(&quota)]
    };
    let mut rows = vec![
        row(
            "connections",
            Some(tenant.connections),
            quotas.connections_max,
            " on each node",
        ),
        row("sessions", Some(tenant.sessions), quotas.sessions_max, ""),
        row("subscriptions", None, quotas.subscriptions_max, " on each node"),
        row("streams and groups", None, quotas.streams_max, ""),
        row(
            "stored bytes",
            Some(tenant.stored_bytes()),
            quotas.stored_bytes_max,
            "",
        ),
    ];
    let none = Volume::default();
    for (what, used, max, scope) in [
        ("queued", tenant.queued, none, ""),
        ("pending", tenant.pending, none, ""),
        ("retained", tenant.retained, quotas.retained_max, ""),
        ("timer", tenant.timers, quotas.timers_max, ""),
        ("stream and group", tenant.streams, none, ""),
        (
            "published",
            tenant.published,
            quotas.publish_per_second_max,
            " a second on each node",
        ),
        ("sent", tenant.sent, none, ""),
    ] {
        rows.push(row(
            &format!("{what} messages"),
            Some(used.messages),
            max.messages,
            scope,
        ));
        rows.push(row(&format!("{what} bytes"), Some(used.bytes), max.bytes, scope));
    }
    rows.push(row("refusals", Some(tenant.refusals), 0, ""));
    let state = match &tenant.suspension {
        Some(ban) => format!("suspended since {} {}", timestamp(ban.since_ms), ban.reason),
        None => "active".to_owned(),
    };
    format!(
        "{}\n\n{}\nTraffic and refusals count from the start of each node.\n",
        plain(format!("{} is {state}", tenant.name).trim_end()),
        table(["WHAT", "USED", "QUOTA"], rows)
    )
}

fn delete(ctl: &Ctl<'_>, tenant: &str, is_confirmed: bool) -> anyhow::Result<ExitCode> {
    warn_if_unknown(ctl, tenant);
    let preview = ctl.ask(routes::preview_tenant_deletion(tenant))?;
    let mut leaves = format!(
        "These are the operator's, and stay:\n{}",
        indented(&preview.leaves)
    );
    if !preview.revokes.is_empty() {
        leaves += &format!(
            "The deletion revokes these tokens. `flotilla ctl bans remove --revoked {}/...` revives them:\n{}",
            plain(tenant),
            indented(&preview.revokes)
        );
    }
    if !is_confirmed {
        let text = format!(
            "would delete {}{leaves}Nothing has changed. To delete, add --yes.\n",
            summary(&preview.removes)
        );
        return ctl.print(&preview, &text).map(success);
    }
    let mut all = Belongings::default();
    loop {
        let step = ctl.ask(routes::delete_tenant(tenant));
        let DeletionStep { removed, is_done } =
            step.context("the deletion is not complete, and can be repeated")?;
        all.users += removed.users;
        all.sessions += removed.sessions;
        all.retained += removed.retained;
        all.timers += removed.timers;
        all.streams.extend(removed.streams);
        if is_done {
            let text = format!("deleted {}{leaves}The tenant stays suspended.\n", summary(&all));
            let step = DeletionStep {
                removed: all,
                is_done,
            };
            return ctl.print(&step, &text).map(success);
        }
    }
}

fn indented(items: &[String]) -> String {
    items.iter().map(|item| format!("  {}\n", plain(item))).collect()
}

fn summary(owned: &Belongings) -> String {
    format!(
        "{} users, {} sessions, {} retained messages, {} timers, and {} streams and groups\n{}",
        owned.users,
        owned.sessions,
        owned.retained,
        owned.timers,
        owned.streams.len(),
        indented(&owned.streams)
    )
}
